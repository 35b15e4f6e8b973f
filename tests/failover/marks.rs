//! Tests how a dead replica, primary or shard appears to clients, compared with a Redis Cluster after the
//! same faults.
//!
//! A host's death is simulated by ending the supervisor and the worker together, so that the exit is not
//! reported.

use crate::cluster::{Cluster, ClusterAdmin, LIMIT, SHORT_LEASE_MS, pause, signal};
use crate::talk::{ask, key_in};
use capstan_tests::dev::Shape;
use capstan_tests::needs;
use capstan_tests::process::{redis_server, wait_until};
use rustix::process::Signal;
use std::process::Command;

/// The ports of a primary and its replica, and one of their slots.
#[derive(Debug, Clone, Copy)]
struct Pair {
    primary: u16,
    replica: u16,
    slot: u16,
}

fn raw(port: u16, words: &[&str]) -> String {
    let mut wire = capstan_tests::wire::Wire::connect(([127, 0, 0, 1], port).into()).expect("it listens");
    String::from_utf8_lossy(&wire.ask(words).expect("it answers")).into_owned()
}

fn field<'a>(text: &'a str, name: &str) -> &'a str {
    text.split(' ').skip_while(|word| *word != name).nth(1).unwrap_or_default()
}

/// A node's entry in CLUSTER SHARDS from its port on.
fn in_shards(observer: u16, port: u16) -> String {
    let shards = ask(observer, "CLUSTER SHARDS");
    shards.split_once(&format!("port :{port} ")).map(|(_, rest)| rest.to_owned()).unwrap_or_default()
}

fn node_seen(observer: u16, port: u16) -> String {
    let nodes = raw(observer, &["CLUSTER", "NODES"]);
    let line = nodes.lines().find(|line| line.contains(&format!(":{port}@"))).unwrap_or_default();
    let word = |at| line.split(' ').nth(at).unwrap_or_default();
    let entry = in_shards(observer, port);
    let in_slots = ask(observer, "CLUSTER SLOTS").contains(&format!("127.0.0.1 :{port} "));
    let slots = if in_slots { "in SLOTS" } else { "not in SLOTS" };
    format!("{} {} {} {} {slots}", word(2), word(7), field(&entry, "role"), field(&entry, "health"))
}

/// The state of the cluster, whether slots have failed, and the replies for a slot of the observer and a slot
/// of another shard.
fn cluster_seen(observer: Pair, other: Pair) -> String {
    let info = ask(observer.primary, "CLUSTER INFO");
    let state = info.split(' ').find(|word| word.starts_with("cluster_state:")).unwrap_or_default();
    let failed = if info.contains("cluster_slots_fail:0 ") { "no failed slots" } else { "failed slots" };
    let get = |slot| ask(observer.primary, &format!("GET {}", key_in(slot)));
    let there = get(other.slot).replace(&other.replica.to_string(), "REPLICA");
    let there =
        there.replace(&other.primary.to_string(), "PRIMARY").replace(&format!(" {} ", other.slot), " ");
    format!("{state}; {failed}; {}; {there}", get(observer.slot))
}

fn expect(server: &str, right: &str, seen: impl Fn() -> String) {
    assert!(wait_until(LIMIT, || seen() == right), "{server} shows\n{}\ninstead of\n{right}", seen());
}

/// Kills a replica, then a primary that has one, then its successor. Both servers are held to the same
/// answers.
fn kill_in_turn(server: &str, [observer, first, second]: [Pair; 3], kill: impl Fn(u16)) {
    let at = observer.primary;
    for pair in [observer, first, second] {
        assert_eq!(ask(pair.primary, &format!("SET {} here", key_in(pair.slot))), "+OK");
        expect(server, "slave connected replica online in SLOTS", || node_seen(at, pair.replica));
    }
    let up = "cluster_state:ok; no failed slots; here; -MOVED 127.0.0.1:";

    kill(first.replica);
    expect(server, "slave,fail disconnected replica fail not in SLOTS", || node_seen(at, first.replica));
    expect(server, &format!("{up}PRIMARY"), || cluster_seen(observer, first));

    kill(second.primary);
    expect(server, "master connected master online in SLOTS", || node_seen(at, second.replica));
    expect(server, "master,fail disconnected master fail not in SLOTS", || node_seen(at, second.primary));
    expect(server, &format!("{up}REPLICA"), || cluster_seen(observer, second));

    kill(second.replica);
    expect(server, "master,fail disconnected master fail in SLOTS", || node_seen(at, second.replica));
    let down = "-CLUSTERDOWN The cluster is down";
    expect(server, &format!("cluster_state:fail; failed slots; {down}; {down}"), || {
        cluster_seen(observer, second)
    });

    assert_eq!(ask(at, "CONFIG SET cluster-require-full-coverage no"), "+OK");
    let partly = "cluster_state:ok; failed slots; here; -MOVED 127.0.0.1:REPLICA";
    expect(server, partly, || cluster_seen(observer, second));
}

fn pair_of(cluster: &Cluster, number: u64) -> Pair {
    let shard = cluster.shard(number);
    Pair { primary: shard.primary, replica: shard.replicas[0], slot: shard.slots[0][0] }
}

fn pause_host(cluster: &Cluster, port: u16) -> [u32; 2] {
    let pids = [cluster.supervisor(port), cluster.worker(port)];
    pids.into_iter().for_each(pause);
    pids
}

#[test]
#[ignore = "slow"]
fn capstan_shows_a_dead_replica_primary_and_shard_as_redis_does() {
    let cluster = Cluster::with_short_lease(Shape { shards: 3, replicas: 1, meta: 1 });
    let pairs = [1, 2, 3].map(|number| pair_of(&cluster, number));
    // The supervisor stays stopped, or `capstan dev` would start another.
    let stopped = std::cell::RefCell::new(Vec::new());
    kill_in_turn("Capstan", pairs, |port| {
        let [supervisor, worker] = pause_host(&cluster, port);
        signal(worker, Signal::KILL);
        stopped.borrow_mut().push(supervisor);
    });
    stopped.take().into_iter().for_each(|pid| signal(pid, Signal::CONT));
    cluster.wait_until_whole();
    let shows_no_failure = || !ask(pairs[0].primary, "CLUSTER NODES").contains("fail");
    cluster.wait("the marks are gone", shows_no_failure);
}

#[test]
#[ignore = "needs Redis"]
fn redis_shows_a_dead_replica_primary_and_shard_as_capstan_does() {
    let (program, tool) = (needs::program("redis-server"), needs::program("redis-cli"));
    let timeout = SHORT_LEASE_MS.to_string();
    let flags =
        ["--cluster-enabled", "yes", "--cluster-node-timeout", &timeout, "--repl-diskless-sync-delay", "0"];
    let flags = [&flags[..], &["--cluster-allow-replica-migration", "no"]].concat();
    let servers = [(); 6].map(|()| redis_server(&program, &flags).expect("it starts"));
    let addresses = servers.iter().map(|server| server.address().to_string());
    let mut create = Command::new(tool);
    create.args(["--cluster", "create"]).args(addresses).args(["--cluster-replicas", "1", "--cluster-yes"]);
    let created = create.output().expect("redis-cli runs");
    assert!(created.status.success(), "{}", String::from_utf8_lossy(&created.stdout));
    let ports = servers.each_ref().map(|server| server.address().port());
    let pair = |(at, slot): (usize, u16)| {
        let follows = |port: &u16| {
            let info = ask(*port, "INFO replication");
            info.contains(&format!("master_port:{} master_link_status:up", ports[at]))
        };
        let is_up = || ask(ports[at], "CLUSTER INFO").contains("cluster_state:ok");
        assert!(wait_until(LIMIT, || ports.iter().any(follows) && is_up()), "no replica is in sync");
        Pair { primary: ports[at], replica: ports.into_iter().find(follows).expect("just seen"), slot }
    };
    kill_in_turn("Redis", [(0, 0), (1, 8000), (2, 16000)].map(pair), |port| {
        let server = servers.iter().find(|server| server.address().port() == port).expect("one of them");
        signal(server.pid(), Signal::KILL);
    });
}

#[test]
#[ignore = "slow"]
fn offsets_follow_writes_and_a_recovered_replica_loses_its_fail_mark() {
    let cluster = Cluster::with_short_lease(Shape { shards: 2, replicas: 1, meta: 1 });
    let [observer, pair] = [1, 2].map(|number| pair_of(&cluster, number));
    let pids = pause_host(&cluster, pair.replica);
    let seen = || node_seen(observer.primary, pair.replica);
    expect("Capstan", "slave,fail disconnected replica fail not in SLOTS", seen);
    pids.into_iter().for_each(|pid| signal(pid, Signal::CONT));
    expect("Capstan", "slave connected replica online in SLOTS", seen);

    expect("Capstan", "+OK", || ask(pair.primary, &format!("SET {} 1", key_in(pair.slot))));
    let own = || {
        let info = ask(pair.primary, "INFO replication");
        info.split(' ')
            .find_map(|word| word.strip_prefix("master_repl_offset"))
            .expect("an offset")
            .to_owned()
    };
    assert_ne!(own(), ":0");
    for (asked, about) in
        [(pair.primary, pair.primary), (observer.primary, pair.primary), (observer.replica, pair.replica)]
    {
        cluster
            .wait("the offset is shown", || field(&in_shards(asked, about), "replication-offset") == own());
    }
}
