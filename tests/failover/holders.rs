//! Tests in which a shard's members stop and return in awkward orders (rule `wait-for-holders`). No
//! acknowledged key may be lost, and no deleted key may reappear.

use crate::cluster::{ClusterAdmin, Shard, now};
use crate::returns::fill;
use crate::talk::ask;
use crate::wired::{Disks, Links, Wired};
use capstan_tests::process::utility;
use std::path::Path;

const OLD_KEYS: usize = 200;
const NEW_KEYS: usize = 400;

/// One shard whose two nodes have the old keys on their disks. No timer is longer than a lease.
fn filled(links: Links) -> (Wired, Shard) {
    let cluster = Wired::on(Disks::Synced("always"), 1, 1, links);
    cluster.short_lease();
    cluster.done(&["settings", "set", "restart-wait", "100"]);
    let shard = cluster.shard(1);
    fill(&shard, "old", OLD_KEYS);
    has_on_disk(&cluster, shard.replicas[0], OLD_KEYS);
    (cluster, shard)
}

fn has_on_disk(cluster: &Wired, port: u16, keys: usize) {
    cluster.wait("the replica has the keys", || ask(port, "DBSIZE") == format!(":{keys}"));
    cluster.wait_for_checkpoint(port);
}

/// Deletes the old keys and writes the new ones.
fn replace_keys(shard: &Shard) {
    assert_eq!(ask(shard.primary, "FLUSHALL"), "+OK");
    fill(shard, "new", NEW_KEYS);
}

fn restart_metas(cluster: &mut Wired) {
    cluster.kill_metas();
    cluster.start_metas();
}

/// Waits until `check` names the node that the shard waits for, and then for ten times `restart-wait`: nobody
/// takes over.
fn waits_for(cluster: &Wired, shard: &Shard, port: u16) {
    let check = || cluster.printed(&["check"]).split_whitespace().collect::<Vec<_>>().join(" ");
    cluster.wait("check names it", || {
        check().contains(&format!("capstan lost 127.0.0.1:{port}` if it is gone"))
    });
    let since = now();
    cluster.wait("the timers have run out", || now() - since > 1_000_000_000);
    assert_eq!(cluster.shard(1).epoch, shard.epoch, "{:#?}", cluster.history());
}

/// Every node ends with so many keys.
fn ends_with(cluster: &Wired, shard: &Shard, keys: usize) {
    let served = cluster.wait_for_another_epoch(shard);
    assert_eq!(ask(served.primary, "DBSIZE"), format!(":{keys}"), "{:#?}", cluster.history());
    cluster.wait_until_whole();
    served.replicas.iter().for_each(|port| has_on_disk(cluster, *port, keys));
}

pub(crate) fn copy(from: &Path, to: &Path) {
    assert!(utility("cp").arg("-a").args([from, to]).status().expect("cp runs").success());
}

fn put_back(copy: &Path, dir: &Path) {
    std::fs::remove_dir_all(dir).and_then(|()| std::fs::rename(copy, dir)).expect("our directories");
}

#[test]
#[ignore = "slow"]
fn a_restarted_replica_waits_for_its_primary_however_late_that_returns() {
    let (mut cluster, shard) = filled(Links::Direct);
    cluster.kill_at_once(&shard.replicas, &[]);
    replace_keys(&shard);
    cluster.kill_at_once(&[shard.primary], &[]);
    cluster.restart(shard.replicas[0]);
    waits_for(&cluster, &shard, shard.primary);
    let refusal = ask(shard.replicas[0], "CLUSTER RESET");
    assert!(refusal.contains("may hold the last copy"), "{refusal}");
    cluster.restart(shard.primary);
    let served = cluster.wait_for_another_epoch(&shard);
    assert_eq!((served.primary, ask(shard.primary, "DBSIZE")), (shard.primary, format!(":{NEW_KEYS}")));
}

#[test]
#[ignore = "slow"]
fn disconnected_replica_waits_for_its_primary_under_a_new_meta_leader() {
    let (mut cluster, shard) = filled(Links::Relayed);
    cluster.cuts.cut(capstan_tests::proxy::Link::Peers(shard.primary));
    replace_keys(&shard);
    let check = |cluster: &Wired| cluster.printed(&["check", "--json"]);
    cluster.wait("it is on record", || check(&cluster).contains("from its primary and misses writes"));
    cluster.kill_at_once(&[shard.primary], &[]);
    restart_metas(&mut cluster);
    cluster.cuts.mend();
    waits_for(&cluster, &shard, shard.primary);
    cluster.restart(shard.primary);
    ends_with(&cluster, &shard, NEW_KEYS);
}

#[test]
#[ignore = "slow"]
fn a_replica_beyond_the_validity_factor_is_promoted_only_once_the_factor_is_0() {
    let (mut cluster, shard) = filled(Links::Relayed);
    assert_eq!(ask(shard.primary, "CONFIG SET cluster-slave-validity-factor 1"), "+OK");
    cluster.cuts.cut(capstan_tests::proxy::Link::Peers(shard.primary));
    replace_keys(&shard);
    let check = |cluster: &Wired| cluster.printed(&["check", "--json"]);
    cluster.wait("it is stale", || check(&cluster).contains("than cluster-replica-validity-factor allows"));
    cluster.kill_at_once(&[shard.primary], &[]);
    waits_for(&cluster, &shard, shard.primary);
    cluster.done(&["settings", "set", "cluster-replica-validity-factor", "0"]);
    let served = cluster.wait_for_another_primary(&shard);
    assert_eq!(ask(served.primary, "DBSIZE"), format!(":{OLD_KEYS}"));
    assert!(cluster.history().iter().any(|event| event.evidence.contains("possible loss")));
}

#[test]
#[ignore = "slow"]
fn writes_that_an_operator_gave_up_are_set_aside_for_good() {
    let (mut cluster, shard) = filled(Links::Direct);
    let primary = cluster.node(shard.primary).id;
    cluster.stop(shard.replicas[0]);
    fill(&shard, "new", NEW_KEYS);
    cluster.stop(shard.primary);
    cluster.restart(shard.replicas[0]);
    cluster.done(&["lost", &primary]);
    cluster.wait_for_another_primary(&shard);
    cluster.restart(shard.primary);
    let names = || {
        let files =
            std::fs::read_dir(cluster.dir(shard.primary).join("aside")).into_iter().flatten().flatten();
        files.map(|file| file.file_name().to_string_lossy().into_owned()).find(|name| name.ends_with(".rdb"))
    };
    cluster.wait("they are set aside", || names().is_some());
    assert!(names().is_some_and(|name| name.contains("-writes-")), "a tail is deleted by age: {:?}", names());
}

#[test]
#[ignore = "slow"]
fn repair_gives_up_no_copy_that_is_on_the_disk_of_a_stopped_node() {
    let (mut cluster, shard) = filled(Links::Direct);
    let (replica, primary) = (shard.replicas[0], cluster.node(shard.primary).id);
    assert_eq!(ask(shard.primary, "SET last one"), "+OK");
    has_on_disk(&cluster, replica, OLD_KEYS + 1);
    cluster.kill_at_once(&[replica, shard.primary], &[]);
    cluster.wait("the primary's lease has ended", || !cluster.shard(1).serving);
    cluster.restart(replica);
    // A drain is no word about its disk. It takes effect, but does not say that the last running copy may
    // stop.
    let drain = cluster.verb(&["drain", &cluster.node(replica).id, "--wait", "1"]);
    assert_eq!(drain.status.code(), Some(3), "{}", String::from_utf8_lossy(&drain.stderr));
    cluster.stop(replica);
    let spare = cluster.start_registered();
    cluster.wait("the primary is declared lost", || cluster.succeeds(&["lost", &primary]));
    cluster.done(&["repair", "--yes"]);
    waits_for(&cluster, &shard, replica);
    cluster.restart(replica);
    // It is drained, so it hands over as soon as the spare has its copy.
    cluster.wait("the spare leads", || cluster.shard(1).primary == spare);
    assert!(ask(spare, "DBSIZE")[1..].parse::<usize>().expect("a number") >= OLD_KEYS);
    cluster.wait("both have the same keys", || ask(spare, "DBSIZE") == ask(replica, "DBSIZE"));
}

#[test]
#[ignore = "slow"]
fn a_primary_without_a_log_waits_for_the_log_of_its_replica() {
    let (mut cluster, first) = filled(Links::Direct);
    cluster.kill_at_once(&[first.primary], &[]);
    std::fs::remove_dir_all(cluster.dir(first.primary).join("data")).expect("its log");
    cluster.start_with(first.primary, &["--appendonly", "no"]);
    cluster.wait_for_another_primary(&first);
    cluster.wait_until_whole();
    cluster.done(&["failover", "1"]);
    let shard = cluster.shard(1);
    cluster.wait_until_whole();
    cluster.stop(shard.replicas[0]);
    cluster.stop(shard.primary);
    restart_metas(&mut cluster);
    cluster.start_with(shard.primary, &["--appendonly", "no"]);
    waits_for(&cluster, &shard, shard.replicas[0]);
    cluster.restart(shard.replicas[0]);
    assert_eq!(cluster.wait_for_another_epoch(&shard).primary, shard.replicas[0]);
    assert_eq!(ask(shard.replicas[0], "DBSIZE"), format!(":{OLD_KEYS}"));
}

#[test]
#[ignore = "slow"]
fn an_older_copy_of_the_primarys_directory_waits_for_the_replica() {
    let (mut cluster, shard) = filled(Links::Direct);
    let (dir, worker) = (cluster.dir(shard.primary), cluster.worker(shard.primary));
    let snapshot = dir.with_extension("snapshot");
    crate::cluster::pause(worker);
    copy(&dir, &snapshot);
    crate::cluster::signal(worker, rustix::process::Signal::CONT);
    replace_keys(&shard);
    has_on_disk(&cluster, shard.replicas[0], NEW_KEYS);
    cluster.stop(shard.replicas[0]);
    cluster.stop(shard.primary);
    restart_metas(&mut cluster);
    put_back(&snapshot, &dir);
    cluster.restart(shard.primary);
    waits_for(&cluster, &shard, shard.replicas[0]);
    cluster.restart(shard.replicas[0]);
    ends_with(&cluster, &shard, NEW_KEYS);
}

#[test]
#[ignore = "slow"]
fn a_cold_copy_of_the_only_node_can_be_put_back() {
    let mut cluster = Wired::on(Disks::Synced("always"), 1, 0, Links::Direct);
    let first = cluster.shard(1);
    let (port, dir) = (first.primary, cluster.dir(first.primary));
    fill(&first, "old", OLD_KEYS);
    cluster.stop(port);
    copy(&dir, &dir.with_extension("copy"));
    cluster.restart(port);
    let shard = cluster.wait_for_another_epoch(&first);
    replace_keys(&shard);
    cluster.stop(port);
    put_back(&dir.with_extension("copy"), &dir);
    cluster.restart(port);
    ends_with(&cluster, &shard, OLD_KEYS);
    assert!(cluster.history().iter().any(|event| event.evidence.contains("possible loss of writes after")));
}

#[test]
#[ignore = "slow"]
fn reset_of_a_replica_just_after_its_primary_has_died_does_not_prevent_the_failover() {
    let (mut cluster, shard) = filled(Links::Direct);
    replace_keys(&shard);
    assert_eq!(ask(shard.primary, "SET last 1"), "+OK");
    cluster.wait("the replica has every key", || {
        ask(shard.replicas[0], "DBSIZE") == format!(":{}", NEW_KEYS + 1)
    });
    cluster.kill_at_once(&[shard.primary], &[]);
    assert_ne!(ask(shard.replicas[0], "CLUSTER RESET"), "+OK");
    let served = cluster.wait_for_another_epoch(&shard);
    assert_eq!((served.primary, ask(served.primary, "GET last")), (shard.replicas[0], "1".to_owned()));
}
