//! Decides which acknowledged writes a new primary may lack. Pure.
//!
//! For each node, the judge tracks the state that the node must still have: the state seen in its memory,
//! minus what its `appendfsync` policy allows a crash to lose. A write may be missing after a promotion in
//! two cases: the new primary was a connected replica that never received it, or no node is still required to
//! have it, apart from nodes that an operator gave up. The judge reads no position or flag that the product
//! uses for the same decision.

use super::history::{History, Keys, Serial};
use super::plan::{Log, Stop};
use capstan_proto::ids::{NodeId, ShardEpoch, Version};
use std::collections::BTreeMap;

/// The prefix of a verdict that tests look for, as is the next constant.
pub(super) const WIPED_ON_RETURN: &str = "lost, though the last primary is back";
pub(super) const GIVEN_UP_BY_REPAIR: &str = "lost by repair";

/// A node has written any data, including a full sync, this long after receiving it.
const WRITTEN_MS: u64 = 300;
/// With `everysec`, a node has synced data after this long: one second, one timer tick, and a margin.
const SYNCED_MS: u64 = 1_300;
/// The time that a node may need to reconnect after its links are restored.
const RECONNECTED_MS: u64 = 10_000;

/// The judge's record of one node's copy.
#[derive(Debug, Default)]
pub(super) struct Member {
    name: String,
    log: Log,
    /// The states that the node has had, each with its time in milliseconds. It must still have the last one.
    states: Vec<(u64, Serial)>,
    /// The last write that the node acknowledged as a primary.
    acknowledged: Serial,
    running: bool,
    /// The newest epoch in which the node's current process was a connected replica with a complete copy.
    pub(super) followed: ShardEpoch,
    /// Whether the cluster state has recorded the node's copy, and no operator has given it up since.
    pub(super) recorded: bool,
    /// Whether the cluster may believe that the node has a copy.
    pub(super) believed: bool,
    /// The version at which an operator last gave up the node's copy.
    pub(super) given_up_at: Version,
    /// Whether an operator's `lost` or FORGET for this node is in flight.
    pub(super) in_question: bool,
    /// The time when the most recent cut of the node's links ends.
    pub(super) cut_until_ms: Option<u64>,
}

impl Member {
    /// The state that it must have.
    pub(super) fn state(&self) -> Serial {
        self.states.last().map_or(0, |(_, state)| *state)
    }

    /// Whether the cluster has to protect its copy. A node without a log that nobody hears looks like one
    /// that has ended.
    fn counts(&self, now_ms: u64) -> bool {
        let is_silent = self.cut_until_ms.is_some_and(|until| now_ms < until + RECONNECTED_MS);
        self.recorded && !self.in_question && !(self.log == Log::Off && is_silent)
    }
}

#[derive(Debug, Default)]
pub(super) struct Judge {
    pub(super) history: History,
    pub(super) members: BTreeMap<NodeId, Member>,
    /// The newest epoch that was opened. `primary` is the node that opened it.
    pub(super) epoch: ShardEpoch,
    pub(super) primary: Option<NodeId>,
    /// The node that `repair` is promoting.
    pub(super) repair_candidate: Option<NodeId>,
}

impl Judge {
    pub(super) fn member(&mut self, node: NodeId) -> &mut Member {
        self.members.entry(node).or_default()
    }

    /// A process of a node runs.
    pub(super) fn started(&mut self, node: NodeId, name: &str, log: Log) {
        let member = self.member(node);
        (member.name, member.log, member.running) = (name.to_owned(), log, true);
    }

    /// A node has these keys in memory. It must not have dropped an acknowledged write.
    pub(super) fn has(&mut self, node: NodeId, keys: &Keys, now_ms: u64) -> Result<(), String> {
        // A replica that is being rewound passes through states that no primary had.
        let Some(state) = self.history.state_of(keys) else { return Ok(()) };
        let member = self.members.entry(node).or_default();
        let dropped = self.history.missing(member.state(), state);
        member.states.push((now_ms, state));
        member.believed |= state != 0;
        match dropped.is_empty() || !member.counts(now_ms) {
            true => Ok(()),
            false => {
                Err(format!("dropped: {} no longer has the acknowledged writes {dropped:?}", member.name))
            }
        }
    }

    /// A client was told of a write.
    pub(super) fn acknowledged(&mut self, node: NodeId, write: Serial) -> Result<(), String> {
        self.member(node).acknowledged = write;
        self.history.writes[write].acknowledged = true;
        match self.history.writes[write].epoch == self.epoch {
            true => Ok(()),
            false => Err(format!(
                "reply-under-lease: write {write} is acknowledged after epoch {} has begun",
                self.epoch
            )),
        }
    }

    /// A node's process has ended.
    pub(super) fn stopped(&mut self, node: NodeId, how: Stop, now_ms: u64) {
        let (history, member) = (&self.history, self.members.entry(node).or_default());
        let before = |ms: u64| {
            let first = member.states.iter().rposition(|(at, _)| at + ms <= now_ms);
            let states = first.map(|first| member.states[first..].iter().map(|(_, state)| *state));
            states.and_then(|states| states.reduce(|a, b| history.common(a, b))).unwrap_or(0)
        };
        let kept = match (how, member.log) {
            (Stop::DiskLost, _) | (_, Log::Off) | (Stop::PowerCut, Log::NoSync) => 0,
            (Stop::PowerCut, Log::EverySecond) => before(SYNCED_MS),
            (Stop::PowerCut, Log::Always)
            | (Stop::Worker | Stop::Process | Stop::Sigterm | Stop::Unreported, _) => {
                before(WRITTEN_MS).max(history.common(member.acknowledged, member.state()))
            }
        };
        member.states.push((now_ms, kept));
        (member.running, member.followed) = (false, ShardEpoch(0));
    }

    /// Records that the directory of a stopped node was replaced with one that holds `state`.
    pub(super) fn restored(&mut self, node: NodeId, state: Serial, now_ms: u64) {
        self.member(node).states.push((now_ms, state));
    }

    /// A node opens an epoch with these keys. Returns why it may lack acknowledged writes, if it lacks any.
    pub(super) fn opens(
        &mut self,
        node: NodeId,
        epoch: ShardEpoch,
        keys: &Keys,
        now_ms: u64,
    ) -> Result<Option<&'static str>, String> {
        let (name, followed) = (self.member(node).name.clone(), self.member(node).followed);
        let what = format!("{name} opens epoch {epoch}, and {}", self.history.difference(keys));
        let state = self.history.state_of(keys).ok_or_else(|| format!("a state that never was: {what}"))?;
        let mut excuse = None;
        for write in self.history.missing(self.history.head, state) {
            let has_it =
                |member: &Member| member.counts(now_ms) && self.history.contains(member.state(), write);
            match self.members.iter().find(|(_, member)| has_it(member)) {
                None => excuse = excuse.or(Some("no copy was left")),
                Some(_) if followed >= self.history.writes[write].epoch => {
                    excuse = Some("a connected replica lacked it");
                }
                Some((id, holder)) => {
                    let kind = match holder.running {
                        _ if self.repair_candidate == Some(node) => GIVEN_UP_BY_REPAIR,
                        true if self.primary == Some(*id) => WIPED_ON_RETURN,
                        true => "lost, though a running member has it",
                        false => "lost without waiting for a member",
                    };
                    return Err(format!("{kind}: {what}; {} has write {write}", holder.name));
                }
            }
        }
        (self.history.head, self.epoch, self.primary, self.repair_candidate) =
            (state, epoch, Some(node), None);
        Ok(excuse)
    }

    /// Whether a node's disk has acknowledged writes while no other member can be believed to have a copy.
    /// FORGET is consent to the loss of any copy but this one.
    pub(super) fn has_the_last_copy(&self, node: NodeId) -> bool {
        let has_writes = |member: &Member| !self.history.missing(member.state(), 0).is_empty();
        self.members.get(&node).is_some_and(|it| it.recorded && it.log != Log::Off && has_writes(it))
            && self.members.iter().all(|(id, other)| *id == node || !other.believed)
    }

    /// An operator has given up a node's copy.
    pub(super) fn given_up(&mut self, node: NodeId, version: Version) {
        let member = self.member(node);
        (member.recorded, member.believed, member.given_up_at) = (false, false, version);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRIMARY: NodeId = NodeId([1; 20]);
    const REPLICA: NodeId = NodeId([2; 20]);

    /// The primary acknowledges a write at 1000 ms that its connected replica does not get, and stops at
    /// `stop_ms`.
    fn one_write(log: Log, how: Stop, stop_ms: u64) -> Judge {
        let mut judge = Judge::default();
        for node in [PRIMARY, REPLICA] {
            judge.started(node, "a node", log);
            judge.member(node).recorded = true;
        }
        assert_eq!(judge.opens(PRIMARY, ShardEpoch(1), &Keys::new(), 0), Ok(None));
        judge.member(REPLICA).followed = ShardEpoch(1);
        judge.history.push(ShardEpoch(1), None);
        assert_eq!(judge.has(PRIMARY, &Keys::from([1]), 1_000), Ok(()));
        assert_eq!(judge.acknowledged(PRIMARY, 1), Ok(()));
        judge.stopped(PRIMARY, how, stop_ms);
        judge
    }

    fn accepts_the_replica(judge: &mut Judge) -> bool {
        judge.opens(REPLICA, ShardEpoch(2), &Keys::new(), 9_000).is_ok()
    }

    #[test]
    fn restarted_replica_may_lack_only_what_the_fsync_policy_allows() {
        for (log, how, stop_ms, may) in [
            (Log::Always, Stop::PowerCut, 1_000, false),
            (Log::EverySecond, Stop::Process, 1_000, false),
            (Log::EverySecond, Stop::PowerCut, 1_500, true),
            (Log::EverySecond, Stop::PowerCut, 3_000, false),
            (Log::Off, Stop::Sigterm, 3_000, true),
            (Log::Always, Stop::DiskLost, 3_000, true),
        ] {
            let mut judge = one_write(log, how, stop_ms);
            judge.stopped(REPLICA, Stop::Process, stop_ms);
            assert_eq!(accepts_the_replica(&mut judge), may, "{log:?}, {how:?} at {stop_ms} ms");
        }
    }

    #[test]
    fn loss_is_allowed_for_a_connected_replica_or_with_consent_for_that_copy() {
        assert!(accepts_the_replica(&mut one_write(Log::Always, Stop::Process, 1_000)));
        for (given_up, may) in [(PRIMARY, true), (REPLICA, false)] {
            let mut judge = one_write(Log::Always, Stop::Process, 1_000);
            judge.stopped(REPLICA, Stop::Process, 1_000);
            judge.given_up(given_up, Version::default());
            assert_eq!(accepts_the_replica(&mut judge), may);
        }
    }

    #[test]
    fn a_node_that_recovers_less_than_it_acknowledged_is_noticed() {
        assert!(one_write(Log::Always, Stop::PowerCut, 1_000).has(PRIMARY, &Keys::new(), 2_000).is_err());
    }
}
