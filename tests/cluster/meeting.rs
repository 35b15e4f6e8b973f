//! Tests a cluster that is formed command by command, as scripts written for Redis do.

use crate::nodes::{add_nodes, ask};
use crate::operator::{LIMIT, start_meta_group};
use capstan_tests::process::wait_until;
use std::net::SocketAddr;

fn does(at: SocketAddr, verb: &str) {
    assert_eq!(ask(at, &format!("CLUSTER {verb}")), "+OK", "{verb}");
}

fn shows(at: SocketAddr, facts: &[&str]) {
    let has = |fact: &&str| ask(at, "CLUSTER INFO").lines().any(|line| line == format!("cluster_{fact}"));
    assert!(wait_until(LIMIT, || facts.iter().all(has)), "{facts:?}: {}", ask(at, "CLUSTER INFO"));
}

#[test]
#[ignore = "slow"]
fn meet_keeps_each_nodes_slots_and_a_forgotten_node_keeps_its_id() {
    let mut fleet = start_meta_group();
    let nodes = add_nodes(&mut fleet, 3);
    let [first, invited, asking] = [0, 1, 2].map(|n| nodes[n]);
    let meet = |at, other: SocketAddr| does(at, &format!("MEET 127.0.0.1 {}", other.port()));
    assert!(wait_until(LIMIT, || ask(first, "CLUSTER ADDSLOTSRANGE 0 16000") == "+OK"));
    does(invited, "ADDSLOTSRANGE 16001 16382");
    does(invited, "SET-CONFIG-EPOCH 7");
    does(asking, "ADDSLOTS 16383");
    shows(invited, &["known_nodes:1", "my_epoch:7", "slots_assigned:382"]);
    meet(first, invited);
    meet(asking, first);
    meet(first, asking);
    nodes.iter().for_each(|at| shows(*at, &["known_nodes:3", "state:ok"]));
    shows(invited, &["my_epoch:7"]);

    let id = ask(asking, "CLUSTER MYID");
    does(asking, "FLUSHSLOTS");
    does(first, &format!("FORGET {id}"));
    shows(first, &["known_nodes:2", "slots_assigned:16383"]);
    meet(first, asking);
    assert!(ask(first, "CLUSTER NODES").contains(&id));
}
