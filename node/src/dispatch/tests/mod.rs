//! Tests of the hot path without sockets: bytes in, replies out.

use super::*;
use crate::commands::table;
use capstan_node_engine::config::Config;
use capstan_node_engine::view::slot_pause::PauseUntil;
use capstan_node_store::{Access, Change, Effect};
use capstan_proto::env::UnixMs;
use capstan_proto::env::{Clock, Env};
use capstan_proto::ids::{AttemptId, ShardEpoch};
use capstan_proto::slot::Slot;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

mod conditions;
mod expiry;
mod freed;
mod gap;
mod open;
mod standby;
mod stopped;
mod vectors;
mod work;

/// A manually advanced clock. The fields are the time in nanoseconds, the number of reads, and the amount by
/// which each read advances the time.
#[derive(Default)]
struct ManualClock(AtomicU64, AtomicU64, AtomicU64);

impl Clock for ManualClock {
    fn boot(&self) -> BootInstant {
        self.1.fetch_add(1, Ordering::SeqCst);
        BootInstant(self.0.fetch_add(self.2.load(Ordering::Relaxed), Ordering::Relaxed))
    }

    fn wall(&self) -> UnixMs {
        UnixMs(self.0.load(Ordering::Relaxed) / 1_000_000)
    }
}

struct Bench {
    core: Arc<NodeCore>,
    clock: Arc<ManualClock>,
    session: Session,
    input: Input,
}

impl Bench {
    fn new() -> Self {
        let clock = Arc::new(ManualClock::default());
        let env = Env { clock: clock.clone(), ..Env::real() };
        let core = NodeCore::new(env, Config::default());
        Self {
            core,
            clock,
            session: Session { authenticated: true, ..Session::default() },
            input: Input::default(),
        }
    }

    /// Feeds `bytes` to the input buffer, in as many reads as its free space requires.
    fn arrive(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let room = self.input.free_space();
            let len = room.len().min(bytes.len());
            room[..len].copy_from_slice(&bytes[..len]);
            self.input.filled(len);
            bytes = &bytes[len..];
        }
    }

    fn run(&mut self) -> (String, NextStep, RunSummary) {
        let mut out = Reply::over(Vec::new(), self.session.resp);
        let mut ran = RunSummary::default();
        let step = Scratch::with(|scratch| {
            run(&self.core, &mut self.session, &mut self.input, &mut out, scratch, &mut ran)
        });
        (String::from_utf8_lossy(out.bytes()).into_owned(), step, ran)
    }

    fn say(&mut self, lines: &str) -> String {
        self.arrive(lines.as_bytes());
        let (replies, step, _) = self.run();
        assert!(matches!(step, NextStep::Drained | NextStep::Close), "{step:?}");
        replies
    }
}

#[test]
fn a_pipeline_of_many_chunks_is_answered_in_order() {
    let mut bench = Bench::new();
    let sets: String = (0..1000).map(|i| format!("SET key{i} {i}\n")).collect();
    assert_eq!(bench.say(&sets), "+OK\r\n".repeat(1000));
    let gets: String = (0..1000).map(|i| format!("GET key{i}\n")).collect();
    let want: String = (0..1000).map(|i| format!("${}\r\n{i}\r\n", i.to_string().len())).collect();
    assert_eq!(bench.say(&gets), want);
    assert_eq!(bench.core.engine.stats.processed.load(Ordering::Relaxed), 2000);
}

#[test]
fn long_pipeline_yields_every_millisecond_and_resumes() {
    const COMMANDS: usize = 6400;
    let mut bench = Bench::new();
    bench.clock.2.store(100_000, Ordering::Relaxed);
    bench.arrive(&b"INCR a\n".repeat(COMMANDS));
    let (mut replies, mut stretches) = (String::new(), 0);
    loop {
        let began = bench.clock.0.load(Ordering::Relaxed);
        let (some, step, _) = bench.run();
        replies += &some;
        // A chunk that starts within the millisecond may end after it.
        let took = Duration::from_nanos(bench.clock.0.load(Ordering::Relaxed) - began);
        assert!(took < 2 * TIME_SLICE, "{took:?} at a stretch");
        match step {
            NextStep::Yield => stretches += 1,
            step => break assert!(matches!(step, NextStep::Drained), "{step:?}"),
        }
    }
    assert!(stretches > 5, "{stretches}");
    assert_eq!(replies, (1..=COMMANDS).map(|n| format!(":{n}\r\n")).collect::<String>());
}

#[test]
fn a_command_in_two_reads_is_executed_when_it_is_complete() {
    let mut bench = Bench::new();
    assert_eq!(bench.say("PING\n*3\r\n$3\r\nSET\r\n$1\r\na\r\n$3\r\nb"), "+PONG\r\n");
    assert_eq!(bench.say("cd\r\nGET a\n"), "+OK\r\n$3\r\nbcd\r\n");
}

#[test]
fn only_commands_before_a_protocol_error_are_executed() {
    let mut bench = Bench::new();
    bench.arrive(b"SET a 1\n*x\r\nSET a 2\n");
    let (replies, step, _) = bench.run();
    assert_eq!(replies, "+OK\r\n-ERR Protocol error: invalid multibulk length\r\n");
    assert!(matches!(step, NextStep::Close));
    assert_eq!(bench.say("GET a\n"), "$1\r\n1\r\n");
}

#[test]
fn keyed_commands_are_refused_after_the_lease_expires() {
    let mut bench = Bench::new();
    bench.core.engine.serving.set_until(BootInstant(1000));
    assert_eq!(bench.say("SET a 1\n"), "+OK\r\n");
    bench.clock.0.store(1000, Ordering::Relaxed);
    // By rule `reply-under-lease`, the reply is CLUSTERDOWN and nothing is executed. PING needs no lease.
    bench.arrive(b"SET a 2\nGET a\nPING\nFLUSHALL\n");
    let (replies, _, ran) = bench.run();
    let down = "-CLUSTERDOWN The cluster is down\r\n";
    assert!(replies.starts_with(&format!("{down}{down}+PONG\r\n")), "{replies}");
    assert!(!ran.under_lease);
    bench.core.engine.serving.set_until(BootInstant(5000));
    assert!(bench.say("GET a\n").contains("$1\r\n1\r\n"));
}

#[test]
fn slot_not_owned_by_the_node_is_not_accessed() {
    let mut bench = Bench::new();
    assert_eq!(bench.say("SET foo 1\n"), "+OK\r\n");
    let foo = capstan_proto::slot::Slot::of_key(b"foo");
    bench.core.lanes().set_access(|slot| if slot == foo { Access::Unassigned } else { Access::Mine });
    // The view still assigns the slot to this node. While the view and the lanes disagree, the client gets an
    // error that it can retry.
    assert_eq!(bench.say("GET foo\n"), "-CLUSTERDOWN The cluster is down\r\n");
    assert_eq!(bench.say("SET bar 1\n"), "+OK\r\n");
}

#[test]
fn busy_lane_blocks_the_connection_but_not_its_worker_thread() {
    let mut bench = Bench::new();
    let core = bench.core.clone();
    let lane = core.lanes().of(capstan_proto::slot::Slot::of_key(b"foo"));
    let held = core.lanes().lock_long(lane);
    bench.arrive(b"PING\nSET foo 1\nPING\n");
    let (replies, step, _) = bench.run();
    assert_eq!(replies, "+PONG\r\n");
    assert!(matches!(step, NextStep::Busy(busy) if busy.lane == lane));
    drop(held);
    assert_eq!(bench.run().0, "+OK\r\n+PONG\r\n", "what was not executed is executed, once");
}

#[test]
fn a_pipeline_over_all_lanes_with_a_large_reply_stops_to_flush() {
    let mut bench = Bench::new();
    bench.arrive(format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$200000\r\n{}\r\n", "x".repeat(200_000)).as_bytes());
    assert_eq!(bench.run().0, "+OK\r\n");
    bench.arrive(b"GET a\nGET a\nGET a\n");
    let (first, step, _) = bench.run();
    assert!(matches!(step, NextStep::Flush) && first.len() < 2 * FLUSH_BYTES, "{}", first.len());
    assert!(matches!(bench.run().1, NextStep::Drained));
}

#[test]
fn cross_slot_commands_work_on_a_standalone_node() {
    let mut bench = Bench::new();
    assert_eq!(bench.say("SET a 1\nSET b 2\nSET c 3\nDEL a b c d\n"), "+OK\r\n+OK\r\n+OK\r\n:3\r\n");
}

#[test]
fn unknown_commands_and_wrong_arities_are_worded_as_in_redis() {
    let mut bench = Bench::new();
    assert_eq!(
        bench.say("nosuch a b\n"),
        "-ERR unknown command 'nosuch', with args beginning with: 'a' 'b' \r\n"
    );
    assert_eq!(bench.say("GET\n"), "-ERR wrong number of arguments for 'get' command\r\n");
}

#[test]
fn unauthenticated_client_gets_noauth() {
    let mut bench = Bench::new();
    let changes = bench.core.config().plan(&[(b"requirepass", b"secret")]).expect("allowed");
    bench.core.config().apply(changes);
    bench.session.authenticated = false;
    assert_eq!(bench.say("GET a\n"), "-NOAUTH Authentication required.\r\n");
}

/// Returns a standalone node whose log has a reader.
fn logged() -> Bench {
    let bench = Bench::new();
    bench.core.engine.log.open_epoch(ShardEpoch(1));
    bench.core.engine.log.set_wanted(capstan_node_engine::log::LogWanted::Yes);
    bench
}

fn batch_of(bench: &mut Bench, lines: &str) -> u64 {
    bench.arrive(lines.as_bytes());
    bench.run().2.batch
}

#[test]
fn write_replies_wait_for_their_batch_and_read_replies_do_not() {
    let mut bench = logged();
    assert_eq!(batch_of(&mut bench, "GET a\nPING\n"), 0);
    let first = batch_of(&mut bench, "SET a 1\nGET a\n");
    assert!(first > 0 && !bench.core.engine.log.is_sent(first));
    bench.core.engine.log.drain();
    assert!(bench.core.engine.log.is_sent(first));
    let second = batch_of(&mut bench, "MULTI\nINCR a\nSET b 1\nEXEC\n");
    assert!(second > first);
    assert_eq!(batch_of(&mut bench, "FLUSHALL\n"), second + 1, "a batch of its own");
    assert!(batch_of(&mut bench, "MULTI\nSET a 1\nFLUSHALL\nSET b 1\nEXEC\n") > second + 2);
    assert_eq!(bench.session.written.batch.0, bench.core.lanes().open_batch().open());
}

#[test]
fn a_read_that_finds_a_key_expired_waits_for_the_deletion_that_it_logged() {
    let mut bench = logged();
    assert_eq!(bench.say("SET a 1 PX 5\n"), "+OK\r\n");
    bench.core.engine.log.drain();
    bench.clock.0.store(6_000_000, Ordering::Relaxed);
    let batch = batch_of(&mut bench, "GET a\n");
    assert!(batch > 0 && !bench.core.engine.log.is_sent(batch));
}

#[test]
fn paused_slot_blocks_the_connection_until_the_pause_ends() {
    let mut bench = Bench::new();
    assert_eq!(bench.say("SET foo 1\nMULTI\nINCR foo\n"), "+OK\r\n+OK\r\n+QUEUED\r\n");
    bench.core.engine.pauses.begin(
        BootInstant(0),
        std::time::Duration::from_nanos(1000),
        PauseUntil::HandedOver(AttemptId(1)),
    );
    bench.core.lanes().set_access(|_| Access::Paused);
    bench.arrive(b"EXEC\nFLUSHALL\nPING\n");
    let (replies, step, _) = bench.run();
    assert!(matches!(step, NextStep::Paused) && replies.is_empty(), "{step:?} {replies}");
    assert!(bench.session.multi.is_some(), "the transaction waits as a whole");
    bench.core.engine.pauses.end(PauseUntil::HandedOver(AttemptId(1)));
    bench.core.lanes().set_access(|_| Access::Mine);
    assert_eq!(bench.run().0, "*1\r\n:2\r\n+OK\r\n+PONG\r\n", "what was held is executed, once");
}

#[test]
fn command_paused_past_the_limit_gets_tryagain_and_has_no_effect() {
    let mut bench = Bench::new();
    assert_eq!(bench.say("SET foo 1\n"), "+OK\r\n");
    bench.core.engine.pauses.begin(
        BootInstant(0),
        std::time::Duration::from_nanos(1000),
        PauseUntil::HandedOver(AttemptId(1)),
    );
    bench.core.lanes().set_access(|_| Access::Paused);
    bench.clock.0.store(1000, Ordering::Relaxed);
    let again = "-TRYAGAIN Multiple keys request during rehashing of slot\r\n";
    assert_eq!(bench.say("SET foo 2\nGET foo\nFLUSHALL\n"), again.repeat(3));
    // The attempt has ended (rule `commit-ends-attempt`), but the lease is not back yet: clients keep
    // waiting, up to the limit.
    bench.core.lanes().set_access(|_| Access::Mine);
    bench.core.engine.serving.set_until(BootInstant(0));
    bench.core.engine.pauses.begin(
        BootInstant(1000),
        std::time::Duration::from_nanos(1000),
        PauseUntil::HandedOver(AttemptId(1)),
    );
    bench.arrive(b"GET foo\n");
    assert!(matches!(bench.run().1, NextStep::Paused));
    // The first lease of a new epoch never arrives.
    bench.core.engine.pauses.begin(BootInstant(1000), std::time::Duration::ZERO, PauseUntil::FirstLease);
    assert_eq!(bench.run().0, "-CLUSTERDOWN The cluster is down\r\n");
    bench.core.engine.serving.set_until(BootInstant(u64::MAX));
    bench.core.engine.pauses.end(PauseUntil::FirstLease);
    assert_eq!(bench.say("GET foo\n"), "$1\r\n1\r\n");
}

#[test]
fn writes_are_refused_while_too_few_replicas_are_there_and_reads_are_not() {
    let mut bench = logged();
    let required = |replicas| capstan_node_engine::log::MinReplicas {
        replicas,
        lag_max: std::time::Duration::from_secs(10),
    };
    bench.core.engine.log.set_required(required(1));
    let refused = "-NOREPLICAS Not enough good replicas to write.\r\n";
    assert_eq!(bench.say("SET a 1\nGET a\n"), format!("{refused}$-1\r\n"));
    bench.core.engine.log.set_required(required(0));
    assert_eq!(bench.say("SET a 1\n"), "+OK\r\n");
}

#[test]
fn a_transaction_that_writes_is_refused_while_too_few_replicas_are_there() {
    let mut bench = logged();
    assert_eq!(bench.say("WATCH a\nMULTI\nSET a 1\n"), "+OK\r\n+OK\r\n+QUEUED\r\n");
    bench.core.engine.log.set_required(capstan_node_engine::log::MinReplicas {
        replicas: 1,
        lag_max: std::time::Duration::from_secs(10),
    });
    let refused = "-EXECABORT Transaction discarded because of: \
                   NOREPLICAS Not enough good replicas to write.\r\n";
    assert_eq!(bench.say("EXEC\nGET a\n"), format!("{refused}$-1\r\n"));
    assert!(bench.session.multi.is_none() && bench.session.watched.keys().is_empty());
    assert_eq!(bench.say("MULTI\nGET a\nEXEC\n"), "+OK\r\n+QUEUED\r\n*1\r\n$-1\r\n");
}

#[test]
fn queued_and_refused_commands_do_not_count_as_calls() {
    let mut bench = Bench::new();
    bench.say("MULTI\nINCR a\nLPUSH a 1\nEXEC\nMULTI\nINCR a\nDISCARD\nGET\nnosuch\nGET a\nLPUSH a 1\n");
    let counted = |name: &str| {
        let stats = bench.core.engine.stats.command(table().command(name.as_bytes()).expect(name).id);
        [&stats.calls, &stats.rejected, &stats.failed].map(|counter| counter.load(Ordering::Relaxed))
    };
    assert_eq!((counted("incr"), counted("lpush")), ([1, 0, 0], [2, 0, 2]));
    assert_eq!((counted("get"), counted("exec"), counted("multi")), ([1, 1, 0], [1, 0, 0], [2, 0, 0]));
    assert_eq!(bench.core.engine.stats.calls(), 8);
}

#[test]
fn config_set_takes_a_percentage_of_the_current_memory_limit() {
    let mut bench = Bench::new();
    let stale_limit = 1000;
    bench.core.config().set_available_memory(stale_limit);
    assert_eq!(bench.say("CONFIG SET maxmemory 50%\n"), "+OK\r\n");
    assert!(bench.core.config().size(capstan_node_engine::config::Key::Maxmemory) > stale_limit);
}

#[test]
fn replies_allowed_without_a_lease_do_not_depend_on_it() {
    let mut bench = Bench::new();
    bench.core.engine.serving.set_until(BootInstant(1000));
    bench.clock.0.store(1000, Ordering::Relaxed);
    bench.arrive(b"INFO\nDBSIZE\n");
    let (replies, _, ran) = bench.run();
    assert!(replies.contains("redis_version") && replies.ends_with(":0\r\n"), "{replies}");
    assert!(!ran.under_lease, "its replies leave although no lease is held");
}

#[test]
fn reply_of_info_does_not_depend_on_a_lease_that_is_about_to_expire() {
    let mut bench = Bench::new();
    bench.core.engine.serving.set_until(BootInstant(1000));
    for (command, depends_on_lease) in [("INFO", false), ("CONFIG RESETSTAT", false), ("DBSIZE", true)] {
        bench.arrive(format!("{command}\n").as_bytes());
        assert_eq!(bench.run().2.under_lease, depends_on_lease, "{command}");
    }
}

#[test]
fn long_command_checks_the_lease_after_it_gets_its_lane() {
    let mut bench = Bench::new();
    bench.core.engine.serving.set_until(BootInstant(1000));
    bench.say("RPUSH list a\n");
    bench.arrive(b"SORT list STORE list2\n");
    let NextStep::Long(call) = bench.run().1 else { panic!("SORT is long") };
    let held = bench.core.lanes().lock_all();
    let asked = bench.clock.1.load(Ordering::SeqCst);
    let (core, mut session) = (bench.core.clone(), std::mem::take(&mut bench.session));
    let running = std::thread::spawn(move || {
        let mut out = Reply::over(Vec::new(), session.resp);
        let ran = call.run(&core, &mut session, &mut out).expect("no slot is held");
        (String::from_utf8_lossy(out.bytes()).into_owned(), ran.under_lease)
    });
    while bench.clock.1.load(Ordering::SeqCst) == asked {
        std::thread::yield_now();
    }
    // The lease expires while the command waits (rule `check-under-lane-lock`).
    bench.clock.0.store(1000, Ordering::Relaxed);
    drop(held);
    assert_eq!(running.join().expect("no panic"), ("-CLUSTERDOWN The cluster is down\r\n".into(), false));
}

/// Runs a command that empties the node, and returns its reply.
fn emptied(bench: &mut Bench, command: &str) -> String {
    bench.arrive(format!("{command}\n").as_bytes());
    match bench.run() {
        (_, NextStep::Long(call), _) => {
            let mut out = Reply::over(Vec::new(), bench.session.resp);
            call.run(&bench.core, &mut bench.session, &mut out).expect("no slot is held");
            String::from_utf8_lossy(out.bytes()).into_owned()
        }
        (replies, ..) => replies,
    }
}

#[test]
fn replica_refuses_flush_commands_with_readonly() {
    let mut bench = Bench::new();
    bench.core.lanes().set_access(|_| Access::Replica);
    bench.core.engine.serving.set_until(BootInstant(0));
    let refused = "-READONLY You can't write against a read only replica.\r\n";
    for command in ["FLUSHALL", "FLUSHDB"] {
        assert_eq!(emptied(&mut bench, command), refused, "{command}");
    }
}

#[test]
fn a_node_without_a_shard_can_be_emptied_so_that_it_can_join_one() {
    let flags = [("meta".to_owned(), "127.0.0.1:1".to_owned())];
    let config = capstan_node_engine::config::load::load(None, |_| None, flags).expect("good settings");
    let mut bench = Bench { core: NodeCore::new(Env::real(), config), ..Bench::new() };
    let (slot, change) = (Slot::of_key(b"a"), Change::set(b"left", None));
    let lane = bench.core.lanes().of(slot);
    bench.core.lanes().lock(lane).apply(&Effect { slot, db: 0, key: b"a", change });
    assert_eq!(emptied(&mut bench, "FLUSHALL"), "+OK\r\n");
    assert_eq!(bench.core.lanes().by_database()[0].keys, 0);
}
