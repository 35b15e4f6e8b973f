//! Tests of full, read-only, failing, slow or hung disks under load. Reads continue, and a replica with a
//! working disk takes over. If there is none, writes get an error with the reason. Recovery is automatic.

use crate::cluster::{Cluster, ClusterAdmin, now};
use crate::device::apart;
use crate::load::{Load, REPLY_TIMEOUT};
use crate::pauses::address;
use crate::returns::fill;
use crate::talk::{Talk, ask};
use crate::wired::{Disks, Links, Wired};
use capstan_node_engine::config::{Config, Key};
use capstan_proto::timing::LEASE_TTL_FLOOR_MS;
use capstan_tests::dev::Shape;
use capstan_tests::wire::Wire;
use std::time::Duration;

const INJECTED: Disks = Disks::Faulty("everysec");
const REAL: Disks = Disks::Devices("everysec");

fn ails(cluster: &Wired, port: u16, how: &str) {
    match (cluster.device(port), how) {
        (None, _) => std::fs::write(cluster.dir(port).join("ails"), how).expect("room for a file"),
        (Some(device), "frozen") => device.freeze(),
        (Some(device), "full") => device.fill(),
        (Some(device), _) => device.mend(),
    }
}

/// The default patience, which the tests' clusters do not have otherwise; and no disk is sick for hanging, so
/// that no clock has to show which of the two has acted.
fn races(port: u16) {
    let patience = Config::default().number(Key::DiskPatience);
    assert_eq!(ask(port, &format!("CONFIG SET disk-patience {patience} disk-timeout 3600000")), "+OK");
}

fn says(cluster: &impl ClusterAdmin, verb: &[&str], what: &str) {
    cluster.wait(what, || cluster.printed(verb).contains(what));
}

/// Whether a write is answered like this. One that is caught with a worker is not waited for.
fn write_gets(port: u16, reply: &str) -> bool {
    let mut client = Wire::with_timeout(address(port), REPLY_TIMEOUT).expect("it listens");
    client.tell("INCR written").is_ok_and(|got| got.starts_with(reply))
}

fn under_load(disks: Disks, story: impl FnOnce(&Wired, &Load)) {
    let cluster = Wired::on(disks, 1, 1, Links::Direct);
    cluster.require_disk_faults();
    let mut client = Talk::to(cluster.shard(1).primary);
    assert_eq!([client.ask("SET read me"), client.ask("WAIT 1 0")], ["+OK", ":1"]);
    let load = Load::paced(&cluster.clients(), 0..6, Duration::from_millis(1));
    story(&cluster, &load);
    cluster.wait("all is well again", || cluster.succeeds(&["status", "--check"]));
    load.wait_for(500);
    let outcome = load.finish();
    assert_eq!((outcome.lost(), outcome.gone().len()), (0, 0), "{outcome:?}");
    cluster.nobody_served_twice();
}

/// First the primary's disk, then that of its successor too.
fn both_disks_are(disks: Disks, how: &str) {
    let hangs = ["hung", "frozen"].contains(&how);
    // Only where one hangs: on a crowded machine a sound disk can take as long.
    let times_out =
        |port, ms| assert!(!hangs || ask(port, &format!("CONFIG SET disk-timeout {ms}")) == "+OK");
    under_load(disks, |cluster, load| {
        let before = cluster.shard(1);
        let (first, second) = (before.primary, before.replicas[0]);
        hangs.then(|| races(first));
        ails(cluster, first, how);
        let begun = now();
        cluster.wait("the replica takes writes", || write_gets(second, ":"));
        println!("worst disk-{how}:replaced {}", (now() - begun) / 1_000_000);
        cluster.wait("clients are sent there", || write_gets(first, "-MOVED"));
        times_out(first, 500);
        for verb in [&["status"][..], &["why", "1"], &["why", &format!(":{first}")]] {
            says(cluster, verb, &format!("node 127.0.0.1:{first}: its disk refuses writes"));
        }
        load.wait_for(200);

        times_out(second, 500);
        ails(cluster, second, how);
        cluster.wait("writers are told", || write_gets(second, "-MISCONF"));
        assert_eq!(ask(second, "GET read"), "me");
        ails(cluster, second, "");
        [first, second].into_iter().for_each(|port| times_out(port, 60_000));
        load.wait_for(200);
        ails(cluster, first, "");
        cluster.wait_until_whole();
        assert!(ask(second, "INFO stats").contains("sync_full:0"), "the first one was copied whole");
    });
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn full_disk_hands_over_and_the_last_one_refuses_writes_until_freed() {
    both_disks_are(INJECTED, "full");
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn a_disk_that_is_read_only_hands_its_shard_over() {
    both_disks_are(INJECTED, "read-only");
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn a_disk_that_fails_hands_its_shard_over() {
    both_disks_are(INJECTED, "failing");
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn a_disk_that_hangs_hands_its_shard_over() {
    both_disks_are(INJECTED, "hung");
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn a_slow_disk_is_no_reason_for_a_failover() {
    under_load(INJECTED, |cluster, load| {
        let before = cluster.shard(1);
        assert_eq!(ask(before.primary, "CONFIG SET disk-patience 3000"), "+OK");
        ails(cluster, before.primary, "slow");
        load.wait_for(100);
        assert_eq!(
            (ask(before.primary, "GET read"), cluster.shard(1).epoch),
            ("me".to_owned(), before.epoch)
        );
        ails(cluster, before.primary, "");
    });
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn frozen_file_system_hands_its_shard_over_and_reads_continue() {
    both_disks_are(INJECTED, "frozen");
}

#[test]
#[ignore = "needs root"]
fn on_real_devices_a_freeze_is_survived_and_a_node_starts_without_room() {
    apart(|| {
        both_disks_are(REAL, "frozen");
        starts_without_room(REAL);
    });
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn brief_stall_of_all_disks_causes_no_failover_error_or_blocked_read() {
    // The stall is longer than this lease, but shorter than half the failure timeout.
    let cluster = Wired::formed(Disks::Faulty("always"), &[1], Links::Direct, LEASE_TTL_FLOOR_MS);
    cluster.require_disk_faults();
    let before = cluster.shard(1);
    let (primary, replica) = (before.primary, before.replicas[0]);
    let (mut writer, mut reader) = (Talk::to(primary), Talk::to(primary));
    assert_eq!([writer.ask("SET key old"), writer.ask("WAIT 1 0")], ["+OK", ":1"]);
    // The replica's page cache still takes the write, and it acknowledges.
    assert_eq!(ask(replica, "CONFIG SET appendfsync everysec"), "+OK");
    assert_eq!([writer.ask("SET key older"), writer.ask("WAIT 1 0")], ["+OK", ":1"]);
    for port in [replica, primary] {
        races(port);
        ails(&cluster, port, "hung");
    }
    writer.say("SET key new");
    cluster.wait("it has run", || reader.ask("GET key") == "new");
    let until = now() + 1_500_000_000;
    cluster.wait("three times the patience is over", || {
        assert_eq!(["MULTI", "GET key", "EXEC"].map(|line| reader.ask(line))[2], "*1 new");
        now() > until
    });
    ails(&cluster, primary, "");
    assert_eq!((writer.hear(), cluster.shard(1).epoch), ("+OK".to_owned(), before.epoch));
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn slots_move_to_a_shard_whose_replica_has_a_failed_disk() {
    let cluster = Wired::on(INJECTED, 2, 1, Links::Direct);
    cluster.require_disk_faults();
    let (from, to) = (cluster.shard(1), cluster.shard(2));
    assert_eq!(ask(from.primary, &format!("SET {} moved", crate::talk::key_in(0))), "+OK");
    ails(&cluster, to.replicas[0], "full");
    cluster.wait("the move begins", || cluster.succeeds(&["move-slots", "1", "2", "0", "--no-wait"]));
    cluster.wait("it ends", || cluster.shard(2).owns(0));
    cluster.wait("the replica has the key", || ask(to.replicas[0], "DBSIZE") == ":1");
}

fn starts_without_room(disks: Disks) {
    let mut cluster = Wired::on(disks, 1, 0, Links::Direct);
    cluster.require_disk_faults();
    let before = cluster.shard(1);
    let port = before.primary;
    assert_eq!(ask(port, "SET read me"), "+OK");
    cluster.kill_at_once(&[port], &[]);
    ails(&cluster, port, "full");
    cluster.start_again(port);
    cluster.wait_for_another_epoch(&before);
    cluster.wait("reads are served", || ask(port, "GET read") == "me");
    cluster.wait("writers are told", || write_gets(port, "-MISCONF"));
    ails(&cluster, port, "");
    cluster.wait("writes go on", || write_gets(port, ":"));
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn a_node_starts_on_a_full_disk_and_serves_reads() {
    starts_without_room(INJECTED);
}

#[test]
#[ignore = "slow"]
fn dev_runs_on_when_a_node_has_damaged_data_and_status_reports_it() {
    let mut cluster = Cluster::start(Shape { shards: 1, replicas: 1, meta: 1 });
    let shard = cluster.shard(1);
    fill(&shard, "old", 200);
    cluster.0.stop().expect("it stops");
    let data = cluster.0.dir().join(format!("node-{}/data", shard.replicas[0]));
    std::fs::write(data.join("manifest"), "something else").expect("room");
    cluster.0.restart().expect("it gets ready");
    says(&cluster, &["status"], "cannot start: the data is damaged");
    std::fs::rename(&data, data.with_extension("damaged")).expect("its directory");
    cluster.wait_until_whole();
    cluster.wait("it is copied to", || ask(shard.replicas[0], "DBSIZE") == ":200");
}
