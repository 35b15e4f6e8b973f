//! Tests of the WAL and checkpoint files: old formats stay readable, damage is reported, and old files are
//! removed or reused.

use super::super::recovery::{RecoveryMode, StoredLog};
use super::super::{log_end, maintenance, stamp, verify};
use super::{Machine, poll};
use crate::log::LogWanted;
use crate::log::wal::error::DiskError;
use crate::log::wal::file_check;
use crate::log::wal::format::{END_MARKER, FileName};
use crate::log::wal::watermarks::StreamPhase;
use crate::persistence::high_water_mark;
use crate::replication::tests::pair::{SHARD, contents, set};
use crate::services::Services;
use capstan_proto::env::Files;
use capstan_proto::ids::{Position, ShardEpoch};
use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;

const ALWAYS: (&str, &str) = ("appendfsync", "always");
const IN_CLUSTER: (&str, &str) = ("meta", "127.0.0.1:1");

fn pinned() -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "src/persistence/tests/version-1"].iter().collect()
}

impl Machine {
    fn checkpoint(&self, core: &Arc<Services>) {
        let mut checkpoint = self.begin_checkpoint(core);
        while poll(checkpoint.as_mut()).is_pending() {
            self.work(core);
        }
        self.work(core);
    }

    fn write(&self, core: &Services, batches: u8) {
        for batch in 0..batches {
            set(core, "key", &[batch; 500]);
            core.engine.log.drain();
            self.work(core);
        }
    }

    fn all_files(&self) -> Vec<(FileName, Vec<u8>)> {
        let (dir, listing) = (self.dir(), self.dir().list().expect("a directory"));
        listing.keys().map(|name| (*name, dir.read(&listing, *name).expect("read").expect("there"))).collect()
    }

    fn put(&self, name: FileName, bytes: &[u8]) {
        let path = self.dir().path(name);
        let file = self.files.remove(&path).and_then(|()| self.files.write(&path));
        file.and_then(|file| file.write_at(&mut [IoSlice::new(bytes)], 0)).expect("written");
    }

    fn with_pinned_files() -> Arc<Self> {
        let machine = Self::new(2);
        for file in std::fs::read_dir(pinned().join("data")).expect("pinned files").flatten() {
            let name = FileName::parse(&file.file_name().to_string_lossy()).expect("one of ours");
            machine.put(name, &std::fs::read(file.path()).expect("read"));
        }
        machine
    }
}

#[test]
fn the_files_of_version_1_are_sound() {
    let found = verify(&pinned()).expect("sound").expect("data");
    assert_eq!((found.keys, found.batches, found.complete, found.cut), (7, 12, true, None));
}

#[test]
fn any_corruption_or_truncation_of_needed_data_names_the_file() {
    let machine = Machine::with_pinned_files();
    let read = || {
        let found = StoredLog::in_dir(&machine.dir())?.expect("data");
        found.read(RecoveryMode::Strict, &mut found.ring(0), |_| Ok(())).map(|found| found.position)
    };
    let last = read().expect("sound");
    for (name, sound) in machine.all_files() {
        let needed = match name {
            FileName::Mark | FileName::NextManifest | FileName::Segment { first: 1, .. } => 0,
            FileName::Manifest | FileName::Checkpoint(_) => sound.len(),
            FileName::Segment { .. } => sound.len() - END_MARKER.len(),
        };
        for at in 0..sound.len() {
            let flipped = [&sound[..at], &[sound[at] ^ 4], &sound[at + 1..]].concat();
            for bytes in [&flipped[..], &sound[..at]] {
                machine.put(name, bytes);
                match read() {
                    Ok(found) if at >= needed => assert_eq!(found, last),
                    Err(DiskError::Damaged { damage, .. }) if at < needed && damage.offset <= at as u64 => {
                        assert_eq!(damage.path, machine.dir().path(name));
                    }
                    other => panic!("{name} at {at}: {other:?}"),
                }
            }
        }
        machine.put(name, &sound);
    }
}

#[test]
fn wal_with_a_missing_segment_is_truncated_only_with_consent_and_durably() {
    let machine = Machine::new(1);
    let core = machine.start(&[ALWAYS]).expect("empty");
    machine.checkpoint(&core);
    machine.write(&core, 12);
    let (middle, _) = machine.all_files().into_iter().nth_back(1).expect("three segments");
    machine.files.remove(&machine.dir().path(middle)).expect("there");
    let (before, refusal) = (machine.all_files(), machine.start(&[]).err().expect("damage").to_string());
    assert!(
        refusal.contains(&middle.to_string()) && refusal.contains("--recover truncate-tail"),
        "{refusal}"
    );
    assert_eq!(machine.all_files(), before);
    let core = machine.start(&[("recover", "truncate-tail")]).expect("by consent");
    assert!(core.disk.recovered().is_some_and(|it| it.batches == 4 && it.cut.is_some() && !it.complete));
    let core = machine.start(&[ALWAYS]).expect("once is enough");
    machine.write(&core, 4);
    assert_eq!(
        machine.start(&[]).expect("sound").engine.log.last().batch.0,
        8,
        "what was cut off stays away"
    );
}

#[test]
fn segments_are_used_again_and_their_old_batches_never_come_back() {
    let machine = Machine::new(1);
    let core = machine.start(&[ALWAYS]).expect("empty");
    for batches in [20, 20, 20, 20, 1] {
        machine.checkpoint(&core);
        machine.write(&core, batches);
    }
    let files = machine.all_files();
    assert!(files.len() <= 3 + 6, "{} files", files.len());
    assert!(files.last().is_some_and(|(_, bytes)| bytes.len() > 2000), "one batch in a file that had four");
    let next = machine.start(&[]).expect("sound");
    assert!(
        next.disk.recovered().is_some_and(|it| it.position == core.engine.log.last() && it.cut.is_none())
    );
}

#[test]
fn busy_segment_grows_in_steps_and_its_zeros_are_not_a_torn_tail() {
    let machine = Machine::new(1);
    let core = machine.start(&[ALWAYS]).expect("empty");
    machine.checkpoint(&core);
    for batch in 0..12 {
        set(&core, "key", &[batch; 50]);
        core.engine.log.drain();
        machine.work(&core);
    }
    assert_eq!(machine.all_files().last().map(|(_, bytes)| bytes.len()), Some(3 * 512));
    let next = machine.start(&[]).expect("sound");
    assert!(
        next.disk.recovered().is_some_and(|it| it.position == core.engine.log.last() && it.cut.is_none())
    );
}

#[test]
fn a_recovered_log_has_its_epochs_and_the_batches_before_the_checkpoint() {
    let machine = Machine::new(1);
    let core = machine.start(&[ALWAYS, IN_CLUSTER]).expect("empty");
    core.engine.log.wal().set_shard(SHARD);
    for epoch in [3, 5] {
        machine.checkpoint(&core);
        core.engine.log.open_epoch(ShardEpoch(epoch));
        core.engine.log.begin(LogWanted::No);
        machine.write(&core, 2);
        core.engine.log.step_down();
    }
    let next = machine.start(&[IN_CLUSTER]).expect("sound");
    let all = |core: &Services| {
        (core.engine.log.epochs(), core.engine.log.read_after(Position::default(), usize::MAX))
    };
    assert_eq!(all(&next), all(&core));
    assert!(next.disk.recovered().is_some_and(|it| it.shard == Some(SHARD) && it.is_shard_copy()));
}

#[test]
fn standalone_wal_loses_its_position_in_a_cluster_but_keeps_its_databases() {
    let machine = Machine::new(1);
    let core = machine.start(&[ALWAYS]).expect("empty");
    machine.checkpoint(&core);
    machine.write(&core, 2);
    let next = machine.start(&[IN_CLUSTER]).expect("sound");
    assert_eq!((next.engine.log.last(), contents(&next)), (Position::default(), contents(&core)));
    let refusal = Machine::with_pinned_files().start(&[IN_CLUSTER]).err().expect("one database").to_string();
    assert!(refusal.contains("database 3"), "{refusal}");
}

#[test]
fn start_without_the_wal_marks_its_files_as_stale() {
    let machine = Machine::with_pinned_files();
    machine.start(&[("appendonly", "no")]).expect("empty");
    assert!(
        machine
            .start(&[])
            .expect("sound")
            .disk
            .recovered()
            .is_some_and(|it| it.batches == 12 && !it.complete)
    );
}

#[test]
fn batches_that_a_start_could_not_sync_are_not_required_after_a_power_cut() {
    for seed in 0..5 {
        let machine = Machine::new(seed);
        let core = machine.start(&[]).expect("empty");
        machine.checkpoint(&core);
        machine.write(&core, 3);
        machine.files.fail_after(Some(0));
        let core = machine.start(&[]).expect("it can be read");
        machine.files.fail_after(None);
        machine.work(&core);
        machine.files.cut_power(seed);
        machine.start(&[]).expect("no damage");
    }
}

#[test]
fn running_node_detects_and_replaces_a_removed_or_truncated_file() {
    // Manifest, sync mark, checkpoint, an inherited segment, a full segment, and the active segment.
    for (which, is_cut) in (0..6).flat_map(|which| [(which, false), (which, true)]) {
        let machine = Machine::new(1);
        let core = machine.start(&[ALWAYS]).expect("empty");
        machine.checkpoint(&core);
        machine.write(&core, 2);
        let (core, dir) = (machine.start(&[ALWAYS]).expect("sound"), machine.dir());
        machine.write(&core, 6);
        assert!(file_check::verify(core.engine.log.wal(), &dir));
        let (name, bytes) = machine.all_files().remove(which);
        match is_cut && name != FileName::Mark {
            true => machine.put(name, &bytes[..bytes.len() / 2]),
            false => machine.files.remove(&dir.path(name)).expect("there"),
        }
        assert!(
            !file_check::verify(core.engine.log.wal(), &dir) && core.engine.log.wal().gate() == 0,
            "{name}"
        );
        machine.checkpoint(&core);
        assert!(file_check::verify(core.engine.log.wal(), &dir));
        assert_eq!(contents(&machine.start(&[]).expect("sound")), contents(&core));
    }
}

#[test]
fn segment_replaced_by_its_own_copy_is_detected_after_the_next_write() {
    let machine = Machine::new(1);
    let core = machine.start(&[ALWAYS]).expect("empty");
    machine.checkpoint(&core);
    machine.write(&core, 1);
    let (name, bytes) = machine.all_files().pop().expect("a segment");
    machine.put(name, &[bytes, vec![0; 2000]].concat());
    machine.write(&core, 1);
    assert!(!file_check::verify(core.engine.log.wal(), &machine.dir()));
}

#[test]
fn damage_below_the_high_water_mark_is_not_taken_for_a_torn_tail() {
    for seed in 0..8 {
        let machine = Machine::new(seed);
        let core = machine.start(&[ALWAYS]).expect("empty");
        machine.checkpoint(&core);
        machine.write(&core, 3);
        assert!(poll(std::pin::pin!(high_water_mark::persist(&core.engine, &machine.dir()))).is_ready());
        machine.files.cut_power(seed);
        let (name, bytes) = machine.all_files().pop().expect("a segment");
        machine.put(name, &bytes[..bytes.len() - 100]);
        assert!(matches!(machine.start(&[]), Err(DiskError::Damaged { .. })), "seed {seed}");
    }
}

#[test]
fn manifest_is_recognized_wherever_a_checkpoint_fails() {
    for calls in 0..30 {
        let machine = Machine::new(1);
        let core = machine.start(&[ALWAYS]).expect("empty");
        machine.checkpoint(&core);
        machine.write(&core, 2);
        machine.files.fail_after(Some(calls));
        machine.checkpoint(&core);
        machine.files.fail_after(None);
        assert!(file_check::verify(core.engine.log.wal(), &machine.dir()), "after {calls} calls");
    }
}

#[test]
fn dump_stamp_detects_a_wal_that_lacks_the_last_writes() {
    for is_anew in [false, true] {
        let machine = Machine::new(1);
        let core = machine.start(&[ALWAYS]).expect("empty");
        machine.checkpoint(&core);
        machine.write(&core, 2);
        is_anew.then(|| core.engine.log.wal().restart_stream(core.engine.log.last()));
        set(&core, "key", b"in memory only");
        let ends = stamp::stamp_words(&core.disk, stamp::end_on_disk(&core.disk), core.engine.log.seal());
        let is_known = || log_end(&core.disk).is_some_and(|end| ends.contains(&end));
        assert!(is_known());
        machine.checkpoint(&core);
        assert!(is_known(), "it has caught up");
        machine.write(&core, 1);
        assert!(!is_known());
    }
}

/// Stops a node that has a write which is not on disk yet, and checks that nothing is lost. Each of `events`
/// happens while the shutdown is waiting.
fn assert_a_stop_keeps_everything(has_checkpoint: bool, events: &[fn(&Services)]) {
    let machine = Machine::new(1);
    let (core, dir) = (machine.start(&[ALWAYS]).expect("started"), machine.dir());
    if has_checkpoint {
        machine.checkpoint(&core);
    }
    set(&core, "key", b"value");
    core.engine.log.drain();
    let mut stop = Box::pin(maintenance::make_durable(&core.disk, &dir));
    for event in events {
        assert!(poll(stop.as_mut()).is_pending());
        event(&core);
        machine.work(&core);
    }
    while poll(stop.as_mut()).is_pending() {
        machine.work(&core);
    }
    let again = machine.start(&[]).expect("started");
    assert!(again.engine.has_keys());
    assert_eq!(contents(&again), contents(&core));
}

#[test]
fn shutdown_loses_nothing_if_the_wal_restarts_meanwhile() {
    for has_checkpoint in [false, true] {
        assert_a_stop_keeps_everything(
            has_checkpoint,
            &[|core| core.engine.log.wal().restart_stream(core.engine.log.last())],
        );
    }
}

#[test]
fn a_stop_waits_for_a_log_that_is_switched_off_and_on_again() {
    let off = |core: &Services| {
        maintenance::switch(&core.disk, |watermarks, last| watermarks.begin(StreamPhase::Off, last))
    };
    let on = |core: &Services| {
        maintenance::switch(&core.disk, |watermarks, last| watermarks.begin(StreamPhase::Enabling, last))
    };
    for has_checkpoint in [false, true] {
        assert_a_stop_keeps_everything(has_checkpoint, &[off, |_| (), on]);
    }
}

#[test]
fn a_checkpoint_of_a_log_that_was_switched_off_changes_nothing() {
    let machine = Machine::new(1);
    let core = machine.start(&[]).expect("started");
    machine.checkpoint(&core);
    maintenance::switch(&core.disk, |watermarks, last| watermarks.begin(StreamPhase::Off, last));
    machine.work(&core);
    let before = machine.all_files();
    machine.checkpoint(&core);
    assert_eq!((core.engine.log.wal().durable(), core.engine.log.wal().gate()), (None, u64::MAX));
    assert_eq!(machine.all_files(), before);
}
