//! The bodies of Raft messages, and their translation to and from openraft's types.
//!
//! bincode stores neither field names nor lengths, so a body must keep its fields in every release. The types
//! here have the layout that all releases use, whatever openraft's own types become. An AppendEntries request
//! and the response to a vote are sent as openraft's types, and the tests fix their bytes too.

use super::super::types::{LogId, SnapshotMeta, StoredMembership, TypeConfig, Vote};
use openraft::raft::{AppendError, AppendResult, VoteRequest, VoteResponse};
use serde::{Deserialize, Serialize};

/// The reply to an append, a vote or a snapshot chunk. This release reports a failure as a gRPC status.
/// Earlier ones may send `Err` with an error of openraft 0.9, which does not decode, and so fails the call.
pub(crate) type Reply<T> = Result<T, NoError>;

/// An error that has no value.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NoError {}

/// A follower's reply to an AppendEntries request.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Appended {
    Success,
    /// The follower's log matches up to this entry, which is not the last one of the request.
    PartialSuccess(Option<LogId>),
    /// The follower lacks the entry before those of the request.
    Conflict,
    HigherVote(Vote),
}

impl Appended {
    /// Returns the reply for a request whose last log id is `last`.
    pub(crate) fn from_result(result: AppendResult<TypeConfig>, last: Option<LogId>) -> Self {
        match result {
            Ok(matching) if matching == last => Self::Success,
            Ok(matching) => Self::PartialSuccess(matching),
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// Returns the result of a request for the entries after `prev` up to `last`, or `None` if this is no
    /// possible reply to it.
    pub(crate) fn into_result(
        self,
        prev: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<TypeConfig>> {
        match self {
            Self::Success => Some(Ok(last)),
            Self::PartialSuccess(matching) => (prev..=last).contains(&matching).then_some(Ok(matching)),
            Self::Conflict => prev.map(|log_id| Err(AppendError::Conflict { log_id, hint: None })),
            Self::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote))),
        }
    }
}

/// A candidate's request for a vote.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
}

impl Candidacy {
    /// Returns openraft's request. `handed_over_by` is the vote of the leader that asked for this election.
    pub(crate) fn into_request(self, handed_over_by: Option<Vote>) -> VoteRequest<TypeConfig> {
        let Self { vote, last_log_id } = self;
        VoteRequest { vote, last_log_id, leadership_transfer_from: handed_over_by }
    }
}

/// Returns openraft's request for the pre-vote of `candidate`, whose log ends at `last_log_id`.
///
/// The message has no term, so the request gets the highest, which every voter accepts. A candidate with an
/// old term learns the current one from the refusals of its election, and tries again.
pub(crate) fn pre_vote_request(candidate: u64, last_log_id: Option<LogId>) -> VoteRequest<TypeConfig> {
    VoteRequest::new(Vote::new(u64::MAX, candidate), last_log_id)
}

/// Returns openraft's response for a voter's reply to a pre-vote. It has the lowest vote and no log, so the
/// candidate adopts nothing from it.
pub(crate) fn pre_vote_response(is_granted: bool) -> VoteResponse<TypeConfig> {
    VoteResponse::new(Vote::new(0, 0), None, is_granted)
}

/// One chunk of a snapshot. The reply is the receiver's vote.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SnapshotChunk {
    pub(crate) vote: Vote,
    pub(crate) transfer: SnapshotTransfer,
    /// The position of `data` in the snapshot, in bytes.
    pub(crate) offset: u64,
    pub(crate) data: Vec<u8>,
    pub(crate) is_last: bool,
}

/// What all chunks of one transfer have in common.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotTransfer {
    last_log_id: Option<LogId>,
    last_membership: StoredMembership,
    /// Tells this transfer from others of the same log id.
    id: String,
}

impl SnapshotTransfer {
    pub(crate) fn new(meta: SnapshotMeta, id: String) -> Self {
        Self { last_log_id: meta.last_log_id, last_membership: meta.last_membership, id }
    }

    pub(crate) fn into_meta(self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last_log_id, last_membership: self.last_membership }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{Entry, MetaNode, StoreToken};
    use capstan_proto::codec;
    use openraft::raft::AppendEntriesRequest;
    use openraft::{EntryPayload, Membership};
    use std::collections::{BTreeMap, BTreeSet};

    fn log_id(index: u64) -> LogId {
        openraft::testing::log_id::<TypeConfig>(4, 2, index)
    }

    /// Returns the encoding of `body`, without the version byte.
    fn encoded(body: &impl Serialize) -> Vec<u8> {
        codec::encode(1, body).expect("plain data").split_off(1)
    }

    /// Returns the encoding of a tuple of plain values, which no release of openraft can change.
    macro_rules! layout {
        ($($field:expr),*) => { encoded(&($($field,)*)) };
    }

    const VOTE: (u64, u64, bool) = (4, 2, true);
    const NINTH: (u64, u64, u64) = (4, 2, 9);

    #[test]
    fn appends_keep_the_layout_of_the_first_release() {
        let node = MetaNode { address: "a:1".to_owned(), store: StoreToken([7; 16]) };
        let members = Membership::new(vec![BTreeSet::from([2])], BTreeMap::from([(2, node)]));
        let entry = Entry { log_id: log_id(9), payload: EntryPayload::Membership(members.expect("valid")) };
        let request = AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(4, 2),
            prev_log_id: None,
            entries: vec![entry],
            leader_commit: Some(log_id(9)),
        };
        let entry = (NINTH, 2u32, vec![vec![2u64]], vec![(2u64, "a:1", [7u8; 16])]);
        assert_eq!(encoded(&request), layout!(VOTE, None::<u8>, vec![entry], Some(NINTH)));
        assert_eq!(encoded(&Reply::Ok(Appended::Conflict)), layout!(0u32, 2u32));
        assert_eq!(encoded(&Reply::Ok(Appended::HigherVote(request.vote))), layout!(0u32, 3u32, VOTE));
    }

    #[test]
    fn votes_and_snapshot_chunks_keep_the_layout_of_the_first_release() {
        let (vote, last_log_id) = (Vote::new_committed(4, 2), Some(log_id(9)));
        assert_eq!(encoded(&Candidacy { vote, last_log_id }), layout!(VOTE, Some(NINTH)));
        let response = VoteResponse::<TypeConfig>::new(vote, last_log_id, false);
        assert_eq!(encoded(&response), layout!(VOTE, false, Some(NINTH)));
        let transfer = SnapshotTransfer::new(SnapshotMeta { last_log_id, ..Default::default() }, "id".into());
        let chunk = SnapshotChunk { vote, transfer, offset: 5, data: vec![6], is_last: true };
        let no_members = (None::<u8>, Vec::<u8>::new(), Vec::<u8>::new());
        assert_eq!(encoded(&chunk), layout!(VOTE, Some(NINTH), no_members, "id", 5u64, vec![6u8], true));
    }

    #[test]
    fn an_error_of_an_earlier_release_does_not_decode_as_a_success() {
        let raft_stopped = codec::encode(1, &(1u32, 1u32, 2u32)).expect("plain data");
        assert!(codec::decode::<Reply<Appended>>(1, &raft_stopped).is_err());
    }

    #[test]
    fn a_reply_that_does_not_fit_its_request_is_rejected() {
        let (prev, last) = (Some(log_id(5)), Some(log_id(7)));
        assert_eq!(Appended::Success.into_result(prev, last), Some(Ok(last)));
        assert_eq!(Appended::PartialSuccess(prev).into_result(prev, last), Some(Ok(prev)));
        assert_eq!(Appended::PartialSuccess(Some(log_id(8))).into_result(prev, last), None);
        assert_eq!(Appended::Conflict.into_result(None, last), None);
    }
}
