//! Runs openraft's storage test suite on both stores, and tests recovery after a restart.

use super::log_store::{Identity, LogStore};
use super::runtime::MetaRuntime;
use super::state_machine::{Machine, StateMachine};
use super::types::{Entry, LogId, StoreToken, TypeConfig, Vote};
use capstan_proto::env::{Disk, Fault, FaultyStore, MemStore, Op, RealDisk, Store};
use openraft::entry::RaftEntry;
use openraft::rt::AsyncRuntime;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::blank_ent;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{Membership, RaftLogReader, RaftSnapshotBuilder, StorageError};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

struct Builder<F>(F);

type Made = (Option<tempfile::TempDir>, Arc<dyn Store>);

impl<F: Fn() -> Made + Send + Sync>
    StoreBuilder<TypeConfig, LogStore, StateMachine, Option<tempfile::TempDir>> for Builder<F>
{
    async fn build(
        &self,
    ) -> Result<(Option<tempfile::TempDir>, LogStore, StateMachine), StorageError<TypeConfig>> {
        let (guard, store) = (self.0)();
        let (log, found) = LogStore::open(store).expect("a fresh store");
        let machine = Machine::open(found.snapshot.as_deref()).expect("a fresh store");
        let state_machine = StateMachine::new(machine, &log);
        Ok((guard, log, state_machine))
    }
}

fn on_sled() -> Made {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let store = RealDisk.open_store(dir.path()).expect("sled");
    (Some(dir), store)
}

#[test]
#[ignore = "slow"]
fn openrafts_storage_suite_passes_in_memory() {
    let in_memory = || (None, Arc::new(MemStore::new()) as Arc<dyn Store>);
    MetaRuntime::run(Suite::test_all(Builder(in_memory))).expect("the suite");
}

#[test]
#[ignore = "slow"]
fn openrafts_storage_suite_passes_on_sled() {
    MetaRuntime::run(Suite::test_all(Builder(on_sled))).expect("the suite");
}

fn open(store: &Arc<dyn Store>) -> (LogStore, StateMachine, Arc<Machine>) {
    let (log, found) = LogStore::open(Arc::clone(store)).expect("readable");
    let machine = Machine::open(found.snapshot.as_deref()).expect("readable");
    let state_machine = StateMachine::new(Arc::clone(&machine), &log);
    (log, state_machine, machine)
}

#[tokio::test]
async fn a_restart_finds_vote_log_identity_and_snapshot_as_they_were() {
    let store: Arc<dyn Store> = Arc::new(MemStore::new());
    let identity = Identity { store: StoreToken([7; 16]), member_id: Some(3) };
    {
        let (mut log, mut machine, _) = open(&store);
        log.save_identity(identity).await.expect("memory");
        log.save_vote(&Vote::new_committed(4, 3)).await.expect("memory");
        let entries: Vec<_> = (1..=9).map(|n| blank_ent::<TypeConfig>(4, 3, n)).collect();
        log.blocking_append(entries.clone()).await.expect("memory");
        machine
            .apply(tokio_stream::iter(entries.into_iter().take(6).map(|entry| Ok((entry, None)))))
            .await
            .expect("memory");
        machine.get_snapshot_builder().await.build_snapshot().await.expect("memory");
        log.purge(entries_id(4)).await.expect("memory");
    }
    let (mut log, found) = LogStore::open(Arc::clone(&store)).expect("readable");
    assert_eq!(found.identity, Some(identity));
    assert_eq!(log.read_vote().await.expect("memory"), Some(Vote::new_committed(4, 3)));
    let left = log.try_get_log_entries(..).await.expect("memory");
    assert_eq!(left.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>(), [5, 6, 7, 8, 9]);
    let machine = Machine::open(found.snapshot.as_deref()).expect("readable");
    assert_eq!(machine.applied(), 6);
}

#[tokio::test]
async fn a_reopened_log_knows_how_many_voters_there_were_before_a_server_left() {
    let store: Arc<dyn Store> = Arc::new(MemStore::new());
    let history: [&[&[u64]]; 5] =
        [&[&[1, 2]], &[&[1, 2, 3]], &[&[1, 3]], &[&[1, 3], &[1, 4, 5, 6]], &[&[1, 4, 5, 6]]];
    let entries = (0..).zip(history).map(|(index, configs)| {
        let configs = configs.iter().map(|voters| BTreeSet::from_iter(voters.iter().copied())).collect();
        Entry::new_membership(entries_id(index), Membership::new_with_defaults(configs, []))
    });
    open(&store).0.blocking_append(Vec::from_iter(entries)).await.expect("memory");
    let (log, ..) = open(&store);
    assert_eq!([1, 2, 3, 7].map(|id| log.last_voter_count_including(id)), [Some(4), Some(3), Some(2), None]);
}

fn entries_id(index: u64) -> LogId {
    blank_ent::<TypeConfig>(4, 3, index).log_id
}

#[tokio::test]
async fn a_store_that_lacks_both_its_log_and_its_snapshot_is_refused_with_the_remedy() {
    for snapshot_index in [None, Some(3)] {
        let store: Arc<dyn Store> = Arc::new(MemStore::new());
        let (mut log, mut machine, _) = open(&store);
        if let Some(index) = snapshot_index {
            let entry = blank_ent::<TypeConfig>(4, 3, index);
            machine.apply(tokio_stream::once(Ok((entry, None)))).await.expect("memory");
            machine.get_snapshot_builder().await.build_snapshot().await.expect("memory");
        }
        log.purge(entries_id(9)).await.expect("memory");
        let error = LogStore::open(store).err().expect("refused").to_string();
        assert!(error.contains("neither the Raft log up to entry 9 nor a snapshot"), "{error}");
        assert!(error.contains("capstan meta members replace"), "{error}");
    }
}

#[tokio::test]
async fn damaged_record_or_log_gap_fails_startup_with_recovery_advice() {
    let damage: [(&[u8], Vec<u8>); 4] = [
        (b"vote", b"\x01\xff\xff\xff".to_vec()),
        (b"L\0\0\0\0\0\0\0\x02", b"\x01garbage".to_vec()),
        (b"identity", b"\x09".to_vec()),
        (b"purged", b"".to_vec()),
    ];
    for (key, bytes) in damage {
        let store = MemStore::new();
        store.write(vec![Op::Put(key.to_vec(), bytes)]).expect("memory");
        let error = LogStore::open(Arc::new(store)).err().expect("refused");
        assert!(error.to_string().contains("rejoin with a new id"), "{error}");
    }
    let store: Arc<dyn Store> = Arc::new(MemStore::new());
    let (mut log, ..) = open(&store);
    log.blocking_append((1..=3).map(|n| blank_ent::<TypeConfig>(4, 3, n))).await.expect("memory");
    store.write(vec![Op::Del(b"L\0\0\0\0\0\0\0\x02".to_vec())]).expect("memory");
    assert!(LogStore::open(store).err().expect("refused").to_string().contains("no entry before 3"));
    assert!(Machine::open(Some(b"\x01nonsense")).is_err());
}

#[tokio::test]
async fn after_a_write_that_failed_nothing_more_is_written() {
    for (fault, blocking) in [(Fault::Write(2), false), (Fault::Write(2), true), (Fault::Flush(2), true)] {
        let (_dir, inner) =
            if blocking { on_sled() } else { (None, Arc::new(MemStore::new()) as Arc<dyn Store>) };
        let faulty: Arc<dyn Store> = Arc::new(FaultyStore::new(inner, fault));
        let (log, ..) = open(&faulty);
        let write = |key: &'static [u8]| {
            let journal = log.journal();
            async move { journal.write(vec![Op::Put(key.to_vec(), vec![1])]).await }
        };
        assert!(write(b"a").await.is_ok());
        assert!(write(b"b").await.is_err(), "{fault:?}");
        assert!(write(b"c").await.is_err(), "{fault:?}");
        assert_eq!(faulty.get(b"c").expect("readable"), None, "{fault:?}: written after a failure");
    }
}

const A_MOMENT: Duration = Duration::from_millis(50);

/// Opens a log on a disk whose flushes never end.
fn open_on_hanging_disk() -> LogStore {
    open(&(Arc::new(MemStore::with_flush(Duration::from_secs(3600))) as Arc<dyn Store>)).0
}

#[tokio::test]
async fn entries_can_be_read_during_their_flush_but_are_reported_only_after_it() {
    let mut log = open_on_hanging_disk();
    let appending = log.blocking_append([blank_ent::<TypeConfig>(4, 2, 1)]);
    assert!(tokio::time::timeout(A_MOMENT, appending).await.is_err());
    assert_eq!(log.try_get_log_entries(..).await.expect("memory").len(), 1);
}

#[tokio::test]
async fn a_vote_waits_for_its_flush_unless_it_only_records_that_the_candidate_has_won() {
    let mut log = open_on_hanging_disk();
    for (vote, waits) in [
        (Vote::new(4, 2), true),
        (Vote::new_committed(4, 2), false),
        (Vote::new_committed(4, 3), true),
        (Vote::new(5, 3), true),
    ] {
        assert_eq!(tokio::time::timeout(A_MOMENT, log.save_vote(&vote)).await.is_err(), waits, "{vote}");
    }
}

#[tokio::test]
async fn an_append_whose_flush_fails_is_reported_as_failed() {
    let store: Arc<dyn Store> = Arc::new(FaultyStore::new(Arc::new(MemStore::new()), Fault::Flush(1)));
    let (mut log, ..) = open(&store);
    let error = log.blocking_append([blank_ent::<TypeConfig>(4, 3, 1)]).await.expect_err("the first flush");
    assert!(error.to_string().contains("injected fault"), "{error}");
}
