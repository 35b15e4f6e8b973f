//! Tests of how each refusal is judged, from reports and from the cluster state alone.

use super::*;
use crate::admin::fixtures::{PRIMARY, REPLICA, SHARD, free, node, refuse, well, witness_set, witnessed};
use crate::admin::view::NodeAhead;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::refusal::Refusal;
use capstan_proto::slot::Slot;
use capstan_proto::topology::{Row, SlotRun};

const SECOND_PRIMARY: NodeId = NodeId([3; 20]);

/// Returns the verdict and the kinds of all findings.
fn judged(view: &View) -> (Option<(Health, String)>, Vec<&'static str>) {
    let members = v1::MembersReply { quorum: view.stale.is_none(), ..Default::default() };
    let (service, findings) = assess(view, &members);
    assert!(findings.iter().all(|finding| !finding.advice.is_empty()), "{findings:?}");
    (verdict(view, &members, &service), findings.iter().map(|finding| finding.kind.name()).collect())
}

fn bad(sentence: &str) -> Option<(Health, String)> {
    Some((Health::Bad, sentence.to_owned()))
}

fn set(view: &mut View, name: &str, value: &str) {
    view.topology.set(Row::Setting { name: name.into(), value: value.into() });
}

fn give_first_slots(view: &mut View, owner: Option<ShardId>) {
    let at = |slot| Slot::new(slot).expect("a slot");
    view.topology.set(Row::Slots(SlotRun { first: at(0), last: at(999), owner }));
}

/// Returns a cluster whose second shard has 1,000 slots, and a primary that is unreachable but may be serving.
fn with_vanished_shard() -> View {
    let (mut view, id) = (witnessed(), ShardId([8; 20]));
    let first = view.topology.shards[&SHARD].clone();
    view.topology.set(Row::Node(NodeRow { shard: Some(id), ..free(SECOND_PRIMARY, "127.0.0.1", 7003) }));
    view.topology.set(Row::Shard(ShardRow {
        id,
        number: 2,
        primary: SECOND_PRIMARY,
        replicas: vec![],
        ..first
    }));
    give_first_slots(&mut view, Some(id));
    node(&mut view, SECOND_PRIMARY).reach.unreachable = true;
    view
}

#[test]
fn each_refusal_of_a_primary_has_a_finding_and_is_named_first() {
    assert_eq!(judged(&well()), (None, vec![]));
    for refusal in Refusal::ALL {
        let expected = match refusal {
            // The grant and the cluster state are newer than the heartbeat.
            Refusal::ClusterDown | Refusal::NoLease => None,
            Refusal::UsersUnconfirmed => Some(("all commands (CLUSTERDOWN)", "users-unconfirmed")),
            Refusal::Loading => Some(("all commands (LOADING)", "loading")),
            Refusal::OutOfMemory => Some(("writes (OOM)", "out-of-memory")),
            Refusal::DiskFailed => Some(("writes (MISCONF)", "disk-sick")),
            Refusal::TooFewReplicas => Some(("writes (NOREPLICAS)", "too-few-replicas")),
            Refusal::MaxClients => Some(("new connections (maxclients)", "max-clients")),
        };
        let mut view = well();
        set(&mut view, "min-replicas-to-write", "1");
        refuse(&mut view, PRIMARY, &[refusal]);
        let sentence = expected.and_then(|(effect, _)| bad(&format!("shard 1 refuses {effect}")));
        assert_eq!(judged(&view), (sentence, Vec::from_iter(expected.map(|(_, kind)| kind))));
    }
}

#[test]
fn several_refusals_are_all_named() {
    let mut view = well();
    refuse(&mut view, PRIMARY, &[Refusal::MaxClients, Refusal::OutOfMemory]);
    let sentence = "shard 1 refuses writes (OOM); shard 1 refuses new connections (maxclients)";
    assert_eq!(judged(&view), (bad(sentence), vec!["out-of-memory", "max-clients"]));
}

#[test]
fn replica_that_refuses_clients_is_no_outage() {
    let mut view = well();
    refuse(&mut view, REPLICA, &[Refusal::OutOfMemory, Refusal::MaxClients]);
    let sentence = "every slot is served, but a replica refuses clients (maxclients)".to_owned();
    assert_eq!(judged(&view), (Some((Health::Warning, sentence)), vec!["max-clients"]));
}

#[test]
fn report_of_an_unreachable_node_or_of_an_earlier_process_does_not_count() {
    let changes: [fn(&mut View); 2] = [
        |view| view.reports.entry(REPLICA).or_default().heartbeat_age_ms = 60_000,
        |view| node(view, REPLICA).incarnation.counter += 1,
    ];
    for change in changes {
        let mut view = well();
        refuse(&mut view, REPLICA, &[Refusal::MaxClients]);
        change(&mut view);
        assert_eq!(judged(&view).0, None);
    }
}

#[test]
fn vanished_shard_takes_the_others_down_only_with_full_coverage() {
    let mut view = with_vanished_shard();
    let (sentence, kinds) = judged(&view);
    assert_eq!(sentence, bad("clients get CLUSTERDOWN from every shard, because shard 2 has failed"));
    assert_eq!(kinds, ["cluster-down", "may-be-serving"]);
    set(&mut view, "cluster-allow-reads-when-down", "yes");
    assert_eq!(judged(&view).0, bad("writes get CLUSTERDOWN from every shard, because shard 2 has failed"));
    set(&mut view, "cluster-require-full-coverage", "no");
    let sentence = "shard 2 is down or cut off: it is not known whether 1,000 of 16,384 slots are served";
    assert_eq!(judged(&view), (bad(sentence), vec!["may-be-serving"]));
    node(&mut view, SECOND_PRIMARY).dead = true;
    assert_eq!(
        judged(&view),
        (bad("1,000 of 16,384 slots are not served (CLUSTERDOWN)"), vec!["not-served"])
    );
}

#[test]
fn slots_without_an_owner_take_the_cluster_down() {
    let mut view = well();
    give_first_slots(&mut view, None);
    let sentence = "clients get CLUSTERDOWN from every shard, because 1000 slots have no owner";
    assert_eq!(judged(&view), (bad(sentence), vec!["cluster-down", "ownerless-slots"]));
}

#[test]
fn node_that_reports_no_refusals_is_judged_by_the_cluster_state_and_its_wal() {
    let with_disk = |disk| {
        let mut view = well();
        view.reports.entry(PRIMARY).or_default().disk = Some(disk);
        judged(&view)
    };
    let full = v1::DiskLog { trouble: "no space".into(), ..Default::default() };
    assert_eq!(with_disk(full), (bad("shard 1 refuses writes (MISCONF)"), vec!["disk-sick"]));
    let loading = v1::DiskLog { loading: true, ..Default::default() };
    assert_eq!(with_disk(loading), (bad("shard 1 refuses all commands (LOADING)"), vec!["loading"]));
    let mut view = well();
    set(&mut view, "min-replicas-to-write", "2");
    assert_eq!(judged(&view), (bad("shard 1 refuses writes (NOREPLICAS)"), vec!["too-few-replicas"]));
    set(&mut view, "min-replicas-max-lag", "0");
    assert_eq!(judged(&view), (None, vec![]));
}

#[test]
fn without_a_quorum_the_answer_of_the_primary_counts() {
    let mut view = witnessed().marked(crate::admin::stale::Stale::of(&v1::MembersReply::default()));
    view.says_serving.insert(PRIMARY, true);
    view.says_refusing.insert(PRIMARY, Refusals::from_iter([Refusal::OutOfMemory]));
    assert_eq!(judged(&view), (bad("shard 1 refuses writes (OOM)"), vec!["no-quorum", "out-of-memory"]));
}

#[test]
fn lost_shard_is_explained_in_few_words_that_start_with_the_effect() {
    let members = v1::MembersReply { quorum: true, ..Default::default() };
    let found = assess(&with_vanished_shard(), &members).1.pop().expect("a finding");
    assert!(found.what.starts_with("shard 2 may be down") && found.what.split(' ').count() < 35, "{found:?}");
}

fn index_build(rebuild: bool) -> Option<v1::IndexBuild> {
    Some(v1::IndexBuild { name: "texts".into(), done_millionths: 90_000, rebuild })
}

fn with_replica_in(state: CopyState) -> View {
    let mut view = witnessed();
    node(&mut view, REPLICA).whole = state != CopyState::Loading;
    let report = view.reports.entry(REPLICA).or_default();
    match state {
        CopyState::Loading => report.disk.get_or_insert_default().loading = true,
        CopyState::Syncing => report.synced_with = None,
        CopyState::Disconnected => {
            report.health.link_down_ms = 100;
            node(&mut view, REPLICA).holding.missed_writes = true;
        }
        CopyState::CatchingUp => report.health.far_behind = true,
        CopyState::WritingCheckpoint => report.disk.get_or_insert_default().basing = true,
        CopyState::LinkDown => report.health.link_down_ms = 100,
        CopyState::BuildingIndexes => report.health.index_build = index_build(true),
        CopyState::NotPromotable => witness_set(&mut view).witnesses = Some(Vec::new()),
        CopyState::Ready => {}
    }
    view
}

#[test]
fn subcommands_agree_on_each_state_of_a_replica() {
    for (state, label, errors) in [
        (CopyState::Loading, "loading", &["no-copy", "loading"][..]),
        (CopyState::Syncing, "syncing", &["behind"]),
        (CopyState::Disconnected, "disconnected", &["disconnected"]),
        (CopyState::CatchingUp, "catching up", &["behind"]),
        (CopyState::WritingCheckpoint, "writing its first checkpoint", &[]),
        (CopyState::LinkDown, "reconnecting", &["disconnected"]),
        (CopyState::BuildingIndexes, "building indexes", &[]),
        (CopyState::NotPromotable, "not promotable", &["not-a-witness"]),
        (CopyState::Ready, "in sync", &[]),
    ] {
        let view = with_replica_in(state);
        let (shard, replica) = (&view.topology.shards[&SHARD], &view.topology.nodes[&REPLICA]);
        assert_eq!(crate::admin::monitoring::nodes::state_of(&view, replica).1, label);
        assert_eq!(judged(&view).1, errors, "{state}");
        assert_eq!(view.unready(replica).is_none(), state == CopyState::Ready, "{state}");
        assert_eq!(view.is_eligible(shard, replica), state >= CopyState::NotPromotable, "{state}");
    }
}

#[test]
fn new_index_is_a_warning_and_a_rebuild_on_a_primary_is_an_error() {
    let mut view = well();
    view.reports.entry(PRIMARY).or_default().health.index_build = index_build(false);
    assert!(judged(&view).1.is_empty());
    assert!(indexes::findings(&view, Severity::Warning)[0].what.contains("index 'texts' (9% done)"));
    view.reports.entry(PRIMARY).or_default().health.index_build = index_build(true);
    assert_eq!(judged(&view).1, ["index-rebuilding"]);
}

#[test]
fn index_without_room_is_named_and_delays_nothing() {
    let mut view = well();
    view.reports.entry(REPLICA).or_default().health.paused_index = Some("huge".into());
    assert!(indexes::findings(&view, Severity::Error)[0].what.contains("index 'huge'"));
    assert_eq!(view.unready(&view.topology.nodes[&REPLICA]), None);
}

#[test]
fn node_ahead_of_the_group_replaces_the_findings_that_rest_on_its_shards_row() {
    let mut view = with_vanished_shard();
    assert!(judged(&view).1.contains(&"may-be-serving"));
    let addresses = view.topology.nodes[&SECOND_PRIMARY].addresses.clone();
    view.ahead.insert(SECOND_PRIMARY, NodeAhead { addresses, version: Default::default() });
    let (verdict, kinds) = judged(&view);
    assert_eq!(verdict.map(|(health, _)| health), Some(Health::Bad));
    assert_eq!(kinds[0], "meta-rolled-back");
    assert!(!kinds.contains(&"may-be-serving") && !kinds.contains(&"not-served"), "{kinds:?}");
}
