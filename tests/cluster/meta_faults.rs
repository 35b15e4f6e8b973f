//! Tests of meta group faults under a stream of `capstan` commands: killed leaders, a lost quorum, replaced
//! members, and a restart of the whole group. Each acknowledged command must be applied exactly once and each
//! rejected one never. Unknown outcomes are resolved by request id.

use crate::operator::{Ended, LIMIT, Operator, start_meta_group};
use capstan_proto::env::{Random, RealRandom};
use capstan_tests::admin::run;
use capstan_tests::fleet::{Fleet, meta_name};
use capstan_tests::process::{capstan, free_port, wait_until};
use capstan_tests::wait::until;
use rustix::process::Signal;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

/// Number of concurrent operators.
const OPERATORS: u64 = 2;

/// One command of the stream. `value` identifies it in the history.
struct Sent {
    value: String,
    request: String,
    ended: Ended,
}

/// Counts how commands with an unknown outcome were resolved: found by request id, or sent again.
#[derive(Default)]
struct Unknown {
    found: u64,
    sent_again: u64,
}

impl Unknown {
    /// `capstan outcome` knows, or the command is sent again under its id.
    fn resolve(&mut self, operator: &Operator, command: &Sent) -> Ended {
        match operator.outcome(&command.request) {
            Ended::Unknown(why) => {
                assert!(why.contains("not committed yet"), "there is a quorum: {why}");
                self.sent_again += 1;
                operator.set(&command.value, &command.request)
            }
            known => {
                self.found += 1;
                known
            }
        }
    }
}

impl std::fmt::Display for Unknown {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} unknown and found out, {} unknown and sent again", self.found, self.sent_again)
    }
}

struct Stream {
    end: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    operators: Vec<JoinHandle<Vec<Sent>>>,
}

fn fresh_request() -> String {
    let mut id = [0u8; 16];
    RealRandom.fill(&mut id);
    id.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Stream {
    fn start(operator: &Operator) -> Self {
        let (end, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let work = |number: u64| {
            let (operator, end, done) = (operator.clone(), Arc::clone(&end), Arc::clone(&done));
            std::thread::spawn(move || {
                let mut sent = Vec::new();
                while !end.load(Ordering::Relaxed) {
                    let n = sent.len() as u64;
                    // Every fifth is rejected: no such number.
                    let bad = if n % 5 == 4 { "x" } else { "" };
                    let value = format!("{}{bad}", 1_000_000 * (number + 1) + n);
                    let request = fresh_request();
                    let ended = operator.set(&value, &request);
                    done.fetch_add(u64::from(matches!(ended, Ended::Done(_))), Ordering::Relaxed);
                    sent.push(Sent { value, request, ended });
                }
                sent
            })
        };
        Self { operators: (0..OPERATORS).map(work).collect(), end, done }
    }

    /// Waits until so many more are acknowledged.
    fn goes_on(&self, by: u64) {
        let wanted = self.done.load(Ordering::Relaxed) + by;
        let on = wait_until(LIMIT, || self.done.load(Ordering::Relaxed) >= wanted);
        assert!(on, "the stream of commands stands still");
    }

    /// Ends the stream, resolves what is unknown, and compares with the history.
    fn check(self, operator: &Operator) {
        self.end.store(true, Ordering::Relaxed);
        let sent: Vec<Sent> = self.operators.into_iter().flat_map(|o| o.join().expect("no panic")).collect();
        let (mut done, mut refused) = (Vec::new(), Vec::new());
        let mut unknown = Unknown::default();
        for mut command in sent {
            if let Ended::Unknown(_) = command.ended {
                command.ended = unknown.resolve(operator, &command);
            }
            match command.ended {
                Ended::Done(_) => done.push(command.value),
                // Refused, and so is what no server could be asked at all.
                Ended::Refused(_) => refused.push(command.value),
                Ended::Unknown(why) => panic!("{} stays unknown: {why}", command.request),
            }
        }
        let history = operator.history();
        let times = |value: &str| {
            let what = format!("set restart-wait to {value} ");
            history.iter().filter(|event| event.starts_with(&what)).count()
        };
        for value in &done {
            assert_eq!(times(value), 1, "{value} was acknowledged");
        }
        for value in &refused {
            assert_eq!(times(value), 0, "{value} was refused");
        }
        println!("{} done, {} refused; among them {unknown}", done.len(), refused.len());
        assert!(!done.is_empty() && !refused.is_empty());
    }
}

/// Returns the id of the leader, once it has a quorum.
fn leader_id(group: &Fleet) -> u64 {
    Operator::of(group).leader().id
}

/// Starts a meta server that waits to be added to the group, and returns its address.
fn start_newcomer(group: &mut Fleet, id: u64) -> String {
    group.start_meta(id, free_port().expect("a free port"), &["--join"]);
    until("the newcomer listens", || TcpStream::connect(group.meta_address(id)).is_ok());
    group.meta_address(id).to_string()
}

/// Three times the leader is taken away under a stream of commands, and brought back when it has a successor.
fn leaders_are_lost(take_away: fn(&mut Fleet, u64), bring_back: fn(&mut Fleet, u64)) {
    let mut group = start_meta_group();
    let operator = Operator::of(&group);
    let stream = Stream::start(&operator.impatient());
    for _ in 0..3 {
        stream.goes_on(5);
        let leader = leader_id(&group);
        take_away(&mut group, leader);
        stream.goes_on(5);
        assert_ne!(leader_id(&group), leader);
        bring_back(&mut group, leader);
    }
    stream.goes_on(5);
    stream.check(&operator);
}

#[test]
#[ignore = "slow"]
fn leaders_are_killed_under_a_stream_of_commands() {
    leaders_are_lost(Fleet::kill_meta, Fleet::restart_meta);
}

/// A frozen leader accepts commands but does not answer. When it resumes, it may still try to commit them.
#[test]
#[ignore = "slow"]
fn leaders_are_frozen_under_a_stream_of_commands() {
    leaders_are_lost(Fleet::pause_meta, Fleet::resume_meta);
}

/// A command that was in the leader's log when it lost its quorum is committed if, and only if, that server
/// leads again.
#[test]
#[ignore = "slow"]
fn lost_quorum_exits_with_3_and_the_outcome_is_resolved_later() {
    let mut group = start_meta_group();
    let operator = Operator::of(&group);
    let mut unknown = Unknown::default();
    for round in 0..4 {
        let leader = leader_id(&group);
        let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
        followers.iter().for_each(|id| group.pause_meta(*id));
        let (value, request) = ((5_000 + round).to_string(), fresh_request());
        let ended = Operator::of_one(&group, leader).impatient().set(&value, &request);
        let Ended::Unknown(why) = &ended else { panic!("{ended:?} without a quorum") };
        assert!(why.contains(&format!("capstan outcome {request}")), "{why}");
        let asked = operator.impatient().outcome(&request);
        assert!(matches!(&asked, Ended::Unknown(_)), "found out without a quorum: {asked:?}");
        // It took the command and waited, if it had not noticed yet that it was alone.
        let taken = why.contains("no answer in time");
        // One follower alone does not elect itself against the longer log; two elect one of them.
        let (first, rest) = followers.split_at(if round % 2 == 0 { 1 } else { 2 });
        first.iter().for_each(|id| group.resume_meta(*id));
        Operator::of(&group).leader();
        let command = Sent { value, request, ended };
        if taken && first.len() == 1 {
            let found = operator.outcome(&command.request);
            assert!(matches!(found, Ended::Done(_)), "its leader leads again: {found:?}");
        }
        let resolved = unknown.resolve(&operator, &command);
        assert!(matches!(resolved, Ended::Done(_)), "{resolved:?}");
        rest.iter().for_each(|id| group.resume_meta(*id));
        assert!(matches!(operator.outcome(&command.request), Ended::Done(_)));
        let what = format!("set restart-wait to {} ", command.value);
        assert_eq!(operator.history().iter().filter(|event| event.starts_with(&what)).count(), 1);
    }
    println!("{unknown}");
}

/// A restarted server has stale state until it catches up. A history requested right after an acknowledgement
/// must not be read from that state.
#[test]
#[ignore = "slow"]
fn history_includes_acknowledged_changes_after_a_server_restart() {
    let mut group = start_meta_group();
    let operator = Operator::of(&group);
    for round in 0..4 {
        let follower = leader_id(&group) % 3 + 1;
        group.kill_meta(follower);
        let value = (4_000 + round).to_string();
        let set = operator.set(&value, &fresh_request());
        assert!(matches!(set, Ended::Done(_)), "{set:?}");
        group.restart_meta(follower);
        let alone = Operator::of_one(&group, follower);
        let shown = || {
            alone
                .history()
                .iter()
                .filter(|what| what.starts_with(&format!("set restart-wait to {value} ")))
                .count()
        };
        assert_eq!(shown(), 1, "round {round}");
    }
}

#[test]
#[ignore = "slow"]
fn meta_group_recovers_after_two_of_three_servers_are_killed() {
    let mut group = start_meta_group();
    let operator = Operator::of(&group);
    let stream = Stream::start(&operator);
    stream.goes_on(5);
    let leader = leader_id(&group);
    let gone: Vec<u64> = (1..=3).filter(|id| *id != leader % 3 + 1).collect();
    gone.iter().for_each(|id| group.kill_meta(*id));
    let alone = operator.set("77", &fresh_request());
    assert!(!matches!(alone, Ended::Done(_)), "done without a quorum");
    let members = operator.members().expect("the one that is left answers");
    assert_eq!(members["quorum"], false, "{members}");
    gone.iter().for_each(|id| group.restart_meta(*id));
    stream.goes_on(10);
    stream.check(&operator);
}

#[test]
#[ignore = "slow"]
fn a_member_that_lost_its_dir_is_replaced_and_one_is_added_and_removed() {
    let mut group = start_meta_group();
    let stream = Stream::start(&Operator::of(&group));
    stream.goes_on(3);
    let lost = leader_id(&group) % 3 + 1;
    group.kill_meta(lost);
    std::fs::remove_dir_all(group.path(&meta_name(lost))).expect("it was there");
    group.restart_meta(lost);
    let told = wait_until(LIMIT, || group.log(&meta_name(lost)).contains("capstan meta members replace"));
    assert!(
        told,
        "a member with an empty directory does not print what to do: {}",
        group.log(&meta_name(lost))
    );
    let operator = Operator::of(&group);
    let address = group.meta_address(lost).to_string();
    let same = operator.verb(&["meta", "members", "replace", &lost.to_string(), &lost.to_string(), &address]);
    assert!(matches!(&same, Ended::Refused(why) if why.contains("used before")), "{same:?}");
    let replaced = operator.verb(&["meta", "members", "replace", &lost.to_string(), "4", &address]);
    assert!(matches!(replaced, Ended::Done(_)), "{replaced:?}");
    stream.goes_on(3);
    let fifth = start_newcomer(&mut group, 5);
    let added = operator.verb(&["meta", "members", "add", "5", &fifth]);
    assert!(matches!(added, Ended::Done(_)), "{added:?}");
    stream.goes_on(3);
    let removed = operator.verb(&["meta", "members", "remove", "5"]);
    assert!(matches!(removed, Ended::Done(_)), "{removed:?}");
    assert_eq!(group.take(&meta_name(5)).wait().code(), Some(1), "a removed server ends");
    assert!(group.log(&meta_name(5)).contains("removed from the meta group"), "{}", group.log(&meta_name(5)));
    let members = operator.members().expect("a quorum");
    let voters: Vec<u64> =
        members["members"].as_array().expect("rows").iter().filter_map(|m| m["id"].as_u64()).collect();
    assert!(voters.len() == 3 && voters.contains(&4) && !voters.contains(&lost), "{members}");
    stream.goes_on(3);
    stream.check(&operator);
}

#[test]
#[ignore = "slow"]
fn the_whole_group_is_restarted_in_order_and_by_kill_9() {
    let mut group = start_meta_group();
    let operator = Operator::of(&group);
    let stream = Stream::start(&operator);
    for signal in [Signal::TERM, Signal::KILL] {
        stream.goes_on(8);
        for id in 1..=3 {
            let status = group.take(&meta_name(id)).stop(signal);
            assert!(signal == Signal::KILL || status.success(), "meta {id} ended with {status:?}");
        }
        group.meta_ids().into_iter().for_each(|id| group.restart_meta(id));
        Operator::of(&group).leader();
    }
    stream.goes_on(8);
    stream.check(&operator);
}

#[test]
#[ignore = "slow"]
fn a_second_process_on_the_same_dir_is_refused() {
    let (group, port) = (start_meta_group(), free_port().expect("a free port"));
    let mut second = capstan(&["meta", "--port", &port.to_string(), "--dir"]);
    second.arg(group.path(&meta_name(leader_id(&group)))).arg("--secret-file").arg(group.path("secret"));
    let (code, _, error) = run(&mut second);
    assert_eq!(code, 1);
    assert!(error.contains("another process uses"), "{error}");
}
