//! Validates changes to the pairing: this cluster's side of a pair of a source and its standby
//! (docs/internals/standby.md).
//!
//! Two meta groups decide about one pair, and requests pass between them with any delay. So each request names
//! the pair and generation that it is for. A request whose result is already in the state changes nothing,
//! and any other request for an earlier pairing is rejected.
//!
//! * `roles` forms and ends a pair, and handles forced promotions.
//! * `switchover` has the steps of both clusters in a switchover.
//! * `copies` records what the shards of a standby have copied.
//! * `lineage` records the source's cluster state, and stops the standby if the source was rolled back.
//! * `mirror` writes the source's function libraries, search indexes and ACL users.
//! * `consequences` applies to all other commands. It counts losses, records the ends of epochs, and aborts a
//!   switchover.

mod consequences;
mod copies;
mod lineage;
mod message;
mod mirror;
mod roles;
mod switchover;

pub(super) use consequences::{
    add_consequences, check_own_definitions, epoch_end, lacks_bookmarks, loses_shard, may_lack_moved_keys,
};

use super::State;
use super::change::{Change, EventText};
use super::outcome::Done;
use super::rejection::Rejection;
use capstan_proto::call_token::CallTokens;
use capstan_proto::event::{Kind, Subject};
use capstan_proto::ids::GroupId;
use capstan_proto::level::Level;
use capstan_proto::lineage::Descent;
use capstan_proto::pairing::{Handover, LogEnd, PairGeneration, PairRole, Pairing, SeenSource};
use capstan_proto::slot::{SLOTS, SlotRange};
use capstan_proto::topology::{Row, Topology};
use std::sync::Arc;

/// A request to change the pairing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PairingRequest {
    /// The pairing that the sender has seen, or `None` if it has seen the cluster without one.
    pub expected: Option<PairGeneration>,
    pub step: PairingStep,
}

/// What a [`PairingRequest`] changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PairingStep {
    /// Makes the cluster a standby, or lets a standby accept its source's losses or rollback.
    Follow(Source),
    /// Makes the cluster the source of a new pair.
    AcceptStandby { pair: u64, standby: GroupId, addresses: Vec<String> },
    /// Replaces the addresses of the other cluster.
    PeerAddresses(Vec<String>),
    /// Records the tokens with which the clusters recognise each other's calls.
    Tokens(CallTokens),
    /// Makes a standby or a fenced cluster active, without the other cluster's agreement.
    Promote,
    /// Stops writes, because the other cluster is active in this higher generation.
    Fence { generation: u64 },
    /// Ends the pairing.
    Detach,
    /// Begins the standby's next attempt of a switchover.
    BeginSwitchover,
    /// Pauses the source's writes.
    Demote { attempt: u64 },
    /// Records that a shard of the standby has all the source's data for its slots.
    CaughtUp { attempt: u64, end: LogEnd, source_ends: Vec<LogEnd> },
    /// Makes a demoting source the standby (rule `source-decides`). `losses` and `descent` are those of the new source.
    Decide { attempt: u64, handover: Handover, losses: u64, descent: Option<Descent> },
    /// Counts a loss, because the source's log lacks writes that the standby has. `before` is the count until then.
    CountLoss { before: u64 },
    /// Makes the standby active, after the source's decision.
    Activate,
    /// Ends an attempt of a switchover that has not been decided.
    AbortSwitchover { attempt: u64, why: String },
    /// Records that a shard of the standby has a copy of some of its slots.
    Copied(LogEnd),
    /// Writes the source's function libraries, search indexes and ACL users. `switchover_progress` is the
    /// standby's [`Pairing::switchover_progress`] when it began to fetch them.
    Mirror { rows: Vec<Row>, switchover_progress: u64 },
    /// Records a cluster state of the source, or stops the standby if that state forks from the recorded one.
    SeeSource(Descent),
}

/// The cluster that a standby follows, as it has described itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    pub generation: PairGeneration,
    pub group: GroupId,
    pub addresses: Vec<String>,
    pub losses: u64,
    /// The source's last attempt of a switchover. The standby continues from this number, because the source
    /// accepts only later attempts, even from a standby that was detached meanwhile.
    pub attempt: u64,
    pub descent: Option<Descent>,
    /// Whether the operator lets the source replace the standby's data even if the source was rolled back.
    pub accepts_rollback: bool,
}

impl PairingRequest {
    /// Returns the feature level that the request needs.
    pub(super) const fn level(&self) -> Level {
        let is_safeguard = matches!(
            self.step,
            PairingStep::SeeSource(_)
                | PairingStep::Tokens(_)
                | PairingStep::CountLoss { .. }
                | PairingStep::Follow(Source { descent: Some(_), .. })
                | PairingStep::Decide { descent: Some(_), .. }
        );
        if is_safeguard { Level::STANDBY_SAFEGUARDS } else { Level::STANDBY }
    }

    /// Returns the rows that the request mirrors from the source.
    #[must_use]
    pub fn mirrored_rows(&self) -> &[Row] {
        if let PairingStep::Mirror { rows, .. } = &self.step { rows } else { &[] }
    }
}

pub(super) fn judge(state: &State, request: &PairingRequest) -> Result<Change, Rejection> {
    let topology = &state.topology;
    let present = topology.pairing.as_deref();
    if present.map(|pairing| pairing.generation) != request.expected {
        return if is_repeated(present, request) { Ok(unchanged()) } else { Err(stale(present)) };
    }
    let paired = || present.ok_or_else(|| stale(None));
    match &request.step {
        PairingStep::Follow(source) => roles::follow(topology, source),
        PairingStep::AcceptStandby { pair, standby, addresses } => {
            roles::accept_standby(topology, *pair, *standby, addresses)
        }
        PairingStep::PeerAddresses(addresses) => roles::set_addresses(paired()?, addresses),
        PairingStep::Tokens(tokens) => Ok(roles::set_tokens(paired()?, *tokens)),
        PairingStep::Promote => roles::promote(paired()?),
        PairingStep::Fence { generation } => roles::fence(paired()?, *generation),
        PairingStep::Detach => Ok(present.map_or_else(unchanged, roles::detach)),
        PairingStep::BeginSwitchover => switchover::begin(topology, paired()?),
        PairingStep::Demote { attempt } => switchover::demote(topology, paired()?, *attempt),
        PairingStep::CaughtUp { attempt, end, source_ends } => {
            copies::caught_up(state, paired()?, *attempt, end, source_ends)
        }
        PairingStep::Decide { attempt, handover, losses, descent } => {
            switchover::decide(state, paired()?, *attempt, handover, *losses, descent.as_ref())
        }
        PairingStep::CountLoss { before } => Ok(consequences::count_lost_writes(paired()?, *before)),
        PairingStep::Activate => switchover::activate(paired()?),
        PairingStep::AbortSwitchover { attempt, why } => Ok(switchover::abort(paired()?, *attempt, why)),
        PairingStep::Copied(end) => copies::copied(state, paired()?, end),
        PairingStep::Mirror { rows, switchover_progress } => {
            mirror::judge(topology, paired()?, rows, *switchover_progress)
        }
        PairingStep::SeeSource(descent) => lineage::see_source(paired()?, descent),
    }
}

/// Returns whether `present`, which is not the pairing that `request` expects, is the result of that request.
fn is_repeated(present: Option<&Pairing>, request: &PairingRequest) -> bool {
    let Some(present) = present else { return request.step == PairingStep::Detach };
    let is_next = request.expected.map(next_generation) == Some(present.generation);
    match &request.step {
        PairingStep::Follow(source) => {
            (present.role, present.generation, present.accepted_losses)
                == (PairRole::Standby, source.generation, source.losses)
        }
        PairingStep::AcceptStandby { standby, .. } => {
            present.role.is_source() && present.peer_group == *standby
        }
        PairingStep::Promote | PairingStep::Activate => is_next && present.role.is_source(),
        PairingStep::Decide { .. } => is_next && present.role == PairRole::Standby,
        PairingStep::Fence { generation } => {
            let fenced = request.expected.map(|expected| PairGeneration { number: *generation, ..expected });
            present.role == PairRole::Fenced && fenced == Some(present.generation)
        }
        PairingStep::PeerAddresses(_)
        | PairingStep::Tokens(_)
        | PairingStep::CountLoss { .. }
        | PairingStep::Detach
        | PairingStep::BeginSwitchover
        | PairingStep::Demote { .. }
        | PairingStep::CaughtUp { .. }
        | PairingStep::AbortSwitchover { .. }
        | PairingStep::Copied(_)
        | PairingStep::Mirror { .. }
        | PairingStep::SeeSource(_) => false,
    }
}

/// Returns whether `apply` could have produced `pairing`.
pub(super) fn is_well_formed(pairing: &Pairing) -> bool {
    let has_ends = pairing.switchover.is_some() || pairing.handover.is_some();
    let fits_role = match pairing.role {
        PairRole::Active => !has_ends && pairing.uncopied.is_empty(),
        PairRole::Demoting => !has_ends && pairing.uncopied.is_empty() && pairing.attempt > 0,
        PairRole::Standby => {
            pairing.switchover.is_none() || pairing.uncopied.is_empty() && pairing.attempt > 0
        }
        PairRole::Fenced => !has_ends,
    };
    fits_role
        && roles::check_generation(pairing.generation).is_ok()
        && roles::check_addresses(&pairing.peer_addresses).is_ok()
}

fn next_generation(generation: PairGeneration) -> PairGeneration {
    PairGeneration { number: generation.number.saturating_add(1), ..generation }
}

/// Returns the pairing with which the cluster begins `generation` in `role`.
fn begin_generation(pairing: &Pairing, generation: PairGeneration, role: PairRole) -> Pairing {
    Pairing {
        generation,
        role,
        peer_group: pairing.peer_group,
        peer_addresses: pairing.peer_addresses.clone(),
        attempt: 0,
        losses: pairing.losses,
        accepted_losses: 0,
        uncopied: Vec::new(),
        switchover: None,
        handover: None,
        source: SeenSource { accepted_rollbacks: pairing.source.accepted_rollbacks, ..SeenSource::default() },
        tokens: pairing.tokens,
        epoch_ends: pairing.epoch_ends.clone(),
    }
}

fn check_all_assigned(topology: &Topology) -> Result<(), Rejection> {
    let counts = topology.owned().iter().map(|run| SlotRange { first: run.first, last: run.last }.count());
    match u32::from(SLOTS).saturating_sub(counts.sum()) {
        0 => Ok(()),
        missing => {
            Err(refusal(format!("{missing} slots of this cluster belong to no shard: assign them first")))
        }
    }
}

fn check_no_open_slot(topology: &Topology) -> Result<(), Rejection> {
    let Some((slot, _)) = topology.open.keys().next() else { return Ok(()) };
    Err(refusal(format!(
        "slot {slot} is open: wait for the tool that is moving its keys, or run `capstan repair`"
    )))
}

/// Checks that the cluster is a standby. `action` is what only a standby can do.
fn check_standby(pairing: &Pairing, action: &str) -> Result<(), Rejection> {
    match pairing.role == PairRole::Standby {
        true => Ok(()),
        false => {
            Err(refusal(format!("only a standby can {action}, but this cluster is {}", pairing.role.name())))
        }
    }
}

fn refusal(text: impl Into<String>) -> Rejection {
    Rejection::InWords { code: "PAIRING".to_owned(), text: text.into(), redis: None }
}

fn stale(present: Option<&Pairing>) -> Rejection {
    let Some(Pairing { generation: PairGeneration { pair, number }, role, .. }) = present else {
        return refusal("this cluster has no standby, and is not one");
    };
    refusal(format!(
        "the request is for another pairing: this cluster has the role {} in generation {number} of pair {pair:016x}. \
         See `capstan standby`",
        role.name()
    ))
}

fn unchanged() -> Change {
    Change::nothing(Done::Updated)
}

fn row(pairing: Pairing) -> Row {
    Row::Pairing(Some(Arc::new(pairing)))
}

fn event(kind: Kind, what: String) -> EventText {
    EventText::plain(kind, what, Subject::default())
}

/// Returns the change that writes `pairing` without a history event.
fn silently(pairing: Pairing) -> Change {
    Change { rows: vec![row(pairing)], ..unchanged() }
}

/// Returns the change that writes `pairing`, and records `what` in the history.
fn recorded(pairing: Pairing, kind: Kind, what: String) -> Change {
    Change { event: Some(event(kind, what)), ..silently(pairing) }
}
