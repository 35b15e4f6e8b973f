//! Tests of what is derived from the meta group's replies, and their fixtures.

use super::timeline::{Topic, failover_steps};
use super::*;
use crate::admin::fixtures::{PRIMARY, REPLICA, SHARD, free, node, refuse, well, witnessed};
use crate::admin::stale::Stale;
use crate::args::monitoring::NodeColumn;
use capstan_proto::event::{Facts, Kind};
use capstan_proto::ids::{AttemptId, GroupId};
use capstan_proto::level::Level;
use capstan_proto::refusal::Refusal;
use capstan_proto::topology::Row;

/// Returns the answers of a healthy cluster with one shard.
pub(in crate::admin) fn healthy() -> MetaReplies {
    let member = |id| v1::Member { id, voter: true, reachable: true, level: 99, ..Default::default() };
    let group =
        v1::MembersReply { quorum: true, members: [1, 2, 3].map(member).into(), ..Default::default() };
    let mut view = witnessed();
    (view.topology.group, view.topology.level) = (Some(GroupId([1; 16])), Level::NEWEST);
    MetaReplies { view, group, ..MetaReplies::default() }
}

pub(in crate::admin) fn picture(replies: MetaReplies) -> Picture {
    Picture::new(replies, UnixMs(0))
}

fn with_usage(node: NodeId, usage: v1::NodeUsage) -> Picture {
    picture(MetaReplies { usage: Arc::new([(node, usage)].into()), ..healthy() })
}

fn kinds(picture: &Picture) -> Vec<&'static str> {
    picture.findings.iter().map(|(_, finding)| finding.kind.name()).collect()
}

#[test]
fn verdict_tells_a_healthy_a_degraded_and_a_down_cluster_apart() {
    assert_eq!(
        picture(healthy()).verdict,
        (Health::Good, "Every slot is served, and all is well.".to_owned())
    );
    let mut replies = healthy();
    node(&mut replies.view, REPLICA).dead = true;
    assert_eq!(picture(replies.clone()).verdict.1, "Every slot is served, despite 1 error.");
    replies.view.reports.remove(&PRIMARY);
    node(&mut replies.view, PRIMARY).dead = true;
    assert_eq!(
        picture(replies).verdict,
        (Health::Bad, "16,384 of 16,384 slots are not served (CLUSTERDOWN).".to_owned())
    );
}

#[test]
fn refusing_primary_is_named_in_the_verdict_and_not_shown_as_healthy() {
    let refusing = |refusal| {
        let mut replies = healthy();
        refuse(&mut replies.view, PRIMARY, &[refusal]);
        picture(replies)
    };
    let full = refusing(Refusal::OutOfMemory);
    assert_eq!(full.verdict, (Health::Bad, "Shard 1 refuses writes (OOM).".to_owned()));
    assert!(full.findings.iter().any(|(_, finding)| finding.advice.contains("`capstan keys --big`")));
    assert!(full.nodes[0].state == "OOM" && full.nodes[0].health != Health::Good, "{:?}", full.nodes);
    let down = refusing(Refusal::UsersUnconfirmed);
    let shard = &down.view.topology.shards[&SHARD];
    assert_eq!((down.serving_status(shard), down.lease_status(shard)), (Health::Bad, Health::Good));
}

#[test]
fn usage_report_shows_a_refusal_while_there_is_no_quorum() {
    let refusals = Some(Refusals::from_iter([Refusal::TooFewReplicas]).to_wire());
    let usage = Arc::new([(PRIMARY, v1::NodeUsage { serving: true, refusals, ..Default::default() })].into());
    let mut replies = MetaReplies { usage, ..healthy() };
    replies.group.quorum = false;
    replies.view = replies.view.marked(Stale::of(&replies.group));
    assert_eq!(picture(replies).verdict.1, "Shard 1 refuses writes (NOREPLICAS).");
}

#[test]
fn shard_whose_replicas_are_all_down_cannot_fail_over() {
    let mut replies = healthy();
    node(&mut replies.view, REPLICA).dead = true;
    assert_eq!(kinds(&picture(replies)), ["dead", "last-copy"]);
}

#[test]
fn state_that_cannot_be_read_again_is_not_called_healthy() {
    let error = AskError::Unreachable { tried: [("meta-1".to_owned(), "too slow".to_owned())].into() };
    let failure = Some(ReadFailure::new(&error, Duration::from_millis(4200)));
    let outdated = picture(MetaReplies { failure: failure.clone(), ..healthy() });
    assert_eq!(outdated.verdict.0, Health::Unknown);
    assert_eq!(outdated.staleness, Some(format!("This state is 4.2 s old: {error}.")));
    assert!(outdated.why_empty().is_none());
    assert!(picture(MetaReplies { failure, ..Default::default() }).why_empty().is_some());
}

#[test]
fn nodes_without_reports_are_not_counted_as_up_in_an_outage() {
    let mut replies = healthy();
    replies.group.quorum = false;
    replies.view = replies.view.marked(Stale::of(&replies.group));
    let totals = nodes::Totals::of(&picture(replies).nodes);
    assert_eq!((totals.nodes_up, totals.keys), (0, None));
}

#[test]
fn disk_is_slow_only_if_every_recent_sample_says_so() {
    let of_disk = |calls_us: &[u64], age_ms| {
        let samples = calls_us.iter().map(|us| v1::UsageSample { disk_us: Some(*us), ..Default::default() });
        with_usage(PRIMARY, v1::NodeUsage { samples: samples.collect(), age_ms, ..Default::default() })
    };
    let slow = of_disk(&[50_000, 90_000, 51_000], 0);
    assert_eq!((kinds(&slow), slow.nodes[0].state.as_str()), (vec!["slow-disk"], "slow disk"));
    for quiet in [of_disk(&[900_000, 300, 900_000], 0), of_disk(&[900_000], 0), of_disk(&[50_000; 3], 60_000)]
    {
        assert_eq!(kinds(&quiet), [""; 0]);
    }
}

#[test]
fn lag_counts_only_while_the_primary_serves() {
    let current = Some(v1::UsageSample { lag_ms: Some(4000), ..Default::default() });
    let usage = Arc::new([(REPLICA, v1::NodeUsage { current, ..Default::default() })].into());
    let mut replies = MetaReplies { usage, ..healthy() };
    let lagging = picture(replies.clone());
    assert_eq!(kinds(&lagging), ["lagging-replica"]);
    assert_eq!(nodes::sorted(&lagging, NodeColumn::Lag)[0].cell(NodeColumn::Lag), "4.0 s");
    replies.view.reports.remove(&PRIMARY);
    node(&mut replies.view, PRIMARY).dead = true;
    assert_eq!(kinds(&picture(replies)), ["not-served"]);
}

#[test]
fn slot_is_hot_only_with_many_commands_and_a_large_share() {
    let is_hot = |(hottest, all)| {
        let slots = |commands| vec![v1::SlotUsage { first: 77, commands, ..Default::default() }];
        kinds(&with_usage(
            PRIMARY,
            v1::NodeUsage { hot: slots(hottest), ranges: slots(all), ..Default::default() },
        )) == ["hot-slot"]
    };
    assert_eq!([(5000, 6000), (5000, 60_000), (50, 50)].map(is_hot), [true, false, false]);
    let hot = vec![v1::SlotUsage { commands: 5000, ..Default::default() }];
    let picture = with_usage(PRIMARY, v1::NodeUsage { hot, ..Default::default() });
    assert!(picture.findings[0].1.advice.contains("`capstan keys --hot`"));
}

#[test]
fn host_is_down_if_none_of_its_nodes_answers() {
    let mut replies = healthy();
    for number in [3, 4] {
        replies.view.topology.set(Row::Node(free(NodeId([number; 20]), "10.0.0.9", number.into())));
    }
    assert!(!kinds(&picture(replies.clone())).contains(&"host-down"), "a retired host may be switched off");
    let member = NodeId([4; 20]);
    let shard = replies.view.topology.shards.keys().next().copied();
    replies.view.topology.nodes.get_mut(&member).expect("its row").shard = shard;
    replies.view.topology.shards.get_mut(&shard.expect("a shard")).expect("its row").replicas.push(member);
    let down = picture(replies.clone());
    assert_eq!(down.findings[0].1.what, "host 10.0.0.9 is down or cut off: none of its 2 nodes answers");
    replies.view.reports.insert(NodeId([3; 20]), Default::default());
    assert!(!kinds(&picture(replies)).contains(&"host-down"));
}

#[test]
fn failover_has_its_own_steps_and_none_of_an_earlier_fence() {
    let event = |(time_ms, what): (u64, String)| v1::HistoryEvent {
        time_ms,
        subject: match what.split(' ').next() {
            Some("promoted") => format!("shard {SHARD} node {REPLICA} node {PRIMARY}"),
            Some("node") => format!("shard {SHARD} node {REPLICA}"),
            _ => format!("shard {SHARD} node {PRIMARY}"),
        },
        what,
        evidence: format!(
            "old primary {PRIMARY} (1/x): its lease had expired; last heartbeat 1800 ms before"
        ),
        ..Default::default()
    };
    let events = [
        (100, "told the witnesses of shard 1 to stop its primary".to_owned()),
        (200, "lifted the fence of shard 1".to_owned()),
        (4000, format!("node {REPLICA} died in life 1")),
        (4980, "told the witnesses of shard 1 to stop its primary".to_owned()),
        (4990, "confirmed the fence of shard 1".to_owned()),
        (5000, format!("promoted node {REPLICA} to primary of shard 1 in epoch 2")),
        (5020, format!("node {REPLICA} served its first command of shard 1 in epoch 2")),
    ]
    .map(event);
    let steps = failover_steps(&well(), &events, 5);
    assert_eq!(Vec::from_iter(steps.iter().map(|step| step.time_ms)), [3200, 4980, 4990, 5000, 5020]);
    assert_eq!(failover_steps(&well(), &events, 4), []);
    assert_eq!(
        [1, 2, 5].map(|at| Topic::of(&events[at], &events)),
        [Topic::Failover, Topic::Node, Topic::Failover]
    );
}

#[test]
fn pause_has_the_topic_of_its_migration_or_failover() {
    let events = [
        (Kind::Promoted, 1),
        (Kind::MigrationCompleted, 2),
        (Kind::ClientsPaused, 2),
        (Kind::ClientsPaused, 1),
    ]
    .map(|(kind, attempt)| v1::HistoryEvent {
        facts: Some((&Facts::in_attempt(kind, AttemptId(attempt))).into()),
        shard: Some(SHARD.0.to_vec().into()),
        ..Default::default()
    });
    assert_eq!([2, 3].map(|at| Topic::of(&events[at], &events)), [Topic::Slots, Topic::Failover]);
    let titles = |events| Vec::from_iter(failover_steps(&well(), events, 0).iter().map(|step| step.title));
    assert_eq!(titles(&events[..3]), ["A replica is promoted"]);
    assert_eq!(titles(&events[..]), ["A replica is promoted", "Clients resume"]);
}
