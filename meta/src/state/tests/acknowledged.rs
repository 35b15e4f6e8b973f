//! Tests of the record of the positions that primaries have acknowledged.

use super::builders::{Fixture, LEADER, shard};
use crate::state::{AcknowledgedPositions, Operation, State};
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use capstan_proto::level::Level;

#[test]
fn position_only_rises_and_displaces_no_request() {
    let mut cluster = Fixture::cluster();
    cluster.done(Operation::Raise { level: Level::ACKNOWLEDGED_POSITIONS, evidence: String::new() });
    let (version, epoch) = (cluster.state.version(), cluster.epoch(1));
    let only = |epoch, batch| {
        AcknowledgedPositions::from([(shard(1), Position { epoch, batch: BatchNumber(batch) })])
    };
    for reported in [only(epoch, 5), only(epoch, 9), only(epoch, 5), only(ShardEpoch(epoch.0 + 1), 20)] {
        let command = cluster.command(Some(LEADER), Operation::RecordAcknowledged(reported));
        cluster.apply(&command);
        assert_eq!(cluster.state.outcome_of(&command.request), None);
    }
    assert_eq!((cluster.state.acknowledged(), cluster.state.version()), (&only(epoch, 9), version));
    assert_eq!(State::decode(&cluster.state.encode().unwrap()).unwrap().acknowledged(), &only(epoch, 9));
}
