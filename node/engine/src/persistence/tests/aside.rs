//! Tests of set-aside data: power failures, the space limit, expiry by age, and the effect of disabling rule
//! `set-aside-only-copy`.

use super::Machine;
use crate::config::load::load;
use crate::log::LogWanted;
use crate::persistence::aside::entries::{Directory, Entry, Reason};
use crate::persistence::aside::{self, Loss};
use crate::replication::replaced;
use crate::replication::tests::pair::{SHARD, set, until};
use crate::services::Services;
use crate::view::role::DataOnLeave;
use capstan_proto::env::{Env, Files};
use capstan_proto::ids::{Position, ShardEpoch};
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::topology::Topology;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);

/// Returns a primary without a WAL that has written `early` and then `late`, and the position between the two
/// writes.
fn primary(machine: &Arc<Machine>, rules: Rules) -> (Arc<Services>, Position) {
    let config = load(None, |_| None, [("dir".to_owned(), "/node".to_owned())]).expect("settings");
    let env = Env { disk: machine.clone(), clock: machine.clone(), rules, ..Env::real() };
    let core = Services::bare(env, config);
    core.engine.log.wal().set_shard(SHARD);
    core.disk.aside.record_primary(SHARD, ShardEpoch(1));
    core.engine.log.open_epoch(ShardEpoch(1));
    core.engine.log.set_wanted(LogWanted::Yes);
    set(&core, "early", b"1");
    let fork = core.engine.log.seal();
    set(&core, "late", b"2");
    assert!(core.engine.log.seal() > fork);
    (core, fork)
}

fn configure(core: &Services, name: &str, value: &str) {
    core.engine
        .config
        .apply(core.engine.config.plan(&[(name.as_bytes(), value.as_bytes())]).expect("a setting"));
}

/// Returns the reason of each entry, and whether it contains `early` and `late`. Each entry must be a
/// complete file.
fn entries(core: &Services) -> Vec<(Reason, [bool; 2])> {
    let directory = Directory::of(&core.disk).expect("it has one");
    let read = |entry: Entry| {
        let mut bytes = vec![0; entry.bytes as usize];
        let file = core.engine.env.disk.files().expect("files").read(&directory.path(&entry));
        file.and_then(|file| file.read_at(&mut bytes, 0)).expect("it is listed");
        let (body, sum) = bytes.split_last_chunk().expect("a checksum");
        assert_eq!(capstan_node_store::rdb::crc64::update(0, body), u64::from_le_bytes(*sum), "{entry:?}");
        (entry.reason, ["early", "late"].map(|key| body.windows(key.len()).any(|it| it == key.as_bytes())))
    };
    directory.list().expect("a directory").into_iter().map(read).collect()
}

async fn set_aside(core: &Arc<Services>, loss: Loss) {
    aside::begin(&core.disk, loss);
    assert_eq!(tokio::time::timeout(LIMIT, core.disk.aside.until_safe_to_replace()).await, Ok(true));
}

fn is_blocked(core: &Services) -> bool {
    aside::heartbeat_status(&core.disk).is_some_and(|told| !told.blocked.is_empty())
}

#[tokio::test]
async fn data_is_dropped_only_once_its_set_aside_file_is_durable() {
    let (all, mut passes) = (Loss::All(Reason::Replaced), 0);
    for (calls, seed) in (0..12).flat_map(|calls| (0..4).map(move |seed| (calls, seed))) {
        let machine = Machine::new(seed);
        let (core, _) = primary(&machine, Rules::ALL);
        machine.files.fail_after(Some(calls));
        aside::begin(&core.disk, all);
        // The disk is inline, so the job has made its first attempt by the time this task resumes.
        tokio::task::yield_now().await;
        let is_passed = !is_blocked(&core);
        if is_passed {
            set_aside(&core, all).await;
        }
        core.disk.aside.abandon();
        machine.files.cut_power(seed);
        assert!(!is_passed || entries(&core).len() == 1, "after {calls} calls");
        passes += u32::from(is_passed);
        let (next, _) = primary(&machine, Rules::ALL);
        set_aside(&next, all).await;
        assert_eq!(entries(&next), [(Reason::Replaced, [true; 2])], "once, after {calls} calls");
    }
    assert!((1..48).contains(&passes), "{passes}");
}

#[tokio::test]
async fn at_the_limit_a_node_waits_until_an_operator_makes_room() {
    let (core, fork) = primary(&Machine::new(1), Rules::ALL);
    set_aside(&core, Loss::All(Reason::Left)).await;
    let directory = Directory::of(&core.disk).expect("it has one");
    let first = directory.list().expect("a directory").remove(0);
    configure(&core, "set-aside-limit", &(first.bytes + 1).to_string());
    aside::begin(&core.disk, Loss::After(fork));
    until("it is blocked", || is_blocked(&core)).await;
    assert!(
        tokio::time::timeout(Duration::from_millis(50), core.disk.aside.until_safe_to_replace())
            .await
            .is_err()
    );
    assert_eq!(entries(&core), [(Reason::Left, [true; 2])]);
    directory.delete(&first).expect("it is there");
    let _ = tokio::time::timeout(Duration::ZERO, aside::review_periodically(&core.disk)).await;
    set_aside(&core, Loss::After(fork)).await;
    assert_eq!((entries(&core), is_blocked(&core)), (vec![(Reason::Tail, [false, true])], false));
}

#[tokio::test]
async fn only_a_primarys_tail_expires_by_age() {
    let machine = Machine::new(1);
    let (core, fork) = primary(&machine, Rules::ALL);
    core.disk.aside.record_primary(SHARD, ShardEpoch(0));
    set_aside(&core, Loss::After(fork)).await;
    assert_eq!(entries(&core), [(Reason::Writes, [false, true])], "it was a replica in that epoch");
    for name in ["7-tail-00000001.rdb", "7-writes-00000002.rdb", "1799999999-tail-00000003.rdb"] {
        machine.files.write(&Path::new("/node/aside").join(name)).expect("room");
    }
    let _ = tokio::time::timeout(Duration::ZERO, aside::review_periodically(&core.disk)).await;
    let left = Directory::of(&core.disk).expect("it has one").list().expect("a directory");
    assert_eq!(
        Vec::from_iter(left.iter().map(|entry| entry.time_ms / 1000)),
        [7, 1_799_999_999, 1_800_000_000]
    );
    assert_eq!(left[0].reason, Reason::Writes);
}

#[tokio::test]
#[cfg(debug_assertions)]
async fn without_set_aside_only_copy_the_only_copy_is_dropped_and_nothing_is_left() {
    for (rules, left) in [(Rules::ALL, 1), (Rules::ALL.without(Rule::OnlyCopyIsSetAside), 0)] {
        let (core, _) = primary(&Machine::new(1), rules);
        let shard_is_gone = Topology::default();
        let leaves = replaced::before_leaving(&core.replication, &shard_is_gone, DataOnLeave::Dropped);
        tokio::time::timeout(LIMIT, leaves).await.expect("it may drop its keys");
        assert_eq!(entries(&core), vec![(Reason::Left, [true; 2]); left]);
    }
}
