//! What the meta group hears of this node's log on disk: whether it is read yet, whose it is, whether it takes writes, and how far
//! behind a replica may be and still take over at once.

use super::life::Life;
use crate::config::Key;
use bytes::Bytes;
use capstan_proto::ids::{NodeId, Position};
use capstan_proto::rpc::v1;
use capstan_proto::settings::FAILOVER_MAX_LOSS;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// So many bytes of a reason are told: what the meta group takes.
const TROUBLE_MAX: usize = 512;
/// A disk that was outrun wins no race for so long: two that stall by turns do not pass their shard to and fro.
const SUSPECT_FOR: Duration = Duration::from_secs(60);
/// Leases: the primary's, an election, and the next leader's grace period take fewer.
const ASTRAY_AFTER: u32 = 3;
/// About so many marks cover what may be lost.
const MARKS: u64 = 64;

/// Batches of one epoch, and how many bytes the log had taken up to each: positions count batches, the limit counts bytes. Pure.
#[derive(Debug, Default)]
pub(super) struct Marks(VecDeque<(Position, u64)>);

impl Marks {
    /// The log has come so far. The oldest batch behind which no more than `most` bytes lie, taking batches between two marks to be
    /// of one size.
    fn near(&mut self, now @ (last, bytes): (Position, u64), most: u64) -> u64 {
        let (marks, edge) = (&mut self.0, bytes.saturating_sub(most));
        marks.retain(|mark| mark.0.epoch == last.epoch && mark.0 <= last && mark.1 <= bytes);
        if marks.back().is_none_or(|mark| bytes - mark.1 > most / MARKS) {
            marks.push_back(now);
        }
        while marks.get(1).is_some_and(|mark| mark.1 <= edge) {
            marks.pop_front();
        }
        let Some(from) = marks.front().filter(|mark| mark.1 <= edge) else { return 0 };
        let to = marks.get(1).unwrap_or(&now);
        let share = (edge - from.1) as f64 / (to.1 - from.1).max(1) as f64;
        from.0.batch.0 + (share * (to.0.batch.0 - from.0.batch.0) as f64).ceil() as u64
    }
}

fn short(why: Option<&String>) -> String {
    let letters = why.into_iter().flat_map(|why| why.char_indices());
    letters
        .take_while(|(at, letter)| at + letter.len_utf8() <= TROUBLE_MAX)
        .map(|(_, letter)| letter)
        .collect()
}

/// To be asked before the position is: that of a node which is done with loading is the one that it has loaded.
pub(super) fn told(life: &Life) -> Option<v1::DiskLog> {
    let (core, journal) = (&life.core, life.core.engine.log.journal());
    if !core.services.disk.is_open() {
        let loading = v1::DiskLog {
            loading: true,
            trouble: short(core.services.disk.unreadable.get()),
            ..v1::DiskLog::default()
        };
        return (core.engine.config.number(Key::Appendonly) != 0).then_some(loading);
    }
    let grown = journal.is_on().then(|| core.engine.log.grown())?;
    let shard = core.engine.log_of().filter(|_| grown.0 != Position::default());
    let link = core.services.replication.link();
    let down = link.down_since.filter(|_| !link.up).map(|since| core.engine.now().since(since));
    let (outrun_by, outrun_at) = journal.outrun();
    Some(v1::DiskLog {
        stale: core.services.disk.recovered().is_some_and(|recovered| recovered.stale),
        basing: journal.gate() == 0,
        astray: down.is_some_and(|down| down > ASTRAY_AFTER * life.ttl()),
        loading: false,
        shard: shard.map(|shard| Bytes::copy_from_slice(&shard.0)).unwrap_or_default(),
        intact: core.services.disk.recovered().is_some_and(|recovered| recovered.complete),
        trouble: short(journal.sickness().as_ref()),
        near: life.marks.lock().near(grown, core.engine.topology().setting_number(FAILOVER_MAX_LOSS)),
        outrun_by: outrun_by.iter().map(|node| Bytes::copy_from_slice(&node.0)).collect(),
        was_outrun: outrun_at.is_some_and(|at| core.engine.now().since(at) < SUSPECT_FOR),
        disconnected: disconnected(life, grown.0),
    })
}

fn disconnected(life: &Life, last: Position) -> Vec<Bytes> {
    let (topology, followers) = (life.core.engine.topology(), life.core.engine.log.followers());
    let word = |node: &NodeId| {
        let of_node = followers.iter().filter(|follower| follower.who == *node);
        (*node, of_node.filter_map(|it| Some((it.heard?, it.acked.max(it.holds)))).max())
    };
    let replicas = topology.led_by(life.node).into_iter().flat_map(|shard| &shard.replicas).map(word);
    let found = life.disconnected.lock().look(replicas, last, (life.core.engine.now(), life.ttl()));
    found.iter().map(|node| Bytes::copy_from_slice(&node.0)).collect()
}

/// Has the end of loading told at once, and each change of the disk's health.
pub(super) async fn run(life: Arc<Life>) {
    let mut health = life.core.engine.log.journal().health();
    health.mark_changed();
    while health.changed().await.is_ok() {
        life.urge.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::{BatchNumber, ShardEpoch};

    #[test]
    fn a_replica_is_near_while_no_more_bytes_lie_behind_it_than_may_be_lost() {
        let at =
            |epoch, batch| (Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) }, 100 * batch);
        let mut marks = Marks::default();
        for batch in (1..5000).chain([9096, 9096]) {
            let near = marks.near(at(1, batch), 102_400);
            assert!(near.abs_diff(batch.saturating_sub(1024)) <= 1, "{near} at {batch}");
            assert!(marks.0.len() as u64 <= MARKS + 2);
        }
        assert_eq!(marks.near(at(2, 9097), 102_400), 0, "whoever has caught up with a new primary is near");
        assert_eq!(marks.near(at(2, 9099), 0), 9099);
    }
}
