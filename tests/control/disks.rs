//! Tests of hung disks. They return no error, and nothing may wait for them.

use super::harness::{LIMIT, Metas, Node, until};
use super::leases::{dir, primary_in, primary_under};
use capstan_proto::env::{BoxFuture, Clock, Env, Listener, Net, RealClock, RealNet, Stream};
use capstan_proto::rules::Rules;
use capstan_proto::timing::FAILURE_TIMEOUT_FLOOR_MS;
use capstan_tests::timing;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The longest that the machine keeps a thread waiting which needs nothing, until the sender is dropped.
fn longest_stall(over: &mpsc::Receiver<()>) -> Duration {
    let (mut last, mut longest) = (RealClock.boot(), Duration::ZERO);
    loop {
        let goes_on = over.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout);
        let now = RealClock.boot();
        (last, longest) = (now, longest.max(now.since(last)));
        if !goes_on {
            return longest;
        }
    }
}

/// Writes one key after the other until `done`, and says how long the slowest answer took beyond what the
/// machine did to everybody.
pub(crate) async fn slowest_write(
    node: &Node,
    client: &mut TcpStream,
    mut done: impl FnMut() -> bool,
) -> Duration {
    let (writing, over) = mpsc::channel::<()>();
    let beside = std::thread::spawn(move || longest_stall(&over));
    let mut slowest = Duration::ZERO;
    while !done() {
        let asked = node.now();
        client.write_all(b"SET key value\r\n").await.expect("sent");
        let mut reply = [0; 5];
        let answered = tokio::time::timeout(LIMIT, client.read_exact(&mut reply)).await;
        answered.expect("the write waits for nothing that hangs").expect("an answer");
        assert_eq!(&reply, b"+OK\r\n", "{}", String::from_utf8_lossy(&reply));
        slowest = slowest.max(node.now().since(asked));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    drop(writing);
    slowest.saturating_sub(beside.join().expect("no panic"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_meta_leaders_disk_hangs_for_three_leases_and_no_client_notices() {
    let (metas, dir) = (Metas::start(3), dir());
    let node = primary_under(Rules::ALL, &metas, &dir).await;
    let mut client = node.client().await;
    let (sick, disk) = metas.disk_of_leader().await;
    disk.stop();
    let hangs = node.now();
    // Something has to be written there, or nobody finds out.
    metas.set("cluster-require-full-coverage", "no").await;
    let three = Duration::from_millis(3 * FAILURE_TIMEOUT_FLOOR_MS);
    let slowest = slowest_write(&node, &mut client, || node.now().since(hangs) > three).await;
    let said = tokio::task::block_in_place(|| metas.verb(&["status"])).1;
    disk.go_on();
    timing::report("write-while-meta-disk-hangs", slowest);
    let names = |line: &str| line.contains(&sick) && line.contains("disk");
    assert!(said.lines().any(names), "{sick} is the sick one:\n{said}");
    until("it serves on", || node.serves()).await;
    node.stop().await;
}

/// The real network, except that only the first connection to `leader` succeeds while `is_closed` is set.
struct OneConnection {
    leader: String,
    is_closed: AtomicBool,
    has_connected: AtomicBool,
}

impl Net for OneConnection {
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        match to == self.leader && self.has_connected.swap(true, SeqCst) && self.is_closed.load(SeqCst) {
            true => Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) }),
            false => RealNet.connect(to),
        }
    }

    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        RealNet.listen(at)
    }
}

/// Like a partitioned server, the lagging one keeps answering but learns of no new changes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_watching_a_lagging_meta_server_gets_updates_from_another() {
    let (mut metas, dir) = (Metas::start(3), dir());
    let disk = metas.name_the_leader_last().await;
    // The heartbeats get the one connection to the leader, so the watch falls back to the first server.
    let (leader, _) = metas.disk_of_leader().await;
    let net = Arc::new(OneConnection { leader, is_closed: true.into(), has_connected: false.into() });
    let node = primary_in(Env { net: net.clone(), ..Env::real() }, &metas, &dir).await;
    net.is_closed.store(false, SeqCst);
    disk.stop();
    metas.set("cluster-require-full-coverage", "no").await;
    until("the node has heard of it", || {
        node.core.engine.topology().setting("cluster-require-full-coverage") == Some("no")
    })
    .await;
    disk.go_on();
    node.stop().await;
}
