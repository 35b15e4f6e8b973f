//! Tests of partitions between a primary, its witnesses and the meta group.

use super::client::Client;
use super::{
    LOGIN, assert_lost_is_refused, assert_no_failover, assert_undisturbed_beyond_the_failure_timeout,
    connect, create_user, declare_lost, history_cites, lease_source, start, wait_for_source,
    wait_for_witnesses,
};
use crate::cluster::{ClusterAdmin, Shard, now};
use crate::talk::ask;
use crate::wired::{Links, Wired};
use capstan_tests::proxy::Link;

/// Tests rule `promises-from-all`.
#[test]
#[ignore = "slow"]
fn a_primary_that_reaches_one_of_two_witnesses_stops_before_the_other_is_promoted() {
    let (cluster, shards) = start(&[2, 2], Links::Relayed);
    let clients = connect(&shards);
    let partition = |shard: &Shard| {
        let (near, far) = (shard.replicas[0], shard.replicas[1]);
        [Link::Meta(shard.primary), Link::Meta(near), Link::Peers(far)]
    };
    cluster.cuts.cut_only(&Vec::from_iter(shards.iter().flat_map(partition)));
    // The strict successor must drop the replica that it cannot reach. The old primaries do not hear of this.
    cluster.done(&["settings", "set", "stalled-member-timeout", "1000"]);
    for client in &clients {
        let far = client.shard.replicas[1];
        client.count_at(far);
        assert_eq!(lease_source(client.shard.primary), "none", "I4");
        client.assert_write_safety_held_at(far);
    }
    cluster.nobody_served_twice();
}

/// Tests rule `fence-ends-promises`.
#[test]
#[ignore = "slow"]
fn a_shard_that_is_cut_off_as_a_whole_serves_on_until_one_witness_reaches_the_meta_group() {
    let (mut cluster, shards) = start(&[1, 1], Links::Relayed);
    let spare = cluster.start_registered();
    create_user(&cluster, spare);
    let clients = connect(&shards);
    let primaries = Vec::from_iter(shards.iter().map(|shard| Link::Meta(shard.primary)));
    let replicas = Vec::from_iter(shards.iter().map(|shard| Link::Meta(shard.replicas[0])));
    cluster.cuts.cut_only(&[&primaries[..], &replicas].concat());
    let cut = now();
    wait_for_source(&cluster, &shards, "promises");

    let copies = Vec::from_iter(shards.iter().map(|shard| cluster.start_copy(shard.primary)));
    std::thread::scope(|scope| {
        let cluster = &cluster;
        for shard in &shards {
            scope.spawn(move || assert_lost_is_refused(cluster, shard));
            scope.spawn(move || {
                assert!(!cluster.succeeds(&["failover", &shard.number.to_string(), "--force"]))
            });
        }
        let reply = ask(spare, "ACL DELUSER app");
        assert!(reply.starts_with('-') && reply.contains("not yet in force on shard"), "{reply}");
    });
    for copy in copies {
        cluster.wait("the copy is told to wait", || copy.output().contains("cannot register"));
    }
    assert_undisturbed_beyond_the_failure_timeout(&clients, cut);
    assert_no_failover(&cluster, &shards);
    assert!(shards.iter().all(|shard| cluster.nodes().iter().any(|it| it.port == shard.primary && !it.dead)));

    cluster.cuts.cut_only(&primaries);
    for client in &clients {
        let successor = client.shard.replicas[0];
        client.count_at(successor);
        let promoted = now();
        assert!(client.wait_until_turned_away().served_sent_at < promoted, "I4");
        assert!(ask(successor, &format!("AUTH {LOGIN}")).starts_with("-WRONGPASS"));
    }
    // The replicas were connected until their primaries stopped.
    clients.iter().for_each(|client| client.assert_nothing_lost_at(client.shard.replicas[0]));
    cluster.nobody_served_twice();
}

/// A primary without replicas, and the node without a shard that it borrows as its witness.
struct LonePrimary {
    cluster: Wired,
    shard: Shard,
    witness: u16,
}

impl LonePrimary {
    fn start() -> Self {
        let (mut cluster, mut shards) = start(&[0], Links::Relayed);
        let witness = cluster.start_registered();
        wait_for_witnesses(&cluster);
        Self { cluster, shard: shards.remove(0), witness }
    }

    /// Cuts the primary from the meta group, and returns a client that it serves on promises.
    fn cut_from_the_meta_group(&self, login: Option<&str>) -> Client {
        let client = Client::start(&self.shard, login);
        self.cluster.cuts.cut(Link::Meta(self.shard.primary));
        wait_for_source(&self.cluster, std::slice::from_ref(&self.shard), "promises");
        client.assert_served_after(now());
        client
    }

    /// Asserts that the primary has stopped already, and that its witness has confirmed that.
    fn assert_stopped(&self, client: &Client) {
        let stopped = now();
        assert_eq!(lease_source(self.shard.primary), "none", "I4");
        assert!(client.wait_until_turned_away().served_sent_at < stopped);
        assert!(history_cites(&self.cluster, "has seen the fence"), "{:#?}", self.cluster.history());
        self.cluster.nobody_served_twice();
    }
}

#[test]
#[ignore = "slow"]
fn lost_stops_a_primary_without_replicas_through_its_borrowed_witness() {
    let lone = LonePrimary::start();
    let client = lone.cut_from_the_meta_group(None);
    assert_eq!(declare_lost(&lone.cluster, lone.shard.primary, &[]), Ok(()));
    lone.assert_stopped(&client);
}

#[test]
#[ignore = "slow"]
fn a_copied_directory_stops_a_primary_without_replicas_through_its_borrowed_witness() {
    let mut lone = LonePrimary::start();
    let client = lone.cut_from_the_meta_group(None);
    let node = lone.cluster.node(lone.shard.primary);
    let _copy = lone.cluster.start_copy(node.port);
    lone.cluster.wait("the copy is registered", || {
        lone.cluster.nodes().iter().any(|it| it.id == node.id && it.incarnation > node.incarnation)
    });
    lone.assert_stopped(&client);
}

#[test]
#[ignore = "slow"]
fn a_primary_without_replicas_serves_on_alone_until_its_borrowed_witness_has_newer_users() {
    let lone = LonePrimary::start();
    create_user(&lone.cluster, lone.witness);
    let clients = [lone.cut_from_the_meta_group(Some(LOGIN))];
    assert_undisturbed_beyond_the_failure_timeout(&clients, now());

    assert_eq!(ask(lone.witness, "ACL DELUSER app"), ":1");
    let deleted = now();
    assert!(clients[0].wait_until_turned_away().served_sent_at < deleted, "a deleted user was served");
    lone.cluster.cuts.mend();
    let is_unknown = || ask(lone.shard.primary, &format!("AUTH {LOGIN}")).starts_with("-WRONGPASS");
    lone.cluster.wait("the primary has the change", is_unknown);
    assert_no_failover(&lone.cluster, std::slice::from_ref(&lone.shard));
    lone.cluster.nobody_served_twice();
}
