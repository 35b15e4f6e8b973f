//! Backups and restores of a cache that is at `maxmemory`.

use crate::model::{Command, command};
use crate::site::{MAXMEMORY_BYTES, Site, info, send};
use capstan_tests::wait::until;

const VALUE_BYTES: usize = 10_000;
/// Hash tags of a slot in each half of the slots.
const TAGS: [&str; 2] = ["{b}", "{a}"];

fn on_primaries(site: &Site, words: &[&str]) -> Vec<Option<i64>> {
    site.shards.iter().map(|nodes| send(nodes[0], 0, &[command(words)])[0].integer()).collect()
}

fn evictions(site: &Site) -> Vec<usize> {
    site.shards.iter().map(|nodes| info(nodes[0], "evicted_keys")).collect()
}

fn set_limit(site: &Site, percent: usize) {
    on_primaries(site, &["CONFIG", "SET", "maxmemory", &(MAXMEMORY_BYTES / 100 * percent).to_string()]);
}

/// Returns a cluster whose shards have each evicted keys from one slot, and the directory of its backup.
fn backed_up_cache() -> (Site, String) {
    let site = Site::cluster("allkeys-lru", "async");
    let value = "x".repeat(VALUE_BYTES);
    for (nodes, tag) in site.shards.iter().zip(TAGS) {
        let set = |number| command(&["SET", &format!("{tag}{number}"), &value]);
        let writes: Vec<Command> = (0..MAXMEMORY_BYTES / VALUE_BYTES + 100).map(set).collect();
        send(nodes[0], 0, &writes);
        until("the cache is within its limit", || {
            info(nodes[0], "used_memory") - info(nodes[0], "mem_not_counted_for_evict") <= MAXMEMORY_BYTES
        });
    }
    assert!(evictions(&site).iter().all(|count| *count > 0));
    let backup = site.path("backup");
    site.run(&format!("backup create {backup}"));
    (site, backup)
}

#[test]
#[ignore = "slow"]
fn a_restore_is_refused_or_keeps_every_key_and_warns_of_an_excess() {
    let (site, backup) = backed_up_cache();
    let restore = format!("backup restore {backup} --replace --yes");
    let (keys, evicted) = (on_primaries(&site, &["DBSIZE"]), evictions(&site));
    let assert_whole =
        || assert_eq!((&on_primaries(&site, &["DBSIZE"]), &evictions(&site)), (&keys, &evicted));

    let (code, _, err) = site.try_run(&restore);
    assert!(code != 0 && err.contains("nothing was changed") && err.contains("FLUSHALL"), "{err}");
    assert_whole();

    on_primaries(&site, &["FLUSHALL"]);
    assert!(!site.run(&restore).contains("warning"));
    assert_whole();

    on_primaries(&site, &["FLUSHALL"]);
    set_limit(&site, 70);
    let (code, _, err) = site.try_run(&restore);
    assert!(code != 0 && err.contains("raise maxmemory") && !err.contains("FLUSHALL"), "{err}");
    assert_eq!(on_primaries(&site, &["DBSIZE"]), [Some(0); 2]);

    set_limit(&site, 92);
    let out = site.run(&restore);
    assert_eq!(out.matches("the next write evicts keys").count(), 2, "{out}");
    assert_whole();
    send(site.primary(0), 0, &[command(&["SET", "{b}new", "x"])]);
    until("the write has started eviction", || evictions(&site)[0] > evicted[0]);
    assert_eq!(evictions(&site)[1], evicted[1]);
}
