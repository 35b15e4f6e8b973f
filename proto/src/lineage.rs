//! Tells whether one cluster state descends from another (rule `same-lineage`). This module does no I/O.
//!
//! A version alone cannot tell: a meta group whose directories are put back from an older copy uses the same
//! versions again, for other changes. So each meta leader begins a *timeline* with a random id before its first
//! change. Only that process writes the timeline, so a timeline and a version together name one state for good.
//! The *lineage* of a state lists the timelines that have led to it, each with its last version.
//!
//! The Raft term could not serve as the id, because terms repeat like versions.
//!
//! If only some meta servers are put back, Raft may not notice that their logs differ, and the servers then apply the same
//! commands to different states. So a timeline's id also depends on the state that it follows and on the entries
//! between which it begins, and a timeline has no gaps. Such servers then never agree on an id again, unless their states
//! already differed before the first timeline.

use crate::ids::Version;
use crate::level::Level;
use crate::rpc::convert::BadMessage;
use crate::rpc::v1;
use crate::topology::Topology;

/// The maximum number of ended timelines in a lineage. Each takes about 20 bytes.
pub const ENDED_TIMELINES_MAX: usize = 256;
/// The maximum number of earlier states in a [`Descent`]: those of a meta group, and of the lost one before it.
pub const EARLIER_STATES_MAX: usize = 2 * ENDED_TIMELINES_MAX + 1;

/// The random id of a timeline. The default value stands for all states from before feature level 11.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TimelineId(pub u64);

/// Identifies one cluster state of a meta group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StateId {
    pub timeline: TimelineId,
    pub version: Version,
}

/// The timelines that have led to a cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Lineage {
    current: TimelineId,
    /// The leader's random number from which `current` was derived. It is 0 for entries that name no timeline.
    seed: u64,
    /// The last state of each earlier timeline, oldest first.
    ended: Vec<StateId>,
    /// The last version of the newest timeline that was dropped from `ended`.
    forgotten_through: Version,
    /// If this meta group has adopted the nodes of a lost one: the last state of each timeline of the state that it
    /// restored, oldest first.
    restored: Vec<StateId>,
}

/// Identifies a cluster state together with its ancestors, also across an adoption. Of two descents, anyone can tell
/// whether one continues the other, so a standby needs no help from a source that was rolled back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Descent {
    pub state: StateId,
    /// The last state of each earlier timeline, oldest first.
    pub earlier: Vec<StateId>,
}

/// How a cluster state that a node has seen relates to another state of the same meta group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ancestry {
    /// It is that state or one of its ancestors, or it is older than the lineage reaches.
    Included,
    /// It has a higher version, so it may still follow.
    Later,
    /// It can never follow.
    Forked,
}

impl Lineage {
    /// Returns the timeline that is being written.
    #[must_use]
    pub const fn current(&self) -> TimelineId {
        self.current
    }

    /// Returns the random number of the leader that writes the current timeline.
    #[must_use]
    pub const fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns the lineage after the Raft log entry at `index`, which names `seed`, has followed the state at `version`.
    /// `previous_index` is the last entry before it that has named a seed. Returns `None` if the entry continues the
    /// current timeline, which takes the same seed and no entry in between.
    #[must_use]
    pub fn after_entry(&self, seed: u64, previous_index: u64, index: u64, version: Version) -> Option<Self> {
        if seed == self.seed && (seed == 0 || index == previous_index.wrapping_add(1)) {
            return None;
        }
        // Every meta server computes the id, so the formula must never change.
        let mix = |mixed: u64, part: u64| (mixed ^ part).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(32);
        let parts = [seed, self.current.0, version.generation, version.index, previous_index, index];
        Some(Self { seed, ..self.followed_by(TimelineId(parts.into_iter().fold(0, mix)), version)? })
    }

    /// Returns the lineage in which `timeline` follows the state at `version`. Returns `None` if `timeline` has
    /// already begun.
    fn followed_by(&self, timeline: TimelineId, version: Version) -> Option<Self> {
        if self.current == timeline || self.ended.iter().any(|last| last.timeline == timeline) {
            return None;
        }
        let mut next = Self { current: timeline, ..self.clone() };
        next.ended.push(StateId { timeline: self.current, version });
        if next.ended.len() > ENDED_TIMELINES_MAX {
            next.forgotten_through = next.ended.remove(0).version;
        }
        Some(next)
    }

    /// Returns the lineage after its meta group has restored `last`, the state of a lost group.
    #[must_use]
    pub fn restoring(&self, last: &Topology) -> Self {
        Self { restored: last.last_states().filter(|_| !last.may_lack_lineage()).collect(), ..self.clone() }
    }

    /// Returns whether `late`, a state of the lost group, is neither an ancestor nor a descendant of the state that was
    /// restored from that group.
    #[must_use]
    pub fn contradicts_restored(&self, late: &Topology) -> bool {
        let includes =
            |last: StateId, id: StateId| last.timeline == id.timeline && id.version <= last.version;
        self.restored.last().is_some_and(|restored| {
            restored.version.generation == late.version.generation
                && !self.restored.iter().any(|last| includes(*last, late.state_id()))
                && !late.last_states().any(|last| includes(last, *restored))
        })
    }
}

impl Descent {
    /// Returns how `other` relates to this state. States that are more timelines apart than a lineage keeps count
    /// as forked.
    #[must_use]
    pub fn ancestry_of(&self, other: &Self) -> Ancestry {
        if self.includes(other.state) {
            Ancestry::Included
        } else if other.includes(self.state) {
            Ancestry::Later
        } else {
            Ancestry::Forked
        }
    }

    fn includes(&self, id: StateId) -> bool {
        let mut last_states = self.earlier.iter().chain([&self.state]);
        last_states.any(|last| last.timeline == id.timeline && id.version <= last.version)
    }

    /// Reads an optional field of a message.
    pub fn read(field: Option<&v1::Descent>) -> Result<Option<Self>, BadMessage> {
        field.map(Self::try_from).transpose()
    }
}

impl Topology {
    /// Returns the descent of this state, or `None` before the first timeline.
    #[must_use]
    pub fn descent(&self) -> Option<Descent> {
        let Lineage { current, ended, restored, .. } = &*self.lineage;
        (*current != TimelineId::default()).then(|| Descent {
            state: self.state_id(),
            earlier: restored.iter().chain(ended).copied().collect(),
        })
    }

    /// Returns the id of this state.
    #[must_use]
    pub fn state_id(&self) -> StateId {
        StateId { timeline: self.lineage.current, version: self.version }
    }

    /// Returns whether this copy of a state may have lost its lineage. The command line of an earlier release leaves the
    /// lineage out of its backups.
    #[must_use]
    pub fn may_lack_lineage(&self) -> bool {
        self.level >= Level::LINEAGE && self.lineage.current == TimelineId::default()
    }

    /// Returns the last state of each timeline that has led to this state, and then this state.
    fn last_states(&self) -> impl Iterator<Item = StateId> {
        self.lineage.ended.iter().copied().chain([self.state_id()])
    }

    /// Returns how `seen`, a state of the same meta group, relates to this state.
    #[must_use]
    pub fn ancestry_of(&self, seen: StateId) -> Ancestry {
        let Lineage { current, ended, forgotten_through, .. } = &*self.lineage;
        let last_included = || {
            let last = ended.iter().rev().find(|last| last.timeline == seen.timeline);
            last.map_or(*forgotten_through, |last| last.version)
        };
        if seen.version > self.version {
            Ancestry::Later
        } else if seen.timeline == *current || seen.version <= last_included() {
            Ancestry::Included
        } else {
            Ancestry::Forked
        }
    }
}

impl From<StateId> for v1::StateId {
    fn from(StateId { timeline, version }: StateId) -> Self {
        Self { timeline: timeline.0, version: Some((&version).into()) }
    }
}

impl TryFrom<v1::StateId> for StateId {
    type Error = BadMessage;

    fn try_from(id: v1::StateId) -> Result<Self, BadMessage> {
        let version = id.version.ok_or(BadMessage::Missing("version"))?.try_into()?;
        Ok(Self { timeline: TimelineId(id.timeline), version })
    }
}

impl From<&Descent> for v1::Descent {
    fn from(Descent { state, earlier }: &Descent) -> Self {
        Self { state: Some((*state).into()), earlier: earlier.iter().copied().map(Into::into).collect() }
    }
}

impl TryFrom<&v1::Descent> for Descent {
    type Error = BadMessage;

    fn try_from(descent: &v1::Descent) -> Result<Self, BadMessage> {
        if descent.earlier.len() > EARLIER_STATES_MAX {
            let why = format!("it has more than {EARLIER_STATES_MAX} timelines");
            return Err(BadMessage::Field { field: "descent", why });
        }
        Ok(Self {
            state: descent.state.ok_or(BadMessage::Missing("state"))?.try_into()?,
            earlier: descent.earlier.iter().copied().map(TryInto::try_into).collect::<Result<_, _>>()?,
        })
    }
}

impl From<&Lineage> for v1::Lineage {
    fn from(lineage: &Lineage) -> Self {
        Self {
            current: lineage.current.0,
            seed: lineage.seed,
            ended: lineage.ended.iter().copied().map(Into::into).collect(),
            forgotten_through: Some((&lineage.forgotten_through).into()),
            restored: lineage.restored.iter().copied().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::Lineage> for Lineage {
    type Error = BadMessage;

    fn try_from(lineage: v1::Lineage) -> Result<Self, BadMessage> {
        Ok(Self {
            current: TimelineId(lineage.current),
            seed: lineage.seed,
            ended: lineage.ended.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            forgotten_through: lineage.forgotten_through.unwrap_or_default().try_into()?,
            restored: lineage.restored.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::Row;

    fn id(timeline: u64, index: u64) -> StateId {
        StateId { timeline: TimelineId(timeline), version: Version { generation: 0, index } }
    }

    /// Returns the state that results if each timeline in turn is written up to its version.
    fn state(last_states: impl IntoIterator<Item = StateId>) -> Topology {
        let mut topology = Topology::default();
        for StateId { timeline, version } in last_states {
            let next = topology.lineage.followed_by(timeline, topology.version);
            next.into_iter().for_each(|next| topology.set(Row::Lineage(next.into())));
            topology.version = version;
        }
        topology
    }

    #[test]
    fn state_includes_its_ancestors() {
        let topology = state([id(0, 5), id(71, 9), id(32, 20)]);
        for seen in [StateId::default(), id(0, 5), id(71, 7), id(71, 9), id(32, 11), topology.state_id()] {
            assert_eq!(topology.ancestry_of(seen), Ancestry::Included, "{seen:?}");
        }
        assert_eq!(topology.ancestry_of(id(32, 21)), Ancestry::Later);
    }

    #[test]
    fn abandoned_states_stay_forked_when_their_versions_are_used_again() {
        let copy = [id(0, 5), id(71, 9)];
        let restored = state(copy.into_iter().chain([id(32, 100)]));
        // Version 10 may be the index of a Raft entry that changes nothing in the restored group.
        for abandoned in [id(0, 6), id(71, 10), id(71, 50), id(88, 12), id(88, 100)] {
            assert_eq!(restored.ancestry_of(abandoned), Ancestry::Forked, "{abandoned:?}");
        }
    }

    #[test]
    fn timeline_depends_on_where_it_begins_and_ends_at_a_gap_or_another_seed() {
        let version = Version::default();
        let begun = |previous, index| Lineage::default().after_entry(7, previous, index, version).unwrap();
        let first = begun(100, 102);
        assert_eq!(first.current(), TimelineId(0x6B41_ADFA_A15A_9EF7), "every release must derive this id");
        assert!([begun(100, 111), begun(101, 102)].iter().all(|other| other.current() != first.current()));
        assert_eq!(first.after_entry(7, 102, 103, version), None);
        assert_eq!(Lineage::default().after_entry(0, 0, 103, version), None);
        for (seed, index) in [(0, 103), (8, 103), (7, 104)] {
            assert_ne!(first.after_entry(seed, 102, index, version).unwrap().current(), first.current());
        }
        assert_eq!(Lineage::try_from(v1::Lineage::from(&first)), Ok(first));
    }

    #[test]
    fn full_lineage_forgets_only_its_oldest_timelines() {
        let topology = state((1..=ENDED_TIMELINES_MAX as u64 + 3).map(|number| id(number, 10 * number)));
        assert_eq!(topology.lineage.ended.len(), ENDED_TIMELINES_MAX);
        let ancestries = [id(1, 10), id(2, 20), id(2, 21), id(3, 31)].map(|seen| topology.ancestry_of(seen));
        assert_eq!(ancestries, [Ancestry::Included, Ancestry::Included, Ancestry::Forked, Ancestry::Forked]);
    }

    #[test]
    fn only_a_fork_contradicts_the_restored_state() {
        let lineage = Lineage::default().restoring(&state([id(71, 9), id(32, 20)]));
        let contradicts = |late: &[StateId]| lineage.contradicts_restored(&state(late.iter().copied()));
        for related in [&[id(71, 8)][..], &[id(71, 9), id(32, 25)], &[id(71, 9), id(32, 20), id(5, 30)]] {
            assert!(!contradicts(related), "{related:?}");
        }
        for forked in [&[id(71, 12)][..], &[id(71, 9), id(5, 15)], &[id(71, 9), id(32, 15), id(5, 30)]] {
            assert!(contradicts(forked), "{forked:?}");
        }
    }

    #[test]
    fn descents_tell_a_lagging_state_from_a_fork_whatever_their_versions() {
        let descent = |ids: &[StateId]| state(ids.iter().copied()).descent().expect("a timeline has begun");
        let seen = descent(&[id(71, 9), id(32, 20)]);
        for (other, expected) in [
            (&[id(71, 8)][..], Ancestry::Included),
            (&[id(71, 9), id(32, 20)], Ancestry::Included),
            (&[id(71, 9), id(32, 21)], Ancestry::Later),
            (&[id(71, 9), id(32, 20), id(5, 30)], Ancestry::Later),
            (&[id(71, 5), id(5, 7)], Ancestry::Forked),
            (&[id(71, 9), id(5, 20)], Ancestry::Forked),
            (&[id(71, 9), id(32, 19), id(5, 99)], Ancestry::Forked),
        ] {
            assert_eq!(seen.ancestry_of(&descent(other)), expected, "{other:?}");
        }
        assert_eq!(state([id(0, 5)]).descent(), None);
    }

    #[test]
    fn longest_descent_continues_the_restored_state_and_survives_its_encoding() {
        let full = |first| state((1..300).map(|number| id(first + number, 10 * number)));
        let (lost, mut adopting) = (full(0), full(1000));
        adopting.set(Row::Lineage(adopting.lineage.restoring(&lost).into()));
        let [before, after] = [lost, adopting].map(|it| it.descent().expect("a timeline has begun"));
        assert_eq!(before.ancestry_of(&after), Ancestry::Later);
        let mut message = v1::Descent::from(&after);
        assert_eq!(Descent::try_from(&message), Ok(after));
        message.earlier.push(id(1, 1).into());
        assert!(Descent::try_from(&message).is_err() && Descent::try_from(&v1::Descent::default()).is_err());
    }

    #[test]
    fn lineage_survives_its_encoding() {
        let topology = state((1..=ENDED_TIMELINES_MAX as u64 + 3).map(|number| id(number, 10 * number)));
        let row = Row::Lineage(topology.lineage.restoring(&topology).into());
        assert_eq!(Row::try_from(v1::Row::from(&row)), Ok(row));
    }
}
