//! Dumps of a replica: none has part of a batch, and a replica without complete data gives none.

use super::super::intake::Intake;
use super::super::receiver::Target;
use super::super::wire::{Answer, Message, Received};
use super::pair::{SHARD, Shard, node};
use crate::persistence::completeness::{self, CopyError, Purpose};
use crate::persistence::dump::Format;
use crate::persistence::transfer::Transfer;
use crate::services::Services;
use capstan_node_store::frame::{FRAME_HEADER_BYTES, Frame, Kind};
use capstan_node_store::hash::Hasher;
use capstan_node_store::rdb::file::{self, RdbItem};
use capstan_node_store::{Change, Effect, codec};
use capstan_proto::ids::{Position, ShardEpoch};
use capstan_proto::rules::Rules;
use capstan_proto::slot::Slot;

async fn keys_in(mut transfer: Transfer) -> u64 {
    let (mut bytes, mut keys) = (Vec::new(), 0);
    while let Some(mut piece) = transfer.next().await.expect("it goes on") {
        bytes.append(&mut piece);
    }
    let read =
        file::read(&bytes, &Hasher::seeded(1), |item| keys += u64::from(matches!(item, RdbItem::Key(_))));
    assert_eq!(read, Ok(bytes.len()));
    keys
}

/// Returns the number of keys in the file that SYNC gets from `core`.
pub(crate) async fn dumped_keys(core: &Services) -> Result<u64, CopyError> {
    Ok(keys_in(Transfer::begin(&core.disk, Format::REDIS).await?).await)
}

fn set(key: &[u8]) -> Effect<'_> {
    Effect { slot: Slot::of_key(key), db: 0, key, change: Change::set(b"v", None) }
}

fn write(core: &Services, key: &[u8]) {
    core.engine.lanes.lock(core.engine.lanes.of(Slot::of_key(key))).apply(&set(key));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dump_has_exactly_the_writes_up_to_its_position_even_after_a_demotion() {
    let mut shard = Shard::start(1, 1 << 20, Rules::ALL).await;
    write(shard.core(1), b"before");
    let transfer = Transfer::begin(&shard.core(1).disk, Format::REDIS).await.expect("it leads");
    write(shard.core(1), b"after");
    shard.until_synced(1, 2).await;
    let later = shard.core(1).engine.log.read_after(transfer.position(), usize::MAX).expect("frames");
    let effects = later.iter().flat_map(Frame::entries).map(|effect| effect.expect("an effect"));
    let written = effects.filter(|effect| matches!(effect.change, Change::Text(_)));
    assert_eq!(Vec::from_iter(written.map(|effect| effect.key)), [b"after"]);
    shard.promote(2, 2).await;
    assert_eq!(keys_in(transfer).await, 1);
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_refuses_dumps_from_a_half_applied_batch_until_its_full_sync() {
    let mut shard = Shard::start(1, 1 << 20, Rules::ALL).await;
    write(shard.core(1), b"whole");
    shard.until_synced(1, 2).await;
    shard.stop_following(2).await;
    let replica = shard.core(2).clone();
    assert_eq!(dumped_keys(&replica).await.ok(), Some(1), "its data is complete without a link");

    let (last, mut bytes) = (replica.engine.log.last(), vec![0; FRAME_HEADER_BYTES]);
    (0..40).for_each(|number| codec::encode(&set(format!("half-{number}").as_bytes()), &mut bytes));
    bytes.extend([0xff; 16]);
    let frame =
        Frame::seal(bytes[..].into(), Position { batch: last.batch.next(), ..last }, Kind::Effects, 41);
    let mut intake =
        Intake::new(&replica.replication, Target { shard: SHARD, primary: node(1), epoch: ShardEpoch(1) });
    let answer = Message::Answer(Answer::Continue { level: last });
    intake.process(Received::Message(answer)).await.expect("an answer");
    assert!(intake.process(Received::Frame(frame)).await.is_err());
    assert!(matches!(dumped_keys(&replica).await, Err(CopyError::Torn)));
    assert!(matches!(completeness::check(&replica.disk, Purpose::Restart), Err(CopyError::Torn)));

    shard.follow(2, 1, 1);
    shard.until_synced(1, 2).await;
    assert_eq!(dumped_keys(&replica).await.ok(), Some(1));
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_before_its_first_sync_gives_no_copy_but_may_save_for_its_restart() {
    let mut shard = Shard::start(1, 1 << 20, Rules::ALL).await;
    shard.stop_following(2).await;
    let replica = shard.core(2);
    replica.engine.log.start_over(Position::default(), Vec::new());
    assert!(matches!(dumped_keys(replica).await, Err(CopyError::NoData)));
    write(replica, b"foreign");
    assert!(matches!(dumped_keys(replica).await, Err(CopyError::NoData)));
    assert!(completeness::check(&replica.disk, Purpose::Restart).is_ok());
    shard.stop().await;
}
