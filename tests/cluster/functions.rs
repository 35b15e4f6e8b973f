//! Tests that function libraries and cached scripts reach every node of a cluster, and survive failovers,
//! restarts and backups.

use crate::nodes::{RedisCli, add_nodes, ask};
use crate::operator::start_meta_group;
use capstan_proto::library;
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::ports::{free_port, local};
use capstan_tests::process::{capstan, capstan_node_in, signal};
use capstan_tests::talk::key_in;
use capstan_tests::wait::until;
use capstan_tests::wire::{Wire, encode, tell};
use rustix::process::Signal;
use std::net::SocketAddr;

/// The library `name`, whose function of the same name returns `result`.
fn source(name: &str, result: u8) -> String {
    format!(
        "#!lua name={name}\nredis.register_function{{function_name='{name}', callback=function() return {result} end, \
         flags={{'no-writes', 'allow-stale'}}}}"
    )
}

/// The text of a reply or of an error.
fn call(at: SocketAddr, args: &[&str]) -> String {
    let reply = Wire::connect(at).and_then(|mut wire| wire.call(args)).expect("a reply");
    reply.error().or(reply.text()).expect("a text")
}

fn returns(at: SocketAddr, function: &str, result: u8) -> bool {
    tell(at, &format!("FCALL_RO {function} 0")).is_ok_and(|reply| reply == format!(":{result}"))
}

fn is_primary(at: SocketAddr) -> bool {
    tell(at, "INFO replication").is_ok_and(|info| info.contains("role:master"))
}

/// The primaries and the replicas.
fn roles(cluster: &DevCluster) -> (Vec<SocketAddr>, Vec<SocketAddr>) {
    cluster.nodes().into_iter().partition(|at| is_primary(*at))
}

#[track_caller]
fn admin(cluster: &DevCluster, args: &[&str], code: i32) -> String {
    let (ended, out, errors) = cluster.admin.run(args);
    assert_eq!(ended, code, "{args:?}: {out}{errors}");
    out + &errors
}

#[test]
#[ignore = "slow"]
fn a_library_is_in_force_everywhere_and_survives_a_backup_and_a_restart() {
    let mut cluster = DevCluster::start(Shape { shards: 2, replicas: 1, meta: 1 }, &[]).expect("a cluster");
    let (all, (primaries, replicas)) = (cluster.nodes(), roles(&cluster));
    for result in 0..10 {
        let at = primaries[usize::from(result) % 2];
        assert_eq!(call(at, &["FUNCTION", "LOAD", "REPLACE", &source("a", result)]), "a");
        assert!(all.iter().all(|at| returns(*at, "a", result)), "a node has missed version {result}");
    }
    assert!(call(replicas[0], &["FUNCTION", "FLUSH"]).starts_with("READONLY"));
    assert_eq!(call(primaries[0], &["FUNCTION", "LOAD", &source("a", 1)]), "ERR Library 'a' already exists");
    let large = source("large", 1) + &" ".repeat(1 << 20);
    assert!(call(primaries[0], &["FUNCTION", "LOAD", &large]).contains("the limit is 1048576"));

    // Clients send each change to every primary.
    let on_each = |args: &[&str]| Vec::from_iter(primaries.iter().map(|at| call(*at, args)));
    assert_eq!(on_each(&["FUNCTION", "LOAD", &source("b", 2)]), ["b"; 2]);
    assert_eq!(on_each(&["FUNCTION", "DELETE", "b"]), ["OK"; 2]);
    assert_eq!(on_each(&["FUNCTION", "DELETE", "b"]), ["ERR Library not found"; 2]);
    assert_eq!(admin(&cluster, &["history"], 0).matches("loaded function library b").count(), 1);

    let dir = tempfile::tempdir().expect("a directory");
    let backup = dir.path().display().to_string();
    admin(&cluster, &["backup", "create", &backup], 0);
    call(primaries[0], &["FUNCTION", "LOAD", "REPLACE", &source("a", 1)]);
    call(primaries[0], &["FUNCTION", "LOAD", &source("c", 3)]);
    assert!(admin(&cluster, &["backup", "restore", &backup, "--yes"], 1).contains("Pass --replace"));
    admin(&cluster, &["backup", "restore", &backup, "--yes", "--replace"], 0);
    assert!(all.iter().all(|at| returns(*at, "a", 9) && returns(*at, "c", 3)));

    cluster.stop().expect("it stops");
    cluster.restart().expect("it starts");
    until("every node has the libraries", || {
        all.iter().all(|at| returns(*at, "a", 9) && returns(*at, "c", 3))
    });
}

#[test]
#[ignore = "slow"]
fn scripts_reach_the_target_of_a_move_and_survive_failovers() {
    let cluster = DevCluster::start(Shape { shards: 2, replicas: 1, meta: 1 }, &[]).expect("a cluster");
    let (all, (primaries, _), key) = (cluster.nodes(), roles(&cluster), key_in(0));
    let serves = |at: &SocketAddr| tell(*at, &format!("EXISTS {key}")).is_ok_and(|reply| reply == ":0");
    let owner = *primaries.iter().find(|at| serves(at)).expect("an owner");
    let loaded = call(owner, &["SCRIPT", "LOAD", "return 'loaded'"]);
    let evaluated =
        call(owner, &["EVAL", "return redis.sha1hex(ARGV[1])", "0", "return redis.sha1hex(ARGV[1])"]);
    assert_eq!(call(owner, &["FUNCTION", "LOAD", &source("a", 1)]), "a");
    let exists = format!("SCRIPT EXISTS {loaded} {evaluated}");
    let holders =
        || all.iter().filter(|at| tell(**at, &exists).is_ok_and(|it| it.ends_with(":1\r\n:1"))).count();
    until("the replica has the scripts", || holders() == 2);

    admin(&cluster, &["move-slots", "1", "2", "0"], 0);
    until("the target and its replica have them", || holders() == 4);

    let target = *primaries.iter().find(|at| **at != owner).expect("another primary");
    let pid = cluster.pid_at(target.port()).expect("a process");
    signal(pid, Signal::KILL);
    let run = |at: &SocketAddr| tell(*at, &format!("EVALSHA {loaded} 1 {key}")).unwrap_or_default();
    until("the new primary runs the script", || {
        let replies = Vec::from_iter(all.iter().filter(|at| **at != target).map(run));
        assert!(!replies.concat().contains("NOSCRIPT"), "{replies:?}");
        replies.iter().any(|reply| reply == "loaded")
    });
    until("the restarted node has scripts and libraries", || {
        cluster.pid_at(target.port()) != Some(pid)
            && holders() == 4
            && all.iter().all(|at| returns(*at, "a", 1))
    });

    assert_eq!(call(owner, &["SCRIPT", "FLUSH"]), "OK");
    until("its replica has flushed, and the other shard has not", || holders() == 2);
}

#[test]
#[ignore = "slow"]
fn imported_libraries_join_those_of_the_cluster_and_replace_none() {
    let mut cluster = DevCluster::start(Shape { shards: 1, replicas: 0, meta: 1 }, &[]).expect("a cluster");
    let at = cluster.nodes()[0];
    assert_eq!(call(at, &["FUNCTION", "LOAD", &source("a", 1)]), "a");
    cluster.stop().expect("it stops");
    let dir = cluster.dir().join(format!("node-{}", at.port()));
    let file = ["a", "b"].map(|name| encode(&["FUNCTION", "LOAD", &source(name, 2)])).concat();
    std::fs::write(dir.join("appendonly.aof"), file).expect("a file");
    cluster.restart().expect("it starts");
    until("the import has ended", || dir.join("functions.refused").exists());
    assert!(returns(at, "a", 1) && returns(at, "b", 2));

    let refused = std::fs::read(dir.join("functions.refused")).expect("a payload");
    let restore = [&b"FUNCTION"[..], b"RESTORE", &refused, b"REPLACE"];
    assert!(Wire::connect(at).and_then(|mut wire| wire.call(&restore)).expect("a reply").is_ok());
    assert!(returns(at, "a", 2));
}

#[test]
#[ignore = "slow"]
fn a_member_without_a_log_offers_the_libraries_of_another_servers_dump_once() {
    let mut fleet = start_meta_group();
    let other = capstan_node_in(&fleet.path("other"), &[]).expect("a node");
    assert_eq!(call(other.address(), &["FUNCTION", "LOAD", &source("a", 1)]), "a");
    assert_eq!(ask(other.address(), "SAVE"), "+OK");
    let (at, dir) = (local(free_port().expect("a port")), fleet.path("member"));
    let mut live = |appendonly: &str, incarnation: &dyn Fn()| {
        let mut node =
            capstan(&["node", "--port", &at.port().to_string(), "--meta", &fleet.meta_admin().meta]);
        fleet.start("member", node.args(["--appendonly", appendonly, "--save", ""]));
        incarnation();
        assert!(fleet.take("member").stop(Signal::INT).success());
    };
    let answers =
        |line: &str, wanted: &str| until(line, || tell(at, line).is_ok_and(|reply| reply == wanted));
    live("no", &|| answers("CLUSTER ADDSLOTSRANGE 0 16383", "+OK"));
    std::fs::copy(dir.with_file_name("other").join("dump.rdb"), dir.join("dump.rdb")).expect("a dump");
    let is_offered =
        || library::decode(&std::fs::read(dir.join("functions")).unwrap()).unwrap().get("a").is_some();
    live("no", &|| {
        until("the cluster has the library", || returns(at, "a", 1) && !is_offered());
        answers("FUNCTION DELETE a", "+OK");
    });
    for appendonly in ["no", "yes"] {
        live(appendonly, &|| {
            answers("SET k v", "+OK");
            assert!(!is_offered() && !returns(at, "a", 1), "appendonly {appendonly}");
        });
    }
}

#[test]
#[ignore = "needs redis-cli"]
fn a_spare_node_changes_no_library_and_gets_all_when_redis_cli_adds_it() {
    let cli = RedisCli::found();
    let mut fleet = start_meta_group();
    let nodes = add_nodes(&mut fleet, 2);
    let (member, spare) = (nodes[0], nodes[1]);
    assert_eq!(ask(member, "CLUSTER ADDSLOTSRANGE 0 16383"), "+OK");
    assert_eq!(call(member, &["FUNCTION", "LOAD", &source("a", 1)]), "a");

    assert!(call(spare, &["FUNCTION", "LOAD", &source("b", 1)]).contains("has not joined a cluster"));
    assert_eq!(call(spare, &["FUNCTION", "DELETE", "a"]), "ERR Library not found");
    assert_eq!(call(spare, &["FUNCTION", "FLUSH"]), "OK");
    assert!(returns(member, "a", 1) && !returns(spare, "a", 1));

    cli.does(&["add-node", &spare.to_string(), &member.to_string()], "[OK] New node added correctly.");
    until("the new node has the library", || returns(spare, "a", 1));
}
