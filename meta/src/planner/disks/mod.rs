//! Members of a shard that keep a log on disk: what each has brought back from a restart, and who is waited for (rule `wait-for-holders`).
//!
//! Whoever is promoted replaces what the others have beyond it. A replica that has lived on, connected to its primary, lacks a
//! short tail at most, and so does the last primary with an intact log: these two take over. Of any other member nobody knows
//! how old its copy is, so every holder shows its position first, however long that takes. Only an operator ends that wait,
//! with `lost` or by force.

use super::candidates::{self, CandidatePosition};
use super::{Said, View, validity};
pub use crate::state::holders::{has_no_copy, holders, holds, is_given_up};
use crate::state::{Consent, Fence, LEAP};
use capstan_proto::holding::DiskLog;
use capstan_proto::ids::{Position, ShardId};
use capstan_proto::level::Level;
use capstan_proto::rules::Rule;
use capstan_proto::settings::RESTART_WAIT;
use capstan_proto::topology::{NodeRow, ShardRow};
use std::time::Duration;

/// What a node says of its log on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Disk {
    /// It still reads what it had: its position says nothing yet.
    pub loading: bool,
    /// The shard in whose log its position lies.
    pub of: Option<ShardId>,
    /// It has found all that its last life had acknowledged.
    pub intact: bool,
    /// It may lack more of that than a power cut takes.
    pub stale: bool,
    /// It acknowledges nothing before its first checkpoint is written.
    pub basing: bool,
    /// As a replica it has had no link for longer than a failover takes.
    pub astray: bool,
    /// It takes no writes at present; or, while it is loading, cannot be read.
    pub sick: bool,
    /// It has kept writers waiting lately, while another answered.
    pub was_outrun: bool,
}

/// How far a primary with a log on disk had come when it was last heard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Reached {
    /// Its newest batch.
    pub last: Position,
    /// Who has come this far lacks no more than `failover-max-loss` of it.
    pub near: Position,
}

/// Members that may have more than the best candidate, and for how long they are waited for.
#[derive(Debug)]
pub(super) struct Wait<'a> {
    pub(super) members: Vec<&'a NodeRow>,
    pub(super) limit: Duration,
}

/// The primary and its replicas.
pub(super) fn members<'a>(view: &View<'a>, shard: &ShardRow) -> Vec<&'a NodeRow> {
    [&shard.primary].into_iter().chain(&shard.replicas).filter_map(|id| view.topology.nodes.get(id)).collect()
}

/// How far the copy goes that a member has, though the state knows of none in this life.
pub(super) fn recovered(view: &View<'_>, shard: &ShardRow, row: &NodeRow) -> Option<Position> {
    let said = shown(view, row).filter(|_| !row.whole)?;
    said.position.filter(|_| said.disk.is_some_and(|disk| disk.of == Some(shard.id)))
}

/// What lets such a copy be promoted. Older releases know one way only, and only while no whole copy lives.
pub(super) fn consent(view: &View<'_>, shard: &ShardRow) -> Option<Consent> {
    if view.topology.level >= Level::FIFTH {
        return Some(Consent::Recovered);
    }
    members(view, shard).iter().all(|row| row.dead || !row.whole).then_some(Consent::NoCopyLeft)
}

/// The last word of a living member that has read its disk.
pub(super) fn shown<'v>(view: &'v View<'_>, row: &NodeRow) -> Option<&'v Said> {
    view.present(row.id).filter(|said| !row.dead && said.disk.is_none_or(|disk| !disk.loading))
}

/// Members that may hold more than this, and have not said that they do not.
pub(super) fn missing<'a>(view: &View<'a>, shard: &ShardRow, best: CandidatePosition) -> Vec<&'a NodeRow> {
    let may_have_more = |row: &&NodeRow| match shown(view, row) {
        _ if row.id == best.node || is_given_up(view.topology, row) => false,
        Some(_) if !row.whole => recovered(view, shard, row) > Some(best.position),
        // A life that the state calls whole has gone on since, unless it has answered the question.
        Some(said) => {
            let answered = view.asked.get(&shard.id).is_some_and(|asked| said.number > asked.after);
            row.id == shard.primary || !answered
        }
        None => (row.whole && !row.dead) || keeps_log(view, shard, row),
    };
    members(view, shard).into_iter().filter(may_have_more).collect()
}

/// What the state says. Until that is committed, as below the sixth level, the member's last word to this leader counts.
fn keeps_log(view: &View<'_>, shard: &ShardRow, row: &NodeRow) -> bool {
    let has_said = |other: &NodeRow| view.said.get(&other.id).is_some_and(|said| said.disk.is_some());
    match (row.holding.log, view.said.get(&row.id)) {
        (_, Some(Said { disk: Some(_), .. })) | (DiskLog::Kept, _) => true,
        // A cluster is below the fifth level in its first second too, with nodes that keep logs.
        (DiskLog::Unknown, None) => {
            view.topology.level >= Level::FIFTH || members(view, shard).into_iter().any(has_said)
        }
        (DiskLog::Unknown, Some(_)) | (DiskLog::Absent, _) => false,
    }
}

/// What the primary of the present epoch last told this leader.
pub(super) fn reached(view: &View<'_>, shard: &ShardRow) -> Option<Reached> {
    view.said.get(&shard.primary)?.reached.filter(|reached| reached.last.epoch == shard.epoch)
}

/// The primary's disk, if that is back with a log of the epoch that it led, and of all slots that came in it (rule `target-has-all-data`), and the best
/// one has all of that.
pub(super) fn of_primary(view: &View<'_>, shard: &ShardRow, best: CandidatePosition) -> Option<Disk> {
    let row = view.topology.nodes.get(&shard.primary)?;
    let position = recovered(view, shard, row)?;
    let mut disk = view.present(shard.primary)?.disk.filter(|disk| !disk.stale)?;
    // An older copy of the whole directory looks intact to its node.
    disk.intact &= !row.holding.directory_replaced
        && reached(view, shard).is_none_or(|reached| position >= reached.last);
    (position.epoch == shard.epoch && Some(position) >= shard.floor && best.position >= position)
        .then_some(disk)
}

/// Who is waited for before the best of those that have answered takes over.
pub(super) fn wait<'a>(
    view: &View<'a>,
    shard: &ShardRow,
    fence: Fence,
    best: CandidatePosition,
) -> Option<Wait<'a>> {
    let row = view.topology.nodes.get(&best.node)?;
    let was_connected = row.whole && !row.holding.missed_writes && candidates::follows(view, shard, row.id);
    // A leader that never heard the primary has only the replica's word.
    let astray = view.present(row.id)?.disk.is_some_and(|disk| disk.astray);
    let is_near = reached(view, shard).map_or(!astray, |reached| best.position >= reached.near);
    // Below the fifth level no restarted member could take over while a whole replica lives.
    if was_connected && is_near || row.whole && view.topology.level < Level::FIFTH {
        return None;
    }
    let mut members = missing(view, shard, best);
    members.retain(|member| !row.whole || keeps_log(view, shard, member));
    let is_timed = was_connected
        || was_connected_before_adoption(view, shard, row)
        || validity::limit(view.topology).is_none() && row.whole && candidates::follows(view, shard, row.id)
        || !view.rules.on(Rule::HoldersAreAwaited) && fence == Fence::ProvenDead && is_near;
    let limit = if of_primary(view, shard, best).is_some_and(|disk| disk.intact) {
        // No disk has more that was acknowledged. A replica that has lived on gets the time of a lease to find this leader.
        members.retain(|member| member.whole && !member.dead);
        restart_wait(view).min(Duration::from_millis(view.topology.lease_ttl_ms()))
    } else if is_timed && !members.iter().any(|member| is_loading(view, shard, member)) {
        restart_wait(view)
    } else {
        Duration::MAX
    };
    (!members.is_empty()).then_some(Wait { members, limit })
}

/// An adoption gives the same primary a new epoch (rule `one-meta-group`). It is silent then only if the operator has left it out.
fn was_connected_before_adoption(view: &View<'_>, shard: &ShardRow, row: &NodeRow) -> bool {
    let followed = view.present(row.id).and_then(|said| said.whole_of);
    row.whole
        && !row.holding.missed_writes
        && followed.is_some_and(|(id, epoch)| id == shard.id && epoch.0.saturating_add(LEAP) == shard.epoch.0)
}

/// Who is back in time may read its disk to the end. A primary's registration comes before its first heartbeat.
fn is_loading(view: &View<'_>, shard: &ShardRow, row: &NodeRow) -> bool {
    let is_reading = |said: &Said| {
        view.now.since(said.received) <= restart_wait(view)
            && said.disk.is_some_and(|disk| disk.loading && !disk.sick)
    };
    let has_registered = row.id == shard.primary
        && row.incarnation != shard.incarnation
        && view.rules.on(Rule::HoldersAreAwaited);
    !row.dead && view.present(row.id).map_or(has_registered, is_reading)
}

pub(super) fn restart_wait(view: &View<'_>) -> Duration {
    Duration::from_millis(view.topology.setting_number(RESTART_WAIT))
}

/// What the promotion of the best one may cost, for the history; nothing where a replica has kept up.
pub(super) fn loss(
    view: &View<'_>,
    shard: &ShardRow,
    best: CandidatePosition,
    wait: Option<&Wait<'_>>,
) -> Option<String> {
    let why = match (of_primary(view, shard, best), wait) {
        (Some(Disk { intact: true, .. }), _) => {
            return Some("; its disk had all that was acknowledged".to_owned());
        }
        (_, Some(wait)) => {
            let names: Vec<String> = wait.members.iter().map(|row| row.id.to_string()).collect();
            format!("{} may have more, and did not come back in time", names.join(", "))
        }
        _ if view.topology.nodes.get(&best.node)?.whole => return None,
        (Some(_), None) => "the primary's disk may lack the end of its WAL".to_owned(),
        (None, None) => "the primary restarted without a complete WAL".to_owned(),
    };
    Some(format!("; possible loss of writes after {}: {why}", best.position))
}

#[cfg(test)]
mod tests;
