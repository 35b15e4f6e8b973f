//! The Sentinel port.

use super::fixture::{PlainGroup, assert_closed, sentinel};
use capstan_proto::env::{Clock, RealClock};
use capstan_tests::deadline::OutputInTime;
use capstan_tests::ports::local;
use capstan_tests::process::{pause, try_signal};
use capstan_tests::talk::{Talk, ask};
use capstan_tests::wait::until;
use capstan_tests::wire::tell;
use rustix::process::Signal;

const LOOK_UP: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

fn names_primary(node: u16, primary: u16) -> bool {
    ask(sentinel(node), LOOK_UP) == format!("*2 127.0.0.1 {primary}")
}

/// Returns whether a reply to SENTINEL REPLICAS lists a replica, and none that is down.
fn is_healthy(replicas: &str) -> bool {
    replicas.contains("master-link-status") && !replicas.contains("s_down")
}

#[test]
#[ignore = "slow"]
fn sentinel_port_describes_the_group_and_publishes_a_failover() {
    let group = PlainGroup::start(3, &[]);
    let (primary, replicas) = (group.primary(), group.replicas());
    until("all know the group", || {
        let is_complete = |port: &u16| !ask(sentinel(*port), "SENTINEL REPLICAS mymaster").contains("down,");
        group.nodes.iter().all(|port| names_primary(*port, primary) && is_complete(port))
    });
    let mut client = Talk::to(sentinel(replicas[0]));
    let master = format!("name mymaster ip 127.0.0.1 port {primary} runid");
    let master0 = format!("master0:name=mymaster,status=ok,address=127.0.0.1:{primary},slaves=2,sentinels=3");
    let replica = format!("name 127.0.0.1:{0} ip 127.0.0.1 port {0} runid", replicas[1]);
    for (command, part) in [
        ("SENTINEL MASTERS", format!("*1 *40 {master}").as_str()),
        ("sentinel master mymaster", "last-ping-reply 0 down-after-milliseconds 5000"),
        ("SENTINEL MASTER mymaster", "num-slaves 2 num-other-sentinels 2"),
        ("SENTINEL SLAVES mymaster", &replica),
        (
            "SENTINEL REPLICAS mymaster",
            &format!("master-link-status ok master-host 127.0.0.1 master-port {primary}"),
        ),
        ("SENTINEL SENTINELS mymaster", &format!("ip 127.0.0.1 port {} runid", sentinel(primary))),
        ("SENTINEL CKQUORUM mymaster", "+OK 3 usable Sentinels"),
        ("SENTINEL GET-MASTER-ADDR-BY-NAME other", "*-1"),
        ("SENTINEL MASTER other", "-ERR No such master with that name"),
        ("SENTINEL MASTER", "-ERR wrong number of arguments for 'sentinel|master' command"),
        ("SENTINEL", "-ERR wrong number of arguments"),
        ("SENTINEL MONITOR other 127.0.0.1 1 1", "-ERR SENTINEL MONITOR is not supported"),
        ("SENTINEL NOTHING", "-ERR unknown subcommand 'nothing'"),
        ("SET a 1", "-ERR unknown command 'SET'"),
        ("CLIENT KILL TYPE normal", "-ERR unknown command 'client|kill'"),
        ("CLIENT TRACKING ON OPTIN", "+OK"),
        ("CLIENT INFO", "cmd=client|info"),
        ("PUBLISH +switch-master forged", "-ERR unknown command"),
        ("ROLE", "*2 sentinel *1 mymaster"),
        ("INFO", "redis_mode:sentinel"),
        ("INFO sentinel", &master0),
        ("HELLO 3", "mode sentinel"),
        ("SENTINEL MASTERS", &format!("*1 %20 {master}")),
    ] {
        let reply = client.ask(command);
        assert!(reply.contains(part), "{command}: {reply}");
    }
    assert!(ask(primary, "SENTINEL MASTERS").starts_with("-ERR unknown command"));

    // The subscriber on the old primary stays connected, and the channels of the two ports are apart.
    let (mut on_primary, mut on_data_port) = (Talk::to(sentinel(primary)), Talk::to(replicas[0]));
    assert_eq!(on_primary.ask("SUBSCRIBE +switch-master"), "*3 subscribe +switch-master :1");
    assert_eq!(client.ask("PSUBSCRIBE +s*"), ">3 psubscribe +s* :1");
    assert_eq!(on_data_port.ask("PSUBSCRIBE *"), "*3 psubscribe * :1");
    assert_eq!(ask(primary, "PUBLISH +switch-master forged"), ":0");
    assert_eq!(on_data_port.hear(), "*4 pmessage * +switch-master forged");
    group.fail_over();
    let switch = format!("+switch-master mymaster 127.0.0.1 {primary} 127.0.0.1 {}", group.primary());
    assert_eq!(on_primary.hear(), format!("*3 message {switch}"));
    assert_eq!(client.hear(), format!(">4 pmessage +s* {switch}"));
    assert!(client.hear().contains("+slave slave 127.0.0.1:"));
    assert_eq!(on_data_port.ask("PING"), "*2 pong ");

    assert_eq!(ask(group.primary(), "CONFIG SET sentinel-primary-name cache"), "+OK");
    until("the name changes", || ask(sentinel(primary), "ROLE") == "*2 sentinel *1 cache");
}

#[test]
#[ignore = "slow"]
fn status_lists_the_sentinel_ports_and_the_import_refuses_one() {
    let group = PlainGroup::start(1, &[]);
    let primary = group.primary();
    let address = local(sentinel(primary)).to_string();
    let status = group.run("status");
    assert_eq!(status["plain_group"]["primary_name"], "mymaster");
    assert!(status["plain_group"]["sentinels"].to_string().contains(&address), "{status}");
    let mut import = capstan_tests::process::capstan(&["import", &address, &local(primary).to_string()]);
    let refusal = String::from_utf8(import.output_in_time().expect("it runs").stderr).expect("text");
    assert!(
        refusal
            .contains(&format!("is a Sentinel: give the address of a primary, such as {}", local(primary))),
        "{refusal}"
    );
}

#[test]
#[ignore = "slow"]
fn look_ups_can_be_anonymous_but_a_failover_needs_a_permitted_user() {
    let group = PlainGroup::start(2, &[]);
    let (primary, port) = (group.primary(), sentinel(group.primary()));
    let mut admin = Talk::to(primary);
    for rules in ["default resetpass >secret", "reader on >secret", "operator on >secret +failover"] {
        assert_eq!(admin.ask(&format!("ACL SETUSER {rules}")), "+OK");
    }
    let mut anonymous = Talk::to(port);
    for command in [LOOK_UP, "PING", "INFO", "SUBSCRIBE +switch-master", "HELLO 3"] {
        assert!(anonymous.ask(command).starts_with("-NOAUTH"), "{command}");
    }
    assert_eq!(admin.ask("CONFIG SET sentinel-anonymous yes"), "+OK");
    assert_eq!(anonymous.ask(LOOK_UP), format!("*2 127.0.0.1 {primary}"));
    assert!(anonymous.ask("HELLO 3").starts_with('%'));
    assert!(anonymous.ask("SENTINEL FAILOVER mymaster").starts_with("-NOAUTH"));
    assert!(ask(primary, "HELLO 3").starts_with("-NOAUTH"), "the client port stays closed");

    let mut user = Talk::to(port);
    assert_eq!(user.ask("AUTH reader secret"), "+OK");
    assert_eq!(user.ask(LOOK_UP), format!("*2 127.0.0.1 {primary}"));
    assert!(user.ask("SENTINEL FAILOVER mymaster").starts_with("-NOPERM"));
    assert_eq!(user.ask("AUTH operator secret"), "+OK");
    until("the failover begins", || user.ask("SENTINEL FAILOVER mymaster") == "+OK");
    until("another node serves", || group.primary() != primary);
}

#[test]
#[ignore = "slow"]
fn without_the_meta_group_only_the_primary_and_its_witness_answer() {
    let mut group = PlainGroup::start(2, &[]);
    let (primary, witness) = (group.primary(), group.replicas()[0]);
    until("the replica is the witness", || group.run("shards")[0]["witnesses"][0].is_string());
    let spare = group.add_node();
    let look_up = |node| tell(local(sentinel(node)), LOOK_UP).unwrap_or_default();
    until("the spare answers", || look_up(spare).contains(&primary.to_string()));
    let mut subscriber = Talk::to(sentinel(spare));
    subscriber.ask("SUBSCRIBE +switch-master");

    group.fleet.pause_meta(1);
    assert_closed(&mut subscriber);
    let mut late = Talk::to(sentinel(spare));
    assert!(late.ask(LOOK_UP).starts_with("-LOADING"));
    assert_closed(&mut late);
    until("no failover is possible", || {
        ask(sentinel(witness), "SENTINEL CKQUORUM mymaster").starts_with("-NOQUORUM")
    });
    until("both answer", || names_primary(primary, primary) && names_primary(witness, primary));

    let processes = group.processes(primary);
    processes.iter().copied().for_each(pause);
    until("the witness stops answering", || look_up(witness).starts_with("-LOADING"));
    processes.iter().for_each(|pid| try_signal(*pid, Signal::CONT).expect("it exists"));
    group.fleet.resume_meta(1);
    until("all answer again", || group.nodes.iter().all(|node| names_primary(*node, group.primary())));
}

#[test]
#[ignore = "slow"]
fn replicas_that_refuse_reads_for_unconfirmed_users_are_flagged_as_down() {
    let mut group = PlainGroup::start(2, &[]);
    let (primary, replica) = (group.primary(), group.replicas()[0]);
    assert_eq!(ask(primary, "ACL SETUSER reader on >secret"), "+OK");
    until("the replica is the witness", || group.run("shards")[0]["witnesses"][0].is_string());
    let replicas = || tell(local(sentinel(primary)), "SENTINEL REPLICAS mymaster").unwrap_or_default();
    let mut subscriber = Talk::to(sentinel(replica));
    subscriber.ask("SUBSCRIBE +switch-master");

    group.fleet.pause_meta(1);
    until("the replica is flagged", || {
        replicas().contains("s_down,slave") && replicas().contains("s-down-time")
    });
    until("it says why it refuses", || {
        tell(local(replica), "GET a")
            .is_ok_and(|reply| reply.starts_with("-READONLY The meta group has not confirmed"))
    });
    assert_eq!(subscriber.ask("PING"), "*2 pong ");
    group.fleet.resume_meta(1);
    until("the replica is healthy again", || is_healthy(&replicas()));
}

#[test]
#[ignore = "slow"]
fn primary_that_returns_soon_after_its_replacement_can_take_over_again() {
    let group = PlainGroup::start(2, &["--cluster-node-timeout=1000"]);
    let (old_primary, successor) = (group.primary(), group.replicas()[0]);
    until("the replica is the witness", || group.run("shards")[0]["witnesses"][0].is_string());
    let processes = group.processes(old_primary);
    processes.iter().copied().for_each(pause);
    until("the replica is promoted", || names_primary(successor, successor));
    processes.iter().for_each(|pid| try_signal(*pid, Signal::CONT).expect("it exists"));
    until("the old primary is a healthy replica", || {
        tell(local(sentinel(successor)), "SENTINEL REPLICAS mymaster").is_ok_and(|reply| is_healthy(&reply))
    });
    group.fail_over();
}

#[test]
#[ignore = "slow"]
fn primary_that_was_replaced_while_frozen_never_names_itself() {
    let group = PlainGroup::start(2, &[]);
    let (old_primary, successor) = (group.primary(), group.replicas()[0]);
    let processes = group.processes(old_primary);
    processes.iter().copied().for_each(pause);
    let frozen_at = RealClock.boot();
    until("the replica is promoted", || names_primary(successor, successor));
    until("the lease and the failure timeout have passed", || {
        RealClock.boot().since(frozen_at).as_secs() >= 10
    });
    processes.iter().for_each(|pid| try_signal(*pid, Signal::CONT).expect("it exists"));
    until("the old primary names its successor", || {
        // A wrong answer would last only from the meta leader's first reply until the new state arrives.
        (0..200).any(|_| {
            let reply = tell(local(sentinel(old_primary)), LOOK_UP).unwrap_or_default();
            assert!(!reply.contains(&old_primary.to_string()), "{reply}");
            reply.contains(&successor.to_string())
        })
    });
}
