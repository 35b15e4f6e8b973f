//! Tests of what confirms a fence while a primary and its witnesses are all silent (rule
//! `evidence-from-witness`).

use super::{
    assert_lost_is_refused, assert_no_failover, assert_undisturbed, connect, declare_lost, history_cites,
    start, wait_for_source,
};
use crate::cluster::ClusterAdmin;
use crate::wired::Links;
use capstan_tests::proxy::Link;

#[test]
#[ignore = "slow"]
fn a_witness_that_is_declared_lost_or_replaced_by_a_copy_confirms_no_fence() {
    let (mut cluster, shards) = start(&[1, 1, 1, 1], Links::Relayed);
    let clients = connect(&shards);
    let members = shards.iter().flat_map(|shard| [shard.primary, shard.replicas[0]]);
    cluster.cuts.cut_only(&Vec::from_iter(members.map(Link::Meta)));
    wait_for_source(&cluster, &shards, "promises");

    let (copied, lost) = shards.split_at(2);
    let mut copies = Vec::new();
    for shard in copied {
        let node = cluster.node(shard.replicas[0]);
        copies.push(cluster.start_copy(node.port));
        cluster.wait("the copy is registered", || {
            cluster.nodes().iter().any(|it| it.id == node.id && it.incarnation > node.incarnation)
        });
    }
    lost.iter().for_each(|shard| assert_eq!(declare_lost(&cluster, shard.replicas[0], &[]), Ok(())));
    std::thread::scope(|scope| {
        for shard in &shards {
            scope.spawn(|| assert_lost_is_refused(&cluster, shard));
        }
    });
    assert_undisturbed(&clients);
    assert_no_failover(&cluster, &shards);
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn a_shard_whose_hosts_are_all_gone_is_given_up_only_with_powered_off() {
    let (mut cluster, shards) = start(&[1, 1], Links::Direct);
    drop(connect(&shards));
    let members = shards.iter().flat_map(|shard| [shard.primary, shard.replicas[0]]);
    cluster.kill_at_once(&Vec::from_iter(members), &[]);
    std::thread::scope(|scope| {
        for shard in &shards {
            scope.spawn(|| assert_lost_is_refused(&cluster, shard));
        }
    });

    // The statement counts for the host of the primary, and for that of a witness.
    assert_eq!(declare_lost(&cluster, shards[0].primary, &["--powered-off"]), Ok(()));
    assert!(history_cites(&cluster, "the primary is powered off"), "{:#?}", cluster.history());
    assert_eq!(declare_lost(&cluster, shards[1].replicas[0], &["--powered-off"]), Ok(()));
    cluster.wait("the fence is confirmed", || declare_lost(&cluster, shards[1].primary, &[]).is_ok());
    assert!(shards.iter().all(|shard| cluster.node(shard.primary).dead));
    cluster.nobody_served_twice();
}
