//! Disks that are full, read-only, failing, slow or hung under load: reads go on, a replica that can write takes over, else writers
//! are told why not; and all goes on by itself.

use crate::cluster::{Asked, now};
use crate::cuts::answer;
use crate::load::Load;
use crate::talk::{Talk, ask};
use crate::wired::{Disks, Links, Wired};
use std::time::Duration;

fn ails(cluster: &Wired, port: u16, how: &str) {
    // Only where one is to hang: on a crowded machine a sound disk can take as long.
    let patience = if how == "hung" { 500 } else { 5000 };
    assert_eq!(ask(port, &format!("CONFIG SET disk-timeout {patience}")), "+OK");
    std::fs::write(cluster.dir(port).join("ails"), how).expect("room for a file");
}

fn under_load(story: impl FnOnce(&Wired, &Load)) {
    let cluster = Wired::on(Disks::Ailing("everysec"), 1, 1, Links::Direct);
    if cluster.can_ail() {
        let mut client = Talk::to(cluster.shard(1).primary);
        assert_eq!([client.ask("SET read me"), client.ask("WAIT 1 0")], ["+OK", ":1"]);
        let load = Load::paced(&cluster.clients(), 0..6, Duration::from_millis(1));
        story(&cluster, &load);
        cluster.wait("all is well again", || cluster.verb(&["status", "--check"]).status.success());
        load.wait_for(500);
        let outcome = load.finish();
        assert_eq!((outcome.lost(), outcome.gone().len()), (0, 0), "{outcome:?}");
        cluster.nobody_served_twice();
    }
}

/// First the primary's disk, then that of its successor too.
fn both_disks_are(how: &str) {
    under_load(|cluster, load| {
        let before = cluster.shard(1);
        let (first, second, begun) = (before.primary, before.replicas[0], now());
        ails(cluster, first, how);
        cluster.wait("the replica takes writes", || answer(second, "written").starts_with(':'));
        println!("worst disk-{how}:replaced {}", (now() - begun) / 1_000_000);
        let named = format!("node 127.0.0.1:{first}: its disk takes no writes");
        cluster.wait("status names it", || {
            String::from_utf8_lossy(&cluster.verb(&["status"]).stdout).contains(&named)
        });
        load.wait_for(200);

        ails(cluster, second, how);
        cluster.wait("writers are told", || answer(second, "written").starts_with("-MISCONF"));
        assert_eq!(ask(second, "GET read"), "me");
        ails(cluster, second, "");
        load.wait_for(200);
        ails(cluster, first, "");
        cluster.wait_until_whole();
        assert!(ask(second, "INFO stats").contains("sync_full:0"), "the first one was copied whole");
    });
}

#[test]
fn a_full_disk_hands_its_shard_over_and_the_last_one_refuses_writes_until_there_is_room() {
    both_disks_are("full");
}

#[test]
fn a_disk_that_is_read_only_hands_its_shard_over() {
    both_disks_are("read-only");
}

#[test]
fn a_disk_that_fails_hands_its_shard_over() {
    both_disks_are("failing");
}

#[test]
fn a_disk_that_hangs_hands_its_shard_over() {
    both_disks_are("hung");
}

#[test]
fn a_slow_disk_is_no_reason_for_a_failover() {
    under_load(|cluster, load| {
        let before = cluster.shard(1);
        ails(cluster, before.primary, "slow");
        load.wait_for(100);
        assert_eq!(
            (ask(before.primary, "GET read"), cluster.shard(1).epoch),
            ("me".to_owned(), before.epoch)
        );
        ails(cluster, before.primary, "");
    });
}
