//! The wire format between meta servers: a single RPC that carries a versioned envelope, whose body depends
//! on its kind.
//!
//! The bodies of Raft messages are a version byte followed by bincode. They name the sender and the receiver
//! by member id and by the token of the data directory, so an empty server never answers a message meant for
//! the member whose data directory was lost. Status and invitation messages are protobuf, because servers of
//! different releases must understand them before they are in one group.
//!
//! Capstan needs openraft 0.10 for pre-vote, leader transfer, and a leader that replicates an entry while it
//! flushes it. An upgrade mixes openraft 0.9 and 0.10 in one group. openraft's authors test neither that nor
//! a rollback, and neither version decodes the other's votes or errors. So `messages` has its own types, and
//! a failure travels as a gRPC status. Pre-vote and hand-over need no feature level, and so work during an
//! upgrade: nothing of them is stored, and no grant depends on them. Snapshots are not chunked by the crate
//! `openraft-legacy`, which has no release for 0.10.2 and would not give large messages their own connection.

mod messages;

pub(crate) use messages::{
    Appended, Candidacy, Reply, SnapshotChunk, SnapshotTransfer, pre_vote_request, pre_vote_response,
};

use super::types::StoreToken;
use bytes::Bytes;
use capstan_proto::codec;
use capstan_proto::rpc::v1;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tonic::Status;

/// The envelope version that this release writes. It is the only version so far, and the only one accepted.
pub(crate) const VERSION: u32 = 1;
/// The version byte of Raft bodies.
const BODY_VERSION: u8 = 1;

/// The kind of message in an envelope. The numbers are part of the wire format and must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Kind {
    /// openraft's AppendEntries request. The reply is an [`Appended`].
    Append = 1,
    /// A [`Candidacy`]. The reply is openraft's response to a vote.
    Vote = 2,
    /// A [`SnapshotChunk`].
    Snapshot = 3,
    /// Asks the receiver to start an election. It stands in for `HandOver` if either end is of release 0.3.0
    /// or earlier.
    Campaign = 4,
    /// Requests the receiver's [`v1::ServerStatus`].
    Status = 5,
    /// Invites the receiver to join the group. The body is a [`v1::Invitation`].
    Invite = 6,
    /// Asks the receiver to restart by executing the binary that is now at its path.
    Renew = 7,
    /// Asks whether the receiver would vote for the sender. The body has the sender's last log id, and the
    /// reply is a `bool`. Release 0.2.0 answers `Unimplemented`.
    PreVote = 8,
    /// Tells a voter that the leader is handing over. The body has the leader's vote, the id of its
    /// successor, and its last log id. From release 0.4.0.
    HandOver = 9,
    /// Like `Vote`, followed by the vote of the leader that is handing over to the sender. From release
    /// 0.4.0.
    SuccessorVote = 10,
    /// Requests the addresses at which the receiver reaches members in place of their recorded ones. From
    /// release 0.4.0.
    Detours = 11,
    /// Tells the receiver that the sender could join its group. The body has the sender's address. From
    /// release 0.4.0.
    Offer = 12,
    /// Asks the leader for the index of its last applied entry, once a quorum has confirmed that it leads.
    /// From release 0.6.0.
    ReadIndex = 13,
}

impl Kind {
    /// Returns the kind of `envelope`, or an error if its version or kind is unknown.
    pub(crate) fn of(envelope: &v1::Envelope) -> Result<Self, Status> {
        if envelope.version != VERSION {
            let text = format!("envelope version {}, this server speaks {VERSION}", envelope.version);
            return Err(Status::unimplemented(text));
        }
        match envelope.kind {
            1 => Ok(Self::Append),
            2 => Ok(Self::Vote),
            3 => Ok(Self::Snapshot),
            4 => Ok(Self::Campaign),
            5 => Ok(Self::Status),
            6 => Ok(Self::Invite),
            7 => Ok(Self::Renew),
            8 => Ok(Self::PreVote),
            9 => Ok(Self::HandOver),
            10 => Ok(Self::SuccessorVote),
            11 => Ok(Self::Detours),
            12 => Ok(Self::Offer),
            13 => Ok(Self::ReadIndex),
            other => Err(Status::unimplemented(format!("unknown message kind {other}"))),
        }
    }
}

/// The sender or receiver of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberIdentity {
    pub(crate) id: u64,
    pub(crate) store: StoreToken,
}

/// The sender and receiver of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Addressing {
    pub(crate) from: MemberIdentity,
    pub(crate) to: MemberIdentity,
}

/// Encodes `body` with bincode and wraps it in an envelope.
pub(crate) fn pack<T: Serialize>(kind: Kind, body: &T) -> Result<v1::Envelope, Status> {
    let body = codec::encode(BODY_VERSION, body).map_err(|why| Status::internal(why.to_string()))?;
    Ok(envelope(kind, body.into()))
}

/// Wraps an already encoded body in an envelope.
pub(crate) fn envelope(kind: Kind, body: Bytes) -> v1::Envelope {
    v1::Envelope { version: VERSION, kind: kind as u32, body }
}

/// Decodes the bincode body of `envelope`.
pub(crate) fn unpack<T: DeserializeOwned>(envelope: &v1::Envelope) -> Result<T, Status> {
    codec::decode(BODY_VERSION, &envelope.body)
        .map_err(|why| Status::invalid_argument(format!("Raft message: {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_reads_back_and_foreign_versions_and_kinds_are_refused() {
        let old = [Kind::Append, Kind::Vote, Kind::Snapshot, Kind::Campaign, Kind::Status, Kind::Invite];
        for kind in old.into_iter().chain([
            Kind::Renew,
            Kind::PreVote,
            Kind::HandOver,
            Kind::SuccessorVote,
            Kind::Detours,
            Kind::Offer,
            Kind::ReadIndex,
        ]) {
            assert_eq!(Kind::of(&envelope(kind, Bytes::new())).expect("known"), kind);
        }
        assert!(Kind::of(&v1::Envelope { version: VERSION + 1, kind: 1, body: Bytes::new() }).is_err());
        assert!(Kind::of(&v1::Envelope { version: VERSION, kind: 77, body: Bytes::new() }).is_err());
    }

    #[test]
    fn a_body_of_garbage_is_an_error() {
        for body in [&b""[..], b"\x01", b"\x02xxxx", b"\x01\xff\xff\xff\xff\xff\xff\xff\xff\xff"] {
            let envelope = envelope(Kind::Append, Bytes::copy_from_slice(body));
            assert!(unpack::<(Addressing, Vec<u8>)>(&envelope).is_err(), "{body:?}");
        }
    }
}
