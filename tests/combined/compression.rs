//! Nearly full nodes whose data fits only when it is compressed. No operation may evict a key or refuse a write.

use crate::model::{Command, command};
use crate::site::{MAXMEMORY_BYTES, Site, info, send};
use capstan_proto::slot::Slot;
use capstan_tests::ports::local;
use capstan_tests::talk::ask;
use capstan_tests::wait::until;
use capstan_tests::wire::{Wire, encode};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const FLAGS: [&str; 2] = ["--value-compression", "yes"];
const KEYS_PER_ROUND: usize = 500;

/// Returns about 1,500 bytes, of which a fifth is unique. The rest is common to the records of one `nature`.
fn record(nature: u64, number: usize) -> String {
    let (mut common, mut own) = (SmallRng::seed_from_u64(nature), SmallRng::seed_from_u64(number as u64));
    (0..25)
        .map(|_| {
            format!(
                "{:x}{:x}={:x},",
                common.random::<u128>(),
                common.random::<u64>(),
                own.random::<u64>() >> 16
            )
        })
        .collect()
}

fn counted_bytes(port: u16) -> usize {
    info(port, "used_memory_dataset")
}

/// Returns whether the node uses at least `bytes`, also after it has compressed the values that came before its dictionary.
fn is_filled(port: u16, bytes: usize) -> bool {
    let is_compressed = || ask(port, "DBSIZE") == format!(":{}", info(port, "compressed_values"));
    until("all values are compressed", || counted_bytes(port) < bytes || is_compressed());
    counted_bytes(port) >= bytes
}

fn shard_of(site: &Site, key: &str) -> usize {
    site.owners[Slot::of_key(key.as_bytes()).index()]
}

/// Every other record is a string, and the others are hashes. Each shard begins with its own nature.
struct Records {
    /// The nature and the number of each record.
    all: Vec<(u64, usize)>,
}

impl Records {
    /// Writes records until each shard uses its percentage of `maxmemory`.
    fn fill(site: &Site, percents: &[usize]) -> Self {
        let (mut all, mut numbers) = (Vec::new(), 0..);
        for (shard, percent) in percents.iter().enumerate() {
            while !is_filled(site.primary(shard), MAXMEMORY_BYTES / 100 * percent) {
                let own = numbers.by_ref().filter(|number| shard_of(site, &format!("key:{number}")) == shard);
                let round = Vec::from_iter(own.take(KEYS_PER_ROUND).map(|number| (shard as u64, number)));
                send(site.primary(shard), 0, &Vec::from_iter(round.iter().map(Self::write)));
                all.extend(round);
            }
        }
        assert!(all.len() * record(0, 0).len() > 2 * MAXMEMORY_BYTES, "only {} records fit", all.len());
        Self { all }
    }

    fn write(&(nature, number): &(u64, usize)) -> Command {
        let (key, value) = (format!("key:{number}"), record(nature, number));
        if number % 2 == 0 {
            command(&["SET", &key, &value])
        } else {
            command(&["HSET", &key, "id", "7", "text", &value])
        }
    }

    fn read(&(_, number): &(u64, usize)) -> Command {
        let key = format!("key:{number}");
        if number % 2 == 0 { command(&["GET", &key]) } else { command(&["HGET", &key, "text"]) }
    }

    /// Asserts that every shard takes a write, and then has all its records.
    #[track_caller]
    fn assert_whole(&self, site: &Site) {
        for shard in 0..site.shards.len() {
            let own = Vec::from_iter(
                self.all.iter().filter(|(_, number)| shard_of(site, &format!("key:{number}")) == shard),
            );
            send(site.primary(shard), 0, &[Self::write(own[0])]);
            let replies = send(site.primary(shard), 0, &Vec::from_iter(own.iter().copied().map(Self::read)));
            let is_right = |((nature, number), reply): &(&&(u64, usize), &capstan_tests::wire::Value)| {
                reply.text() == Some(record(*nature, *number))
            };
            assert_eq!(own.iter().zip(&replies).filter(is_right).count(), own.len());
        }
        site.assert_no_evictions();
    }
}

/// Returns a figure of the node's process from `/proc`, in bytes.
fn process_bytes(port: u16, name: &str) -> usize {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", info(port, "process_id"))).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix(name)).expect(name);
    line.split_whitespace().next().and_then(|kibibytes| kibibytes.parse::<usize>().ok()).expect("a number")
        << 10
}

fn restart(site: &mut Site) {
    site.stop_node(site.primary(0));
    site.start_node(site.primary(0));
    site.await_health();
}

#[test]
#[ignore = "slow"]
fn nearly_full_node_restarts_from_its_wal_or_its_dump_in_little_more_memory() {
    const LIMIT_BYTES: usize = 4 * MAXMEMORY_BYTES;
    for appendonly in ["yes", "no"] {
        let limit = LIMIT_BYTES.to_string();
        let mut site = Site::standalone_with(
            "allkeys-lru",
            appendonly,
            &[&FLAGS[..], &["--maxmemory", &limit]].concat(),
        );
        let empty_bytes = process_bytes(site.primary(0), "VmRSS:");
        let records = Records::fill(&site, &[4 * 90]);
        restart(&mut site);
        let peak_bytes = process_bytes(site.primary(0), "VmHWM:");
        println!("appendonly {appendonly}: {empty_bytes} bytes empty, {peak_bytes} at the peak");
        records.assert_whole(&site);
        assert!(peak_bytes < empty_bytes + LIMIT_BYTES / 2 * 3);
    }
}

#[test]
#[ignore = "slow"]
fn data_that_compresses_worse_after_a_restart_is_kept_and_the_node_takes_writes() {
    for (policy, percent) in [("allkeys-lru", 500), ("noeviction", 130)] {
        let mut site = Site::standalone_with(policy, "yes", &FLAGS);
        // The limit is higher than after the restart, which has the effect of a worse dictionary.
        assert_eq!(ask(site.primary(0), "CONFIG SET maxmemory 0"), "+OK");
        let records = Records::fill(&site, &[percent]);
        restart(&mut site);
        assert!(info(site.primary(0), "compression_tolerated_bytes") > 0);
        records.assert_whole(&site);
        // An edit expands its value for a while.
        let edit =
            |number: usize| command(&["SETRANGE", &format!("key:{}", 2 * number), "0", &record(0, 0)[..8]]);
        send(site.primary(0), 0, &Vec::from_iter((0..1000).map(edit)));
        records.assert_whole(&site);
        assert_eq!(ask(site.primary(0), "FLUSHALL SYNC"), "+OK");
        until("nothing is tolerated", || info(site.primary(0), "compression_tolerated_bytes") == 0);
    }
}

#[test]
#[ignore = "slow"]
fn turning_compression_off_is_refused_until_the_data_fits() {
    let site = Site::standalone_with("allkeys-lru", "no", &FLAGS);
    let (records, port) = (Records::fill(&site, &[80]), site.primary(0));
    let refusal = ask(port, "CONFIG SET value-compression no");
    let needed_bytes =
        refusal.split("need about ").nth(1).and_then(|rest| rest.split(' ').next()).expect(&refusal);
    // In one pipeline, the lower limit arrives while most values are still compressed.
    let mut wire = Wire::connect(local(port)).expect("the node listens");
    let turn_off = encode(&["CONFIG", "SET", "value-compression", "no", "maxmemory", needed_bytes]);
    let lower_limit = encode(&["CONFIG", "SET", "maxmemory", &MAXMEMORY_BYTES.to_string()]);
    wire.send(&[turn_off, lower_limit].concat()).expect("sent");
    assert!(wire.value().expect("a reply").is_ok());
    assert!(wire.value().expect("a reply").error().is_some_and(|error| error.contains("still compressed")));
    until("all values are expanded", || info(port, "compression_dictionaries") == 0);
    records.assert_whole(&site);
    assert_eq!(ask(port, "CONFIG SET value-compression yes"), "+OK");
    until("the data has shrunk again", || counted_bytes(port) < MAXMEMORY_BYTES);
    records.assert_whole(&site);
}

#[test]
#[ignore = "slow"]
fn writers_do_not_take_the_room_that_expanding_the_values_needs() {
    for policy in ["allkeys-lru", "noeviction"] {
        let site = Site::standalone_with(policy, "no", &FLAGS);
        let (port, limit) = (site.primary(0), 8 * MAXMEMORY_BYTES);
        Records::fill(&site, &[80]);
        let write_large = |number| encode(&["SETRANGE", &format!("large:{number}"), "999999", "x"]);
        let writes = Vec::from_iter((0..limit / 1_000_000).map(write_large));
        // In one pipeline, the writes fill the node while most values are still compressed.
        let mut wire = Wire::connect(local(port)).expect("the node listens");
        let turn_off = encode(&["CONFIG", "SET", "value-compression", "no", "maxmemory", &limit.to_string()]);
        wire.send(&[turn_off, writes.concat()].concat()).expect("sent");
        assert!(wire.value().expect("a reply").is_ok());
        for _ in &writes {
            wire.value().expect("a reply");
        }
        until("the values are expanded", || info(port, "compression_dictionaries") == 0);
        until("the expanded values fit", || counted_bytes(port) < limit + MAXMEMORY_BYTES / 4);
    }
}

#[test]
#[ignore = "slow"]
fn bulk_load_is_refused_near_the_limit() {
    let site = Site::standalone_with("noeviction", "no", &FLAGS);
    let port = site.primary(0);
    let mut wire = Wire::connect(local(port)).expect("the node listens");
    // The nature keeps changing, so that new dictionaries interrupt the first conversion.
    let write =
        |number: usize| encode(&["SET", &format!("key:{number}"), &record(number as u64 / 700, number)]);
    let (mut numbers, mut is_refused) = (0.., false);
    while !is_refused {
        wire.send(&Vec::from_iter(numbers.by_ref().take(KEYS_PER_ROUND).map(write)).concat()).expect("sent");
        for _ in 0..KEYS_PER_ROUND {
            is_refused |=
                wire.value().expect("a reply").error().is_some_and(|error| error.starts_with("OOM"));
        }
    }
    until("the excess is small enough for a restore", || counted_bytes(port) < MAXMEMORY_BYTES / 4 * 5);
}

#[test]
#[ignore = "slow"]
fn nearly_full_cluster_keeps_every_key_through_a_full_sync_a_migration_and_a_restore() {
    let mut site = Site::cluster_with("allkeys-lru", "async", &FLAGS);
    let records = Records::fill(&site, &[90, 45]);
    let replica = site.shards[0][1];
    site.stop_node(replica);
    std::fs::remove_dir_all(site.node_directory(replica).join("data")).expect("it has a WAL");
    site.start_node(replica);
    site.await_health();
    // The replica's first dictionary can be much worse than the one that it trains after the full sync.
    until("the replica's keys fit", || !site.try_run("check --json").1.contains("small-replica"));
    site.run("failover 1");
    site.await_health();
    assert_eq!(site.primary(0), replica);
    records.assert_whole(&site);

    // The target's dictionary knows nothing of these records, which fit only with a new one.
    site.run("move-slots 1 2 0-2999");
    site.await_health();
    records.assert_whole(&site);

    let backup = site.path("backup");
    site.run(&format!("backup create {backup}"));
    site.run("rolling-restart --yes");
    site.await_health();
    records.assert_whole(&site);
    site.shards.iter().for_each(|nodes| assert_eq!(ask(nodes[0], "FLUSHALL SYNC"), "+OK"));
    site.run(&format!("backup restore {backup} --replace --yes"));
    records.assert_whole(&site);
}

#[test]
#[ignore = "slow"]
fn cache_that_does_not_compress_evicts_nothing_for_slots_that_fit_only_when_compressed() {
    let site = Site::cluster_with("allkeys-lru", "async", &FLAGS);
    let records = Records::fill(&site, &[70, 15]);
    assert_eq!(ask(site.primary(1), "CONFIG SET value-compression no"), "+OK");
    site.run("move-slots 1 2 0-8191 --no-wait");
    until("the migration names the limit", || site.try_run("migrations").1.contains("maxmemory has room"));
    records.assert_whole(&site);
}

#[test]
#[ignore = "slow"]
fn repair_evicts_nothing_for_keys_that_fit_only_when_compressed() {
    const KEYS: usize = 8000;
    let site = Site::cluster_with("allkeys-lru", "async", &FLAGS);
    let (source, target, slot) = (site.primary(0), site.primary(1), Slot::of_key(b"b").number());
    let write = |number| command(&["SET", &format!("{{b}}{number}"), &record(0, number)]);
    send(source, 0, &Vec::from_iter((0..KEYS).map(write)));
    until("all values are compressed", || info(source, "compressed_values") == KEYS);
    assert_eq!(ask(target, "CONFIG SET value-compression no"), "+OK");
    for (port, state, other) in [(target, "IMPORTING", source), (source, "MIGRATING", target)] {
        assert_eq!(
            ask(port, &format!("CLUSTER SETSLOT {slot} {state} {}", ask(other, "CLUSTER MYID"))),
            "+OK"
        );
    }
    assert_eq!(ask(source, &format!("MIGRATE 127.0.0.1 {target} {{b}}0 0 60000")), "+OK");
    let (code, _, errors) = site.try_run("repair --yes");
    assert!(code != 0 && errors.contains("has no room for more keys"), "{errors}");
    site.assert_no_evictions();
    assert_eq!(ask(target, "CONFIG SET maxmemory 0"), "+OK");
    site.run("repair --yes");
    assert_eq!(ask(target, "DBSIZE"), format!(":{KEYS}"));
}

#[test]
#[ignore = "slow"]
fn planned_failover_passes_over_a_replica_that_is_slightly_too_small() {
    let site = Site::cluster_with("allkeys-lru", "async", &FLAGS);
    let [primary, replica] = site.shards[0][..] else { panic!("a shard has two nodes") };
    assert_eq!(ask(replica, "CONFIG SET value-compression no"), "+OK");
    let mut numbers = 0..;
    until("the replica exceeds its limit by a tenth", || {
        let write = |number| command(&["SET", &format!("{{b}}{number}"), &record(0, number)]);
        send(primary, 0, &Vec::from_iter(numbers.by_ref().take(KEYS_PER_ROUND / 2).map(write)));
        until("the replica has all keys", || ask(replica, "DBSIZE") == ask(primary, "DBSIZE"));
        counted_bytes(replica) > MAXMEMORY_BYTES / 10 * 11
    });
    until("check reports the replica", || site.try_run("check --json").1.contains("small-replica"));
    assert_ne!(site.try_run("failover 1").0, 0);
    site.assert_no_evictions();
}

#[test]
#[ignore = "slow"]
fn standby_takes_a_large_slot_that_fits_only_when_compressed_and_refuses_one_that_does_not() {
    let source = Site::cluster_with("noeviction", "async", &["--maxmemory", "0"]);
    let standby = Site::cluster_with("allkeys-lru", "async", &FLAGS);
    // Each slot takes 48 MB, and about 8 MB when compressed.
    let slots = [("{b}", 30_000), ("{a}", 30_000)];
    let set_limit =
        |bytes| assert_eq!(ask(standby.primary(1), &format!("CONFIG SET maxmemory {bytes}")), "+OK");
    set_limit(MAXMEMORY_BYTES / 4);
    let read_all = |tag: &str, count| {
        let reads = Vec::from_iter((0..count).map(|number| command(&["GET", &format!("{tag}{number}")])));
        let replies = send(standby.primary(shard_of(&standby, tag)), 0, &reads);
        assert!(replies.iter().enumerate().all(|(number, reply)| reply.text() == Some(record(0, number))));
    };
    for (shard, (tag, count)) in slots.into_iter().enumerate() {
        assert_eq!([&source, &standby].map(|site| shard_of(site, tag)), [shard; 2]);
        let write = |number| command(&["SET", &format!("{tag}{number}"), &record(0, number)]);
        send(source.primary(shard), 0, &Vec::from_iter((0..count).map(write)));
    }
    let has_all_keys = |shard: usize| ask(standby.primary(shard), "DBSIZE") == format!(":{}", slots[shard].1);
    standby.run(&format!("standby follow {} --yes --no-wait", local(source.primary(0))));
    until("the first slot has arrived", || has_all_keys(0));
    until("the standby names its limit", || standby.try_run("standby").1.contains("maxmemory"));
    assert!(ask(standby.primary(1), "DBSIZE").starts_with("-LOADING"));

    set_limit(MAXMEMORY_BYTES);
    until("the second slot has arrived", || has_all_keys(1));
    until("the standby serves reads", || !ask(standby.primary(0), "GET {b}0").starts_with('-'));
    until("the standby serves reads", || !ask(standby.primary(1), "GET {a}0").starts_with('-'));
    slots.into_iter().for_each(|(tag, count)| read_all(tag, count));
    standby.assert_no_evictions();
}

#[test]
#[ignore = "slow"]
fn many_kinds_of_records_take_about_the_same_memory_after_a_restart() {
    const KINDS: usize = 400;
    let mut site = Site::standalone_with("noeviction", "no", &FLAGS);
    // The kinds come in four groups, one after another, and together have 480 KB of common text.
    let mut records =
        Records { all: Vec::from_iter((0..20_000).map(|number| ((number % KINDS) as u64, number))) };
    records.all.sort_by_key(|(nature, _)| nature / 100);
    assert_eq!(ask(site.primary(0), "CONFIG SET maxmemory 0"), "+OK");
    send(site.primary(0), 0, &Vec::from_iter(records.all.iter().map(Records::write)));
    until("the records fit", || counted_bytes(site.primary(0)) < MAXMEMORY_BYTES / 100 * 95);
    restart(&mut site);
    until("the records fit again", || counted_bytes(site.primary(0)) < MAXMEMORY_BYTES / 100 * 95);
    records.assert_whole(&site);
}
