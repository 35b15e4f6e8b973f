//! Tests of host names used instead of addresses, and of meta servers whose IP addresses change.

use crate::site::{
    HOSTS, META, Site, assert_healthy, capstan, eventually, on_the_bed, redis_cli, write_keys,
};
use capstan_jepsen::hosts::address;
use serde_json::Value;
use std::collections::BTreeSet;

fn machine(numbers: [u8; 3]) -> String {
    format!("machine {}", numbers.map(|number| address(number).to_string()).join(","))
}

/// Waits until the group has recorded these addresses and reaches a member at each, and the data nodes are
/// listed there.
#[track_caller]
fn await_members(numbers: [u8; 3]) {
    let expected = BTreeSet::from(numbers.map(|number| format!("{}:7050", address(number))));
    eventually("the new addresses are recorded", || {
        let said = capstan(META, "meta members --json")?;
        let group: Value = serde_json::from_str(&said).expect("JSON");
        let reached =
            group["members"].as_array().expect("a list").iter().filter(|it| it["reachable"] == true);
        let reached: BTreeSet<String> =
            reached.filter_map(|it| Some(it["address"].as_str()?.to_owned())).collect();
        (reached == expected && group["quorum"] == true).then_some(()).ok_or(said)
    });
    eventually("the data nodes are listed at the new addresses", || {
        let nodes = redis_cli("-h two -p 7000 CLUSTER NODES")?;
        let is_listed = |number| nodes.matches(&format!(" {}:700", address(number))).count() == 2;
        numbers.into_iter().all(is_listed).then_some(()).ok_or(nodes)
    });
}

#[test]
#[ignore = "needs user namespaces and redis-cli"]
fn machines_listed_by_address_move_all_at_once_or_one_alone() {
    on_the_bed("addresses::machines_listed_by_address_move_all_at_once_or_one_alone", |site| {
        let start = |site: &mut Site, numbers| {
            site.boot(numbers);
            HOSTS.into_iter().for_each(|host| site.start(host, "machine", &machine(numbers)));
            await_members(numbers);
        };
        start(site, [11, 12, 13]);
        HOSTS.into_iter().for_each(|host| site.await_log(host, "machine", "ready after", 1));
        eventually("the timeout is set", || capstan(META, "settings set cluster-node-timeout 3000"));
        write_keys("two", 0..50);
        assert_healthy(META, 50);

        // No server is at its recorded address, two are at another's, and the list sorts into another order.
        site.kill(&HOSTS);
        start(site, [24, 13, 12]);
        assert_healthy(META, 50);

        // The other two keep their list. This one also goes over to a wildcard.
        site.kill(&["three"]);
        site.bed.boot("three", address(35)).expect("it boots");
        site.start("three", "machine", &format!("{} --bind 0.0.0.0", machine([24, 13, 35])));
        await_members([24, 13, 35]);
        assert_healthy(META, 50);
    });
}

#[test]
#[ignore = "needs user namespaces and redis-cli"]
fn nodes_are_met_and_named_by_host_names() {
    on_the_bed("addresses::nodes_are_met_and_named_by_host_names", |site| {
        site.boot([11, 12, 13]);
        let meta = "one:7050";
        site.start("one", "meta", "meta --bind one");
        let node = "node --dir node --port 7000 --meta one:7050";
        site.start("one", "node", &format!("{node} --bind one"));
        site.start("two", "node", &format!("{node} --bind 0.0.0.0"));
        site.start("three", "node", &format!("{node} --bind 0.0.0.0 --cluster-announce-ip three"));
        eventually("the cluster is made", || capstan(meta, "create one:7000 two:7000 --replicas 1 --yes"));
        eventually("three has registered", || capstan(meta, "history --node three:7000"));

        let meet =
            |ip: &str| redis_cli(&format!("-h two -p 7000 CLUSTER MEET {ip} 7000")).expect("an answer");
        assert_eq!(meet(&address(13).to_string()), "OK");
        eventually("three is a member", || {
            let nodes = redis_cli("-h one -p 7000 CLUSTER NODES")?;
            nodes.contains(" three:7000@17000").then_some(()).ok_or(nodes)
        });
        write_keys("three", 0..10);
        eventually("a host is drained by its name", || capstan(meta, "drain two"));

        // The root of a fresh volume.
        let volume = site.bed.dir("one").join("volume");
        std::fs::create_dir_all(volume.join("lost+found")).expect("room");
        let backup = || capstan(meta, &format!("backup create {}", volume.display()));
        backup().expect("a backup");
        backup().expect_err("the directory holds a backup now");
    });
}

#[test]
#[ignore = "needs user namespaces and redis-cli"]
fn a_machine_with_another_host_name_waits_for_its_name_to_resolve() {
    on_the_bed("addresses::a_machine_with_another_host_name_waits_for_its_name_to_resolve", |site| {
        site.bed.boot("one", address(11)).expect("it boots");
        site.start("one", "machine", "machine a,b,c");
        site.await_log("one", "machine", "waiting for a name", 1);
        site.bed.resolve("b", Some(address(11))).expect("a hosts file");
        site.await_log("one", "machine", "machine 2 of 3: data nodes b:7000", 1);
    });
}
