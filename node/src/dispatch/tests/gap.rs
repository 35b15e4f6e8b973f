//! Tests of commands that arrive during a gap in the lease.

use super::*;
use capstan_proto::ids::ShardEpoch;
use std::time::Duration;

/// Returns a node whose lease has ended at time 1000, and whose clients wait until time 1500.
fn in_gap() -> Bench {
    let bench = Bench::new();
    bench.core.engine.serving.set_wait_max(Duration::from_nanos(500));
    bench.core.engine.serving.set_lease(ShardEpoch(1), BootInstant(1000), BootInstant(0));
    bench.clock.0.store(1000, Ordering::Relaxed);
    bench
}

#[test]
fn a_command_waits_through_a_gap_and_runs_when_the_lease_returns() {
    let mut bench = in_gap();
    bench.arrive(b"PING\nINCR a\nPING\n");
    let (replies, step, ran) = bench.run();
    assert!(replies == "+PONG\r\n" && matches!(step, NextStep::Paused) && !ran.under_lease, "{replies}");
    bench.core.engine.serving.set_lease(ShardEpoch(1), BootInstant(2000), BootInstant(1000));
    assert_eq!(bench.run().0, ":1\r\n+PONG\r\n");
}

#[test]
fn a_command_fails_when_the_gap_has_lasted_too_long() {
    let mut bench = in_gap();
    bench.arrive(b"INCR a\n");
    assert!(matches!(bench.run().1, NextStep::Paused));
    bench.clock.0.store(1500, Ordering::Relaxed);
    assert_eq!(bench.run().0, "-CLUSTERDOWN The cluster is down\r\n");
}

#[test]
fn script_without_keys_waits_through_a_gap_and_fails_after_a_long_one() {
    const SCRIPT: &str = "EVAL \"return redis.call('INCR', 'a')\" 0\n";
    for (commands, queued, done) in [
        (SCRIPT.to_owned(), "", ":1\r\n"),
        (format!("MULTI\n{SCRIPT}EXEC\n"), "+OK\r\n+QUEUED\r\n", "*1\r\n:1\r\n"),
    ] {
        let [mut renewed, mut lost] = [in_gap(), in_gap()];
        for bench in [&mut renewed, &mut lost] {
            bench.arrive(commands.as_bytes());
            let (replies, step, _) = bench.run();
            assert!(replies == queued && matches!(step, NextStep::Paused), "{replies} {step:?}");
        }
        renewed.core.engine.serving.set_lease(ShardEpoch(1), BootInstant(2000), BootInstant(1000));
        assert_eq!(renewed.run().0, done);
        lost.clock.0.store(1500, Ordering::Relaxed);
        assert_eq!(lost.run().0, "-CLUSTERDOWN The cluster is down\r\n");
    }
}
