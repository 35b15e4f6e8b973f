//! Three hosts with wildcard binds and no announce settings form a cluster. One dies; then all come back at
//! new addresses.

use crate::clients::Clients;
use crate::site::{
    HOSTS, META, Site, assert_healthy, capstan, eventually, on_the_bed, redis_cli, write_keys,
};
use capstan_jepsen::hosts::address;

/// The last byte of each host's address. After the restart, two hosts have an address that another host had
/// before, as happens with Docker Compose.
const BEFORE: [u8; 3] = [11, 12, 13];
const AFTER: [u8; 3] = [12, 13, 24];

/// `start` starts a host's servers with the command lines that they had before.
fn survives_a_dead_host_and_new_addresses(site: &mut Site, start: impl Fn(&mut Site, &str)) {
    eventually("the timeout is set", || capstan(META, "settings set cluster-node-timeout 3000"));
    write_keys("two", 0..100);
    assert_healthy(META, 100);

    let clients = Clients::start();
    clients.await_service();
    clients.await_reads_from_replicas();
    // It has founded the meta group, leads a shard, and holds a replica of another.
    site.kill(&["one"]);
    clients.await_service();
    for host in ["two", "three"] {
        eventually("CLUSTER SLOTS leaves out the dead host", || {
            let slots = redis_cli(&format!("-h {host} -p 7000 CLUSTER SLOTS"))?;
            let has = |number: u8| slots.contains(&address(number).to_string());
            (BEFORE.map(has) == [false, true, true]).then_some(()).ok_or(slots)
        });
    }
    write_keys("two", 100..200);
    drop(clients);

    site.kill(&["two", "three"]);
    site.boot(AFTER);
    HOSTS.into_iter().for_each(|host| start(site, host));
    assert_healthy(META, 200);
    for (host, number) in HOSTS.into_iter().zip(AFTER) {
        let nodes = redis_cli(&format!("-h {host} -p 7001 CLUSTER NODES")).expect("an answer");
        let own = nodes.lines().find(|line| line.contains("myself")).expect("its own line");
        assert!(
            own.contains(&format!(" {}:7001@17001", address(number))) && nodes.lines().count() == 6,
            "{nodes}"
        );
    }
}

#[test]
#[ignore = "needs user namespaces and redis-cli"]
fn cluster_of_capstan_machine_survives_host_failures() {
    on_the_bed("failures::cluster_of_capstan_machine_survives_host_failures", |site| {
        let start = |site: &mut Site, host: &str| site.start(host, "machine", "machine one,two,three");
        site.boot(BEFORE);
        // As in a StatefulSet, a name resolves only after its servers have started.
        site.bed.resolve("three", None).expect("a hosts file");
        // As Debian does, one host resolves its own name to loopback.
        site.shell("one", "sed 's/.* one$/127.0.1.1 one/' /etc/hosts >own && mount --bind own /etc/hosts");
        HOSTS.into_iter().for_each(|host| start(site, host));
        site.await_log("one", "capstan-machine/logs/meta", "no answer from 2@three:7050", 1);
        site.bed.resolve("three", Some(address(BEFORE[2]))).expect("a hosts file");
        site.shell("one", &format!("echo {} three >>own", address(BEFORE[2])));
        HOSTS.into_iter().for_each(|host| site.await_log(host, "machine", "ready after", 1));

        survives_a_dead_host_and_new_addresses(site, start);
        HOSTS.into_iter().for_each(|host| site.await_log(host, "machine", "ready after", 2));
    });
}

#[test]
#[ignore = "needs user namespaces and redis-cli"]
fn cluster_created_by_redis_cli_survives_host_failures() {
    on_the_bed("failures::cluster_created_by_redis_cli_survives_host_failures", |site| {
        let start = |site: &mut Site, host: &str| {
            let id = 1 + HOSTS.iter().position(|it| *it == host).expect("a host");
            let peers = "1@one:7050,2@two:7050,3@three:7050";
            site.start(host, "meta", &format!("meta --bind 0.0.0.0 --id {id} --peers {peers}"));
            for port in ["7000", "7001"] {
                site.start(
                    host,
                    port,
                    &format!("node --bind 0.0.0.0 --port {port} --dir {port} --meta {META}"),
                );
            }
        };
        site.boot(BEFORE);
        HOSTS.into_iter().for_each(|host| start(site, host));
        let nodes = HOSTS.map(|host| format!("{host}:7000 {host}:7001")).join(" ");
        for node in nodes.split(' ') {
            eventually("the node has registered", || capstan(META, &format!("history --node {node}")));
        }
        redis_cli(&format!("--cluster create {nodes} --cluster-replicas 1 --cluster-yes"))
            .expect("a cluster");

        survives_a_dead_host_and_new_addresses(site, start);
    });
}
