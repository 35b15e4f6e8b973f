//! An ACL user has the same rights through a gateway as on the client port.

use super::{WITHOUT_REPLICAS, connect, expect, expect_error, start};
use crate::talk::Talk;
use capstan_tests::wait::eventually;

/// Commands for the slot of `b`, whose replies do not depend on earlier runs.
const COMMANDS: [&str; 7] = [
    "SET {b}own 1",
    "GET {b}own",
    "GET {b}secret",
    "MGET {b}own {b}secret",
    "EVAL return(redis.call('get','{b}secret')) 1 {b}own",
    "PUBLISH news text",
    "ACL WHOAMI",
];

/// Repeats a command while the node's lease on its users is interrupted, which happens on a busy machine.
fn ask_when_confirmed(client: &mut Talk, line: &str) -> String {
    eventually(line, || Some(client.ask(line)).filter(|reply| !reply.starts_with("-CLUSTERDOWN")))
}

fn log_in(mut client: Talk) -> Talk {
    assert_eq!(ask_when_confirmed(&mut client, "AUTH shop password"), "+OK");
    client
}

#[test]
#[ignore = "slow"]
fn user_has_the_rights_of_the_client_port_also_right_after_a_change() {
    let cluster = start(WITHOUT_REPLICAS, &[]);
    let (owner, node) = (cluster.ports[0], cluster.ports[1]);
    let mut operator = connect(owner);
    expect(&mut operator, &[("MSET {b}own 1 {b}secret 2", "+OK")]);
    let mut change = |line: &str, reply: &str| assert_eq!(ask_when_confirmed(&mut operator, line), reply);
    change("ACL SETUSER shop on >password", "+OK");
    let (mut direct, mut forwarded) = (log_in(Talk::to(owner)), log_in(connect(node)));
    for (rules, refusals) in [
        ("~* &* +@all", 0),
        ("resetkeys ~{b}own resetchannels", 4),
        ("resetkeys %R~* &*", 2),
        ("-@all", COMMANDS.len()),
        ("resetkeys ~{b}* +@all -get", 3),
    ] {
        change(&format!("ACL SETUSER shop {rules}"), "+OK");
        let replies = COMMANDS.map(|line| ask_when_confirmed(&mut forwarded, line));
        assert_eq!(replies, COMMANDS.map(|line| ask_when_confirmed(&mut direct, line)), "{rules}");
        assert_eq!(replies.iter().filter(|it| it.starts_with('-')).count(), refusals, "{rules}: {replies:?}");
    }

    // A split command is refused as a whole, and a combined read needs no right to the commands that copy its keys.
    expect_error(&mut forwarded, "MSET {b}new 1 {a}new 1", &["NOPERM"]);
    expect(&mut forwarded, &[("EXISTS {b}new", ":0")]);
    change("ACL SETUSER shop ~* -@all +sunion", "+OK");
    expect(&mut forwarded, &[("SUNION a b", "*0")]);
    expect_error(&mut forwarded, "FLUSHALL", &["NOPERM"]);

    change("ACL DELUSER shop", ":1");
    change("ACL SETUSER shop on >password ~* +@all", "+OK");
    let reply = forwarded.0.tell("SET {b}own deleted");
    assert!(!reply.as_ref().is_ok_and(|text| !text.starts_with('-')), "{reply:?}");
    expect(&mut log_in(connect(node)), &[("GET {b}own", "1")]);
}

#[test]
#[ignore = "slow"]
fn killing_the_clients_of_a_user_leaves_the_links_of_gateways_open() {
    let cluster = start(WITHOUT_REPLICAS, &[]);
    let (owner, mut client) = (cluster.ports[0], connect(cluster.ports[1]));
    client.say("BLPOP {b}jobs 0");
    super::await_blocked(owner, 1);
    let mut operator = Talk::to(owner);
    assert!(operator.ask("CLIENT KILL USER default").starts_with(':'));
    expect(&mut operator, &[("RPUSH {b}jobs job", ":1")]);
    assert_eq!(client.hear(), "*2 {b}jobs job");
}
