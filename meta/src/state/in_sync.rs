//! Strict mode in the cluster state: validates changes to in-sync sets, and decides which nodes may be
//! promoted (I7, rules `wait-before-proposing`, `acks-per-epoch`, `mode-change-empties-set`).
//!
//! Only a shard's primary knows which replicas have every acknowledged write, so only the primary adds
//! members. Once it has proposed a replica, its replies to writes wait for that replica too, until the set's
//! revision (its change counter) rises. A proposal for an older revision is rejected. Every change to the set
//! must therefore raise the revision, whoever makes it.

use super::State;
use super::change::{Change, EventText};
use super::outcome::Done;
use super::promotion::{Consent, Fence, Promote};
use super::rejection::Rejection;
use capstan_proto::event::{Kind, Subject};
use capstan_proto::ids::{NodeId, ShardEpoch, ShardId};
use capstan_proto::in_sync::{InSyncSet, Member, Safety, WriteSafety};
use capstan_proto::level::Level;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::settings::WRITE_SAFETY;
use capstan_proto::topology::{NodeRow, Row, ShardRow, Topology};

/// Returns the current rows of the primary and of the members of the in-sync set, including members that have
/// restarted since they joined the set.
pub fn members<'a>(topology: &'a Topology, shard: &'a ShardRow) -> impl Iterator<Item = &'a NodeRow> {
    let replicas = shard.safety.in_sync.members.iter().map(|member| &member.node);
    [&shard.primary].into_iter().chain(replicas).filter_map(|id| topology.nodes.get(id))
}

/// Returns whether `node` may replace a failed primary without an operator's consent. In an asynchronous
/// shard any node may. In a strict shard only a member of the in-sync set may, unless all members were
/// declared lost.
#[must_use]
pub fn may_succeed(topology: &Topology, shard: &ShardRow, node: NodeId, rules: Rules) -> bool {
    !topology.is_strict(shard)
        || !rules.on(Rule::OnlyMembersArePromoted)
        || members(topology, shard).any(|row| row.id == node)
        || members(topology, shard).all(|row| topology.is_declared_lost(row))
}

/// Checks that, in strict mode, the candidate of a promotion belongs to the in-sync set, or continues the log of a
/// member (I7). An operator's consent waives this. So does a handover, because its candidate has acknowledged the
/// primary's entire log.
pub(super) fn validate_promotion(
    topology: &Topology,
    shard: &ShardRow,
    promote: &Promote,
    rules: Rules,
) -> Result<(), Rejection> {
    let node = promote.candidate;
    let is_lifted = matches!(promote.consent, Consent::Operator { .. }) || promote.fence == Fence::HandedOver;
    let continued = promote.observed.and_then(|observed| observed.continues_log_of);
    let continues_member = topology.level >= Level::CONTINUED_LOGS
        && members(topology, shard).any(|member| Some(member.id) == continued);
    if is_lifted || continues_member || may_succeed(topology, shard, node, rules) {
        return Ok(());
    }
    let text = format!(
        "node {node} is not in the in-sync set of shard {}, and may lack acknowledged writes: wait for a member, or accept \
         the loss with `capstan failover --force`",
        shard.number
    );
    Err(Rejection::InWords { code: "NOTINSYNC".to_owned(), text, redis: None })
}

/// Returns the in-sync set after a promotion (rule `acks-per-epoch`). The old primary becomes a member only
/// after a handover, because it then has everything that its successor has. A forced promotion empties the
/// set, because no replica is known to have the new primary's data.
pub(super) fn after_promotion(
    topology: &Topology,
    shard: &ShardRow,
    promote: &Promote,
    rules: Rules,
) -> Safety {
    if !topology.is_strict(shard) {
        return shard.safety.clone();
    }
    let old = Member { node: shard.primary, incarnation: shard.incarnation };
    let old_stays = promote.fence == Fence::HandedOver || !rules.on(Rule::AcknowledgementsNameTheirEpoch);
    let is_forced = matches!(promote.consent, Consent::Operator { .. });
    let members = shard.safety.in_sync.members.iter().copied().chain(old_stays.then_some(old));
    let members = members.filter(|member| member.node != promote.candidate && !is_forced);
    Safety { in_sync: shard.safety.in_sync.replaced_by(members), ..shard.safety }
}

/// Returns the in-sync set without `node`, which is leaving the shard.
pub(super) fn without(topology: &Topology, shard: &ShardRow, node: NodeId) -> Safety {
    if !topology.is_strict(shard) {
        return shard.safety.clone();
    }
    let staying = shard.safety.in_sync.members.iter().copied().filter(|member| member.node != node);
    Safety { in_sync: shard.safety.in_sync.replaced_by(staying), ..shard.safety }
}

/// Validates a primary's proposal to replace the in-sync set. The proposal must name the current epoch and
/// revision (rule `wait-before-proposing`).
pub(super) fn propose(
    state: &State,
    primary: &NodeRow,
    id: ShardId,
    epoch: ShardEpoch,
    proposed: &InSyncSet,
) -> Result<Change, Rejection> {
    let (topology, shard) = (&state.topology, state.shard(id)?);
    if shard.epoch != epoch || (shard.primary, shard.incarnation) != (primary.id, primary.incarnation) {
        return Err(Rejection::StaleEpoch { shard: id, expected: epoch, current: shard.epoch });
    }
    let (before, number) = (&shard.safety.in_sync, shard.number);
    let in_sync = before.replaced_by(proposed.members.iter().copied());
    let has_twice = in_sync.members.windows(2).any(|pair| pair[0].node == pair[1].node);
    if !topology.is_strict(shard) || proposed.revision != before.revision || has_twice {
        let text = format!(
            "the proposal does not fit revision {} of the in-sync set of shard {number}",
            before.revision
        );
        return Err(Rejection::InWords { code: "STALESET".to_owned(), text, redis: None });
    }
    let joining = || in_sync.members.iter().filter(|member| !before.members.contains(member));
    for member in joining() {
        let (node, row) = (member.node, state.live_node(member.node)?);
        if !shard.replicas.contains(&node) {
            return Err(Rejection::NotMember { node, shard: id });
        }
        if row.incarnation != member.incarnation || !row.whole {
            return Err(Rejection::NotWhole { node, shard: id });
        }
    }
    let leaving = || before.members.iter().filter(|member| !in_sync.members.contains(member));
    let left = leaving().map(|member| format!("node {} left", member.node));
    let moves: Vec<String> =
        left.chain(joining().map(|member| format!("node {} joined", member.node))).collect();
    let nodes: Vec<NodeId> = leaving().chain(joining()).map(|member| member.node).collect();
    let told = (!moves.is_empty()).then(|| EventText {
        facts: Kind::InSyncChanged.into(),
        what: format!("{} the in-sync set of shard {number}", moves.join(" and ")),
        why: leaving().map(|member| why_left(topology, member)).collect::<Vec<_>>().join("; "),
        evidence: format!(
            "replicas in the set: {}; min-in-sync: {}",
            in_sync.members.len(),
            topology.min_in_sync(shard)
        ),
        subject: Subject::shard(id, &nodes),
    });
    let row = ShardRow { safety: Safety { in_sync, ..shard.safety }, ..shard.clone() };
    Ok(Change { rows: vec![Row::Shard(row)], event: told, ..Change::nothing(Done::Updated) })
}

fn why_left(topology: &Topology, member: &Member) -> &'static str {
    match topology.nodes.get(&member.node) {
        Some(row) if !row.dead && row.incarnation == member.incarnation => {
            "it did not acknowledge a write within stalled-member-timeout"
        }
        Some(_) | None => "its process has ended",
    }
}

/// Returns the row of a shard that switches between asynchronous and strict mode. Its in-sync set is emptied,
/// which invalidates earlier proposals (rule `mode-change-empties-set`). So a shard that has just become
/// strict promotes no replica automatically until its primary has added one to the set.
fn switched(shard: &ShardRow, rules: Rules) -> ShardRow {
    let in_sync = match rules.on(Rule::SwitchEmptiesTheSet) {
        true => shard.safety.in_sync.replaced_by([]),
        false => shard.safety.in_sync.clone(),
    };
    ShardRow { safety: Safety { in_sync, ..shard.safety }, ..shard.clone() }
}

/// Returns the new rows of the shards that change mode when the cluster's `write-safety` is set to `value`.
pub(super) fn follow_cluster(topology: &Topology, value: &str, rules: Rules) -> Vec<Row> {
    let switches =
        |shard: &&ShardRow| shard.safety.own.is_none() && topology.write_safety(shard).name() != value;
    topology.shards.values().filter(switches).map(|shard| Row::Shard(switched(shard, rules))).collect()
}

/// Sets `write-safety` for one shard. An empty value reverts to the cluster-wide setting.
pub(super) fn set_own(state: &State, id: ShardId, value: &str, rules: Rules) -> Result<Change, Rejection> {
    let (topology, shard) = (&state.topology, state.shard(id)?);
    let own = WriteSafety::named(&value.trim().to_ascii_lowercase());
    if own.is_none() && !value.trim().is_empty() {
        let (name, value) = (WRITE_SAFETY.to_owned(), value.escape_debug().to_string());
        return Err(Rejection::BadSetting { name, value, want: "one of async, strict".to_owned() });
    }
    let mut row = ShardRow { safety: Safety { own, ..shard.safety.clone() }, ..shard.clone() };
    let (before, after) = (topology.write_safety(shard), topology.write_safety(&row));
    if before != after {
        row = switched(&row, rules);
    }
    let whose = if own.is_none() { "the cluster's value " } else { "" };
    let what = format!(
        "set {WRITE_SAFETY} of shard {} to {whose}{} (it was {})",
        shard.number,
        after.name(),
        before.name()
    );
    let done = Done::SettingStored { value: after.name().to_owned(), clamped_from: None };
    Ok(Change::with_event(
        done,
        vec![Row::Shard(row)],
        EventText::plain(Kind::ShardSettingChanged, what, Subject::shard(id, &[])),
    ))
}
