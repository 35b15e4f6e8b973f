//! What a server does once it learns that it is no longer a member.
//!
//! A server that was only removed exits for good. One that was replaced sets its store aside, and can join
//! again under a new id. A server counts as replaced if the group has at least as many voters as before, or
//! if the server does not know the earlier number.
//!
//! Giving up a store means forgetting its votes, so one member's word is not enough. A leader with a quorum
//! and a majority of its voters must agree, and they must belong to this server's own group: a new group may
//! listen at the addresses of a lost one.

use crate::raft::{Links, MemberRow, MetaRaft, StoreToken};
use capstan_proto::ids::GroupId;
use capstan_proto::rpc::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::JoinSet;

/// How often a server checks whether the applied membership has removed it.
const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often a removed server asks the group for a confirmation.
const CONFIRMATION_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of addresses that are asked in one round.
const ADDRESSES_MAX: usize = 64;

/// What a server knew of its group when it learned of its removal.
#[derive(Debug, Clone)]
pub(crate) struct Removal {
    pub(crate) id: u64,
    pub(crate) store: StoreToken,
    /// Whether the server saw its removal in its own Raft log, rather than hearing of it from another member.
    pub(crate) was_present: bool,
    /// The number of voters when this server was last one of them, or 0 if that is unknown.
    voters_before: usize,
    group: Option<GroupId>,
    members: Vec<MemberRow>,
}

/// The group's answer to a removed server.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Removed,
    /// Another server has its place. Holds the addresses of the current members.
    Replaced(Vec<String>),
}

/// Waits until this server has been removed, according to its applied membership or to another member.
pub(crate) async fn wait(raft: &MetaRaft, store: StoreToken) -> Removal {
    let (id, mut told) = (raft.me().0, raft.links().removed());
    let mut voters_before = 0;
    loop {
        let voters = raft.voters().wanted;
        if voters.contains(&id) {
            voters_before = voters.len();
        }
        if *told.borrow_and_update() || raft.was_removed(id) {
            let was_present = voters_before > 0 && !voters.contains(&id);
            // The store also knows a membership that ended before the server's start, or between two polls.
            voters_before = raft.last_voter_count().unwrap_or(voters_before);
            let (group, members) = (raft.state().group(), raft.members());
            return Removal { id, store, was_present, voters_before, group, members };
        }
        tokio::select! {
            biased;
            _ = told.changed() => {}
            () = tokio::time::sleep(MEMBERSHIP_POLL_INTERVAL) => {}
        }
    }
}

impl Removal {
    /// Returns whether the server saw the group shrink, in which case it needs no confirmation.
    pub(crate) fn saw_group_shrink(&self) -> bool {
        self.was_present && self.members.iter().filter(|row| row.voter).count() < self.voters_before
    }

    /// Asks the known members, the `peers`, and the members that those name, until a quorum has answered.
    pub(crate) async fn confirm(&self, links: &Links, peers: impl Iterator<Item = String>) -> Verdict {
        let known = self.members.iter().map(|row| row.node.address.clone());
        let known = BTreeSet::from_iter(known.chain(peers));
        let mut named = BTreeSet::new();
        loop {
            let mut calls = JoinSet::new();
            for address in known.union(&named).take(ADDRESSES_MAX) {
                let (links, address) = (links.clone(), address.clone());
                calls.spawn(async move { links.status(&address).await.ok() });
            }
            // One server may answer at several addresses.
            let answers = calls.join_all().await.into_iter().flatten();
            let answers = BTreeMap::from_iter(answers.map(|status| (status.store.clone(), status)));
            let answers = Vec::from_iter(answers.into_values());
            if let Some(verdict) = self.judge(&answers) {
                return verdict;
            }
            let members = self.of_own_group(&answers).flat_map(|status| &status.members);
            named = members.map(|member| member.address.clone()).collect();
            tokio::time::sleep(CONFIRMATION_POLL_INTERVAL).await;
        }
    }

    /// Returns the answers from this server's group. After a restart the server may not have applied the
    /// group's id yet, and then takes it from a directory that it knows as a member.
    fn of_own_group<'a>(
        &self,
        answers: &'a [v1::ServerStatus],
    ) -> impl Iterator<Item = &'a v1::ServerStatus> + use<'a> {
        let is_known = |status: &&v1::ServerStatus| {
            !status.group.is_empty() && self.members.iter().any(|row| row.node.store.0 == status.store[..])
        };
        let of_known_member = || answers.iter().find(is_known).map(|status| status.group.to_vec());
        let group = self.group.map(|group| group.0.to_vec()).or_else(of_known_member);
        answers.iter().filter(move |status| group.as_deref() == Some(&status.group[..]))
    }

    /// Returns the verdict of `answers`, which come from different servers, or `None` without a quorum.
    fn judge(&self, answers: &[v1::ServerStatus]) -> Option<Verdict> {
        let lists_this_server =
            |status: &v1::ServerStatus| status.members.iter().any(|member| member.store[..] == self.store.0);
        let agreeing = Vec::from_iter(self.of_own_group(answers).filter(|status| !lists_this_server(status)));
        let leader = agreeing.iter().find(|status| status.quorum)?;
        let voters = Vec::from_iter(leader.members.iter().filter(|member| member.voter));
        let votes = voters.iter().filter(|voter| agreeing.iter().any(|status| status.store == voter.store));
        (votes.count() * 2 > voters.len()).then(|| match voters.len() >= self.voters_before {
            true => Verdict::Replaced(leader.members.iter().map(|member| member.address.clone()).collect()),
            false => Verdict::Removed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::MetaNode;
    use capstan_proto::ids::MetaId;

    const OURS: u8 = 7;

    /// Server 1 of the group 1, 2, 3.
    fn removal() -> Removal {
        let row = |id: u8| MemberRow {
            id: MetaId(id.into()),
            node: MetaNode { address: format!("meta{id}"), store: StoreToken([id; 16]) },
            voter: true,
            matched: None,
        };
        let (group, members) = (Some(GroupId([OURS; 16])), [1, 2, 3].map(row).to_vec());
        Removal { id: 1, store: StoreToken([1; 16]), was_present: false, voters_before: 3, group, members }
    }

    /// The status of server `id`, which leads if it is the first of `voters`.
    fn status(id: u8, group: u8, voters: &[u8]) -> v1::ServerStatus {
        let member = |id: &u8| v1::SeatedServer {
            id: (*id).into(),
            address: format!("meta{id}"),
            store: vec![*id; 16].into(),
            voter: true,
        };
        v1::ServerStatus {
            store: vec![id; 16].into(),
            group: vec![group; 16].into(),
            quorum: voters[0] == id,
            members: voters.iter().map(member).collect(),
            ..v1::ServerStatus::default()
        }
    }

    #[test]
    fn only_a_quorum_of_the_own_group_confirms_a_replacement() {
        let replaced = || Some(Verdict::Replaced(["meta2", "meta3", "meta4"].map(String::from).to_vec()));
        let now = |id| status(id, OURS, &[2, 3, 4]);
        for (case, answers, verdict) in [
            ("the leader and a follower", vec![now(2), now(4)], replaced()),
            ("only the leader", vec![now(2)], None),
            ("only followers", vec![now(3), now(4)], None),
            ("a follower still lists it", vec![now(2), status(3, OURS, &[2, 3, 1])], None),
            ("another group", vec![status(5, 9, &[5, 6, 8]), status(6, 9, &[5, 6, 8])], None),
            (
                "the group has shrunk",
                vec![status(2, OURS, &[2, 3]), status(3, OURS, &[2, 3])],
                Some(Verdict::Removed),
            ),
        ] {
            assert_eq!(removal().judge(&answers), verdict, "{case}");
            assert_eq!(
                Removal { group: None, ..removal() }.judge(&answers),
                verdict,
                "{case}, without the id"
            );
        }
    }
}
