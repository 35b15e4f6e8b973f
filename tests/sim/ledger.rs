//! Records the writes, and which of them a new primary must have.
//!
//! Every written value is a number that increases over the run, so a key with an older value has lost a
//! write. A replica *holds* a write once the primary has counted its acknowledgement, or shortly after the
//! write went into the socket of a caught-up replica over an undisturbed link. If that process is then
//! promoted by any kind of failover, the write must be there.
//!
//! A planned failover must not lose other acknowledged writes either (I10). `losses.rs` limits how many of
//! them the replacement of a silent primary may lose. In strict mode, a failover must keep every value that
//! a reply has acknowledged (I7) or shown (I8).

use crate::losses::{Acknowledged, Loss};
use crate::plan::DRIFT_MAX_PPM;
use capstan_proto::ids::{Incarnation, NodeId, ShardEpoch, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// One process of a node, as the cluster identifies it.
pub(crate) type ProcessId = (NodeId, Incarnation);

#[derive(Debug, Clone, Copy)]
struct Written {
    serial: u64,
    /// The batch that contains the write.
    batch: u64,
    acknowledged: bool,
}

/// A value of a key, and how a reply has told a client about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Told {
    Written(u64),
    Read(u64),
}

impl Told {
    const fn serial(self) -> u64 {
        let (Self::Written(serial) | Self::Read(serial)) = self;
        serial
    }
}

#[derive(Debug, Default)]
struct Shard {
    epoch: ShardEpoch,
    written: BTreeMap<String, Written>,
    /// For each key, the newest value that a client was told about, in this epoch or an earlier one.
    told: BTreeMap<String, Told>,
    /// For each replica, the batch up to which it must have all writes.
    held: BTreeMap<ProcessId, u64>,
    /// The acknowledged writes of this epoch, each with its key.
    acknowledged: Vec<(String, Acknowledged)>,
    /// The newest batch that any replica's socket has accepted.
    sent: u64,
    /// When the primary last had a grant, and the failure timeout at that time, in milliseconds.
    last_grant: (u64, u64),
}

impl Shard {
    fn loss(&self, opening: &Opening<'_>) -> Loss {
        let received = self.held.values().copied().max().unwrap_or(0);
        let is_lost = |(key, write): &&(String, Acknowledged)| {
            write.batch > received && opening.contents.get(key).copied().unwrap_or(0) < write.serial
        };
        let (granted_ms, timeout_ms) = self.last_grant;
        let timeout_ms = timeout_ms.min(opening.failure_timeout_ms);
        Loss {
            writes: self.acknowledged.iter().filter(is_lost).map(|(_, write)| *write).collect(),
            waited_ms: opening.now_ms - granted_ms,
            failure_timeout_ms: timeout_ms * 1_000_000 / (1_000_000 + DRIFT_MAX_PPM.unsigned_abs()),
        }
    }
}

/// The result of a promotion, as of when the new primary opened its epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Opened {
    /// The shard's number.
    pub(crate) number: u32,
    /// The epoch that was opened.
    pub(crate) epoch: ShardEpoch,
    /// The last epoch that was opened before it.
    pub(crate) previous: ShardEpoch,
    /// The name of the new primary's process.
    pub(crate) by: String,
    /// Whether the new primary has had a complete copy in this incarnation.
    pub(crate) had_full_copy: bool,
    /// Number of acknowledged writes that the new primary lacks.
    pub(crate) lost: u64,
    /// What the previous primary has left behind. `None` if an epoch between the two was never opened.
    pub(crate) loss: Option<Loss>,
    /// A key for which the new primary lacks a value that a client was told about.
    pub(crate) forgotten: Option<(String, Told)>,
}

/// A new primary, and its data when it opens its epoch.
#[derive(Debug)]
pub(crate) struct Opening<'a> {
    pub(crate) shard: ShardId,
    /// The shard's number.
    pub(crate) number: u32,
    pub(crate) epoch: ShardEpoch,
    /// The name of the new primary's process.
    pub(crate) by: &'a str,
    /// The new primary's node id and incarnation.
    pub(crate) incarnation: ProcessId,
    /// Whether the new primary has had a complete copy in this incarnation.
    pub(crate) had_full_copy: bool,
    /// The last batch of the new primary's log.
    pub(crate) batch: u64,
    /// The new primary's value for each key that the ledger tracks.
    pub(crate) contents: &'a BTreeMap<String, u64>,
    pub(crate) now_ms: u64,
    pub(crate) failure_timeout_ms: u64,
}

/// The writes and promotions of all shards.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    shards: BTreeMap<ShardId, Shard>,
    /// Every epoch after a shard's first, in the order seen.
    pub(crate) opened: Vec<Opened>,
    /// Number of acknowledged writes.
    pub(crate) acknowledged: u64,
    /// The values of the writes that were refused, or abandoned while they waited.
    pub(crate) never_executed: BTreeSet<u64>,
}

impl Ledger {
    /// A process leads a shard in an epoch from now on. Says what it should have and has not.
    pub(crate) fn opens(&mut self, opening: &Opening<'_>) -> Option<String> {
        let shard = self.shards.entry(opening.shard).or_default();
        if opening.epoch <= shard.epoch {
            return None;
        }
        let held = shard.held.get(&opening.incarnation).copied().unwrap_or(0);
        let (mut missing, mut lost) = (Vec::new(), 0);
        for (key, written) in &shard.written {
            let there = opening.contents.get(key).copied().unwrap_or(0);
            if there >= written.serial {
                continue;
            }
            lost += u64::from(written.acknowledged);
            if written.batch <= held && held > 0 {
                missing
                    .push(format!("{key} = {} of batch {}, it has {there}", written.serial, written.batch));
            }
        }
        let is_kept =
            |key: &String, told: Told| opening.contents.get(key).copied().unwrap_or(0) >= told.serial();
        let (told, forgotten): (BTreeMap<_, _>, BTreeMap<_, _>) =
            std::mem::take(&mut shard.told).into_iter().partition(|(key, told)| is_kept(key, *told));
        if shard.epoch > ShardEpoch(0) {
            let Opening { number, epoch, by, had_full_copy, .. } = *opening;
            let loss = (epoch.0 == shard.epoch.0 + 1).then(|| shard.loss(opening));
            let (previous, by, forgotten) = (shard.epoch, by.to_owned(), forgotten.into_iter().next());
            self.opened.push(Opened { number, epoch, previous, by, had_full_copy, lost, loss, forgotten });
        }
        let entry = |(key, &serial): (&String, &u64)| {
            (key.clone(), Written { serial, batch: opening.batch, acknowledged: true })
        };
        let written = opening.contents.iter().map(entry).collect();
        *shard = Shard { epoch: opening.epoch, written, told, ..Shard::default() };
        if let Some((key, serial)) = opening.contents.iter().find(|(_, it)| self.never_executed.contains(it))
        {
            return Some(format!(
                "no effect: {} has {key} = {serial}, which was refused or abandoned",
                opening.by
            ));
        }
        let first = missing.first()?;
        Some(format!(
            "lost: {} opens epoch {} of shard {} without {} writes up to batch {held} that it held: {first}",
            opening.by,
            opening.epoch,
            opening.number,
            missing.len()
        ))
    }

    /// A write was executed.
    pub(crate) fn wrote(&mut self, shard: ShardId, epoch: ShardEpoch, key: &str, serial: u64, batch: u64) {
        if let Some(shard) = self.shards.get_mut(&shard).filter(|shard| shard.epoch == epoch) {
            shard.written.insert(key.to_owned(), Written { serial, batch, acknowledged: false });
        }
    }

    /// Records that the reply to a write was released. The ledger fills in `was_sent`.
    pub(crate) fn acknowledged(&mut self, shard: ShardId, epoch: ShardEpoch, key: &str, write: Acknowledged) {
        self.acknowledged += 1;
        let Some(shard) = self.shards.get_mut(&shard).filter(|shard| shard.epoch == epoch) else { return };
        shard
            .acknowledged
            .push((key.to_owned(), Acknowledged { was_sent: write.batch <= shard.sent, ..write }));
        if let Some(written) = shard.written.get_mut(key).filter(|written| written.serial == write.serial) {
            written.acknowledged = true;
        }
    }

    /// Records that a reply has told a client about a value of `key`.
    pub(crate) fn told(&mut self, shard: ShardId, epoch: ShardEpoch, key: &str, told: Told) {
        if let Some(shard) = self.shards.get_mut(&shard).filter(|shard| shard.epoch == epoch)
            && shard.told.get(key).map_or(0, |known| known.serial()) < told.serial()
        {
            shard.told.insert(key.to_owned(), told);
        }
    }

    /// Records that a replica's socket has accepted all batches up to `batch`.
    pub(crate) fn sent(&mut self, shard: ShardId, epoch: ShardEpoch, batch: u64) {
        if let Some(shard) = self.shards.get_mut(&shard).filter(|shard| shard.epoch == epoch) {
            shard.sent = shard.sent.max(batch);
        }
    }

    /// Records that the primary has a grant at `now_ms`.
    pub(crate) fn granted(
        &mut self,
        shard: ShardId,
        epoch: ShardEpoch,
        now_ms: u64,
        failure_timeout_ms: u64,
    ) {
        if let Some(shard) = self.shards.get_mut(&shard).filter(|shard| shard.epoch == epoch) {
            shard.last_grant = (now_ms, failure_timeout_ms);
        }
    }

    /// A read was executed; says what it should have seen.
    pub(crate) fn read(&self, shard: ShardId, epoch: ShardEpoch, key: &str, seen: u64) -> Option<String> {
        let shard = self.shards.get(&shard).filter(|shard| shard.epoch == epoch)?;
        let written = shard.written.get(key).map_or(0, |written| written.serial);
        (written != seen)
            .then(|| format!("a read of {key} in epoch {epoch} saw {seen}, written was {written}"))
    }

    /// A replica must have everything up to a batch.
    pub(crate) fn holds(&mut self, shard: ShardId, epoch: ShardEpoch, incarnation: ProcessId, batch: u64) {
        if let Some(shard) = self.shards.get_mut(&shard).filter(|shard| shard.epoch == epoch) {
            let held = shard.held.entry(incarnation).or_default();
            *held = (*held).max(batch);
        }
    }

    /// The epoch that a shard has reached.
    pub(crate) fn epoch(&self, shard: ShardId) -> ShardEpoch {
        self.shards.get(&shard).map(|shard| shard.epoch).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::SpawnToken;

    const SHARD: ShardId = ShardId([1; 20]);

    fn incarnation(byte: u8) -> ProcessId {
        (NodeId([byte; 20]), Incarnation { counter: 1, token: SpawnToken([byte; 16]) })
    }

    fn open(ledger: &mut Ledger, epoch: u64, byte: u8, contents: &[(&str, u64)]) -> Option<String> {
        let contents = contents.iter().map(|(key, serial)| ((*key).to_owned(), *serial)).collect();
        ledger.opens(&Opening {
            shard: SHARD,
            number: 1,
            epoch: ShardEpoch(epoch),
            by: "n",
            incarnation: incarnation(byte),
            had_full_copy: true,
            batch: 9,
            contents: &contents,
            now_ms: 0,
            failure_timeout_ms: 0,
        })
    }

    #[test]
    fn replicated_writes_must_survive_and_other_lost_writes_are_counted() {
        for (held, complains) in [(1, false), (2, true)] {
            let mut ledger = Ledger::default();
            assert_eq!(open(&mut ledger, 1, 1, &[]), None);
            for (key, serial, batch) in [("a", 5, 1), ("b", 6, 2)] {
                ledger.wrote(SHARD, ShardEpoch(1), key, serial, batch);
                let write = Acknowledged { serial, batch, executed_ms: 0, was_sent: false };
                ledger.acknowledged(SHARD, ShardEpoch(1), key, write);
            }
            ledger.holds(SHARD, ShardEpoch(1), incarnation(2), held);
            assert_eq!(open(&mut ledger, 2, 2, &[("a", 5)]).is_some(), complains);
            assert_eq!((ledger.opened.len(), ledger.opened[0].lost), (1, 1));
        }
    }

    #[test]
    fn initial_data_of_a_primary_must_survive_the_next_failover() {
        let mut ledger = Ledger::default();
        assert_eq!(open(&mut ledger, 1, 1, &[("a", 3)]), None);
        ledger.holds(SHARD, ShardEpoch(1), incarnation(2), 9);
        assert!(open(&mut ledger, 2, 2, &[]).is_some());
        assert_eq!(open(&mut ledger, 2, 3, &[]), None, "an epoch is opened once");
    }

    #[test]
    fn value_that_a_client_was_told_about_is_expected_in_all_later_epochs() {
        let mut ledger = Ledger::default();
        assert_eq!(open(&mut ledger, 1, 1, &[]), None);
        ledger.told(SHARD, ShardEpoch(1), "a", Told::Read(5));
        ledger.told(SHARD, ShardEpoch(1), "a", Told::Written(4));
        assert_eq!(open(&mut ledger, 2, 2, &[("a", 6)]), None);
        assert_eq!(open(&mut ledger, 3, 3, &[("a", 4)]), None);
        let forgotten = Vec::from_iter(ledger.opened.into_iter().map(|opened| opened.forgotten));
        assert_eq!(forgotten, [None, Some(("a".to_owned(), Told::Read(5)))]);
    }

    #[test]
    fn a_read_sees_the_last_write_of_its_epoch() {
        let mut ledger = Ledger::default();
        assert_eq!(open(&mut ledger, 1, 1, &[]), None);
        ledger.wrote(SHARD, ShardEpoch(1), "a", 4, 1);
        assert_eq!(ledger.read(SHARD, ShardEpoch(1), "a", 4), None);
        assert!(ledger.read(SHARD, ShardEpoch(1), "a", 3).is_some());
        assert_eq!(ledger.read(SHARD, ShardEpoch(2), "a", 3), None, "another epoch's ledger says nothing");
    }
}
