//! A broken link, a restart or a failover on either side copies nothing again.

use super::pair::{Pair, Side, Size};
use super::pushes::Pushes;
use super::{reply, run_all};
use crate::cluster::ClusterAdmin;
use crate::wired::Links;

/// The smallest backlog that a node accepts.
pub(super) const SMALL_BACKLOG: &str = "--repl-backlog-size=16384";

#[test]
#[ignore = "slow"]
fn standby_resumes_after_a_cut_and_after_failovers_on_either_side() {
    let size = Size { shards: 1, replicas: 1 };
    let mut pair = Pair::start(size, size, Links::Relayed, &[]);
    let pushes = Pushes::start(&pair, "lossless");
    pair.follow();

    pair.cut_until_links_end();
    pair.standby.wait_for_finding("standby-link-down");
    pushes.wait_for_more();
    pair.cuts.mend();
    pair.assert_resumes("cut");

    for (stage, side) in [("planned at the source", &pair.source), ("planned at the standby", &pair.standby)]
    {
        fail_over(side);
        pushes.wait_for_more();
        pair.assert_resumes(stage);
    }
    for (stage, port) in [
        ("crash of the source's replica", pair.source.shard(1).replicas[0]),
        ("crash of the standby's replica", pair.standby.shard(1).replicas[0]),
        ("crash of the standby's primary", pair.standby.shard(1).primary),
    ] {
        pair.crash(port);
        pushes.wait_for_more();
        pair.assert_resumes(stage);
    }
    let ledger = pushes.finish();
    pair.assert_equal("lossless faults");
    ledger.assert_complete(&pair.standby);

    // Rule `send-below-watermark`: the standby has no write that the source's new primary lacks.
    let pushes = Pushes::start(&pair, "lossy");
    pair.crash(pair.source.shard(1).primary);
    let ledger = pushes.finish();
    pair.assert_resumes("crash of the source's primary");
    pair.assert_equal("crash of the source's primary");
    ledger.assert_consistent(&pair.standby);
    pair.standby.retry("verify");

    let pushes = Pushes::start(&pair, "switchover");
    pair.switch_over();
    let ledger = pushes.finish();
    pair.assert_resumes("switchover");
    pair.assert_equal("switchover");
    ledger.assert_complete(&pair.standby);
}

fn fail_over(side: &Side) {
    let before = side.shard(1);
    side.retry("failover 1");
    side.wait_for_another_primary(&before);
    side.wait_until_ready();
}

#[test]
#[ignore = "slow"]
fn wal_bridges_an_outage_beyond_the_backlog_and_restarts_without_replicas() {
    let size = Size::without_replicas(1);
    let mut pair = Pair::start(size, size, Links::Relayed, &[SMALL_BACKLOG]);
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    let pushes = Pushes::start(&pair, "lossless");
    pair.follow();

    pair.cut_until_links_end();
    run_all(source, (0..500).map(|number| format!("RPUSH missed {number:02000}")));
    // After a checkpoint, only the standby needs these segments of the WAL.
    pair.source.wait("a checkpoint begins", || reply(source, "BGREWRITEAOF").starts_with('+'));
    pair.source.wait_for_checkpoint(source);
    assert_eq!(reply(standby, "LLEN missed"), ":0");
    pair.cuts.mend();
    pair.assert_resumes("long outage");
    assert_eq!(reply(standby, "LLEN missed"), ":500");

    // Rule `bookmark-with-data`: the standby recovers its position together with its keys.
    pair.crash(standby);
    let ledger = pushes.finish();
    pair.assert_resumes("restart of the standby");
    ledger.assert_complete(&pair.standby);

    let pushes = Pushes::start(&pair, "lossy");
    pair.crash(source);
    let ledger = pushes.finish();
    pair.assert_resumes("restart of the source");
    pair.assert_equal("restart of the source");
    ledger.assert_consistent(&pair.standby);
}
