//! Tests with a lane that is held for a long time: commands that do not need it continue, and a disconnecting
//! client does not wait for it.

use crate::wire::{Client, Node, PATIENCE, Parts, Value, settings, wait_until};
use capstan_node::log::LogWanted;
use capstan_node::store::deferred_cleanup::{Interest, StaleInterest};
use capstan_node::store::{Busy, Change, Data, Effect, Lanes, Locked, WaitPolicy};
use capstan_proto::env::{BootInstant, Clock, RealClock, UnixMs};
use capstan_proto::ids::ShardEpoch;
use capstan_proto::slot::Slot;
use std::io::Read;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::task::{Context, Waker};
use std::time::Duration;

/// More than the node has workers: if each client blocked a worker, none would be left.
const CLIENTS: usize = 5;

fn clients(node: &Node) -> Vec<Client> {
    (0..CLIENTS).map(|_| node.client()).collect()
}

fn lane(node: &Node, key: &str) -> usize {
    node.core.engine.lanes.of(Slot::of_key(key.as_bytes()))
}

#[test]
fn node_wide_reads_are_answered_while_a_lane_is_held() {
    let node = Node::start(&[]);
    node.client().ok("SET a 1");
    node.client().ok("SET b 1");
    let held = node.core.engine.lanes.lock_long(lane(&node, "a"));
    for client in &mut clients(&node) {
        assert!(client.info("").iter().any(|(field, value)| field == "db0" && value.starts_with("keys=2,")));
        assert_eq!(client.ask("DBSIZE"), Value::Integer(2));
        assert_eq!(client.ask("RANDOMKEY").string(), "b", "the other one cannot be looked at");
        client.ok("CONFIG RESETSTAT");
        // SCAN ends its call before the held lane, and does not start the next call there.
        let next = client.ask("SCAN 0 COUNT 1000").list()[0].string();
        assert_ne!(next, "0");
        client.send(&format!("SCAN {next} COUNT 1000"));
    }
    assert_eq!(node.client().ask("PING"), Value::Simple("PONG".into()));
    drop(held);
}

#[test]
fn disconnect_does_not_wait_for_a_lane_and_leaks_nothing() {
    let node = Node::start(&[]);
    let mut waiting = clients(&node);
    waiting.iter_mut().for_each(|client| client.send("BLPOP {t}list 0"));
    wait_until("all wait", || node.core.blocking.count() == CLIENTS);
    let (mut watching, mut gone) = (clients(&node), clients(&node));
    for client in watching.iter_mut().chain(&mut gone) {
        client.ok("WATCH {t}a {t}b");
    }
    let number = lane(&node, "t");
    let held = node.core.engine.lanes.lock_long(number);
    drop((waiting, gone));
    for (client, how) in watching.iter_mut().zip(["UNWATCH", "UNWATCH", "MULTI", "MULTI", "RESET"]) {
        client.ask(how);
        if how == "MULTI" {
            client.ok("DISCARD");
        }
    }
    wait_until("nobody waits", || node.core.blocking.count() == 0);
    assert_eq!(node.client().ask("PING"), Value::Simple("PONG".into()));
    drop(held);
    wait_until("the next holders have cleared everything away", || {
        let lane = node.core.engine.lanes.lock(number);
        lane.waiting.keys(|_| true).is_empty() && lane.watchers.keys_of([0, 0]).is_empty()
    });
}

#[test]
fn deferred_cleanup_of_a_held_lane_is_done_by_its_next_holders() {
    let lanes = Lanes::new(1, 1, 0);
    let flag = Arc::new(AtomicBool::new(false));
    let mut held = lanes.lock_long(0);
    for n in 0..2000 {
        let key: Box<[u8]> = format!("key{n}").into_bytes().into();
        held.watchers.add(0, &key, flag.clone());
        lanes.leave(0, StaleInterest { db: 0, key, interest: Interest::Watched(flag.clone()) });
    }
    drop(held);
    let holders = (1..20).find(|_| lanes.lock(0).watchers.keys_of([0, 0]).is_empty());
    assert!(holders.is_some_and(|holders| holders > 1), "{holders:?}: not all at once, and not for ever");
}

#[test]
fn a_wait_that_times_out_is_answered_while_its_lane_is_held() {
    let node = Node::start(&[]);
    let mut waiting = clients(&node);
    waiting.iter_mut().for_each(|client| client.send("BLPOP {t}list 3"));
    wait_until("all wait", || node.core.blocking.count() == CLIENTS);
    let held = node.core.engine.lanes.lock_long(lane(&node, "t"));
    waiting.iter_mut().for_each(|client| assert_eq!(client.read(), Ok(Value::Null)));
    drop(held);
}

#[test]
fn write_is_answered_while_a_long_writer_holds_another_lane() {
    let node = Node::start(&[]);
    node.core.engine.log.open_epoch(ShardEpoch(1));
    node.core.engine.log.set_wanted(LogWanted::Yes);
    node.core.engine.log.record_grant(BootInstant(u64::MAX));
    let (slot, key) = (Slot::of_key(b"a"), b"a");
    let mut held = node.core.engine.lanes.lock_long(lane(&node, "a"));
    held.apply(&Effect { slot, db: 0, key, change: Change::set(b"1", None) });
    node.client().ok("SET b 1");
    drop(held);
    assert_eq!(node.client().ask("GET a").string(), "1");
}

/// Creates a list that is slow to search, in a lane other than the last.
fn long_list(client: &mut Client) {
    (0..10).for_each(|_| drop(client.ask(&format!("RPUSH a{}", " x".repeat(1000)))));
}

#[test]
fn node_wide_write_waiting_for_one_lane_blocks_no_other_lane() {
    let node = Node::start(&[]);
    let (mut client, mut changing) = (node.client(), node.client());
    long_list(&mut client);
    let last = node.core.engine.lanes.count() - 1;
    assert_ne!(lane(&node, "a"), last);
    let held = node.core.engine.lanes.lock_long(last);
    changing.send("SWAPDB 3 4");
    wait_until("it is under way", || node.core.control.busy.longest(node.core.engine.now()).is_some());
    for _ in 0..20 {
        assert_eq!(client.ask("LPOS a none"), Value::Null);
    }
    drop(held);
    assert_eq!(changing.read(), Ok(Value::Simple("OK".into())));
}

#[test]
fn waiting_node_wide_commands_leave_threads_for_other_commands() {
    for command in ["KEYS none*", "SYNC"] {
        let node = Node::start(&[]);
        let mut client = node.client();
        long_list(&mut client);
        let held = node.core.engine.lanes.lock_long(node.core.engine.lanes.count() - 1);
        let mut asking: Vec<Client> = (0..70).map(|_| node.client()).collect();
        asking.iter_mut().for_each(|client| client.send(command));
        wait_until("they have all the room there is", || {
            node.core.multi_lane_permits.available_permits() == 0
        });
        drop(asking);
        assert_eq!(client.ask("LPOS a none"), Value::Null);
        drop(held);
    }
}

/// The length of the marker before and after the file that SYNC sends.
const MARK: usize = 40;

#[test]
fn client_waiting_for_a_reply_is_never_idle() {
    let node = Node::start(&[]);
    long_list(&mut node.client());
    let held = node.core.engine.lanes.lock_long(lane(&node, "a"));
    let [mut one, mut all, mut copy] = [(); 3].map(|()| node.client());
    one.send("LPOS a none");
    all.send("KEYS none*");
    copy.send("SYNC");
    let mut admin = node.client();
    wait_until("all are under way", || {
        let list = admin.ask("CLIENT LIST").string();
        ["cmd=lpos", "cmd=keys", "cmd=sync"].iter().all(|command| list.contains(command))
    });
    // This client is inactive for a shorter time than the others.
    let mut idle = node.client();
    idle.ask("PING");
    admin.ok("CONFIG SET timeout 1");
    assert!(idle.is_closed());
    node.client().ok("CONFIG SET timeout 0");
    let answered = RealClock.boot();
    drop(held);
    assert_eq!((one.read(), all.read()), (Ok(Value::Null), Ok(Value::Array(Vec::new()))));
    let mut file = Vec::new();
    copy.0.stream.read_to_end(&mut file).expect("a file");
    assert!(file.len() > 2 * MARK && file.ends_with(&file["$EOF:".len()..][..MARK]), "it was cut off");
    // The time that they spent waiting must not make them idle right afterwards either.
    wait_until("they count as heard of", || {
        let clients = node.core.clients.list();
        clients.iter().filter(|client| client.last_used() >= answered).count() >= 2
    });
}

#[test]
fn a_long_command_that_is_still_waiting_for_its_lane_stops_no_worker_either() {
    const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n";
    let node = Node::start(&[]);
    let held = node.core.engine.lanes.lock(lane(&node, "a"));
    let mut keys = node.client();
    keys.send("KEYS *");
    wait_until("it goes from lane to lane", || node.core.control.busy.longest(BootInstant(0)).is_some());
    let mut writers = clients(&node);
    let read = || node.core.engine.stats.bytes_in.load(SeqCst);
    let before = read();
    writers.iter_mut().for_each(|client| client.0.send(SET).expect("sent"));
    wait_until("each worker has come to the lane", || read() >= before + 2 * SET.len() as u64);
    for client in &mut clients(&node) {
        assert_eq!(client.ask("PING"), Value::Simple("PONG".into()));
    }
    drop(held);
    writers.iter_mut().for_each(|client| assert_eq!(client.read(), Ok(Value::Simple("OK".into()))));
    assert!(keys.read().expect("an answer").list().len() <= 1);
}

/// Stops the threads, also when the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn continuous_long_commands_do_not_starve_a_lanes_other_clients() {
    let node = Node::start(&[]);
    let (stop, asked) = (AtomicBool::new(false), AtomicU32::new(0));
    let number = lane(&node, "a");
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        for _ in 0..2 {
            scope.spawn(|| {
                while !stop.load(SeqCst) {
                    asked.fetch_add(1, SeqCst);
                    let held = node.core.engine.lanes.lock_long(number);
                    // Wait until the other thread is queued for the lane before releasing it.
                    while asked.load(SeqCst) < 2 && !stop.load(SeqCst) {
                        std::thread::yield_now();
                    }
                    asked.fetch_sub(1, SeqCst);
                    drop(held);
                }
            });
        }
        let mut client = node.client();
        (0..20).for_each(|i| client.ok(&format!("SET a {i}")));
    });
}

/// The time after which a simulated long command ends, whatever the other threads do.
const LONG: Duration = Duration::from_millis(200);

#[test]
fn multi_lane_command_is_not_starved_by_alternating_long_commands() {
    let node = Node::start(&[]);
    let lanes = ["a", "b"].map(|key| lane(&node, key));
    assert_ne!(lanes[0], lanes[1]);
    let (stop, last) = (AtomicBool::new(false), AtomicUsize::new(usize::MAX));
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        for number in lanes {
            let (node, stop, last) = (&node, &stop, &last);
            scope.spawn(move || {
                while !stop.load(SeqCst) {
                    let held = node.core.engine.lanes.lock_long(number);
                    last.store(number, SeqCst);
                    let began = RealClock.boot();
                    // Wait until the other lane is held.
                    while last.load(SeqCst) == number
                        && !stop.load(SeqCst)
                        && RealClock.boot().since(began) < LONG
                    {
                        std::thread::yield_now();
                    }
                    drop(held);
                }
            });
        }
        wait_until("a lane is held", || last.load(SeqCst) != usize::MAX);
        let mut client = node.client();
        assert_eq!(client.ask("MGET a b").list(), [Value::Null, Value::Null]);
        client.ok("MULTI");
        assert_eq!(client.ask("MGET a b").string(), "QUEUED");
        assert_eq!(client.ask("FLUSHALL").string(), "QUEUED");
        assert_eq!(client.ask("EXEC").list().len(), 2);
    });
}

#[test]
fn waiting_for_one_of_several_lanes_does_not_block_the_others() {
    let lanes = Lanes::new(8, 1, 0);
    let (arrived, waits) = mpsc::channel();
    std::thread::scope(|scope| {
        let held = lanes.lock_long(5);
        let all = scope.spawn(|| {
            let wanted = |lane| {
                // The thread has reached the lane that it must wait for.
                let _ = (lane == 5).then(|| arrived.send(()));
                true
            };
            lanes.lock_several(wanted).len()
        });
        waits.recv_timeout(PATIENCE).expect("it asks for the lane that is held");
        for lane in (0..lanes.count()).filter(|lane| *lane != 5) {
            assert!(lanes.enter(lane).is_ok(), "lane {lane} is held by who waits for lane 5");
        }
        drop(held);
        assert_eq!(all.join().expect("no panic"), lanes.count());
    });
}

#[test]
fn concurrent_multi_lane_locks_do_not_deadlock() {
    let lanes = Arc::new(Lanes::new(8, 1, 0));
    let (done, all) = mpsc::channel();
    // The threads are not scoped, so that the test ends even if they deadlock.
    for thread in 0..4u32 {
        let (lanes, done) = (lanes.clone(), done.clone());
        std::thread::spawn(move || {
            for round in 0..500 {
                let drawn = (4 * round + thread).wrapping_mul(0x9e37_79b9) >> 24;
                let held = lanes.lock_several(|lane| drawn >> lane & 1 == 1);
                assert_eq!(held.iter().flatten().count(), drawn.count_ones() as usize);
            }
            let _ = done.send(());
        });
    }
    (0..4).for_each(|_| all.recv_timeout(PATIENCE).expect("none of them waits for ever"));
}

#[test]
fn one_pipeline_does_not_keep_its_worker_from_the_other_clients() {
    // Test both short replies and replies that repeatedly fill the buffer.
    for len in [1, 20_000] {
        let node = Node::with_workers(1, settings(&[]));
        node.client().ask_args(&[b"SET", b"a", &vec![b'x'; len]]);
        // The long replies fit into the socket buffer, so the worker never waits for the socket.
        let gets = if len == 1 { 30_000 } else { 80 };
        let (mut first, mut other) = (node.client(), node.client());
        other.ask("PING");
        // To the worker this looks like a brief hold: it blocks on the lane, and serves no other client
        // meanwhile.
        let held = node.core.engine.lanes.lock(lane(&node, "a"));
        first.0.send(format!("SET b 1\n{}", "GET a\n".repeat(gets)).as_bytes()).expect("sent");
        wait_until("the pipeline has begun", || node.core.engine.lanes.by_database()[0].keys == 2);
        other.send("INFO stats");
        let reader = std::thread::spawn(move || {
            let mut left = gets * (format!("${len}\r\n\r\n").len() + len) + "+OK\r\n".len();
            let mut chunk = vec![0; 1 << 20];
            while left > 0 {
                left -= first.0.stream.read(&mut chunk).expect("replies");
            }
        });
        drop(held);
        let stats = other.read().expect("an answer").string();
        let executed = stats.lines().find_map(|line| line.strip_prefix("total_commands_processed:"));
        let executed: usize = executed.and_then(|count| count.trim().parse().ok()).expect("a number");
        assert!(executed < gets, "answered behind all {gets} commands of the other client");
        reader.join().expect("no panic");
    }
}

#[test]
fn long_command_yields_to_waiters_of_the_previous_one() {
    let lanes = Lanes::new(1, 1, 0);
    let held = lanes.lock_long(0);
    let mut turn = std::pin::pin!(lanes.turn(Busy { lane: 0 }));
    let mut context = Context::from_waker(Waker::noop());
    assert!(turn.as_mut().poll(&mut context).is_pending());
    drop(held);
    // This waiter never takes its turn, so the next long command waits for the full time limit.
    let began = RealClock.boot();
    drop(lanes.lock_long(0));
    assert!(RealClock.boot().since(began) > Duration::from_millis(1));
    assert!(turn.as_mut().poll(&mut context).is_ready());
}

#[test]
fn lane_walk_releases_each_lane_before_waiting_for_the_next() {
    let lanes = Lanes::new(2, 1, 0);
    let (visits, visited) = mpsc::channel();
    std::thread::scope(|scope| {
        let next = lanes.lock(1);
        scope.spawn(|| {
            let mut data = Data::new(&lanes, Locked::nothing(WaitPolicy::Worker), 0, UnixMs(0));
            assert!(data.visit(0).is_some());
            let _ = visits.send(());
            assert!(data.visit(1).is_some());
        });
        assert_eq!(visited.recv_timeout(capstan_testkit::wait::LIMIT), Ok(()));
        wait_until("the first lane is free again", || lanes.try_lock(0).is_some());
        drop(next);
    });
}
