//! The command that promotes a member of a shard, and its protobuf form. [`super::failover`] validates it.

use super::message::read_incarnation;
use capstan_proto::event::{Loss, legacy};
use capstan_proto::ids::{AttemptId, Incarnation, NodeId, Position, ShardEpoch, ShardId};
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use serde::{Deserialize, Serialize};

/// Makes a member of a shard its primary (rule `validate-promotion`). The command must name its leader,
/// because it is based on leases and heartbeats (rule `decision-names-leader`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promote {
    pub shard: ShardId,
    /// The member to promote: a replica, or the primary itself after a restart.
    pub candidate: NodeId,
    /// The candidate's incarnation when it was chosen.
    pub incarnation: Incarnation,
    /// The shard epoch on which the decision was based. The promotion begins the next epoch.
    pub expected_epoch: ShardEpoch,
    /// The candidate's log position when it was chosen.
    pub position: Position,
    /// The proof that the current primary no longer serves (I4).
    pub fence: Fence,
    /// The planned failover that this promotion completes, if any (rule `commit-ends-attempt`).
    pub attempt: Option<AttemptId>,
    /// The justification, if any, for promoting a candidate that is not in sync, is below the floor, or is
    /// not in the in-sync set.
    pub consent: Consent,
    /// The reason, for the history.
    pub why: String,
    /// For the history: the old primary's last heartbeat, how it is known to have stopped serving, and the
    /// candidates' positions.
    pub evidence: String,
    /// `None` in a log entry from below feature level 10, which has these facts only in its sentences.
    #[serde(skip)]
    pub observed: Option<Observations>,
}

/// The facts about a promotion that only the meta leader knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Observations {
    /// The acknowledged writes that the candidate may lack, or `None` if they have not been assessed.
    pub loss: Option<Loss>,
    /// Whether the candidate may lack more than the writes that were in flight.
    pub is_lossy: bool,
    /// Whether the candidate has keys that no log position describes, as from a dump.
    pub has_keys_of_unknown_age: bool,
    /// The age of the old primary's last heartbeat, or `None` if the leader has received none.
    pub heartbeat_age_ms: Option<u64>,
    /// If the candidate is outside the in-sync set of a strict shard: the member that has every acknowledged write,
    /// and whose log the candidate continues. Written from feature level 11 on.
    pub continues_log_of: Option<NodeId>,
}

impl Promote {
    /// Returns whether the candidate is empty, given that it is not in sync.
    pub(super) fn has_no_keys(&self) -> bool {
        let has_keys = match self.observed {
            Some(observed) => observed.has_keys_of_unknown_age,
            None => legacy::has_keys_of_unknown_age(&self.why),
        };
        self.position == Position::default() && !has_keys
    }
}

/// The proof that the old primary will execute no more commands, which every promotion needs (I4).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fence {
    /// The old primary's exit is committed, or a later incarnation of its node has registered (rule
    /// `death-needs-proof`). `apply` verifies this.
    ProvenDead,
    /// The old primary's lease has expired on the meta leader's clock, and the leader no longer renews it
    /// (rule `stop-granting-first`). `apply` verifies that it cannot be serving on promises either (rule
    /// `fence-ends-promises`).
    LeaseOver,
    /// The primary has confirmed that it paused its clients for the attempt that the command names (rule
    /// `commit-ends-attempt`). `apply` verifies that the attempt is in progress.
    HandedOver,
}

/// A justification for waiving checks on the candidate of a promotion (rule `validate-promotion`). The proof
/// that the old primary has stopped is never waived (I4).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consent {
    /// No check is waived. The candidate must be in sync, and at or above the floor.
    None,
    /// No running member has a complete copy, so the candidate may be promoted even if it is empty. `apply`
    /// rejects this while any other member is in sync and not proven dead.
    NoCopyLeft,
    /// An operator accepts the loss.
    Operator {
        /// The operator's name.
        who: String,
    },
    /// The candidate has recovered a complete copy from its disk, which the cluster state cannot know. The
    /// floor still applies. Written from feature level 5 on. This variant is last so that the others keep
    /// their encoding.
    Recovered,
}

/// Encodes a promotion for the Raft log, from feature level 10 on.
pub(super) fn write(promote: &Promote, observed: Observations) -> v1::Promotion {
    let (consent, operator) = match &promote.consent {
        Consent::None => (0, String::new()),
        Consent::NoCopyLeft => (1, String::new()),
        Consent::Operator { who } => (2, who.clone()),
        Consent::Recovered => (3, String::new()),
    };
    v1::Promotion {
        shard: promote.shard.0.to_vec().into(),
        candidate: promote.candidate.0.to_vec().into(),
        incarnation: Some((&promote.incarnation).into()),
        expected_epoch: promote.expected_epoch.0,
        position: Some((&promote.position).into()),
        fence: match promote.fence {
            Fence::ProvenDead => 1,
            Fence::LeaseOver => 2,
            Fence::HandedOver => 3,
        },
        attempt: promote.attempt.map(|attempt| attempt.0),
        consent,
        operator,
        why: promote.why.clone(),
        evidence: promote.evidence.clone(),
        loss: observed.loss.map(Into::into),
        is_lossy: observed.is_lossy,
        has_keys_of_unknown_age: observed.has_keys_of_unknown_age,
        heartbeat_age_ms: observed.heartbeat_age_ms,
        continues_log_of: observed.continues_log_of.map(|member| member.0.to_vec().into()),
    }
}

pub(super) fn read(read: v1::Promotion) -> Result<Promote, BadMessage> {
    let unknown = |field, value: u32| BadMessage::Field { field, why: format!("unknown value {value}") };
    Ok(Promote {
        shard: ShardId::from_slice(&read.shard)?,
        candidate: NodeId::from_slice(&read.candidate)?,
        incarnation: read_incarnation(read.incarnation)?,
        expected_epoch: ShardEpoch(read.expected_epoch),
        position: read.position.ok_or(BadMessage::Missing("position"))?.try_into()?,
        fence: match read.fence {
            1 => Fence::ProvenDead,
            2 => Fence::LeaseOver,
            3 => Fence::HandedOver,
            other => return Err(unknown("fence", other)),
        },
        attempt: read.attempt.map(AttemptId),
        consent: match read.consent {
            0 => Consent::None,
            1 => Consent::NoCopyLeft,
            2 => Consent::Operator { who: read.operator },
            3 => Consent::Recovered,
            other => return Err(unknown("consent", other)),
        },
        why: read.why,
        evidence: read.evidence,
        observed: Some(Observations {
            loss: read.loss.map(Into::into),
            is_lossy: read.is_lossy,
            has_keys_of_unknown_age: read.has_keys_of_unknown_age,
            heartbeat_age_ms: read.heartbeat_age_ms,
            continues_log_of: read.continues_log_of.map(|member| NodeId::from_slice(&member)).transpose()?,
        }),
    })
}
