//! The standby of the operator's cluster: waits for what it claims, and follows its advice after a loss.

use super::checks;
use super::cluster::Cluster;
use crate::model::Model;
use capstan_proto::env::{Clock, RealClock};
use capstan_tests::ports::local;
use capstan_tests::wait::{LIMIT, try_until};
use std::io;

/// Makes `standby` follow `source`, whatever that discards.
pub(super) fn follow(standby: &Cluster, source: &Cluster) {
    standby.insist(&format!("standby follow {} --yes", local(source.shards()[0].primary)));
}

/// Gives up the standby's data if it has stopped, because the source has lost some.
pub(super) fn accept_any_loss(standby: &Cluster, source: &Cluster) {
    if standby.error("standby-stopped").is_some() {
        follow(standby, source);
    }
}

/// Waits until the standby claims to have all writes so far, and asserts that its primaries have them at once.
pub(super) fn assert_catches_up(standby: &Cluster, source: &Cluster, model: &Model) {
    let now_ms = RealClock.wall().0;
    let attempt = || {
        accept_any_loss(standby, source);
        let status = standby.try_json("standby").map_err(io::Error::other)?;
        let is_complete = status["complete_before_ms"].as_u64().is_some_and(|before_ms| before_ms > now_ms);
        if is_complete { Ok(()) } else { Err(io::Error::other(status.to_string())) }
    };
    try_until(LIMIT, "the standby does not catch up", attempt).expect("the standby follows");
    checks::assert_primaries_have(standby, model, "the standby has reported all writes");
}
