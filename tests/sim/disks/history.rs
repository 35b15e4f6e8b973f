//! Every write of a run, as a tree. A promotion that loses writes starts a new branch.
//!
//! Write N creates key N and may delete an older key, in one batch. The highest key of a copy therefore
//! identifies its last write, and the tree determines exactly which keys that copy must have.

use capstan_proto::ids::ShardEpoch;
use std::collections::BTreeSet;

/// The number of a write, and the name of the state after it. 0 is the empty state.
pub(super) type Serial = usize;
/// The keys of a copy.
pub(super) type Keys = BTreeSet<Serial>;

#[derive(Debug, Default)]
pub(super) struct Write {
    parent: Serial,
    pub(super) epoch: ShardEpoch,
    pub(super) keys: Keys,
    pub(super) acknowledged: bool,
}

#[derive(Debug)]
pub(super) struct History {
    pub(super) writes: Vec<Write>,
    /// The state of the newest primary.
    pub(super) head: Serial,
}

impl Default for History {
    fn default() -> Self {
        Self { writes: vec![Write::default()], head: 0 }
    }
}

impl History {
    /// The primary has executed the next write.
    pub(super) fn push(&mut self, epoch: ShardEpoch, deleted: Option<Serial>) {
        let (serial, before) = (self.writes.len(), &self.writes[self.head].keys);
        let keys = before.iter().copied().filter(|key| Some(*key) != deleted).chain([serial]).collect();
        self.writes.push(Write { parent: self.head, epoch, keys, acknowledged: false });
        self.head = serial;
    }

    /// The state that has exactly these keys, if there ever was one.
    pub(super) fn state_of(&self, keys: &Keys) -> Option<Serial> {
        let last = keys.last().copied().unwrap_or(0);
        (self.writes.get(last)?.keys == *keys).then_some(last)
    }

    /// The newest state that both come from.
    pub(super) fn common(&self, mut a: Serial, mut b: Serial) -> Serial {
        while a != b {
            (a, b) = (self.writes[a.max(b)].parent, a.min(b));
        }
        a
    }

    /// Whether a state contains a write.
    pub(super) fn contains(&self, state: Serial, write: Serial) -> bool {
        self.common(state, write) == write
    }

    /// The acknowledged writes of the present branch that `had` contains and `has` does not, newest first.
    pub(super) fn missing(&self, had: Serial, has: Serial) -> Vec<Serial> {
        let (newest, kept) = (self.common(had, self.head), self.common(has, self.head));
        let branch = std::iter::successors(Some(newest), |write| Some(self.writes[*write].parent));
        branch.take_while(|write| *write > kept).filter(|write| self.writes[*write].acknowledged).collect()
    }

    /// How a copy differs from the present state, in words.
    pub(super) fn difference(&self, keys: &Keys) -> String {
        let wanted = &self.writes[self.head].keys;
        let (missing, back) = (wanted.difference(keys).count(), keys.difference(wanted).count());
        format!("{missing} keys are missing and {back} deleted keys are back")
    }
}

#[test]
fn keys_of_a_copy_identify_its_state_in_the_history() {
    let mut history = History::default();
    [None, None, Some(1)].into_iter().for_each(|deleted| history.push(ShardEpoch(1), deleted));
    history.head = 2;
    history.push(ShardEpoch(2), None);
    history.writes.iter_mut().for_each(|write| write.acknowledged = true);
    assert_eq!(history.state_of(&Keys::from([2, 3])), Some(3));
    assert_eq!(history.state_of(&Keys::from([1, 2, 3])), None, "a deleted key is back");
    assert_eq!(history.common(3, 4), 2);
    assert_eq!(history.missing(4, 1), [4, 2]);
    assert!(history.missing(3, 2).is_empty(), "write 3 is on an abandoned branch");
}
