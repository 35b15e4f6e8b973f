//! Tests of the outbox over real sockets: which replies wait, their order, and which are never sent.

use super::*;
use crate::config::Config;
use crate::engine::stats::Stats;
use crate::log::LogWanted;
use capstan_node_store::{Change, Effect};
use capstan_proto::env::{BootInstant, Clock, Env, UnixMs};
use capstan_proto::ids::ShardEpoch;
use capstan_proto::rules::Rules;
use capstan_proto::slot::Slot;
use std::future::poll_fn;
use std::sync::atomic::AtomicU64;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

/// A clock that advances only when the test sets it.
#[derive(Default)]
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn boot(&self) -> BootInstant {
        BootInstant(self.0.load(Relaxed))
    }

    fn wall(&self) -> UnixMs {
        UnixMs(0)
    }
}

const FIRST: Tenure = Tenure { epoch: ShardEpoch(1), number: 1 };

struct Fixture {
    core: Arc<Engine>,
    clock: Arc<ManualClock>,
    outbox: Arc<Outbox>,
    client: TcpStream,
}

impl Fixture {
    /// A primary of epoch 1 with a log and a lease until 1000, and one connection.
    async fn new(rules: Rules) -> Self {
        let clock = Arc::new(ManualClock::default());
        let core = Engine::new(
            Env { clock: clock.clone(), rules, ..Env::real() },
            Config::default(),
            Stats::new([]),
        );
        core.log.open_epoch(ShardEpoch(1));
        core.log.set_wanted(LogWanted::Yes);
        core.serving.set_lease(ShardEpoch(1), BootInstant(1000), BootInstant(0));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let (client, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let stream = Arc::new(accepted.expect("a connection").0);
        stream.writable().await.expect("a connection");
        Self { core, clock, outbox: Arc::new(Outbox::new(stream)), client: client.expect("a connection") }
    }

    /// Executes a write and queues its reply.
    fn write(&self, key: &[u8], reply: &[u8]) {
        let slot = Slot::of_key(key);
        let mut lane = self.core.lanes.lock(self.core.lanes.of(slot));
        lane.apply(&Effect { slot, db: 0, key, change: Change::DELETE });
        let batch = lane.release().batch;
        self.answer(reply, ReplyConditions { batch, under_lease: true, tenure: FIRST });
    }

    fn answer(&self, reply: &[u8], conditions: ReplyConditions) {
        self.outbox.put(&self.core, reply.to_vec(), conditions);
    }

    /// Performs one round of the batcher.
    fn drain(&self) {
        self.core.log.drain();
        self.core.releases.release(&self.core, self.core.log.sent());
    }

    fn trouble(&self) -> Option<OutboxError> {
        self.outbox.inner.lock().trouble
    }

    async fn reads(&mut self, want: &[u8]) {
        let mut got = vec![0; want.len()];
        self.client.read_exact(&mut got).await.expect("replies");
        assert_eq!(got.escape_ascii().to_string(), want.escape_ascii().to_string());
    }

    fn reads_nothing(&mut self) {
        let mut byte = [0];
        let read = self.client.try_read(&mut byte);
        assert!(read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock), "{read:?}");
    }
}

#[tokio::test]
async fn replies_wait_for_their_batch_and_keep_their_order() {
    let mut scene = Fixture::new(Rules::ALL).await;
    scene.write(b"a", b"1");
    scene.answer(b"2", ReplyConditions::default());
    scene.write(b"b", b"3");
    scene.reads_nothing();
    assert_eq!(scene.outbox.waiting(), 3);
    scene.drain();
    scene.reads(b"123").await;
    assert!(scene.outbox.waiting() == 0 && scene.core.releases.is_empty());
    // A reply whose batch was already sent does not wait.
    scene.answer(b"4", ReplyConditions { batch: 1, ..ReplyConditions::default() });
    scene.reads(b"4").await;
}

#[tokio::test]
async fn a_reply_whose_batch_is_sent_leaves_although_a_later_one_waits() {
    let mut scene = Fixture::new(Rules::ALL).await;
    scene.write(b"a", b"1");
    scene.core.log.drain();
    scene.write(b"b", b"2");
    scene.core.releases.release(&scene.core, scene.core.log.sent());
    scene.reads(b"1").await;
    scene.reads_nothing();
    assert_eq!(scene.outbox.waiting(), 1);
    scene.drain();
    scene.reads(b"2").await;
}

#[tokio::test]
async fn expired_lease_drops_the_reply_and_closes_the_connection() {
    for (rules, leaves) in [(Rules::ALL, false), (Rules::ALL.without(Rule::CheckBeforeReply), true)] {
        let mut scene = Fixture::new(rules).await;
        scene.write(b"a", b"1");
        scene.clock.0.store(1000, Relaxed);
        scene.drain();
        if leaves {
            scene.reads(b"1").await;
        } else {
            assert_eq!(scene.trouble(), Some(OutboxError::LeaseLost));
            let told = poll_fn(|context| scene.outbox.poll_error(context)).await;
            assert_eq!(told, OutboxError::LeaseLost);
            scene.reads_nothing();
        }
    }
}

#[tokio::test]
async fn replies_of_an_old_epoch_are_not_sent_under_a_new_lease() {
    let mut scene = Fixture::new(Rules::ALL).await;
    scene.write(b"a", b"1");
    // The node is promoted again before the batcher runs, so the outcome of the earlier write is unknown.
    scene.core.serving.set_epoch(ShardEpoch(3));
    scene.core.serving.set_until(BootInstant(u64::MAX - 1));
    scene.drain();
    assert_eq!(scene.trouble(), Some(OutboxError::LeaseLost));
    scene.reads_nothing();
}

#[tokio::test]
async fn replies_wait_through_a_short_gap_and_only_an_invalidation_passes_them() {
    let mut scene = Fixture::new(Rules::ALL).await;
    scene.core.serving.set_wait_max(std::time::Duration::from_nanos(1001));
    scene.outbox.set_resp(capstan_node_resp::Resp::Three);
    scene.write(b"a", b"1");
    scene.clock.0.store(2000, Relaxed);
    scene.drain();
    scene.answer(b"2", ReplyConditions::default());
    scene.outbox.write(&scene.core);
    assert_eq!(scene.trouble(), Some(OutboxError::AwaitsLease));
    scene.reads_nothing();
    scene.outbox.push_ahead(&scene.core, b">");
    scene.reads(b">").await;
    scene.core.serving.set_lease(ShardEpoch(1), BootInstant(3000), BootInstant(2000));
    scene.outbox.write(&scene.core);
    scene.reads(b"12").await;
    assert_eq!(scene.trouble(), None);
}

#[tokio::test]
async fn replies_are_not_sent_after_a_long_gap_even_in_the_same_epoch() {
    let mut scene = Fixture::new(Rules::ALL).await;
    scene.core.serving.set_wait_max(std::time::Duration::from_nanos(1000));
    scene.write(b"a", b"1");
    scene.clock.0.store(2000, Relaxed);
    scene.core.serving.set_lease(ShardEpoch(1), BootInstant(3000), BootInstant(2000));
    scene.drain();
    assert_eq!(scene.trouble(), Some(OutboxError::LeaseLost));
    scene.reads_nothing();
}

#[tokio::test]
async fn role_change_closes_waiting_connections_immediately() {
    let mut scene = Fixture::new(Rules::ALL).await;
    scene.write(b"a", b"1");
    scene.core.releases.sweep(&scene.core);
    assert_eq!(scene.trouble(), None, "the lease holds");
    scene.core.serving.set_epoch(ShardEpoch(0));
    scene.core.releases.sweep(&scene.core);
    assert_eq!(scene.trouble(), Some(OutboxError::LeaseLost));
    scene.reads_nothing();
}

#[tokio::test]
async fn write_replies_wait_while_the_primary_is_isolated() {
    const MS: u64 = 1_000_000;
    for (rules, waits) in [(Rules::ALL, true), (Rules::ALL.without(Rule::SilenceHoldsReplies), false)] {
        let mut scene = Fixture::new(rules).await;
        scene.core.serving.set_until(BootInstant(1000 * MS));
        scene.write(b"a", b"1");
        scene.drain();
        scene.reads(b"1").await;
        // No replica has acknowledged the batch, and no lease was granted since. The process may have been
        // paused meanwhile.
        scene.clock.0.store(300 * MS, Relaxed);
        scene.write(b"b", b"2");
        scene.answer(b"3", ReplyConditions::default());
        scene.drain();
        if !waits {
            scene.reads(b"23").await;
            continue;
        }
        scene.reads_nothing();
        scene.core.log.record_grant(BootInstant(200 * MS));
        scene.drain();
        scene.reads(b"23").await;
        // The primary stays isolated until the lease expires.
        scene.clock.0.store(999 * MS, Relaxed);
        scene.write(b"c", b"4");
        scene.drain();
        scene.core.releases.sweep(&scene.core);
        assert_eq!((scene.trouble(), scene.outbox.waiting()), (None, 1));
        scene.clock.0.store(1000 * MS, Relaxed);
        scene.core.releases.sweep(&scene.core);
        assert_eq!(scene.trouble(), Some(OutboxError::LeaseLost));
        assert!(scene.core.releases.is_empty(), "its socket can be closed");
        scene.reads_nothing();
    }
}

#[tokio::test]
async fn connection_finishes_a_reply_that_filled_the_socket() {
    let scene = Fixture::new(Rules::ALL).await;
    let big: Vec<u8> = (0..20 << 20).map(|i: u32| (i / 7) as u8).collect();
    scene.write(b"a", &big);
    scene.write(b"b", b"end");
    scene.drain();
    assert_eq!(scene.trouble(), Some(OutboxError::Blocked));
    let Fixture { core, outbox, mut client, .. } = scene;
    let reader = tokio::spawn(async move {
        let mut got = vec![0; big.len() + 3];
        client.read_exact(&mut got).await.expect("replies");
        assert!(got[..big.len()] == big && got[big.len()..] == *b"end");
        client
    });
    while !outbox.write(&core) {
        outbox.stream.writable().await.expect("a reader");
    }
    drop(reader.await.expect("everything came"));
    assert_eq!(outbox.waiting(), 0);
}

#[tokio::test]
async fn connection_is_woken_when_the_buffer_drains() {
    let scene = Fixture::new(Rules::ALL).await;
    scene.write(b"a", &[b'x'; 100]);
    let waiting = tokio::spawn({
        let outbox = scene.outbox.clone();
        async move { poll_fn(|context| outbox.poll_at_most(10, context)).await }
    });
    tokio::task::yield_now().await;
    assert!(!waiting.is_finished());
    scene.drain();
    assert_eq!(waiting.await.expect("told"), None);
}

#[tokio::test]
async fn a_client_that_has_left_is_noticed_when_its_reply_leaves() {
    let scene = Fixture::new(Rules::ALL).await;
    socket2::SockRef::from(&*scene.outbox.stream).shutdown(std::net::Shutdown::Both).expect("connected");
    scene.write(b"a", b"1");
    scene.drain();
    assert!(matches!(scene.trouble(), Some(OutboxError::Failed(_))), "{:?}", scene.trouble());
}

#[tokio::test]
async fn other_threads_cannot_interleave_with_a_partly_written_reply() {
    let scene = Fixture::new(Rules::ALL).await;
    let big = vec![b'x'; 20 << 20];
    assert!(
        !scene.outbox.put(&scene.core, big.clone(), ReplyConditions::default()),
        "the socket does not take it all"
    );
    let Fixture { core, outbox, mut client, .. } = scene;
    std::thread::scope(|threads| {
        // Send both while the rest of the reply is blocked and while it is being written.
        threads.spawn(|| outbox.put(&core, b"+message\r\n".to_vec(), ReplyConditions::default()));
    });
    let reader = tokio::spawn(async move {
        let mut got = vec![0; big.len() + 10];
        client.read_exact(&mut got).await.expect("replies");
        assert!(got.starts_with(&big) && got.ends_with(b"x+message\r\n"));
    });
    while !outbox.write(&core) {
        outbox.stream.writable().await.expect("a reader");
    }
    reader.await.expect("everything came");
}

#[tokio::test]
async fn gathered_replies_leave_together_when_the_worker_parks_or_when_many_wait() {
    let mut scene = Fixture::new(Rules::ALL).await;
    flush::gather_on_this_thread();
    assert!(flush::gathers(10, 0) && !flush::gathers(100_000, 0));
    assert!(flush::gathers(10, 10_000) && !flush::gathers(10, 100_000));
    let conditions = ReplyConditions { batch: 0, under_lease: true, tenure: FIRST };
    let outboxes: Vec<_> = (0..2 + flush::GATHERED_OUTBOXES_MAX)
        .map(|_| Arc::new(Outbox::new(scene.outbox.stream.clone())))
        .collect();
    let waiting = || outboxes.iter().map(|outbox| outbox.waiting()).sum::<usize>();
    for outbox in &outboxes[..2] {
        assert!(outbox.put(&scene.core, b"+1\r\n".to_vec(), conditions));
    }
    assert_eq!(waiting(), 8);
    flush::flush_gathered();
    scene.reads(b"+1\r\n+1\r\n").await;
    for outbox in &outboxes[2..] {
        assert!(outbox.put(&scene.core, b"+2\r\n".to_vec(), conditions));
    }
    assert_eq!(waiting(), 0, "they do not wait for ever");
    scene.reads(&b"+2\r\n".repeat(flush::GATHERED_OUTBOXES_MAX)).await;
}

#[tokio::test]
async fn gathered_replies_do_not_leave_after_the_lease() {
    let scene = Fixture::new(Rules::ALL).await;
    flush::gather_on_this_thread();
    scene.answer(b"+1\r\n", ReplyConditions { batch: 0, under_lease: true, tenure: FIRST });
    scene.clock.0.store(1000, Relaxed);
    flush::flush_gathered();
    assert_eq!((scene.trouble(), scene.outbox.waiting()), (Some(OutboxError::LeaseLost), 0));
}

#[tokio::test]
async fn replies_are_sent_when_batch_numbers_restart_lower_after_failover() {
    let mut scene = Fixture::new(Rules::ALL).await;
    let is_new = scene.outbox.inner.lock().add(
        b"1".to_vec(),
        ReplyConditions { batch: 100, ..ReplyConditions::default() },
        100,
    );
    assert!(is_new, "it waits");
    scene.outbox.release(&scene.core, 100);
    scene.reads(b"1").await;
    // The new primary never received the last batches, so it reuses their numbers.
    scene.write(b"a", b"2");
    scene.reads_nothing();
    scene.drain();
    scene.reads(b"2").await;
}

#[tokio::test]
async fn late_reply_of_a_sent_batch_is_released_when_isolation_ends() {
    const MS: u64 = 1_000_000;
    let mut scene = Fixture::new(Rules::ALL).await;
    scene.core.serving.set_until(BootInstant(1000 * MS));
    scene.write(b"a", b"1");
    scene.drain();
    scene.reads(b"1").await;
    // The primary has been isolated since.
    scene.clock.0.store(300 * MS, Relaxed);
    scene.write(b"b", b"2");
    scene.drain();
    scene.answer(b"3", ReplyConditions { batch: 1, under_lease: true, tenure: FIRST });
    scene.reads_nothing();
    scene.core.log.record_grant(BootInstant(200 * MS));
    scene.drain();
    scene.reads(b"23").await;
}

#[tokio::test]
async fn a_push_from_a_thread_that_never_parks_is_written() {
    let mut scene = Fixture::new(Rules::ALL).await;
    let (core, outbox) = (scene.core.clone(), scene.outbox.clone());
    let pushing = tokio::task::spawn_blocking(move || {
        flush::gather_on_this_thread();
        outbox.push(&core, b">1\r\n:7\r\n")
    });
    assert!(pushing.await.expect("no panic"));
    let mut bytes = [0; 8];
    let reading =
        tokio::time::timeout(std::time::Duration::from_secs(60), scene.client.read_exact(&mut bytes));
    reading.await.expect("it arrives").expect("the socket is open");
    assert_eq!(&bytes, b"*1\r\n:7\r\n");
}

impl Fixture {
    /// Queues a bulk string whose bytes are shared.
    fn answer_shared(&self, value: &[u8], conditions: ReplyConditions) {
        let mut out = self.outbox.reply_writer(Vec::new(), capstan_node_resp::Resp::Three);
        out.bulk_or_share(value, || Some(value.to_vec()));
        self.outbox.end_turn(&self.core, out, conditions);
    }
}

#[tokio::test]
async fn shared_values_wait_for_earlier_writes_and_follow_an_urgent_push() {
    let mut scene = Fixture::new(Rules::ALL).await;
    scene.outbox.set_resp(capstan_node_resp::Resp::Three);
    scene.write(b"a", b"1");
    scene.answer_shared(b"first", ReplyConditions::default());
    scene.answer_shared(b"next", ReplyConditions::default());
    scene.outbox.push_ahead(&scene.core, b"push");
    scene.reads(b"push").await;
    scene.reads_nothing();
    assert_eq!(scene.outbox.waiting(), 22);
    scene.drain();
    scene.reads(b"1$5\r\nfirst\r\n$4\r\nnext\r\n").await;
    assert_eq!((scene.outbox.waiting(), scene.core.stats.bytes_out.load(Relaxed)), (0, 26));
}

#[tokio::test]
async fn shared_value_is_dropped_unsent_when_the_lease_is_lost() {
    let mut scene = Fixture::new(Rules::ALL).await;
    scene.core.serving.set_lease(ShardEpoch(2), BootInstant(1000), BootInstant(0));
    scene.answer_shared(b"stale", ReplyConditions { batch: 0, under_lease: true, tenure: FIRST });
    assert_eq!((scene.trouble(), scene.outbox.waiting()), (Some(OutboxError::LeaseLost), 0));
    scene.reads_nothing();
}

#[tokio::test]
async fn shared_value_resumes_where_a_full_socket_stopped_it() {
    let mut scene = Fixture::new(Rules::ALL).await;
    let value: Vec<u8> = (0..16_000_000_u32).map(|at| (at % 251) as u8).collect();
    scene.answer_shared(&value, ReplyConditions::default());
    assert_eq!(scene.trouble(), Some(OutboxError::Blocked));
    scene.answer_shared(b"last", ReplyConditions::default());
    let wanted = [b"$16000000\r\n", &value[..], b"\r\n$4\r\nlast\r\n"].concat();
    let mut received = vec![0; wanted.len()];
    let write = async {
        while !scene.outbox.write(&scene.core) {
            scene.outbox.stream.writable().await.expect("a connection");
        }
    };
    tokio::join!(scene.client.read_exact(&mut received), write).0.expect("replies");
    assert!(received == wanted && scene.outbox.waiting() == 0);
}
