//! Validates promotions (rule `validate-promotion`), including those that complete a planned failover (rule
//! `commit-ends-attempt`).
//!
//! Only a promotion changes a primary, and each raises the shard epoch by one (I3). Validation uses only the
//! command and the state. Leases and positions are assessed by the leader, which names its leader id in the
//! command (rule `decision-names-leader`).

use super::change::{Change, EventText};
use super::history::{EVIDENCE_MAX, WHY_MAX, clip};
use super::injected_bugs::{Bug, Switches};
use super::outcome::Done;
use super::promotion::{Consent, Fence, Promote};
use super::rejection::Rejection;
use super::{State, holders, in_sync, pairing, witnesses};
use capstan_proto::env::UnixMs;
use capstan_proto::event::legacy::{self, Sentences};
use capstan_proto::event::{Facts, Kind, Loss, Subject};
use capstan_proto::holding::Holding;
use capstan_proto::ids::{LeaderId, NodeId, Position, ShardEpoch};
use capstan_proto::level::Level;
use capstan_proto::reach::Reach;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::topology::{NodeRow, Row, ShardPhase, ShardRow};
use capstan_proto::witness::WitnessSet;

/// Validates a promotion and returns its change. These checks run when the command is applied, so they hold
/// whatever the meta leader decided (rule `validate-promotion`).
pub(super) fn promote(
    state: &State,
    promote: &Promote,
    leader: Option<LeaderId>,
    proposed_at: UnixMs,
    switches: Switches,
) -> Result<Change, Rejection> {
    if leader.is_none() {
        return Err(Rejection::LeaderUnnamed { what: "promotion".to_owned() });
    }
    let shard = state.shard(promote.shard)?;
    if shard.epoch != promote.expected_epoch && !switches.planted.has(Bug::StaleEpochAccepted) {
        let (expected, current) = (promote.expected_epoch, shard.epoch);
        return Err(Rejection::StaleEpoch { shard: shard.id, expected, current });
    }
    let judged = switches.rules.on(Rule::PromotionIsJudged);
    let candidate = candidate(state, shard, promote, judged)?;
    if switches.rules.on(Rule::AttemptEndsByCommit) {
        validate_attempt(shard, promote)?;
    }
    validate_fence(state, shard, promote, switches.rules)?;
    if judged {
        validate_copy(state, shard, candidate, promote)?;
    }
    in_sync::validate_promotion(&state.topology, shard, promote, switches.rules)?;
    let Some(group) = state.topology.group else { return Err(Rejection::NotFounded) };

    let config_epoch = state.topology.config_epoch.next();
    let epoch = promote.expected_epoch.next();
    let mut replicas: Vec<NodeId> =
        shard.replicas.iter().copied().filter(|replica| *replica != candidate.id).collect();
    if shard.primary != candidate.id {
        replicas.push(shard.primary);
        replicas.sort_unstable();
    }
    let fresh = ShardRow {
        primary: candidate.id,
        incarnation: candidate.incarnation,
        epoch,
        config_epoch,
        replicas,
        // End any attempt of a planned failover, because it concerned the primary of the old epoch (rule
        // `commit-ends-attempt`).
        phase: ShardPhase::Steady,
        safety: in_sync::after_promotion(&state.topology, shard, promote, switches.rules),
        witness_set: WitnessSet::default(),
        ..shard.clone()
    };
    let mut rows = vec![
        Row::Node(NodeRow {
            whole: true,
            holding: candidate.holding.current(),
            reach: Reach::default(),
            ..candidate.clone()
        }),
        Row::Shard(fresh),
        Row::Cluster { group, config_epoch },
    ];
    rows.extend(old_primary(state, shard, candidate, promote).map(Row::Node));
    let event = promotion_event(shard, candidate, promote, epoch, proposed_at, state.topology.level);
    let is_lost = pairing::loses_shard(shard, candidate, promote)
        || pairing::lacks_bookmarks(&state.topology, shard, candidate);
    let lost_shard = is_lost.then_some(shard.id);
    let shard_lacking_moved_keys =
        pairing::may_lack_moved_keys(&state.topology, shard, candidate, promote).then_some(shard.id);
    Ok(Change {
        lost_shard,
        shard_lacking_moved_keys,
        ended_epoch: Some(pairing::epoch_end(shard, candidate, promote)),
        ..Change::with_event(Done::Promoted { epoch, config_epoch }, rows, event)
    })
}

/// Returns the old primary's updated row, if it changes. The row records whether the node was replaced by an
/// automatic failover. It also records whether the successor may lack more than the last few writes, so that
/// the node sets its keys aside before replacing them (rule `set-aside-only-copy`).
fn old_primary(state: &State, shard: &ShardRow, candidate: &NodeRow, promote: &Promote) -> Option<NodeRow> {
    let old = state.node(shard.primary).ok().filter(|old| old.id != candidate.id)?;
    let may_lack_more = promote.consent != Consent::None
        || holders::is_outdated(&state.topology, shard, candidate) && promote.fence != Fence::HandedOver
        || state.topology.is_declared_lost(old);
    let holding = Holding { passed_over: may_lack_more || old.holding.passed_over, ..old.holding };
    let shard_failed_over = promote.attempt.is_none() && old.incarnation == shard.incarnation;
    let fresh = NodeRow { holding, reach: Reach { deposed: shard_failed_over, ..old.reach }, ..old.clone() };
    (fresh != *old && state.topology.level >= Level::HOLDERS).then_some(fresh)
}

/// Returns the candidate's row, after checking that it is a running member in the incarnation that the
/// command names.
fn candidate<'a>(
    state: &'a State,
    shard: &ShardRow,
    promote: &Promote,
    judged: bool,
) -> Result<&'a NodeRow, Rejection> {
    let node = promote.candidate;
    let row = state.node(node)?;
    if shard.primary != node && !shard.replicas.contains(&node) {
        return Err(Rejection::NotMember { node, shard: shard.id });
    }
    if row.incarnation != promote.incarnation && judged {
        let given = promote.incarnation.to_string();
        return Err(Rejection::StaleIncarnation { node, given, current: row.incarnation });
    }
    if shard.primary == node && shard.incarnation == row.incarnation {
        return Err(Rejection::AlreadyPrimary { node, incarnation: row.incarnation, shard: shard.id });
    }
    state.live_node(node)
}

/// Checks that an attempt named by the promotion is still in progress (rule `commit-ends-attempt`).
fn validate_attempt(shard: &ShardRow, promote: &Promote) -> Result<(), Rejection> {
    let Some(named) = promote.attempt else { return Ok(()) };
    match shard.phase.planned() == Some((named, promote.candidate)) {
        true => Ok(()),
        false => Err(Rejection::AttemptOver { shard: shard.id, attempt: named, last: shard.last_attempt }),
    }
}

/// Checks that the current primary has stopped (I4), as far as the cluster state can verify that.
fn validate_fence(state: &State, shard: &ShardRow, promote: &Promote, rules: Rules) -> Result<(), Rejection> {
    let primary = state.node(shard.primary)?;
    let holds = match promote.fence {
        Fence::ProvenDead => primary.dead || primary.incarnation != shard.incarnation,
        Fence::LeaseOver => return witnesses::check_promises_ended(shard, rules),
        Fence::HandedOver => promote.attempt.is_some(),
    };
    match holds {
        true => Ok(()),
        false => Err(Rejection::NotFenced { primary: primary.id, shard: shard.id }),
    }
}

/// Checks that the candidate is in sync and at or above the floor, unless `promote.consent` waives that (rule
/// `validate-promotion`).
fn validate_copy(
    state: &State,
    shard: &ShardRow,
    candidate: &NodeRow,
    promote: &Promote,
) -> Result<(), Rejection> {
    match &promote.consent {
        Consent::Operator { .. } => Ok(()),
        Consent::NoCopyLeft => {
            let members = shard.replicas.iter().copied().chain([shard.primary]);
            let mut others = members.filter(|id| *id != candidate.id).filter_map(|id| state.node(id).ok());
            match others.find(|node| node.whole && !node.dead) {
                Some(holder) => Err(Rejection::CopyLeft { holder: holder.id, shard: shard.id }),
                None => Ok(()),
            }
        }
        Consent::None if !candidate.whole => Err(Rejection::NotWhole { node: candidate.id, shard: shard.id }),
        Consent::Recovered if promote.position == Position::default() => {
            Err(Rejection::NotWhole { node: candidate.id, shard: shard.id })
        }
        Consent::None | Consent::Recovered => match shard.floor {
            Some(floor) if promote.position < floor => {
                let position = promote.position;
                Err(Rejection::BelowFloor { node: candidate.id, shard: shard.id, position, floor })
            }
            Some(_) | None => Ok(()),
        },
    }
}

/// What a promoted node holds, as far as the cluster state shows it. The leader's observations can add a doubt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Contents {
    InSync,
    FromDisk,
    /// The node may lack more than the writes that were in flight.
    Doubtful,
    Empty,
}

impl Contents {
    fn of(candidate: &NodeRow, promote: &Promote, level: Level) -> Self {
        match &promote.consent {
            Consent::None => Self::InSync,
            // Older releases call every such candidate empty, and all servers must record the same text (I1).
            _ if !candidate.whole && promote.position == Position::default() => {
                if promote.has_no_keys() || level < Level::DOUBTFUL_PROMOTIONS {
                    Self::Empty
                } else {
                    Self::Doubtful
                }
            }
            Consent::Recovered | Consent::NoCopyLeft if !candidate.whole => Self::FromDisk,
            Consent::Recovered | Consent::NoCopyLeft | Consent::Operator { .. } => Self::Doubtful,
        }
    }
}

fn promotion_event(
    shard: &ShardRow,
    candidate: &NodeRow,
    promote: &Promote,
    epoch: ShardEpoch,
    proposed_at: UnixMs,
    level: Level,
) -> EventText {
    let contents = Contents::of(candidate, promote, level);
    let (is_lossy, is_data_lost) =
        (matches!(contents, Contents::Doubtful | Contents::Empty), contents == Contents::Empty);
    let loss = match contents {
        Contents::InSync => "",
        Contents::FromDisk => ", with what it had on disk",
        Contents::Doubtful => ", possible loss",
        Contents::Empty => ", empty: data lost",
    };
    let consent = match &promote.consent {
        Consent::None | Consent::Recovered => String::new(),
        Consent::NoCopyLeft => "; no complete copy was left".to_owned(),
        Consent::Operator { who } => format!("; {who} consented to the loss"),
    };
    let fence = match promote.fence {
        Fence::ProvenDead => "its exit was confirmed",
        Fence::LeaseOver => "its lease had expired",
        Fence::HandedOver => "it handed over",
    };
    let (node, number) = (candidate.id, shard.number);
    let what = format!("promoted node {node} to primary of shard {number} in epoch {epoch}{loss}");
    let evidence = format!(
        "old primary {} ({}): {fence}; candidate at {}{consent}; {}",
        shard.primary, shard.incarnation, promote.position, promote.evidence
    );
    let facts = Facts {
        epoch: Some(epoch),
        attempt: promote.attempt,
        is_handover: promote.fence == Fence::HandedOver,
        is_lossy,
        is_data_lost,
        ..Kind::Promoted.into()
    };
    let facts = match promote.observed {
        Some(observed) => Facts {
            loss: Some(observed.loss.unwrap_or(match is_data_lost {
                true => Loss::All { until: proposed_at },
                false => Loss::Possible { from: None, until: proposed_at, after: Some(promote.position) },
            })),
            is_lossy: is_lossy || observed.is_lossy,
            heartbeat_age_ms: observed.heartbeat_age_ms,
            ..facts
        },
        // Earlier releases read the sentences as they are stored, which is after truncation (I1).
        None => {
            let (why, evidence) = (&clip(&promote.why, WHY_MAX), &clip(&evidence, EVIDENCE_MAX));
            legacy::with_observations(facts, Sentences { what: &what, why, evidence, time: proposed_at })
        }
    };
    let subject = Subject::shard(shard.id, &[node, shard.primary]);
    EventText { facts, what, why: promote.why.clone(), evidence, subject }
}
