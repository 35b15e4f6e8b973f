//! Tests of commands on a cluster that is a standby, is fenced, or is being demoted.

use super::*;
use capstan_node_engine::view::samples::{paired, pairing, seen_by};
use capstan_proto::pairing::{PairRole, Pairing};
use capstan_proto::slot::SlotRange;

const READ_ONLY: &str = "-READONLY You can't write against a read only replica.\r\n";

impl Bench {
    /// Makes this node 1, which leads the shard of `{bar}`, or its replica 4.
    fn pair(&self, node: u8, pairing: Pairing) {
        let (engine, view) = (&self.core.engine, seen_by(node, paired(pairing)));
        engine.lanes.set_access(|slot| view.access(slot));
        engine.install(view);
    }

    /// Sends `lines`, whose first command must wait.
    fn say_and_wait(&mut self, lines: &str) {
        self.arrive(lines.as_bytes());
        let (replies, step, _) = self.run();
        assert!(matches!(step, NextStep::Paused) && replies.is_empty(), "{lines}: {step:?} {replies}");
    }
}

/// Returns a primary in `role`, on which `bar` is 1.
fn primary(role: PairRole) -> Bench {
    let mut bench = Bench::new();
    assert_eq!(bench.say("SET bar 1\n"), "+OK\r\n");
    bench.pair(1, pairing(role));
    bench
}

#[test]
fn standby_and_fenced_primaries_serve_reads_and_refuse_writes() {
    for role in [PairRole::Standby, PairRole::Fenced] {
        let mut bench = primary(role);
        for write in [
            "SET bar 2",
            "DEL bar",
            "GETEX bar EX 1",
            "BLPOP {bar}list 0",
            "XREADGROUP GROUP g c STREAMS {bar}stream >",
            "RESTORE {bar}new 0 x",
            "FLUSHALL",
            "FLUSHDB",
            "SWAPDB 0 1",
            "FUNCTION FLUSH",
        ] {
            assert_eq!(bench.say(&format!("{write}\n")), READ_ONLY, "{write}");
        }
        assert_eq!(bench.say("GET bar\nDBSIZE\nWATCH bar\n"), "$1\r\n1\r\n:1\r\n+OK\r\n");
        assert_eq!(bench.say("RANDOMKEY\n"), "$3\r\nbar\r\n");
        assert_eq!(bench.say("MULTI\nGET bar\nEXEC\n"), "+OK\r\n+QUEUED\r\n*1\r\n$1\r\n1\r\n");
        assert_eq!(bench.say("SET foo 1\n"), "-MOVED 12182 10.0.0.1:7002\r\n");
    }
}

#[test]
fn write_is_refused_under_the_lane_lock_too() {
    let mut bench = Bench::new();
    assert_eq!(bench.say("MULTI\nSET bar 1\n"), "+OK\r\n+QUEUED\r\n");
    // The view does not know of the pairing, so only the lanes can refuse.
    bench.core.lanes().set_access(|_| Access::Following);
    assert_eq!(bench.say("EXEC\nSET bar 1\nMSET a 1 b 2\nFLUSHALL\n"), READ_ONLY.repeat(4));
    assert_eq!(bench.say("DBSIZE\n"), ":0\r\n");
}

#[test]
fn script_on_a_standby_reads_and_fails_at_its_first_write() {
    let mut bench = primary(PairRole::Standby);
    assert_eq!(bench.say("EVAL \"return redis.call('get', KEYS[1])\" 1 bar\n"), "$1\r\n1\r\n");
    for keys in ["1 bar", "0"] {
        let reply = bench.say(&format!("EVAL \"return redis.call('incr', 'bar')\" {keys}\n"));
        assert!(reply.starts_with("-READONLY"), "{reply}");
    }
    assert_eq!(bench.say("GET bar\n"), "$1\r\n1\r\n");
}

#[test]
fn standby_hides_an_expired_key_and_removes_it_only_after_its_activation() {
    let mut bench = Bench::new();
    assert_eq!(bench.say("SET bar 1 PX 5\n"), "+OK\r\n");
    bench.pair(1, pairing(PairRole::Standby));
    bench.clock.0.store(10_000_000, Ordering::Relaxed);
    let lanes = Arc::clone(bench.core.lanes());
    let keys_after_sweep = || {
        let mut lane = lanes.lock(lanes.of(Slot::of_key(b"bar")));
        lane.remove_expired(UnixMs(10), 100);
        lane.slot(Slot::of_key(b"bar")).len()
    };
    assert_eq!(bench.say("GET bar\n"), "$-1\r\n");
    assert_eq!(keys_after_sweep(), 1);
    bench.pair(1, pairing(PairRole::Active));
    assert_eq!(keys_after_sweep(), 0);
}

#[test]
fn uncopied_slot_answers_loading_on_primary_and_replica() {
    let slot = Slot::of_key(b"bar");
    for node in [1, 4] {
        let mut bench = primary(PairRole::Standby);
        bench.session.readonly = true;
        let uncopied = vec![SlotRange { first: slot, last: slot }];
        bench.pair(node, Pairing { uncopied, ..pairing(PairRole::Standby) });
        for read in ["GET bar", "DBSIZE", "SCAN 0", "KEYS *", "RANDOMKEY", "BGSAVE"] {
            let reply = bench.say(&format!("{read}\n"));
            assert!(reply.starts_with("-LOADING This standby"), "{read} on node {node}: {reply}");
        }
        assert_eq!(bench.say("GET b\nPING\n"), "$-1\r\n+PONG\r\n", "the slot of b is 3300");
    }
}

#[test]
fn only_the_four_rdb_commands_count_as_dumps() {
    let dumps = table().all().iter().filter(|command| command.spec.dumps_keys);
    let mut names = Vec::from_iter(dumps.map(|command| command.spec.full_name()));
    names.sort();
    assert_eq!(names, ["bgsave", "psync", "save", "sync"]);
}

#[test]
fn write_waits_for_a_switchover_and_then_runs_or_is_refused() {
    let script = "EVAL \"return redis.call('incr', KEYS[1])\" 1 bar\n";
    for write in ["INCR bar\n", script] {
        for (outcome, reply) in [(PairRole::Active, ":2\r\n"), (PairRole::Standby, "-READONLY")] {
            let mut bench = primary(PairRole::Demoting);
            assert_eq!(bench.say("GET bar\n"), "$1\r\n1\r\n");
            bench.say_and_wait(write);
            bench.pair(1, pairing(outcome));
            let replies = bench.run().0;
            assert!(replies.starts_with(reply), "{write} as {outcome:?}: {replies}");
        }
    }
}

#[test]
fn transaction_waits_for_a_switchover_as_a_whole() {
    let mut bench = primary(PairRole::Active);
    assert_eq!(bench.say("WATCH bar\nMULTI\nINCR bar\n"), "+OK\r\n+OK\r\n+QUEUED\r\n");
    bench.pair(1, pairing(PairRole::Demoting));
    bench.say_and_wait("EXEC\n");
    bench.pair(1, pairing(PairRole::Active));
    assert_eq!(bench.run().0, "*1\r\n:2\r\n");
}

#[test]
fn write_waits_no_longer_than_hold_limit_in_each_attempt() {
    let mut bench = primary(PairRole::Demoting);
    bench.clock.0.store(60_000_000_000, Ordering::Relaxed);
    bench.pair(1, pairing(PairRole::Demoting));
    assert!(bench.say("INCR bar\n").starts_with("-TRYAGAIN"));
    bench.pair(1, Pairing { attempt: 2, ..pairing(PairRole::Demoting) });
    bench.say_and_wait("INCR bar\n");
}
