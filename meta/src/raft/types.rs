//! openraft's type configuration, and the types that it stores for Capstan.

use super::runtime::MetaRuntime;
use super::state_machine::StateMachine;
use crate::state::{Command, Outcome};
use capstan_proto::env::Random;
use openraft::type_config::alias;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

openraft::declare_raft_types!(
    /// openraft's type parameters.
    pub TypeConfig:
        D = Command,
        R = Reply,
        NodeId = u64,
        Node = MetaNode,
        AsyncRuntime = MetaRuntime
);

pub type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;
pub(super) type Entry = alias::EntryOf<TypeConfig>;
pub(super) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(super) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
/// The encoded contents of a snapshot.
pub(super) type SnapshotData = Arc<Vec<u8>>;
pub(super) type Snapshot = alias::SnapshotOf<TypeConfig, SnapshotData>;

/// Returns the size of the set of voters that includes `id`. In a joint membership it prefers the newer set.
pub(super) fn voter_count_including(
    membership: &openraft::Membership<u64, MetaNode>,
    id: u64,
) -> Option<usize> {
    membership.get_joint_config().iter().rfind(|voters| voters.contains(&id)).map(BTreeSet::len)
}

/// Shows only the request id, because openraft puts this into its log, and a command may hold password
/// hashes.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "request {}", self.request)
    }
}

/// A random token that identifies a meta server's data directory. A server that lost its directory gets a new
/// token, so it is not mistaken for the member whose votes and log it no longer has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct StoreToken(pub [u8; 16]);

impl StoreToken {
    /// Generates a random token.
    #[must_use]
    pub fn generate(random: &dyn Random) -> Self {
        let mut token = [0; 16];
        random.fill(&mut token);
        Self(token)
    }
}

impl fmt::Display for StoreToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for StoreToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A member of the group, as the Raft membership records it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MetaNode {
    /// The member's address, as HOST:PORT.
    pub address: String,
    /// The token of the member's data directory.
    pub store: StoreToken,
}

impl fmt::Display for MetaNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

/// The result of applying a log entry, which is returned to its proposer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The entry was internal to Raft: a blank entry or a membership change.
    Nothing,
    /// The entry was a command.
    Applied {
        outcome: Outcome,
        /// The command had already been applied under the same request id.
        repeated: bool,
        /// For an `Operation::Batch`, whether each of its commands had already been applied.
        members_repeated: Vec<bool>,
    },
}
