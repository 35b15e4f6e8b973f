//! Directories that are put back from older copies, and the remedies of docs/troubleshoot/disaster-recovery.md.

use super::backups::Backup;
use crate::operator::advice;
use crate::operator::cluster::{Cluster, Shard};
use crate::operator::run::Run;
use capstan_tests::ports::local;
use capstan_tests::process::{self, utility};
use capstan_tests::talk::ask;
use capstan_tests::wait::{eventually, until};
use rand::RngExt;
use rustix::process::Signal;
use std::path::{Path, PathBuf};

/// A copy of the directory of a stopped server.
struct Snapshot {
    original: PathBuf,
    copy: PathBuf,
}

impl Snapshot {
    fn take(cluster: &Cluster, original: PathBuf) -> Self {
        let copy = cluster.new_path("snapshot");
        copy_directory(&original, &copy);
        Self { original, copy }
    }

    /// Replaces the files as a snapshot of a disk does: the file `lock` keeps its inode.
    fn put_back(&self) {
        println!("  put back {}", self.original.display());
        let entries = std::fs::read_dir(&self.original).expect("a directory").flatten();
        for path in entries.map(|entry| entry.path()).filter(|path| !path.ends_with("lock")) {
            std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir_all(&path)).expect("it is removed");
        }
        copy_directory(&self.copy, &self.original);
    }
}

fn copy_directory(from: &Path, to: &Path) {
    process::run(utility("cp").arg("-aT").args([from, to])).expect("the directory is copied");
}

/// Calls `action` while the meta server and the nodes at `ports` are stopped. No role changes meanwhile.
fn while_stopped<T>(run: &mut Run, ports: &[u16], action: impl FnOnce(&Cluster) -> T) -> T {
    run.cluster.stop_meta(Signal::TERM);
    ports.iter().for_each(|port| run.cluster.stop_node(*port, Signal::INT));
    let result = action(&run.cluster);
    run.cluster.start_meta();
    ports.iter().for_each(|port| run.cluster.start_node(*port));
    result
}

/// Copies the directories of the meta server and of the nodes at `ports`, at one instant.
fn take_snapshots(run: &mut Run, ports: &[u16]) -> Vec<Snapshot> {
    let snapshots = while_stopped(run, ports, |cluster| {
        let nodes = ports.iter().map(|port| cluster.node_directory(*port));
        nodes.chain([cluster.meta_directory()]).map(|it| Snapshot::take(cluster, it)).collect()
    });
    run.settle();
    snapshots
}

/// Changes the cluster state and the keys, so that older copies of both are outdated.
fn move_on(run: &mut Run) {
    let mut shards = run.draw_shards();
    shards.sort_by_key(|shard| shard.slots.len());
    let [smaller, larger] = shards.map(|shard| shard.number);
    let failing_over = run.choose(&[smaller, larger]);
    run.under_writes(|cluster| {
        cluster.insist(&format!("move-slots {larger} {smaller} --count 1000"));
        cluster.insist(&format!("failover {failing_over}"));
    });
    run.churn();
    run.settle();
}

/// Waits until `capstan check` reports that the nodes at `ahead` accept no writes, and until that is true. Returns the
/// advice.
fn await_rollback_report(cluster: &Cluster, ahead: &[u16]) -> String {
    let names_all = |what: &str| ahead.iter().all(|port| what.contains(&local(*port).to_string()));
    let error = eventually("`check` names the nodes that are ahead", || {
        cluster.error("meta-rolled-back").filter(|error| error["what"].as_str().is_some_and(names_all))
    });
    until("no node that is ahead has a lease", || {
        ahead.iter().all(|port| ask(*port, "INFO cluster").contains("capstan_lease_source:none"))
    });
    error["advice"].as_str().expect("advice").to_owned()
}

fn replace_meta_server(cluster: &mut Cluster) {
    cluster.stop_meta(Signal::TERM);
    std::fs::rename(cluster.meta_directory(), cluster.new_path("discarded")).expect("it has a directory");
    cluster.start_meta();
}

/// Puts back one data node, which may have become a primary since. The other member's newer data wins.
pub(super) fn data_node(run: &mut Run) {
    let [shard, _] = run.draw_shards();
    let port = run.choose(&shard.nodes());
    run.cluster.stop_node(port, Signal::TERM);
    let snapshot = Snapshot::take(&run.cluster, run.cluster.node_directory(port));
    run.cluster.start_node(port);
    run.settle();
    move_on(run);
    run.cluster.stop_node(port, Signal::TERM);
    snapshot.put_back();
    run.churn();
    run.cluster.start_node(port);
}

/// Puts back the meta server. Both remedies keep the newest data.
pub(super) fn meta_server(run: &mut Run) {
    let older = take_snapshots(run, &[]).remove(0);
    move_on(run);
    let newer = while_stopped(run, &[], |cluster| {
        let newer = Snapshot::take(cluster, cluster.meta_directory());
        older.put_back();
        newer
    });
    let advice = await_rollback_report(&run.cluster, &run.cluster.running_nodes());
    if run.random.random_bool(0.5) {
        while_stopped(run, &[], |_| newer.put_back());
    } else {
        let adopt = advice.split('`').find_map(|part| part.strip_prefix("capstan adopt "));
        let node = adopt.and_then(|rest| rest.split(' ').next()).expect("the advice names a node to adopt");
        replace_meta_server(&mut run.cluster);
        run.cluster.insist(&format!("adopt {node} --yes"));
    }
}

/// Puts back a host that has the meta server and a primary. A new meta group adopts the other nodes, which have the
/// newest data, and an empty node replaces the one that was put back.
pub(super) fn meta_server_and_primary(run: &mut Run) {
    let [shard, _] = run.draw_shards();
    let (port, address) = (shard.primary, local(shard.primary));
    let snapshots = take_snapshots(run, &[port]);
    move_on(run);
    while_stopped(run, &[port], |_| snapshots.iter().for_each(Snapshot::put_back));
    await_rollback_report(&run.cluster, &shard.replicas);
    run.cluster.stop_node(port, Signal::INT);
    run.cluster.discard_directory(port);
    replace_meta_server(&mut run.cluster);
    run.cluster.insist(&format!("adopt {} --without {address} --yes", local(shard.replica())));
    run.cluster.insist(&format!("lost {address} --powered-off"));
    run.cluster.start_empty_node();
    advice::repair(&run.cluster);
}

/// Puts back a host that has the meta server and both primaries, which accept writes before the replicas return. The
/// operator keeps that side, and so loses exactly the writes between the copy and the rollback.
pub(super) fn all_but_replicas(run: &mut Run) {
    let shards = run.cluster.shards();
    let primaries = Vec::from_iter(shards.iter().map(|shard| shard.primary));
    let replicas = Vec::from_iter(shards.iter().map(Shard::replica));
    let (snapshots, copied) = (take_snapshots(run, &primaries), run.keys.model.clone());
    run.churn();
    run.await_replicas();
    replicas.iter().for_each(|port| run.cluster.stop_node(*port, Signal::INT));
    while_stopped(run, &primaries, |_| snapshots.iter().for_each(Snapshot::put_back));
    run.keys.model = copied;
    for shard in &shards {
        until("the primary serves without its replica", || {
            let is_serving = ask(shard.primary, "INFO cluster").contains("capstan_lease_source:grant");
            is_serving || run.cluster.try_run(&format!("failover {} --force", shard.number)).is_success()
        });
    }
    run.churn();
    replicas.iter().for_each(|port| run.cluster.start_node(*port));
    await_rollback_report(&run.cluster, &replicas);
    for port in replicas {
        run.cluster.stop_node(port, Signal::INT);
        run.cluster.discard_directory(port);
        run.cluster.insist(&format!("lost {} --powered-off", local(port)));
        run.cluster.start_empty_node();
    }
    advice::repair(&run.cluster);
}

/// Puts back a cold copy of all servers, which loses exactly the writes since the copy. A backup of those writes
/// must not be continued with the log of the new history, but an earlier backup can be.
pub(super) fn whole_cluster(run: &mut Run) {
    let (ports, earlier) = (run.cluster.running_nodes(), Backup::create(run));
    let (snapshots, copied) = (take_snapshots(run, &ports), run.keys.model.clone());
    run.churn();
    let abandoned = Backup::create(run);
    while_stopped(run, &ports, |_| snapshots.iter().for_each(Snapshot::put_back));
    run.keys.model = copied;
    run.settle();
    // The new history passes the position of the abandoned backup.
    (0..3).for_each(|_| run.churn());
    let (time, model) = (earlier.await_restorable_time(&run.cluster), run.keys.model.clone());
    run.churn();
    let outcome = abandoned.restore_until(run, &time, &model);
    assert_eq!(outcome.code, Some(1), "a backup of the abandoned history is continued: {}", outcome.text);
    let outcome = earlier.restore_until(run, &time, &model);
    assert!(outcome.is_success(), "{}", outcome.text);
}
