//! Until when this node may trust its copy of the cluster's users. Pure.
//!
//! The answer to a heartbeat names a version of the cluster state. Once the users of that version are in force here, they are
//! trusted until one TTL after the heartbeat was sent. The meta leader waits that long for a node that misses a change.

use capstan_proto::env::Boot;
use capstan_proto::ids::Version;
use std::collections::VecDeque;

/// How many answers may wait for their version.
const EARLY_MAX: usize = 16;

/// The lease on the users.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// The users of this version are in force.
    pub(super) in_force: Version,
    /// They are trusted before this instant.
    pub(super) until: Boot,
    early: VecDeque<(Version, Boot)>,
}

impl Lease {
    /// The meta leader has said that the users of this version may be trusted until then.
    pub(super) fn confirm(&mut self, version: Version, until: Boot) {
        if self.early.len() == EARLY_MAX {
            self.early.pop_front();
        }
        self.early.push_back((version, until));
        self.reach(self.in_force);
    }

    /// The users of this version are in force now.
    pub(super) fn reach(&mut self, version: Version) {
        self.in_force = self.in_force.max(version);
        let ripe = self.early.iter().filter(|(needs, _)| *needs <= self.in_force);
        self.until = ripe.fold(self.until, |longest, (_, until)| longest.max(*until));
        self.early.retain(|(needs, _)| *needs > self.in_force);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_counts_only_once_its_version_is_in_force() {
        let (mut lease, version) = (Lease::default(), |index| Version { generation: 0, index });
        lease.reach(version(3));
        lease.confirm(version(3), Boot(10));
        lease.confirm(version(5), Boot(20));
        lease.reach(version(4));
        assert_eq!(lease.until, Boot(10));
        lease.reach(version(5));
        lease.confirm(version(1), Boot(15));
        assert_eq!(lease.until, Boot(20));
    }
}
