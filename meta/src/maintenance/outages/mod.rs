//! Records in the history each time in which the meta group had no leader for longer than an election takes.
//!
//! Every server remembers when it last knew a leader. A new leader takes the latest such time of all servers,
//! because it may have been cut off by itself. If all have restarted, it takes the time for which primaries
//! have been serving on promises. The record is for operators only: no decision relies on it.

mod contact;

pub(crate) use contact::LeaderContact;

use crate::controller::Controller;
use crate::members;
use crate::raft::MetaRaft;
use crate::state::{Event, Operation, Outage};
use capstan_proto::env::{BootInstant, UnixMs};
use capstan_proto::event::Kind;
use capstan_proto::ids::LeaderId;
use capstan_proto::level::Level;
use std::time::Duration;

/// An ordinary election or hand-over is over within this time. A longer time without a leader is an outage.
pub const OUTAGE_AFTER: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How many polls a new leader waits for a primary that reports how long it has been without a grant.
const HEARTBEAT_POLLS_MAX: usize = 20;
/// A new leader may have committed events for this long before it noticed that it leads.
const NOTICE_DELAY_MAX_MS: u64 = 1000;

/// Observes the leader for as long as the server runs, and records outages while this server leads.
pub(super) async fn run(raft: &MetaRaft, controller: &Controller) {
    let watch = async {
        loop {
            observe(raft, controller);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let record = async {
        let mut handled = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let (lost_at, regained_at) = observe(raft, controller);
            let (Some(leader), Some(until)) = (raft.leads(), regained_at) else { continue };
            if handled != regained_at && record_gap(raft, controller, leader, lost_at, until).await {
                handled = regained_at;
            }
        }
    };
    tokio::join!(watch, record);
}

/// Returns when this server last lost its leader, and since when it has known the current one.
fn observe(raft: &MetaRaft, controller: &Controller) -> (Option<BootInstant>, Option<BootInstant>) {
    let leader = raft.leader_now().0;
    let mut contact = controller.leader_contact.lock();
    contact.observe(leader, raft.env().clock.boot());
    (contact.lost_at(), contact.regained_at())
}

/// Returns how many milliseconds ago this server last lost its leader, or `None` if it has had none before.
pub(crate) fn leader_lost_ms(raft: &MetaRaft, controller: &Controller) -> Option<u64> {
    observe(raft, controller).0.map(|lost_at| millis(raft.env().clock.boot().since(lost_at)))
}

/// Returns how many milliseconds ago this server's cluster state was last known to be current. For a server
/// that has not had a leader since it started, that is the age of the last change.
pub(crate) fn state_age_ms(raft: &MetaRaft, controller: &Controller) -> Option<u64> {
    if raft.leader_now().0.is_some() {
        return Some(0);
    }
    leader_lost_ms(raft, controller).or_else(|| {
        let changed_at = raft.state().history().iter().next_back()?.time;
        Some(raft.env().clock.wall().0.saturating_sub(changed_at.0))
    })
}

/// Returns whether `operation` records a first command that was served during an outage.
pub(crate) fn is_first_command_in_outage(operation: &Operation) -> bool {
    matches!(operation, Operation::Note { delay_ms: Some(delay_ms), .. } if *delay_ms > millis(OUTAGE_AFTER))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Records the time from `lost_at` to `until` if it was an outage. Returns `false` if that must be tried
/// again.
async fn record_gap(
    raft: &MetaRaft,
    controller: &Controller,
    leader: LeaderId,
    lost_at: Option<BootInstant>,
    until: BootInstant,
) -> bool {
    if lost_at.is_some_and(|lost_at| until.since(lost_at) <= OUTAGE_AFTER) {
        return true;
    }
    // The level and the history are complete only once everything that was committed has been applied.
    if raft.read_index().await.is_err() {
        return false;
    }
    let clock = &raft.env().clock;
    let wall_at = |at: BootInstant| UnixMs(clock.wall().0.saturating_sub(millis(clock.boot().since(at))));
    let outage = |from: Option<UnixMs>| outage_between(raft.state().history().iter(), from, wall_at(until));
    let mut from = lost_at.map(wall_at);
    if raft.level() < Level::OUTAGES || outage(from).is_none() {
        return true;
    }
    // Primaries report their time on promises only until they have a grant again, so look at them first.
    let on_promises_since =
        if from.is_none() { promises_start(raft, controller, leader).await } else { None };
    for member in raft.members().into_iter().filter(|member| member.id != raft.me()) {
        let status = members::status_of(raft.links(), &member).await.unwrap_or_default();
        from = from.max(status.leader_lost_ms.map(|ms| UnixMs(clock.wall().0.saturating_sub(ms))));
    }
    match outage(from.or(on_promises_since)) {
        Some(outage) => raft.propose(super::command(raft, leader, Operation::Outage(outage))).await.is_ok(),
        None => true,
    }
}

/// Waits briefly for heartbeats of primaries that serve on promises, and returns when the last of them lost
/// its grant.
async fn promises_start(raft: &MetaRaft, controller: &Controller, leader: LeaderId) -> Option<UnixMs> {
    for _ in 0..HEARTBEAT_POLLS_MAX {
        let reports = controller.reports_under(leader).unwrap_or_default();
        let durations = reports.iter().filter_map(|report| {
            let ms = report.last.as_ref()?.health.as_ref()?.on_promises_ms;
            (ms > 0).then(|| ms.saturating_add(report.heartbeat_age_ms))
        });
        if let Some(ms) = durations.min() {
            return Some(UnixMs(raft.env().clock.wall().0.saturating_sub(ms)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    None
}

/// Returns the outage from `from`, if that is known, to `until`. An earlier event of `history` proves that
/// there was a leader at its time. Returns `None` for an ordinary election, and at the group's first start.
fn outage_between<'a>(
    history: impl DoubleEndedIterator<Item = &'a Event>,
    from: Option<UnixMs>,
    until: UnixMs,
) -> Option<Outage> {
    let is_proof = |event: &&Event| {
        event.time.0.saturating_add(NOTICE_DELAY_MAX_MS) < until.0 || event.facts().kind == Kind::MetaOutage
    };
    let last_change = history.rev().find(is_proof)?.time;
    let start = from.map_or(last_change, |from| from.max(last_change));
    let outage = Outage { from: start, until, is_start_known: from.is_some() };
    (until.0.saturating_sub(start.0) > millis(OUTAGE_AFTER)).then_some(outage)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Command, State};
    use capstan_proto::ids::{GroupId, MetaId, RequestId};

    /// Returns the start of the outage that ends at 60 s, in a group that was founded at `founded_ms` and has
    /// then applied `later`.
    fn start(founded_ms: u64, later: Option<(u64, Operation)>, from_ms: Option<u64>) -> Option<(u64, bool)> {
        let mut state = State::default();
        let found = (founded_ms, Operation::Found { group: GroupId([1; 16]) });
        for (index, (ms, operation)) in (1..).zip([found].into_iter().chain(later)) {
            let request = RequestId([index; 16]);
            let command = Command { request, author: String::new(), at: UnixMs(ms), leader: None, operation };
            state.apply(index.into(), LeaderId { term: 1, node: MetaId(1) }, &command);
        }
        let outage = outage_between(state.history().iter(), from_ms.map(UnixMs), UnixMs(60_000))?;
        Some((outage.from.0, outage.is_start_known))
    }

    #[test]
    fn only_a_gap_longer_than_an_election_is_an_outage() {
        assert_eq!(start(1000, None, Some(20_000)), Some((20_000, true)));
        assert_eq!(start(1000, None, Some(57_500)), None);
        assert_eq!(start(58_000, None, Some(20_000)), None, "a change proves that there was a leader");
    }

    #[test]
    fn restart_of_all_servers_is_dated_by_the_last_change_but_the_first_start_is_no_outage() {
        assert_eq!(start(1000, None, None), Some((1000, false)));
        assert_eq!(start(59_950, None, None), None);
    }

    #[test]
    fn outage_is_recorded_once() {
        let recorded = Outage { from: UnixMs(20_000), until: UnixMs(59_500), is_start_known: true };
        assert_eq!(start(1000, Some((59_600, Operation::Outage(recorded))), Some(20_000)), None);
    }
}
