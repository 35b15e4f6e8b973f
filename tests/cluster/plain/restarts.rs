//! What the history says about a plain group that restarts from dumps, without a WAL.

use super::fixture::PlainGroup;
use capstan_tests::ports::local;
use capstan_tests::process::signal;
use capstan_tests::talk::ask;
use capstan_tests::wait::until;
use capstan_tests::wire::tell;
use rustix::process::Signal;

fn group_with_a_key(nodes: usize) -> PlainGroup {
    let group = PlainGroup::start(nodes, &["--appendonly=no", "--save=3600 1"]);
    assert_eq!(ask(group.primary(), "SET kept 1"), "+OK");
    group
}

/// Waits until the group serves its key again, and returns the explanation of its last promotion.
#[track_caller]
fn explanation(group: &PlainGroup) -> String {
    assert_eq!(ask(group.primary(), "EXISTS kept"), ":1");
    let history = group.attempt("history").1;
    assert!(!history.contains("data lost") && !history.contains("started empty"), "{history}");
    group.attempt("why 1").1
}

#[test]
#[ignore = "slow"]
fn orderly_restart_from_dumps_reports_no_loss() {
    for count in [1, 2] {
        let mut group = group_with_a_key(count);
        let nodes = group.nodes.clone();
        for port in nodes.iter().rev() {
            assert!(group.fleet.take_node(*port).stop(Signal::TERM).success());
        }
        nodes.iter().for_each(|port| group.start_node(*port));
        let why = explanation(&group);
        assert!(why.contains("no acknowledged write was lost") && !why.contains("possible loss"), "{why}");
    }
}

#[test]
#[ignore = "slow"]
fn restart_after_shutdown_reports_no_loss() {
    let mut group = group_with_a_key(1);
    let port = group.primary();
    assert!(tell(local(port), "SHUTDOWN").is_err(), "the connection closes without a reply");
    let mut node = group.fleet.take_node(port);
    until("the node exits", || node.has_ended());
    group.start_node(port);
    let why = explanation(&group);
    assert!(why.contains("no acknowledged write was lost"), "{why}");
}

#[test]
#[ignore = "slow"]
fn crash_after_a_dump_reports_a_possible_loss() {
    let group = group_with_a_key(1);
    let port = group.primary();
    assert_eq!(ask(port, "SAVE"), "+OK");
    signal(*group.processes(port).last().expect("a worker"), Signal::KILL);
    until("the node is promoted again", || group.attempt("history").1.contains("promoted"));
    let why = explanation(&group);
    assert!(why.contains("may be lost"), "{why}");
}
