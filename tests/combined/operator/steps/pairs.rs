//! Changes of roles in a pair, and failures of the standby.

use crate::model::command;
use crate::operator::cluster::Cluster;
use crate::operator::faults::Fault;
use crate::operator::run::Run;
use crate::operator::{checks, standby};
use crate::site::send;
use capstan_tests::ports::local;
use capstan_tests::talk::ask;
use capstan_tests::wait::until;
use rand::RngExt;
use rustix::process::Signal;

const SWITCHOVER: &str = "standby switchover --yes";

fn has_role(cluster: &Cluster, role: &str) -> bool {
    cluster.try_json("standby").is_ok_and(|status| status["role"] == role)
}

/// Switches over right after some writes. The new source has them as soon as the subcommand succeeds.
pub(super) fn switchover(run: &mut Run) {
    run.churn();
    run.standby().insist(SWITCHOVER);
    run.exchange_clusters();
    run.keys.assert_all_served("after a switchover");
}

/// Interrupts a switchover in either cluster, and runs it again.
pub(super) fn interrupted_switchover(run: &mut Run) {
    run.churn();
    run.confirm_writes();
    let strikes_source = run.random.random_bool(0.5);
    let shards = if strikes_source { run.cluster.shards() } else { run.standby().shards() };
    let fault = Fault::draw(run, &shards);
    let (source, standby) = run.both_clusters();
    let tool = standby.spawn(SWITCHOVER);
    let (struck, role) = if strikes_source { (source, "active") } else { (standby, "standby") };
    fault.interrupt_without_clients(struck, |_| tool, |cluster, _| !has_role(cluster, role));
    run.standby().insist(SWITCHOVER);
    run.exchange_clusters();
}

/// Promotes the standby while the source is down. The source returns, is fenced, and rejoins.
pub(super) fn promotion_and_rejoin(run: &mut Run) {
    let ports = run.cluster.running_nodes();
    run.cluster.stop_meta(Signal::KILL);
    ports.iter().for_each(|port| run.cluster.kill_node(*port));
    run.standby().run("standby promote --force --yes");
    run.exchange_clusters();
    run.churn();
    let (source, former) = run.both_clusters();
    former.start_meta();
    ports.iter().for_each(|port| former.start_node(*port));
    until("the former source is fenced", || has_role(former, "fenced"));
    standby::follow(former, source);
}

/// Fails a node or the meta server of the standby while it moves slots, and while clients write to the source.
pub(super) fn standby_fails_during_a_move(run: &mut Run) {
    let shards = run.standby().shards();
    let (fault, from) = (Fault::draw(run, &shards), run.choose(&[0, 1]));
    let line = format!("move-slots {} {} --count 500 --yes", shards[from].number, shards[1 - from].number);
    let mut standby = run.standby.take().expect("a pair");
    run.under_writes(|_| {
        fault.interrupt_without_clients(
            &mut standby,
            |cluster| cluster.spawn(&line),
            |_, tool| !tool.output().is_empty(),
        )
    });
    run.standby = Some(standby);
}

/// Restarts a shard of the standby from dumps, which have no bookmarks, while the source takes writes.
pub(super) fn standby_restarts_from_dumps(run: &mut Run) {
    let shards = run.standby().shards();
    let nodes = shards[run.random.random_range(0..shards.len())].nodes();
    for port in &nodes {
        send(*port, 0, &[command(&["CONFIG", "SET", "appendonly", "no", "save", "3600 1"])]);
    }
    nodes.iter().for_each(|port| run.both_clusters().1.stop_node(*port, Signal::TERM));
    run.churn();
    nodes.iter().for_each(|port| run.both_clusters().1.start_node(*port));
}

/// A shard of the source returns from older dumps. The standby keeps the lost writes until the operator gives them up.
pub(super) fn source_loses_too_much(run: &mut Run) {
    run.cluster.run("settings set failover-max-loss 100");
    let shard = run.draw_shard();
    for port in shard.nodes() {
        assert_eq!([ask(port, "CONFIG SET appendonly no"), ask(port, "SAVE")], ["+OK"; 2]);
    }
    let dumped = run.keys.model.clone();
    run.churn();
    run.await_standby();
    shard.nodes().into_iter().for_each(|port| run.cluster.kill_node(port));
    shard.nodes().into_iter().for_each(|port| run.cluster.start_node(port));
    until("the standby has stopped", || run.standby().error("standby-stopped").is_some());
    checks::assert_primaries_have(run.standby(), &run.keys.model, "the standby has stopped");
    run.keys.roll_back(&shard, dumped);
    run.cluster.run("settings set failover-max-loss 16777216");
}

/// Adds a shard to the source, and removes one while the standby's nodes are stopped. That is no loss.
pub(super) fn source_scales_in_unseen(run: &mut Run) {
    super::scaling::add_shard(run);
    run.await_standby();
    let count_entries = |run: &Run| {
        let entries = |port| {
            std::fs::read_dir(run.standby().node_directory(port).join("aside")).map_or(0, Iterator::count)
        };
        run.standby().running_nodes().into_iter().map(entries).sum::<usize>()
    };
    let (before, leaving, ports) = (count_entries(run), run.draw_shard(), run.standby().running_nodes());
    ports.iter().for_each(|port| run.both_clusters().1.stop_node(*port, Signal::INT));
    run.under_writes(|cluster| {
        cluster.insist(&format!("failover {}", leaving.number));
        cluster.insist(&format!("remove-node --yes {} {}", local(leaving.replica()), local(leaving.primary)));
    });
    super::scaling::retire(&mut run.cluster, &leaving.nodes());
    ports.iter().for_each(|port| run.both_clusters().1.start_node(*port));
    run.await_standby();
    assert_eq!(count_entries(run), before, "the standby has set keys aside");
}
