//! Restarts of many servers, from their WALs or from dumps.

use crate::model::command;
use crate::operator::cluster::Shard;
use crate::operator::faults::Fault;
use crate::operator::run::Run;
use crate::site::send;
use capstan_tests::talk::ask;
use rand::seq::SliceRandom;
use rustix::process::Signal;

fn start_in_any_order(run: &mut Run, mut ports: Vec<u16>) {
    ports.shuffle(&mut run.random);
    ports.into_iter().for_each(|port| run.cluster.start_node(port));
}

/// Kills every process right after some writes. The WALs have all of them.
pub(super) fn all_killed(run: &mut Run) {
    run.churn();
    // Without the meta server, no replica is promoted while the others are being killed.
    run.cluster.stop_meta(Signal::KILL);
    let ports = run.cluster.running_nodes();
    ports.iter().for_each(|port| run.cluster.kill_node(*port));
    run.cluster.start_meta();
    start_in_any_order(run, ports);
}

/// Interrupts a rolling restart after it has restarted a server, and runs it again.
pub(super) fn interrupted_rolling_restart(run: &mut Run) {
    const LINE: &str = "rolling-restart --yes";
    let port = run.draw_shards()[0].replica();
    let before = run.cluster.node(port).expect("a member")["incarnation"].as_u64();
    let outcome = Fault::KillTool.interrupt(
        run,
        |cluster| cluster.spawn(LINE),
        |cluster, _| cluster.node(port).is_some_and(|node| node["incarnation"].as_u64() > before),
    );
    if !outcome.is_success() {
        run.under_writes(|cluster| cluster.insist(LINE));
    }
}

/// Draws a shard, and turns off the WALs of its nodes until they restart.
fn draw_shard_without_wal(run: &mut Run) -> Shard {
    let shard = run.draw_shard();
    for port in shard.nodes() {
        assert_eq!(ask(port, "CONFIG SET appendonly no"), "+OK");
    }
    run.churn();
    run.await_replicas();
    shard
}

/// Stops a shard whose nodes write dumps as they stop. The primary's dump is the newer one, and has every write.
pub(super) fn from_final_dumps(run: &mut Run) {
    let shard = draw_shard_without_wal(run);
    for port in shard.nodes() {
        send(port, 0, &[command(&["CONFIG", "SET", "save", "3600 1"])]);
    }
    run.cluster.stop_node(shard.replica(), Signal::TERM);
    run.churn();
    run.cluster.stop_node(shard.primary, Signal::TERM);
    start_in_any_order(run, shard.nodes());
}

/// Kills a shard that has no WAL. It loses exactly the writes since its dumps.
pub(super) fn from_older_dumps(run: &mut Run) {
    let shard = draw_shard_without_wal(run);
    for port in shard.nodes() {
        assert_eq!(ask(port, "SAVE"), "+OK");
    }
    let dumped = run.keys.model.clone();
    run.churn();
    shard.nodes().into_iter().for_each(|port| run.cluster.kill_node(port));
    run.keys.roll_back(&shard, dumped);
    start_in_any_order(run, shard.nodes());
}

/// Runs a replica for a while without reading its WAL, and then asks for that outdated WAL. None of its keys may
/// come back.
pub(super) fn beside_an_unread_wal(run: &mut Run) {
    let port = run.draw_shard().replica();
    for flag in ["--appendonly=no", "--appendonly=yes"] {
        run.cluster.kill_node(port);
        run.cluster.start_node_with(port, &[flag]);
        run.churn();
        run.await_replicas();
    }
    // The flag would override later changes of the setting.
    run.cluster.stop_node(port, Signal::TERM);
    run.cluster.start_node(port);
}
