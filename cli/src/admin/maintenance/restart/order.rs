//! Chooses the next step of a rolling restart. It does no I/O and keeps no state: it uses only the cluster's
//! state and each process's uptime, so an interrupted restart resumes where it stopped.
//!
//! No step starts until the cluster is healthy. Meta servers go first, their leader last among them, and only
//! while the shards have their witnesses. Replicas follow. A primary fails over before it restarts, so that
//! no shard ever depends on a copy that is still syncing.

use crate::admin::view::{Report, Role, View};
use crate::admin::witnesses;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::rpc::v1;
use capstan_proto::timing::MAINTENANCE_UNREACHABLE_AFTER_MS;
use capstan_proto::topology::{NodeRow, ShardRow};
use std::time::Duration;

/// The next step of a rolling restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RestartStep {
    Server(u64),
    /// Fail over this shard, so that its primary restarts as a replica.
    HandOver(ShardId),
    Node(NodeId),
    /// The cluster is not ready, for the given reason.
    Wait(String),
    Done,
}

/// Returns the next step, `elapsed` after the rolling restart began. Fails if continuing would leave a shard
/// unserved.
pub(super) fn next(
    view: &View,
    members: &v1::MembersReply,
    elapsed: Duration,
) -> Result<RestartStep, String> {
    if view.has_member_ahead() {
        return Err(
            "the meta group lacks changes that data nodes have seen: `capstan check` says what to do"
                .to_owned(),
        );
    }
    if let Some(shard) = view.shards().into_iter().find(|shard| lacks_successor(view, shard, elapsed)) {
        return Err(format!(
            "shard {} has no replica that could take over: a restart would leave its slots unserved. Give it one first: \
             `capstan add-node HOST:PORT --shard {0}`",
            shard.number
        ));
    }
    if let Some(why) = meta_wait_reason(members) {
        return Ok(RestartStep::Wait(why));
    }
    if let Some(server) = servers(members, elapsed).first() {
        // The restart may cause an election that outlasts the grants.
        let exposed = view.shards().into_iter().find(|shard| witnesses::lacks_witnesses(view, shard));
        return Ok(exposed.map_or(RestartStep::Server(server.id), |shard| {
            RestartStep::Wait(format!("shard {} has no witnesses yet", shard.number))
        }));
    }
    if view.leader_is_new {
        return Ok(RestartStep::Wait(
            "the meta leader is new, and not all nodes have found it yet".to_owned(),
        ));
    }
    if let Some(why) = view.shards().into_iter().find_map(|shard| shard_wait_reason(view, shard)) {
        return Ok(RestartStep::Wait(why));
    }
    if let Some(node) = view.topology.nodes.values().find(|node| is_between_incarnations(view, node)) {
        return Ok(RestartStep::Wait(format!("{} is starting", view.address(node.id))));
    }
    Ok(nodes(view, elapsed).first().map_or(RestartStep::Done, |node| match view.topology.led_by(node.id) {
        // A primary without slots has no data, so it needs no failover.
        Some(shard) if !view.topology.runs_of(shard.id).is_empty() => RestartStep::HandOver(shard.id),
        Some(_) | None => RestartStep::Node(node.id),
    }))
}

/// Returns the meta servers still to be restarted, in order.
pub(super) fn servers(members: &v1::MembersReply, elapsed: Duration) -> Vec<&v1::Member> {
    let mut servers: Vec<_> =
        members.members.iter().filter(|member| is_old(member.lives_ms, elapsed)).collect();
    servers.sort_by_key(|member| (member.leader, member.id));
    servers
}

/// Returns the data nodes still to be restarted, in order. A node counts as restarted only once its
/// supervisor has restarted, because a worker that merely crashed is replaced by the old binary.
pub(super) fn nodes(view: &View, elapsed: Duration) -> Vec<&NodeRow> {
    let mut nodes: Vec<_> =
        view.topology.nodes.values().filter(|node| needs_restart(view, node, elapsed)).collect();
    nodes.sort_by_key(|node| {
        (view.role(node) == Role::Primary, view.shard_number(node).unwrap_or(u32::MAX), node.id)
    });
    nodes
}

/// Returns whether the node's incarnation has just exited, and the next one has not yet reported whether it
/// runs the new binary.
fn is_between_incarnations(view: &View, node: &NodeRow) -> bool {
    let lately = view
        .reports
        .get(&node.id)
        .filter(|report| report.heartbeat_age_ms < MAINTENANCE_UNREACHABLE_AFTER_MS);
    lately.is_some_and(|report| node.dead || report.incarnation != Some(node.incarnation))
}

/// Returns whether a process with `uptime_ms` started before the rolling restart, which began `elapsed` ago.
/// An uptime of 0 counts as old: it comes from an earlier release that does not report one.
fn is_old(uptime_ms: u64, elapsed: Duration) -> bool {
    uptime_ms == 0 || Duration::from_millis(uptime_ms) > elapsed
}

pub(super) fn needs_restart(view: &View, node: &NodeRow, elapsed: Duration) -> bool {
    let of_this_incarnation = |report: &&Report| !node.dead && report.incarnation == Some(node.incarnation);
    let report = view.reports.get(&node.id).filter(of_this_incarnation);
    report.is_some_and(|report| {
        let uptime_ms = report.health.lives_ms;
        is_old(if uptime_ms == 0 { 0 } else { uptime_ms + report.heartbeat_age_ms }, elapsed)
    })
}

/// How long after its last heartbeat a dead replica is still expected back. It may have crashed, or been
/// restarted by another `rolling-restart`.
const REPLICA_RETURN_TIMEOUT_MS: u64 = 30_000;

/// Returns whether the shard has slots and its primary still needs a restart, but no replica could take over.
fn lacks_successor(view: &View, shard: &ShardRow, elapsed: Duration) -> bool {
    let expected = |node: &NodeRow| {
        !view.is_lost(node)
            && view.reports.get(&node.id).is_some_and(|it| it.heartbeat_age_ms < REPLICA_RETURN_TIMEOUT_MS)
    };
    let is_available =
        |id: &NodeId| view.topology.nodes.get(id).is_some_and(|node| !node.dead || expected(node));
    let to_come =
        view.topology.nodes.get(&shard.primary).is_some_and(|node| needs_restart(view, node, elapsed));
    to_come && !view.topology.runs_of(shard.id).is_empty() && !shard.replicas.iter().any(is_available)
}

fn meta_wait_reason(members: &v1::MembersReply) -> Option<String> {
    if !members.quorum {
        return Some("the meta group has no quorum".to_owned());
    }
    let behind = |member: &&v1::Member| !member.reachable || member.lag > 0;
    let member = members.members.iter().find(behind)?;
    let what = if member.reachable { "is catching up" } else { "is unreachable" };
    Some(format!("meta server {} {what}", member.id))
}

/// Returns why the shard is not ready for another restart, or `None` if it is ready.
fn shard_wait_reason(view: &View, shard: &ShardRow) -> Option<String> {
    let (number, slots) = (shard.number, view.topology.runs_of(shard.id));
    if !slots.is_empty() && !view.holds_lease(shard.primary) {
        return Some(format!("shard {number}: {} is not served yet", view.address(shard.primary)));
    }
    let replicas = shard.replicas.iter().filter_map(|id| view.topology.nodes.get(id));
    let counted: Vec<&NodeRow> = replicas.filter(|node| !view.is_lost(node)).collect();
    let primary = view.topology.nodes.get(&shard.primary).filter(|_| !slots.is_empty());
    let is_unreachable = |node: &&&NodeRow| {
        view.reports
            .get(&node.id)
            .is_none_or(|report| report.heartbeat_age_ms >= MAINTENANCE_UNREACHABLE_AFTER_MS)
    };
    if let Some(silent) = primary.iter().chain(&counted).find(is_unreachable) {
        return Some(format!("shard {number}: {} is unreachable", view.address(silent.id)));
    }
    counted.into_iter().find_map(|node| {
        Some(format!("shard {number}: {} is {}", view.address(node.id), view.unready(node)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, SHARD, node, well, witness_set, witnessed};

    const ELAPSED: Duration = Duration::from_secs(10);

    fn meta(uptimes_ms: [u64; 3]) -> v1::MembersReply {
        let member = |(at, lives_ms)| v1::Member {
            id: at as u64 + 1,
            leader: at == 0,
            reachable: true,
            lives_ms,
            ..v1::Member::default()
        };
        let members = uptimes_ms.into_iter().enumerate().map(member).collect();
        v1::MembersReply { quorum: true, members, ..v1::MembersReply::default() }
    }

    fn old() -> View {
        let mut view = well();
        view.reports.values_mut().for_each(|report| report.health.lives_ms = 60_000);
        view
    }

    #[test]
    fn meta_servers_come_first_and_their_leader_last() {
        let turn = |uptimes_ms| next(&old(), &meta(uptimes_ms), ELAPSED);
        assert_eq!(turn([60_000, 60_000, 0]), Ok(RestartStep::Server(2)));
        assert_eq!(turn([60_000, 9000, 0]), Ok(RestartStep::Server(3)), "one that does not say is older");
        assert_eq!(turn([60_000, 9000, 9000]), Ok(RestartStep::Server(1)));
        let mut silent = meta([60_000; 3]);
        silent.members[1].reachable = false;
        assert!(matches!(next(&old(), &silent, ELAPSED), Ok(RestartStep::Wait(_))));
        let mut behind = meta([60_000; 3]);
        behind.members[2].lag = 1;
        assert_eq!(
            next(&old(), &behind, ELAPSED),
            Ok(RestartStep::Wait("meta server 3 is catching up".to_owned()))
        );
        let unheard = View { leader_is_new: true, reports: Default::default(), ..old() };
        assert!(
            matches!(next(&unheard, &meta([1; 3]), ELAPSED), Ok(RestartStep::Wait(_))),
            "nobody is done yet"
        );
    }

    #[test]
    fn meta_servers_wait_until_the_shards_have_witnesses() {
        let (mut view, members) = (witnessed(), meta([60_000; 3]));
        assert_eq!(next(&view, &members, ELAPSED), Ok(RestartStep::Server(2)));
        witness_set(&mut view).witnesses = None;
        let waits = RestartStep::Wait("shard 1 has no witnesses yet".to_owned());
        assert_eq!(next(&view, &members, ELAPSED), Ok(waits));
    }

    #[test]
    fn primary_fails_over_first_and_restarts_wait_for_full_syncs() {
        let (mut view, fresh) = (old(), meta([1; 3]));
        assert_eq!(next(&view, &fresh, ELAPSED), Ok(RestartStep::Node(REPLICA)));
        view.reports.entry(REPLICA).or_default().health.lives_ms = 1000;
        node(&mut view, REPLICA).whole = false;
        assert!(matches!(next(&view, &fresh, ELAPSED), Ok(RestartStep::Wait(_))));
        node(&mut view, REPLICA).whole = true;
        node(&mut view, REPLICA).holding.missed_writes = true;
        let waits = RestartStep::Wait("shard 1: 127.0.0.1:7002 is catching up".to_owned());
        assert_eq!(next(&view, &fresh, ELAPSED), Ok(waits));
        node(&mut view, REPLICA).holding.missed_writes = false;
        assert_eq!(next(&view, &fresh, ELAPSED), Ok(RestartStep::HandOver(SHARD)));
        view.reports.entry(PRIMARY).or_default().health.lives_ms = 1000;
        assert_eq!(next(&view, &fresh, ELAPSED), Ok(RestartStep::Done));
    }

    #[test]
    fn shard_without_a_replica_prevents_the_rolling_restart() {
        let mut view = old();
        view.topology.shards.get_mut(&SHARD).expect("there").replicas.clear();
        let why = next(&view, &meta([60_000; 3]), ELAPSED).expect_err("its data would be lost");
        assert!(why.contains("shard 1 has no replica") && why.contains("--shard 1"), "{why}");
    }
}
