//! Tests that a command that ran just before a hand-over gets its reply, even if its worker is slow (rule
//! `reply-under-lease`).

use super::*;
use capstan_node_engine::engine::flush;
use capstan_node_engine::engine::outbox::ReplyConditions;
use std::future::{poll_fn, ready};
use std::pin::pin;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};

/// Where a worker stalls after a command.
#[derive(Clone, Copy, PartialEq)]
enum Stall {
    InItsTurn,
    AfterAWait,
    BeforeItParks,
}

/// Returns what the client reads when its worker stalls at `stall`.
async fn reply_of_a_slow_worker(stall: Stall) -> String {
    let mut scene = Fixture::new().await;
    let (core, follower) = (scene.core.clone(), scene.follow());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let mut client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("a connection");
    let socket = Arc::new(listener.accept().await.expect("a connection").0);
    socket.writable().await.expect("a connection");
    let now = core.engine.now();
    let place = core.clients.register(socket, 0, 1, now).expect("room");
    let outbox = place.client().outbox().expect("it has a socket").clone();

    if stall == Stall::AfterAWait {
        poll_fn(|context| outbox.poll_answer(pin!(ready(())), context)).await;
    } else {
        outbox.begin_turn();
    }
    let conditions = ReplyConditions { batch: 0, under_lease: true, tenure: core.engine.serving.tenure(now) };
    let reply = run_command(&core, &format!("INCR {KEY}\n")).expect("served").into_bytes();
    let written = || {
        let mut out = capstan_node_resp::Reply::default();
        out.raw(&reply);
        out
    };
    if stall == Stall::BeforeItParks {
        // This test's runtime never makes the thread flush its buffered replies.
        flush::gather_on_this_thread();
        outbox.end_turn(&core.engine, written(), conditions);
    }
    scene.set_phase(ShardPhase::Planned { attempt: ATTEMPT, candidate: node(4) }).await;
    until("what was executed is sealed", || core.engine.log.is_sent(2)).await;
    follower.acked(core.engine.log.last().batch.0, 0);
    if stall != Stall::BeforeItParks {
        let handed_over = until("handed over", || !scene.serves());
        assert!(
            tokio::time::timeout(Duration::from_millis(100), handed_over).await.is_err(),
            "a reply is owed"
        );
        match stall {
            Stall::AfterAWait => outbox.answered(&core.engine, reply.clone(), conditions),
            _ => outbox.end_turn(&core.engine, written(), conditions),
        };
    }
    until("handed over", || core.engine.report.snapshot().handed_over.is_some()).await;
    drop((place, outbox));
    flush::suspend();
    let mut read = String::new();
    client.read_to_string(&mut read).await.expect("the connection ends");
    read
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lease_is_kept_until_a_command_that_has_run_is_answered() {
    assert_eq!(reply_of_a_slow_worker(Stall::InItsTurn).await, ":1\r\n");
    assert_eq!(reply_of_a_slow_worker(Stall::AfterAWait).await, ":1\r\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reply_that_waits_for_its_worker_to_park_leaves_before_the_lease_ends() {
    assert_eq!(reply_of_a_slow_worker(Stall::BeforeItParks).await, ":1\r\n");
}
