//! Where Raft messages for a member go when it does not answer at the address in the membership. It does no
//! I/O: `members::relocation` and `members::discovery` find the addresses.

use crate::raft::wire::MemberIdentity;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The maximum number of senders whose origin is kept. No group has this many members.
const ORIGINS_MAX: usize = 64;

/// Maps a member's id and recorded address to the address at which it actually answers. An entry has no
/// effect once another address is recorded.
pub(crate) type Detours = BTreeMap<(u64, String), String>;

/// The sender of a Raft message, and the remote address of its connection, by member id.
pub(crate) type Origins = BTreeMap<u64, (MemberIdentity, SocketAddr)>;

/// The addresses at which members answer.
#[derive(Default)]
pub(crate) struct Routes {
    /// The detours that `--peers` has led to.
    pub(crate) listed: Detours,
    /// The detours learned from the members' connections, or from other servers.
    pub(crate) learned: Detours,
    /// The origins of the messages since the last call of `take_origins`.
    origins: Origins,
}

impl Routes {
    /// Returns the address for messages to member `id`, whose address in the membership is `recorded`.
    pub(crate) fn address_of(&self, id: u64, recorded: &str) -> String {
        let key = (id, recorded.to_owned());
        self.listed.get(&key).or_else(|| self.learned.get(&key)).cloned().unwrap_or(key.1)
    }

    /// Records that a message of `sender` has arrived on a connection from `origin`.
    pub(crate) fn note_origin(&mut self, sender: MemberIdentity, origin: SocketAddr) {
        if self.origins.len() < ORIGINS_MAX {
            self.origins.insert(sender.id, (sender, origin));
        }
    }

    pub(crate) fn take_origins(&mut self) -> Origins {
        std::mem::take(&mut self.origins)
    }
}
