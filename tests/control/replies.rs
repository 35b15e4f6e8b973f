//! Tests rule `reply-under-lease`: the lease is checked again before replies are sent.
//!
//! Either a clock that jumps between the two checks simulates a process pause between execution and reply, or
//! a transaction outlasts the lease under which it began.

use super::harness::{Metas, Node, until};
use super::leases::{dir, primary_under};
use capstan_node::config::load;
use capstan_node::connection::accept;
use capstan_node::core::NodeCore;
use capstan_node::store::Access;
use capstan_proto::env::{BootInstant, Clock, Env, RealClock, UnixMs};
use capstan_proto::rules::{Rule, Rules};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const START: u64 = 1_000_000_000;
const LEASE_END: BootInstant = BootInstant(2 * START);

/// A clock that stands still. Once armed, it jumps past the end of the lease after the next read.
#[derive(Default)]
struct JumpingClock {
    now: AtomicU64,
    armed: AtomicBool,
}

impl Clock for JumpingClock {
    fn boot(&self) -> BootInstant {
        let seen = self.now.load(Ordering::SeqCst).max(START);
        if self.armed.load(Ordering::SeqCst) {
            self.now.store(LEASE_END.0, Ordering::SeqCst);
        }
        BootInstant(seen)
    }

    fn wall(&self) -> UnixMs {
        RealClock.wall()
    }
}

async fn node(rules: Rules) -> (Arc<NodeCore>, Arc<JumpingClock>, TcpStream) {
    let clock = Arc::new(JumpingClock::default());
    let env = Env { clock: Arc::clone(&clock) as Arc<dyn Clock>, rules, ..Env::real() };
    let flags = [("meta".to_owned(), "127.0.0.1:1".to_owned())];
    let core = NodeCore::new(env, load::load(None, |_| None, flags).expect("good settings"));
    core.engine.lanes.set_access(|_| Access::Mine);
    core.engine.serving.set_until(LEASE_END);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(accept::clients(Arc::clone(&core), listener));
    (core, clock, TcpStream::connect(address).await.expect("it listens"))
}

/// Reads until the bytes end like this; without any, until the connection ends.
pub(crate) async fn all_that_comes(client: &mut TcpStream, end: &[u8]) -> Vec<u8> {
    let mut got = Vec::new();
    let reading = async {
        let mut part = [0; 4096];
        while !got.ends_with(end) || end.is_empty() {
            match client.read(&mut part).await {
                Ok(0) | Err(_) => return,
                Ok(read) => got.extend_from_slice(&part[..read]),
            }
        }
    };
    assert!(tokio::time::timeout(Duration::from_secs(60), reading).await.is_ok(), "nothing more, no end");
    got
}

#[tokio::test]
async fn write_paused_past_the_lease_gets_no_reply_and_is_disconnected() {
    let (core, clock, mut client) = node(Rules::ALL).await;
    client.write_all(b"SET before 1\r\n").await.expect("connected");
    assert_eq!(all_that_comes(&mut client, b"\r\n").await, b"+OK\r\n");
    clock.armed.store(true, Ordering::SeqCst);
    client.write_all(b"SET during 1\r\n").await.expect("connected");
    assert_eq!(
        all_that_comes(&mut client, b"").await,
        b"",
        "neither a reply nor an error: the outcome is unknown"
    );
    assert!(core.engine.stats.processed.load(Ordering::SeqCst) >= 2, "it did execute");
}

#[tokio::test]
async fn without_reply_under_lease_the_same_write_is_answered_after_the_lease() {
    let (_core, clock, mut client) = node(Rules::ALL.without(Rule::CheckBeforeReply)).await;
    client.write_all(b"SET before 1\r\n").await.expect("connected");
    assert_eq!(all_that_comes(&mut client, b"\r\n").await, b"+OK\r\n");
    clock.armed.store(true, Ordering::SeqCst);
    client.write_all(b"SET during 1\r\n").await.expect("connected");
    assert_eq!(all_that_comes(&mut client, b"\r\n").await, b"+OK\r\n");
}

#[tokio::test]
async fn defect_no_lease_check_acknowledges_a_write_without_a_lease() {
    let rules = Rules::with_break("no-lease-check").expect("a known defect");
    let (core, _clock, mut client) = node(rules).await;
    core.engine.serving.set_until(BootInstant(0));
    client.write_all(b"SET key 1\r\n").await.expect("connected");
    assert_eq!(all_that_comes(&mut client, b"\r\n").await, b"+OK\r\n");
}

#[tokio::test]
async fn after_the_lease_nothing_is_executed_and_clients_are_told_so() {
    let (core, _clock, mut client) = node(Rules::ALL).await;
    core.engine.serving.set_until(BootInstant(0));
    client.write_all(b"SET key 1\r\n").await.expect("connected");
    let reply = all_that_comes(&mut client, b"\r\n").await;
    assert!(reply.starts_with(b"-CLUSTERDOWN"), "{}", String::from_utf8_lossy(&reply));
    core.engine.serving.set_until(LEASE_END);
    client.write_all(b"EXISTS key\r\n").await.expect("still connected");
    assert_eq!(all_that_comes(&mut client, b"\r\n").await, b":0\r\n");
}

/// Number of keys that the slow command has to scan.
const KEYS: usize = 50_000;
/// Number of slow commands that are timed together.
const SAMPLE: usize = 30;
/// The slow command: it scans all keys and matches none.
const SLOW_COMMAND: &[u8] = b"KEYS nothing*\r\n";

/// How long [`SLOW_COMMAND`] takes here at least, as one of many in a transaction: alone it lets the lanes go
/// and has a reply of its own, which takes longer.
async fn long_takes(node: &Node, client: &mut TcpStream) -> Duration {
    let sets: Vec<u8> = (0..KEYS).flat_map(|n| format!("SET key:{n} value\r\n").into_bytes()).collect();
    let (mut reader, mut writer) = client.split();
    let mut replies = vec![0; KEYS * b"+OK\r\n".len()];
    let (sent, read) = tokio::join!(writer.write_all(&sets), reader.read_exact(&mut replies));
    sent.and(read).expect("connected");
    let many = [b"MULTI\r\n".as_slice(), &SLOW_COMMAND.repeat(SAMPLE), b"EXEC\r\n"].concat();
    let end = format!("*{SAMPLE}\r\n{}", "*0\r\n".repeat(SAMPLE));
    let mut least = Duration::MAX;
    // The least of some: what else this machine did meanwhile is not the command's own time.
    for _ in 0..3 {
        let begun = node.now();
        client.write_all(&many).await.expect("connected");
        assert!(all_that_comes(client, end.as_bytes()).await.ends_with(end.as_bytes()));
        least = least.min(node.now().since(begun) / SAMPLE as u32);
    }
    least
}

/// The transaction is sent when this much of the lease remains.
const LEASE_REMAINING: Duration = Duration::from_secs(1);
/// The transaction should take this many times the remaining lease. Its commands are timed while other tests
/// run, and can be several times faster on an idle machine. If it ends too early, the next factor is tried.
const DURATION_FACTORS: [u128; 3] = [6, 12, 24];

/// Everything that a client hears which sends, in the last part of a real lease of real meta servers that
/// were stopped, a transaction that takes longer than the lease. Also says whether the transaction was
/// executed.
async fn heard_of_a_transaction_that_outlasts_the_lease(rules: Rules) -> (String, usize, bool) {
    for factor in DURATION_FACTORS {
        if let Some(outcome) = try_to_outlast_the_lease(rules, factor).await {
            return outcome;
        }
    }
    panic!("every transaction ended under its lease");
}

/// Returns `None` if the transaction has ended under the lease.
async fn try_to_outlast_the_lease(rules: Rules, factor: u128) -> Option<(String, usize, bool)> {
    let (mut metas, dir) = (Metas::start(1), dir());
    let node = primary_under(rules, &metas, &dir).await;
    let mut client = node.client().await;
    let each = long_takes(&node, &mut client).await;
    tokio::task::block_in_place(|| metas.stop_all());
    let left = || node.core.engine.serving.until().since(node.now());
    until("the lease is nearly over", || left() <= LEASE_REMAINING).await;
    let left = left();
    let long = (factor * left.as_nanos() / each.as_nanos().max(1)) as usize + 1;
    let transaction =
        [b"MULTI\r\nSET during 1\r\n".as_slice(), &SLOW_COMMAND.repeat(long), b"EXEC\r\n"].concat();
    let begun = node.now();
    client.write_all(&transaction).await.expect("connected");
    let end = format!("*{}\r\n+OK\r\n{}", long + 1, "*0\r\n".repeat(long));
    let heard = all_that_comes(&mut client, end.as_bytes()).await;
    let took = node.now().since(begun);
    let has_outlasted = !node.serves() && took > left;
    metas.start_all();
    until("it serves again", || node.serves()).await;
    let mut client = node.client().await;
    client.write_all(b"EXISTS during\r\n").await.expect("connected");
    let executed = all_that_comes(&mut client, b"\r\n").await == b":1\r\n";
    node.stop().await;
    has_outlasted.then(|| (String::from_utf8_lossy(&heard).into_owned(), long, executed))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn transaction_outlasting_its_lease_executes_but_gets_no_reply() {
    let (heard, long, executed) = heard_of_a_transaction_that_outlasts_the_lease(Rules::ALL).await;
    assert_eq!(heard, format!("+OK\r\n{}", "+QUEUED\r\n".repeat(long + 1)), "only what came before EXEC");
    assert!(executed, "it began under the lease");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn without_reply_under_lease_a_transaction_that_outlasts_its_lease_is_answered() {
    let rules = Rules::ALL.without(Rule::CheckBeforeReply);
    let (heard, long, executed) = heard_of_a_transaction_that_outlasts_the_lease(rules).await;
    assert!(heard.contains(&format!("*{}\r\n+OK\r\n", long + 1)), "the reply was expected");
    assert!(executed);
}
