//! The model's state: two shards, the key on its way between them, and what clients have written.

use capstan_node::key_moves::verdict::{Arrival, Verdict};
use capstan_proto::rules::Rules;

/// The key's value, or `None` if the key does not exist.
pub(super) type Value = Option<u8>;

#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub(super) writes: u8,
    pub(super) migrations: u8,
    pub(super) failovers: u8,
    pub(super) rules: Rules,
}

/// What a shard does as a sender. In every phase but `Idle`, it holds back writes to the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Idle,
    /// The key was sent.
    Sent,
    /// The receiver has said that the key is durable there.
    Stored,
    /// The sender has to ask for a verdict.
    Doubtful,
    /// The receiver has decided, and replies once that is durable.
    Judged(Verdict),
    /// The verdict has arrived.
    Told(Verdict),
    /// The key is deleted here.
    HandingOver {
        is_receiver_told: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Shard {
    pub(super) epoch: u8,
    /// The states of the key that a failover may leave. The first is durable, and the last is the primary's.
    pub(super) log: Vec<Value>,
    /// The key's last value, if the newest change is its deletion by a move. A lossy failover brings it back.
    pub(super) moved_value: Value,
    /// The epochs whose handover the log has lost.
    pub(super) lost_epochs: Vec<u8>,
    /// The epoch of the last handover.
    pub(super) handover_epoch: u8,
    pub(super) phase: Phase,
    /// The number of the current move, and the receiver's epoch when it began.
    pub(super) ticket: (u8, u8),
    /// Whether the current move reconciles the slot for a new primary, which also holds back reads.
    pub(super) is_inherited: bool,
    /// What this primary remembers as a receiver.
    pub(super) arrival: Arrival,
    /// The highest number of a move whose keys this primary refuses.
    pub(super) fence: u8,
}

impl Shard {
    pub(super) fn new(value: Value) -> Self {
        Self {
            epoch: 1,
            log: vec![value],
            moved_value: None,
            lost_epochs: Vec::new(),
            handover_epoch: 0,
            phase: Phase::Idle,
            ticket: (0, 0),
            is_inherited: false,
            arrival: Arrival::Unknown,
            fence: 0,
        }
    }

    pub(super) fn value(&self) -> Value {
        self.log.last().copied().flatten()
    }

    pub(super) fn is_durable(&self) -> bool {
        self.log.len() == 1
    }

    /// Deletes the key because it has moved to the other shard.
    pub(super) fn remove(&mut self) {
        self.moved_value = self.value();
        self.handover_epoch = self.epoch;
        self.log.push(None);
        self.arrival = Arrival::Unknown;
    }
}

/// A RESTORE on the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Restore {
    pub(super) to: usize,
    pub(super) value: u8,
    pub(super) ticket: (u8, u8),
    pub(super) sender_epoch: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) shards: [Shard; 2],
    pub(super) owner: usize,
    /// Whether a tool has closed the slot at the owner, and moves the key there.
    pub(super) is_gathering: bool,
    pub(super) network: Vec<Restore>,
    /// The last value that a client has written.
    pub(super) written: Value,
    pub(super) writes: u8,
    pub(super) migrations: u8,
    /// The number of moves that have begun, including those of new primaries.
    pub(super) moves: u8,
    pub(super) had_lossy_failover: bool,
}

impl World {
    pub(super) fn new() -> Self {
        Self {
            shards: [Shard::new(Some(0)), Shard::new(None)],
            owner: 0,
            is_gathering: false,
            network: Vec::new(),
            written: Some(0),
            writes: 0,
            migrations: 0,
            moves: 0,
            had_lossy_failover: false,
        }
    }

    /// Returns the shard from which the tool moves the key.
    pub(super) const fn sender(&self) -> usize {
        if self.is_gathering { 1 - self.owner } else { self.owner }
    }

    /// Returns the shard that answers a read, or `None` if the read has to wait.
    pub(super) fn reader(&self) -> Option<usize> {
        let (owner, other) = (&self.shards[self.owner], &self.shards[1 - self.owner]);
        match owner.value() {
            _ if owner.is_inherited => None,
            Some(_) => Some(self.owner),
            // The client waits for as long as the tool finds the key in the other shard.
            None if self.is_gathering => other.value().is_none().then_some(self.owner),
            None => Some(1 - self.owner),
        }
    }

    /// Returns the shard that executes a write, or `None` if the write has to wait.
    pub(super) fn writer(&self) -> Option<usize> {
        self.reader().filter(|_| self.shards[self.owner].phase == Phase::Idle)
    }
}
