//! Whom a primary wants as its witnesses, and whom it asks for promises (docs/internals/leases.md).
//!
//! It wants its replicas that answer. Without any, it borrows one other node. The choice affects only
//! availability: `view/lease/promises.rs` keeps every change of the list safe.

use super::PROMISE_INTERVAL;
use crate::view::lease::{LeaseSource, NodeLease, PROMISE};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::NodeId;
use capstan_proto::in_sync::Member;
use capstan_proto::topology::{NodeRow, ShardRow, Topology};
use capstan_proto::witness::{FenceStage, WITNESSES_MAX, WitnessStatus};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a primary waits for the first promise of a new replica before it borrows another node.
const REPLICA_GRACE: Duration = PROMISE_INTERVAL.saturating_mul(2);
/// How long a primary waits for the first promise of a node that it wants to borrow before it tries another.
const CANDIDATE_TIMEOUT: Duration = PROMISE;

/// The witness list that a primary wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    /// The primary waits for an answer, or cannot propose at present.
    Undecided,
    /// The argument for [`NodeLease::propose`].
    List(Option<Vec<Member>>),
}

/// A primary's progress in choosing witnesses, in one epoch.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct WitnessChoice {
    /// The nodes to ask, each with the time from which its silence counts.
    asked: BTreeMap<Member, BootInstant>,
    /// The node that is being tried as a borrowed witness.
    candidate: Option<Member>,
    /// The nodes that did not answer when they were tried.
    passed_over: BTreeSet<NodeId>,
    /// The earliest time of the next search for a better node than the borrowed one.
    next_search: BootInstant,
    /// The last time at which the primary was the only node of the cluster.
    last_alone: Option<BootInstant>,
}

/// The inputs of one review.
struct Scene<'a> {
    topology: &'a Topology,
    shard: &'a ShardRow,
    lease: &'a NodeLease,
    now: BootInstant,
    failure_timeout: Duration,
}

impl Scene<'_> {
    fn answers(&self, member: Member) -> bool {
        self.lease.promises().valid_from(member, self.now).is_some()
    }

    /// Returns the current incarnation of `node`, unless it has exited.
    fn running(&self, node: NodeId) -> Option<Member> {
        let row = self.topology.nodes.get(&node).filter(|row| !row.dead)?;
        Some(Member { node, incarnation: row.incarnation })
    }

    /// Returns the drawbacks of borrowing `node`, most serious first. A witness on the primary's host or in
    /// its zone would be lost together with the primary, and a drained or spare node may soon be shut down.
    fn drawbacks(&self, node: &NodeRow) -> [bool; 5] {
        let (own, other) = (self.topology.nodes.get(&self.shard.primary).map(NodeRow::domain), node.domain());
        let shares_host = own.is_some_and(|own| own.host == other.host);
        let shares_zone = own.is_some_and(|own| !own.zone.is_empty() && own.zone == other.zone);
        let is_drained = self.topology.drained.contains(&node.id);
        [node.is_failed(), shares_host, is_drained, node.shard.is_none(), shares_zone]
    }
}

impl WitnessChoice {
    /// Returns the nodes to ask for promises, as of the last review.
    pub fn asked(&self) -> impl Iterator<Item = Member> {
        self.asked.keys().copied()
    }

    /// Updates the nodes to ask, and returns the list to propose. `shard` is the primary's row in `topology`,
    /// and `lease` must have followed its witness set.
    pub fn review(
        &mut self,
        topology: &Topology,
        shard: &ShardRow,
        lease: &NodeLease,
        now: BootInstant,
    ) -> Wanted {
        let failure_timeout = Duration::from_millis(topology.failure_timeout_ms());
        let scene = Scene { topology, shard, lease, now, failure_timeout };
        let may_propose =
            lease.source(now) == Some(LeaseSource::Grant) && shard.witness_set.stage == FenceStage::Open;
        for (member, heard) in &mut self.asked {
            // Silence counts only while the primary could act on it. Otherwise the cause may be a fence, or
            // that the primary itself was suspended or cut off.
            let promised = if may_propose { lease.promises().valid_from(*member, now) } else { Some(now) };
            *heard = promised.map_or(*heard, |promised| promised.max(*heard));
        }
        let replicas = shard.replicas.iter().filter(|_| topology.uses_witnesses());
        let replicas: Vec<Member> =
            replicas.filter_map(|node| scene.running(*node)).take(WITNESSES_MAX).collect();
        let wanted = match (may_propose, topology.uses_witnesses()) {
            (false, _) => Wanted::Undecided,
            (true, true) => self.choose(&scene, &replicas),
            (true, false) => {
                self.candidate = None;
                Wanted::List(None)
            }
        };
        let asked = lease.promises().needed().chain(replicas).chain(self.candidate);
        self.asked = asked.map(|member| (member, self.asked.get(&member).copied().unwrap_or(now))).collect();
        wanted
    }

    fn silent_for(&self, member: Member, now: BootInstant) -> Duration {
        self.asked.get(&member).map_or(Duration::ZERO, |heard| now.since(*heard))
    }

    fn choose(&mut self, scene: &Scene<'_>, replicas: &[Member]) -> Wanted {
        if scene.topology.nodes.len() == 1 {
            (self.candidate, self.last_alone) = (None, Some(scene.now));
            return Wanted::List(Some(Vec::new()));
        }
        let listed = scene.shard.witness_set.listed().iter().filter(|it| it.status != WitnessStatus::Exited);
        let kept: Vec<Member> = listed
            .map(|witness| witness.member())
            .filter(|member| scene.running(member.node) == Some(*member))
            .filter(|member| self.silent_for(*member, scene.now) < scene.failure_timeout)
            .collect();
        let usable = replicas.iter().filter(|member| kept.contains(member) || scene.answers(**member));
        let usable: Vec<Member> = usable.copied().collect();
        if !usable.is_empty() {
            self.candidate = None;
            self.passed_over.clear();
            return Wanted::List(Some(usable));
        }
        if replicas.iter().any(|member| self.silent_for(*member, scene.now) < REPLICA_GRACE) {
            return Wanted::Undecided;
        }
        self.borrow(scene, kept.first().copied())
    }

    /// Chooses one node that is not a replica. `current` is the listed one, if it is still usable.
    fn borrow(&mut self, scene: &Scene<'_>, current: Option<Member>) -> Wanted {
        if let Some(candidate) = self.candidate {
            let is_running = scene.running(candidate.node) == Some(candidate);
            if current == Some(candidate) || !is_running {
                self.candidate = None;
            } else if scene.answers(candidate) {
                return Wanted::List(Some(vec![candidate]));
            } else if self.silent_for(candidate, scene.now) >= CANDIDATE_TIMEOUT {
                self.passed_over.insert(candidate.node);
                self.candidate = None;
            }
        }
        if self.candidate.is_none() && (current.is_none() || scene.now >= self.next_search) {
            self.next_search = scene.now.after(scene.failure_timeout);
            self.candidate = self.search(scene, current);
        }
        let was_alone = self.last_alone.is_some_and(|at| scene.now.since(at) < scene.failure_timeout);
        let is_first_try = self.candidate.is_some() && self.passed_over.is_empty();
        match current {
            Some(current) => Wanted::List(Some(vec![current])),
            None if was_alone || is_first_try && !self.is_any_silent(scene) => Wanted::Undecided,
            None => Wanted::List(None),
        }
    }

    /// Returns whether a listed witness has been silent for the failure timeout. The list must then change at
    /// once, because that witness could not confirm a fence.
    fn is_any_silent(&self, scene: &Scene<'_>) -> bool {
        let mut listed = scene.shard.witness_set.listed().iter();
        listed.any(|witness| self.silent_for(witness.member(), scene.now) >= scene.failure_timeout)
    }

    /// Returns the next node to try, which must be better than `current`. Among equals it takes the one whose
    /// id follows the primary's, so that the primaries of a cluster borrow different nodes.
    fn search(&mut self, scene: &Scene<'_>, current: Option<Member>) -> Option<Member> {
        let (nodes, shard) = (&scene.topology.nodes, scene.shard);
        let to_beat = current.and_then(|current| nodes.get(&current.node)).map(|row| scene.drawbacks(row));
        if to_beat == Some([false; 5]) {
            self.passed_over.clear();
            return None;
        }
        let best = nodes
            .values()
            .filter(|row| !row.dead && row.shard != Some(shard.id))
            .filter(|row| to_beat.is_none_or(|to_beat| scene.drawbacks(row) < to_beat))
            .min_by_key(|row| {
                let has_failed =
                    self.passed_over.contains(&row.id) || shard.witness_set.lists(row.id, row.incarnation);
                (has_failed, scene.drawbacks(row), row.id < shard.primary, row.id)
            })?;
        if self.passed_over.contains(&best.id) {
            // Every node has been tried, so start again.
            self.passed_over.clear();
        }
        scene.running(best.id)
    }
}
