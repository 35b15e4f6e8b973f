//! Restores and migrations whose keys fit into `maxmemory`, but not together with their search index.

use crate::documents;
use crate::model::{Command, command};
use crate::searches::index_figure;
use crate::site::{MAXMEMORY_BYTES, Site, info, send};
use capstan_proto::slot::Slot;
use capstan_tests::wait::until;

const CREATE_INDEX: &str =
    "FT.CREATE i SCHEMA tag TAG v VECTOR FLAT 6 TYPE FLOAT32 DIM 1000 DISTANCE_METRIC L2";
/// Number of vectors. They take 9 MB in their keys, and 8 MB in the index. They must differ, because an index
/// stores equal vectors once.
const VECTORS: usize = 2000;
const AMPLE_BYTES: usize = 8 * MAXMEMORY_BYTES;
/// Number of small keys that a node has before the operation, and could evict.
const RESIDENTS: usize = 100;

fn set_limit(site: &Site, shard: usize, bytes: usize) {
    for port in &site.shards[shard] {
        send(*port, 0, &[command(&["CONFIG", "SET", "maxmemory", &bytes.to_string()])]);
    }
}

/// Writes `count` hashes with one field. They have an expiry time, so that every policy could evict them.
fn write_hashes(port: u16, prefix: &str, count: usize, field: &str, value: fn(u32) -> String) {
    let write = |number: usize| {
        let key = format!("{prefix}{number}");
        [command(&["HSET", &key, field, &value(number as u32)]), command(&["EXPIRE", &key, "100000"])]
    };
    let writes: Vec<Command> = (0..count).flat_map(write).collect();
    send(port, 0, &writes);
}

fn key_count(port: u16) -> usize {
    send(port, 0, &[command(&["DBSIZE"])])[0].integer().expect("a number") as usize
}

/// Asserts that a search finds `count` documents, and that no node has evicted a key.
#[track_caller]
fn assert_documents(site: &Site, count: usize) {
    let found = send(site.primary(0), 0, &[command(&["FT.SEARCH", "i", "*", "LIMIT", "0", "0"])]).remove(0);
    assert_eq!(found.items().and_then(|items| items[0].integer()), Some(count as i64));
    site.assert_no_evictions();
}

/// Returns a cluster whose first shard has ample memory, and the indexed vectors in the slot of `{b}`.
fn cluster_with_vectors(policy: &str) -> Site {
    let site = Site::cluster(policy, "async");
    set_limit(&site, 0, AMPLE_BYTES);
    send(site.primary(0), 0, &[command(&Vec::from_iter(CREATE_INDEX.split(' ')))]);
    write_hashes(site.primary(0), "{b}", VECTORS, "v", |number| documents::vector(number, 1000));
    assert_documents(&site, VECTORS);
    site
}

#[test]
#[ignore = "slow"]
fn a_restore_without_room_for_its_index_changes_no_key_and_no_definition() {
    let site = cluster_with_vectors("allkeys-lru");
    let (port, backup) = (site.primary(0), site.path("backup"));
    site.run(&format!("backup create {backup}"));
    send(port, 0, &[command(&["FLUSHALL"])]);
    until("the index is empty", || index_figure(port, "i", "total_index_memory_sz_mb") < 1.0);
    set_limit(&site, 0, MAXMEMORY_BYTES);
    write_hashes(port, "{b}", RESIDENTS, "tag", documents::tag);

    let restore = format!("backup restore {backup} --replace --yes");
    let reads = (0..RESIDENTS).map(|number| command(&["HGETALL", &format!("{{b}}{number}")]));
    let reads = Vec::from_iter(reads.chain([command(&["DBSIZE"]), command(&["FT._LIST"])]));
    let assert_refused = || {
        let before = send(port, 0, &reads);
        let (code, out, err) = site.try_run(&restore);
        assert!(code != 0 && err.contains("maxmemory"), "the restore exits with {code}: {out}{err}");
        assert_eq!(send(port, 0, &reads), before);
        site.assert_no_evictions();
    };
    assert_refused();
    assert_documents(&site, RESIDENTS);
    send(port, 0, &[command(&["FT.DROPINDEX", "i"])]);
    assert_refused();

    set_limit(&site, 0, AMPLE_BYTES);
    site.run(&restore);
    assert_documents(&site, VECTORS);
}

/// Moves the vectors to the second shard, where they must wait until `maxmemory` is raised.
fn assert_migration_waits_for_memory(site: &Site) {
    let (source, target) = (site.primary(0), site.primary(1));
    write_hashes(target, "{a}", RESIDENTS, "tag", documents::tag);
    let source_keys = key_count(source);
    site.run(&format!("move-slots 1 2 {} --no-wait", Slot::of_key(b"b").number()));
    until("the migration waits for memory", || {
        // Eviction runs on behalf of writers, and no write may be refused.
        write_hashes(target, "{a}", 1, "tag", documents::tag);
        assert_eq!(key_count(source), source_keys, "the slot has moved");
        site.run("migrations").contains("maxmemory")
    });
    until("the target holds none of the vectors", || {
        info(target, "used_memory_dataset") < MAXMEMORY_BYTES / 8
    });
    assert_eq!((key_count(source), key_count(target)), (source_keys, RESIDENTS));
    assert_documents(site, source_keys + RESIDENTS);

    set_limit(site, 1, AMPLE_BYTES);
    until("the slot has moved", || {
        key_count(source) == source_keys - VECTORS && key_count(target) == RESIDENTS + VECTORS
    });
    assert_documents(site, source_keys + RESIDENTS);
}

#[test]
#[ignore = "slow"]
fn a_migration_waits_until_the_target_has_room_for_the_index() {
    assert_migration_waits_for_memory(&cluster_with_vectors("noeviction"));
}

#[test]
#[ignore = "slow"]
fn a_migration_whose_index_was_underestimated_frees_its_keys_at_the_target_and_waits() {
    let site = cluster_with_vectors("volatile-lru");
    // The moving slot now has a tenth of the source's documents, but most of its index.
    write_hashes(site.primary(0), "{c}", 9 * VECTORS, "tag", documents::tag);
    assert_migration_waits_for_memory(&site);
}
