//! The protobuf form of a change to the pairing, in a request and in the Raft log.

use super::{PairingRequest, PairingStep, Source};
use capstan_proto::call_token::{CallToken, CallTokens, TokenDigest};
use capstan_proto::ids::GroupId;
use capstan_proto::lineage::Descent;
use capstan_proto::pairing::{Handover, LogEnd, PairGeneration};
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1::{self, pairing_change::Change as Wire};
use capstan_proto::topology::Row;

impl From<&PairingRequest> for v1::PairingChange {
    fn from(request: &PairingRequest) -> Self {
        let change = match &request.step {
            PairingStep::Follow(source) => Wire::Follow(v1::Follow {
                pair: source.generation.pair,
                generation: source.generation.number,
                source_group: source.group.0.to_vec().into(),
                addresses: source.addresses.clone(),
                losses: source.losses,
                attempt: source.attempt,
                descent: source.descent.as_ref().map(Into::into),
                accepts_rollback: source.accepts_rollback,
            }),
            PairingStep::AcceptStandby { pair, standby, addresses } => {
                Wire::AcceptStandby(v1::AcceptStandby {
                    pair: *pair,
                    standby_group: standby.0.to_vec().into(),
                    addresses: addresses.clone(),
                })
            }
            PairingStep::PeerAddresses(addresses) => {
                Wire::PeerAddresses(v1::PeerAddresses { addresses: addresses.clone() })
            }
            PairingStep::Tokens(tokens) => Wire::Tokens(v1::CallTokens {
                own: CallToken::write(tokens.own),
                peer_digest: TokenDigest::write(tokens.peer_digest),
            }),
            PairingStep::Promote => Wire::Promote(true),
            PairingStep::Fence { generation } => Wire::Fence(*generation),
            PairingStep::Detach => Wire::Detach(true),
            PairingStep::BeginSwitchover => Wire::BeginSwitchover(true),
            PairingStep::Demote { attempt } => Wire::Demote(*attempt),
            PairingStep::CaughtUp { attempt, end, source_ends } => Wire::CaughtUp(v1::CaughtUp {
                attempt: *attempt,
                end: Some(end.into()),
                source_ends: source_ends.iter().map(v1::LogEnd::from).collect(),
            }),
            PairingStep::Decide { attempt, handover, losses, descent } => Wire::Decide(v1::Decision {
                attempt: *attempt,
                handover: Some(handover.into()),
                losses: *losses,
                descent: descent.as_ref().map(Into::into),
            }),
            PairingStep::CountLoss { before } => Wire::CountLoss(*before),
            PairingStep::Activate => Wire::Activate(true),
            PairingStep::AbortSwitchover { attempt, why } => {
                Wire::AbortSwitchover(v1::AbortSwitchover { attempt: *attempt, why: why.clone() })
            }
            PairingStep::Copied(end) => Wire::Copied(v1::CopiedSlots { end: Some(end.into()) }),
            PairingStep::Mirror { rows, switchover_progress } => Wire::Mirror(v1::MirroredRows {
                rows: rows.iter().map(v1::Row::from).collect(),
                switchover_progress: *switchover_progress,
            }),
            PairingStep::SeeSource(descent) => Wire::SeeSource(descent.into()),
        };
        let (pair, generation) = request.expected.map_or((0, 0), |it| (it.pair, it.number));
        Self { pair, generation, change: Some(change) }
    }
}

impl TryFrom<v1::PairingChange> for PairingRequest {
    type Error = BadMessage;

    fn try_from(read: v1::PairingChange) -> Result<Self, BadMessage> {
        let step = match read.change.ok_or(BadMessage::Missing("a change that this version knows"))? {
            Wire::Follow(follow) => PairingStep::Follow(Source {
                generation: PairGeneration { pair: follow.pair, number: follow.generation },
                group: GroupId::from_slice(&follow.source_group)?,
                addresses: follow.addresses,
                losses: follow.losses,
                attempt: follow.attempt,
                descent: Descent::read(follow.descent.as_ref())?,
                accepts_rollback: follow.accepts_rollback,
            }),
            Wire::AcceptStandby(v1::AcceptStandby { pair, standby_group, addresses }) => {
                PairingStep::AcceptStandby { pair, standby: GroupId::from_slice(&standby_group)?, addresses }
            }
            Wire::PeerAddresses(new) => PairingStep::PeerAddresses(new.addresses),
            Wire::Tokens(new) => PairingStep::Tokens(CallTokens {
                own: CallToken::read(&new.own),
                peer_digest: TokenDigest::read(&new.peer_digest),
            }),
            Wire::Promote(true) => PairingStep::Promote,
            Wire::Fence(generation) => PairingStep::Fence { generation },
            Wire::Detach(true) => PairingStep::Detach,
            Wire::BeginSwitchover(true) => PairingStep::BeginSwitchover,
            Wire::Demote(attempt) => PairingStep::Demote { attempt },
            Wire::CaughtUp(report) => PairingStep::CaughtUp {
                attempt: report.attempt,
                end: read_end(report.end.as_ref())?,
                source_ends: report.source_ends.iter().map(LogEnd::try_from).collect::<Result<_, _>>()?,
            },
            Wire::Decide(v1::Decision { attempt, handover, losses, descent }) => {
                let handover = Handover::try_from(&handover.ok_or(BadMessage::Missing("handover"))?)?;
                PairingStep::Decide { attempt, handover, losses, descent: Descent::read(descent.as_ref())? }
            }
            Wire::CountLoss(before) => PairingStep::CountLoss { before },
            Wire::Activate(true) => PairingStep::Activate,
            Wire::AbortSwitchover(v1::AbortSwitchover { attempt, why }) => {
                PairingStep::AbortSwitchover { attempt, why }
            }
            Wire::Copied(report) => PairingStep::Copied(read_end(report.end.as_ref())?),
            Wire::Mirror(mirrored) => PairingStep::Mirror {
                rows: mirrored.rows.into_iter().map(Row::try_from).collect::<Result<_, _>>()?,
                switchover_progress: mirrored.switchover_progress,
            },
            Wire::SeeSource(descent) => PairingStep::SeeSource(Descent::try_from(&descent)?),
            Wire::Promote(false)
            | Wire::Detach(false)
            | Wire::BeginSwitchover(false)
            | Wire::Activate(false) => {
                return Err(BadMessage::Missing("a change"));
            }
        };
        let expected = PairGeneration { pair: read.pair, number: read.generation };
        Ok(Self { expected: (expected.pair != 0 || expected.number != 0).then_some(expected), step })
    }
}

fn read_end(end: Option<&v1::LogEnd>) -> Result<LogEnd, BadMessage> {
    LogEnd::try_from(end.ok_or(BadMessage::Missing("end"))?)
}
