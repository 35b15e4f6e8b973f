//! Tests of the frames that the backlog keeps for lagging readers.

use super::*;
use crate::log::tests::{primary, write};
use capstan_node_store::Lanes;
use std::convert::identity;
use std::time::Duration;

const VALUE_BYTES: usize = 10_000;
const REPLICA: Option<NodeId> = Some(NodeId([2; 20]));
const NO_LIMIT: Limit = Limit { hard: 0, soft: 0, soft_seconds: 0 };

/// Returns a log whose backlog is smaller than two of the frames that `append` writes.
fn small_log() -> (Arc<Lanes>, Arc<Log>) {
    let (lanes, log) = primary(4);
    log.set_budget(VALUE_BYTES * 3 / 2);
    (lanes, log)
}

fn append(lanes: &Lanes, log: &Log, frames: usize) {
    for _ in 0..frames {
        write(lanes, b"key", &[7; VALUE_BYTES]);
        log.drain();
    }
}

fn frames_kept(log: &Log) -> usize {
    log.backlog().1 / VALUE_BYTES
}

fn at(second: u64) -> BootInstant {
    BootInstant(0).after(Duration::from_secs(second))
}

#[test]
fn frames_stay_until_the_slowest_reader_has_them() {
    let (lanes, log) = small_log();
    let (slow, fast) = (log.hold(REPLICA, NO_LIMIT), log.hold(None, NO_LIMIT));
    append(&lanes, &log, 20);
    fast.advance(log.sent() - 3);
    assert_eq!((frames_kept(&log), log.held_bytes() / VALUE_BYTES), (20, 18));
    slow.advance(log.sent() - 8);
    assert_eq!(frames_kept(&log), 8);
    drop(slow);
    assert_eq!(frames_kept(&log), 3);
    drop(fast);
    assert_eq!((frames_kept(&log), log.held_bytes()), (1, 0));
}

#[test]
fn reader_at_the_hard_limit_loses_its_frames_at_once_and_others_keep_theirs() {
    let (lanes, log) = small_log();
    let limit = Limit { hard: 10 * VALUE_BYTES as u64, ..NO_LIMIT };
    let (_slow, fast) = (log.hold(REPLICA, limit), log.hold(None, limit));
    append(&lanes, &log, 9);
    fast.advance(log.sent() - 2);
    assert_eq!(frames_kept(&log), 9);
    append(&lanes, &log, 1);
    assert_eq!(frames_kept(&log), 3);
}

#[test]
fn limit_below_the_size_of_the_backlog_has_no_effect() {
    let (lanes, log) = primary(4);
    let limit = Limit { hard: 1, soft: 1, soft_seconds: 0 };
    let _hold = log.hold(REPLICA, limit);
    append(&lanes, &log, 5);
    log.review_holds(limit, identity, at(1));
    assert_eq!(frames_kept(&log), 5);
}

#[test]
fn soft_limit_counts_uninterrupted_time_above_it_without_the_nodes_own_delays() {
    let (lanes, log) = small_log();
    let limit = Limit { hard: 0, soft: 5 * VALUE_BYTES as u64, soft_seconds: 10 };
    let hold = log.hold(REPLICA, NO_LIMIT);
    append(&lanes, &log, 6);
    log.review_holds(limit, identity, at(1));
    hold.advance(log.sent() - 4);
    log.review_holds(limit, identity, at(20));
    append(&lanes, &log, 2);
    log.review_holds(limit, identity, at(21));
    let after_suspension = |since: BootInstant| since.after(Duration::from_secs(100));
    log.review_holds(limit, after_suspension, at(131));
    assert_eq!(frames_kept(&log), 6);
    log.review_holds(limit, after_suspension, at(132));
    assert_eq!(frames_kept(&log), 1);
}

#[test]
fn claim_of_a_silent_replica_lasts_until_it_expires_or_the_replica_returns() {
    let (lanes, log) = small_log();
    log.hold(REPLICA, NO_LIMIT).keep_until(at(60));
    append(&lanes, &log, 5);
    log.review_holds(NO_LIMIT, identity, at(59));
    let returned = log.hold(REPLICA, NO_LIMIT);
    returned.advance(log.sent() - 4);
    assert_eq!(frames_kept(&log), 4);
    returned.keep_until(at(120));
    log.review_holds(NO_LIMIT, identity, at(120));
    assert_eq!(frames_kept(&log), 1);
}

#[test]
fn primary_that_steps_down_keeps_nothing_for_its_readers() {
    let (lanes, log) = small_log();
    log.hold(REPLICA, NO_LIMIT).keep_until(at(60));
    append(&lanes, &log, 5);
    log.step_down();
    assert_eq!(frames_kept(&log), 1);
}
