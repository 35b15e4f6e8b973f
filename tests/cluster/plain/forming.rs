//! How a plain group is formed, and what it refuses to become.

use super::fixture::PlainGroup;
use super::model::{Model, read_lists};
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::ports::{free_port, local};
use capstan_tests::talk::{Talk, ask};
use capstan_tests::wait::until;
use capstan_tests::wire::tell;
use rustix::process::Signal;

#[test]
#[ignore = "slow"]
fn standalone_server_becomes_a_plain_group_that_stays_one() {
    let (mut group, mut model) = (PlainGroup::without_nodes(&[]), Model::new());
    let server = PlainGroup::free_client_port();
    group.fleet.start_node(server, &["--plain", "--appendonly=yes"]);
    until("it serves", || tell(local(server), "DBSIZE").is_ok_and(|reply| reply == ":0"));
    model.write(&mut Talk::to(server), 300);
    group.fleet.take_node(server).stop(Signal::TERM);
    let replica = group.add_node();
    group.start_node(server);
    let (code, text) = group.attempt(&format!("create --yes --timeout 60 {}", group.addresses()));
    assert!(code == 1 && text.contains("add --plain"), "{text}");
    group.create();
    assert_eq!(group.primary(), server);
    assert_eq!((read_lists(server), read_lists(replica)), (model.lists.clone(), model.lists));

    let spare = local(group.add_node());
    until("the spare registers", || group.attempt("nodes").1.contains(&spare.to_string()));
    for line in [&format!("add-node {spare} --new-shard"), "autopilot set --shards 2 --yes"] {
        let (code, text) = group.attempt(line);
        assert!(code == 1 && text.contains("a plain group has one shard"), "{line}: {text}");
    }
    let stranger = free_port().expect("a free port");
    group.fleet.start_cluster_node(stranger, &["--no-respawn"]);
    let mut stranger = group.fleet.take_node(stranger);
    assert!(!stranger.wait().success());
    assert!(stranger.output().contains("start it with --plain"), "{}", stranger.output());

    group.run("autopilot set --replicas 2 --yes --wait 60");
    group.await_health();
    assert_eq!(read_lists(spare.port()), read_lists(server));
}

#[test]
#[ignore = "slow"]
fn dev_prints_sentinels_that_name_its_primary() {
    let mut dev = DevCluster::start_plain(Shape { shards: 1, replicas: 2, meta: 1 }).expect("it starts");
    let output = dev.output();
    let sentinels =
        output.lines().find_map(|line| line.strip_prefix("  sentinels: ")).expect("a line").to_owned();
    assert_eq!(sentinels.split(',').count(), 3);
    let primary = dev.nodes()[0].port();
    for address in sentinels.split(',') {
        let reply = tell(address.parse().expect("HOST:PORT"), "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        assert!(reply.expect("a reply").ends_with(&primary.to_string()));
    }
    assert_eq!(ask(primary, "MSET a 1 b 2"), "+OK");
    dev.stop().expect("it stops");
    dev.restart_with(&[]).expect("it starts without flags");
    assert!(dev.output().contains(&sentinels));
    until("the keys are back", || ask(primary, "MGET a b") == "*2 1 2");
}
