//! Tracks how long this node may trust its copy of the cluster's users.
//!
//! Each heartbeat response names a version of the cluster state. Once the users of that version are in force
//! on this node, they are trusted until one failure timeout after the heartbeat was sent. The meta leader
//! waits that long for a node that misses a change. On a primary, the promises of its witnesses extend the
//! trust (`view/lease/promises.rs`).
//!
//! Without this lease, a paused or cut-off node would keep accepting a revoked password. The shard's lease
//! cannot serve instead, because only primaries have one. The price is that replica reads and pub/sub stop
//! one failure timeout after the meta group does. So a node enforces the lease only once it has heard that
//! the cluster uses ACL users, and every registered node must confirm that announcement before the default
//! user first changes.
//!
//! A node without contact still answers the commands that only inspect it, under its last known rules. Until
//! it disconnects its listeners or has the change, a monitor sees those commands, and a replica's subscribers
//! get its keyspace events.

use capstan_proto::env::BootInstant;
use capstan_proto::ids::Version;
use std::collections::VecDeque;

/// The maximum number of the meta leader's confirmations that are kept until this node has installed the ACL
/// users of their version.
const PENDING_MAX: usize = 16;

/// Tracks until when the meta leader has confirmed this node's copy of the ACL users.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// The version of the cluster state whose ACL users are in force.
    pub(super) in_force: Version,
    /// The ACL users are trusted before this instant.
    pub(super) until: BootInstant,
    /// They are also trusted before this instant, because of promises. Unlike `until`, it can move back.
    pub(super) promised_until: BootInstant,
    pending: VecDeque<(Version, BootInstant)>,
}

impl Lease {
    /// Records the meta leader's confirmation that the ACL users of `version` may be trusted until `until`.
    pub(super) fn confirm(&mut self, version: Version, until: BootInstant) {
        if self.pending.len() == PENDING_MAX {
            self.pending.pop_front();
        }
        self.pending.push_back((version, until));
        self.advance_to(self.in_force);
    }

    /// Records that the ACL users of `version` are now in force, and applies the meta leader's confirmations
    /// for versions up to that one.
    pub(super) fn advance_to(&mut self, version: Version) {
        self.in_force = self.in_force.max(version);
        let ripe = self.pending.iter().filter(|(needs, _)| *needs <= self.in_force);
        self.until = ripe.fold(self.until, |longest, (_, until)| longest.max(*until));
        self.pending.retain(|(needs, _)| *needs > self.in_force);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_counts_only_once_its_version_is_in_force() {
        let (mut lease, version) = (Lease::default(), |index| Version { generation: 0, index });
        lease.advance_to(version(3));
        lease.confirm(version(3), BootInstant(10));
        lease.confirm(version(5), BootInstant(20));
        lease.advance_to(version(4));
        assert_eq!(lease.until, BootInstant(10));
        lease.advance_to(version(5));
        lease.confirm(version(1), BootInstant(15));
        assert_eq!(lease.until, BootInstant(20));
    }
}
