//! Linearizable reads on a server that may be a follower.

use super::wire::{Addressing, MemberIdentity};
use super::{MetaRaft, ReadError};
use crate::group_fencing;
use capstan_proto::lineage::{Ancestry, StateId};
use std::time::Duration;

/// How long a follower waits for the leader's index and for the entries up to it.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl MetaRaft {
    /// Waits until [`MetaRaft::state`] includes every change that was committed before the call. Unlike
    /// [`MetaRaft::read_index`], it also works on a follower.
    pub(crate) async fn catch_up(&self) -> Result<(), ReadError> {
        if self.leads().is_some() {
            return self.read_index().await.map(drop);
        }
        let following = async {
            let index = self.index_of_leader().await?;
            while self.shared.machine.applied() < index {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Some(())
        };
        tokio::time::timeout(CATCH_UP_TIMEOUT, following).await.ok().flatten().ok_or(ReadError::NoQuorum)
    }

    /// Returns whether the meta group lacks `seen`, a cluster state that a node has received from it (rule
    /// `same-lineage`). It needs a quorum only if `seen` is later than this server's own state.
    pub(crate) async fn lacks(&self, seen: StateId) -> Result<bool, ReadError> {
        let ancestry = || group_fencing::ancestry(&self.state(), seen, self.shared.env.rules);
        let lacks = match ancestry() {
            Ancestry::Included => false,
            Ancestry::Forked => true,
            Ancestry::Later => self.catch_up().await.map(|()| ancestry() != Ancestry::Included)?,
        };
        if lacks {
            // If this server went on writing that timeline, it would reach the version of `seen` with other changes.
            self.shared.timeline.abandon(seen.timeline);
        }
        Ok(lacks)
    }

    /// On the leader, returns a Raft log index that covers everything committed before the call. The state's
    /// version would not do, because a change of the credentials does not raise it.
    pub(crate) async fn confirmed_index(&self) -> Result<u64, ReadError> {
        self.read_index().await.map(|_| self.shared.machine.applied())
    }

    /// Returns the result of [`MetaRaft::confirmed_index`] on the leader.
    async fn index_of_leader(&self) -> Option<u64> {
        let id = self.shared.lead.now()?.node;
        let leader = self.members().into_iter().find(|member| member.id == id)?.node;
        let ends = Addressing { from: self.shared.me, to: MemberIdentity { id: id.0, store: leader.store } };
        self.shared.links.read_index(ends, &leader.address).await.ok()
    }
}
