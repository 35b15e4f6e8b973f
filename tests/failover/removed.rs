//! A node that is removed while it is cut off from the meta group, and so misses a change of the password.

use crate::cluster::ClusterAdmin;
use crate::talk::{Talk, ask};
use crate::wired::{Links, Wired};
use capstan_tests::ports::local;
use capstan_tests::proxy::Link;

/// Cuts the replica `removed` off and removes it. Returns a client of `primary` that has subscribed to `news`.
fn subscribe_and_remove(cluster: &Wired, primary: u16, removed: u16) -> Talk {
    let (mut subscriber, address) = (Talk::to(primary), local(removed).to_string());
    assert_eq!(subscriber.ask("SUBSCRIBE news"), "*3 subscribe news :1");
    ask(removed, "PUBLISH news before");
    assert_eq!(subscriber.hear(), "*3 message news before");

    cluster.cuts.cut(Link::Meta(removed));
    cluster.wait("the node is given up", || cluster.succeeds(&["lost", &address, "--yes"]));
    cluster.wait("the node is gone", || {
        cluster.succeeds(&["remove-node", &address, "--yes"])
            && cluster.nodes().iter().all(|it| it.port != removed)
    });
    subscriber
}

#[test]
#[ignore = "slow"]
fn removed_node_does_not_publish_to_nodes_that_have_got_a_password_of_their_own() {
    let cluster = Wired::start(1, 2, Links::Relayed);
    let shard = cluster.shard(1);
    let mut subscriber = subscribe_and_remove(&cluster, shard.primary, shard.replicas[0]);
    let mut owner = Talk::to(shard.primary);
    let removed_address = format!(":{}@", shard.replicas[0]);
    cluster.wait("the primary knows of the removal", || {
        !ask(shard.primary, "CLUSTER NODES").contains(&removed_address)
    });
    assert_eq!([owner.ask("CONFIG SET requirepass secret"), owner.ask("AUTH secret")], ["+OK"; 2]);
    assert!(
        ask(shard.replicas[0], "PUBLISH news forged").starts_with(':'),
        "the node still admits the client"
    );
    // A sequence of round trips gives the forged message time to arrive first.
    for _ in 0..100 {
        owner.ask("PUBLISH news after");
        assert_eq!(subscriber.hear(), "*3 message news after");
    }
}

#[test]
#[ignore = "slow"]
fn removed_node_neither_publishes_nor_changes_anything_for_a_client_without_the_password() {
    let cluster = Wired::start(1, 2, Links::Relayed);
    let shard = cluster.shard(1);
    let removed = shard.replicas[0];
    let mut subscriber = subscribe_and_remove(&cluster, shard.primary, removed);
    let password = cluster.fleet.path("password");
    std::fs::write(&password, "secret").expect("a file");
    cluster.done(&["access", "set-password", "--password-file", &password.display().to_string()]);

    assert!(ask(removed, "PUBLISH news forged").starts_with(':'), "the node still admits the client");
    let mut strangers = ["ACL SETUSER stranger on nopass +@all", "CONFIG SET hold-limit 777"].map(|line| {
        let mut stranger = Talk::to(removed);
        stranger.say(line);
        stranger
    });
    cluster.cuts.cut_only(&[]);
    strangers.iter_mut().map(Talk::hear).for_each(|reply| assert!(reply.starts_with('-'), "{reply}"));

    let mut owner = Talk::to(shard.primary);
    assert_eq!([owner.ask("AUTH secret"), owner.ask("ACL USERS")], ["+OK", "*1 default"]);
    assert!(!owner.ask("CONFIG GET hold-limit").ends_with(" 777"));
    owner.ask("PUBLISH news after");
    assert_eq!(subscriber.hear(), "*3 message news after");
}
