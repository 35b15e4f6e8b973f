//! Tests that a command reports success only when no primary can serve without its change.

use super::{LOGIN, create_user, lease_source, start, topology, wait_for_source, wait_for_witnesses};
use crate::cluster::{ClusterAdmin, Shard, now, pass_time};
use crate::talk::{Talk, ask};
use crate::wired::{Links, Wired};
use capstan_proto::timing::PROMISE_MS;
use capstan_proto::witness::FenceStage;
use capstan_tests::ports::local;
use capstan_tests::proxy::Link;

const NOT_IN_FORCE: &str = "not yet in force on shard 1";
const LIBRARY: &str = "#!lua name=greetings\nredis.register_function('greet', function() return 1 end)";

#[track_caller]
fn assert_not_in_force(cluster: &Wired, args: &[&str]) {
    let output = cluster.verb(args);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(3) && error.contains(NOT_IN_FORCE), "{args:?}: {output:?}");
}

/// Cuts the primary of `shard` and its replicas from the meta group, and waits until it serves on promises.
fn cut_off_as_a_whole(cluster: &Wired, shard: &Shard) {
    let members = shard.replicas.iter().chain([&shard.primary]);
    cluster.cuts.cut_only(&Vec::from_iter(members.map(|port| Link::Meta(*port))));
    wait_for_source(cluster, std::slice::from_ref(shard), "promises");
}

#[test]
#[ignore = "slow"]
fn changes_and_their_repetitions_fail_while_a_primary_serves_without_them() {
    let (cluster, shards) = start(&[1, 1], Links::Relayed);
    let (cut, other) = (&shards[0], shards[1].primary);
    let loaded = Talk::to(other).0.ask(&["FUNCTION", "LOAD", LIBRARY]).expect("it answers");
    assert_eq!(loaded, b"$9\r\ngreetings\r\n");
    cut_off_as_a_whole(&cluster, cut);

    // Neither of these concerns the primary that is cut off.
    cluster.done(&["settings", "set", "restart-wait", "500"]);
    cluster.done(&["settings", "set", "write-safety", "async", "--shard", "2"]);

    let request = "0123456789abcdef0123456789abcdef";
    let strict = ["settings", "set", "write-safety", "strict", "--request-id", request];
    for _ in 0..2 {
        std::thread::scope(|scope| {
            scope.spawn(|| assert_not_in_force(&cluster, &strict));
            scope.spawn(|| {
                assert_not_in_force(&cluster, &["settings", "set", "write-safety", "strict", "--shard", "1"])
            });
            for command in ["CONFIG SET min-replicas-to-write 1", "FUNCTION FLUSH"] {
                scope.spawn(move || assert!(ask(other, command).contains(NOT_IN_FORCE), "{command}"));
            }
        });
    }
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, cluster.printed(&["apply", "--export"])).expect("written");
    assert_not_in_force(&cluster, &["apply", "-f", &file.path().to_string_lossy(), "--yes"]);
    assert_not_in_force(&cluster, &["outcome", request]);
    assert_eq!(cluster.printed(&["settings", "get", "write-safety"]).trim(), "strict", "it is committed");
    assert!(ask(cut.primary, "INFO replication").contains("write_safety:async"));

    cluster.cuts.mend();
    cluster.wait("the change is in force", || cluster.succeeds(&strict));
    assert!(ask(cut.primary, "INFO replication").contains("write_safety:strict"));
}

#[test]
#[ignore = "slow"]
fn a_setting_succeeds_without_a_silent_primary_which_then_serves_only_with_that_setting() {
    let (mut cluster, shards) = start(&[0], Links::Relayed);
    let (primary, witness) = (shards[0].primary, cluster.start_registered());
    wait_for_witnesses(&cluster);
    cluster.cuts.cut_only(&[Link::Meta(primary), Link::Peers(primary), Link::Peers(witness)]);
    wait_for_source(&cluster, &shards, "none");
    cluster.done(&["settings", "set", "min-replicas-to-write", "1"]);

    cluster.cuts.cut_only(&[Link::Meta(primary)]);
    pass_time(now(), 3 * PROMISE_MS);
    let state = cluster.wait_for("the cluster state", || topology(&cluster));
    assert!(state.shards.values().all(|shard| shard.witness_set.stage == FenceStage::Confirmed));
    assert_eq!(lease_source(primary), "none");

    cluster.cuts.mend();
    wait_for_witnesses(&cluster);
    wait_for_source(&cluster, &shards, "grant");
    assert!(ask(primary, "SET key value").starts_with("-NOREPLICAS"));
}

#[test]
#[ignore = "slow"]
fn no_primary_has_witnesses_once_serving_without_the_meta_group_is_switched_off() {
    let (cluster, _) = start(&[1, 0], Links::Relayed);
    cluster.done(&["settings", "set", "cluster-serve-without-meta", "no"]);
    let state = cluster.wait_for("the cluster state", || topology(&cluster));
    assert!(state.shards.values().all(|shard| !shard.witness_set.may_serve()));
}

#[test]
#[ignore = "slow"]
fn the_removal_of_a_replica_and_its_repetitions_fail_while_its_primary_does_not_know() {
    let (cluster, shards) = start(&[1, 1], Links::Relayed);
    let (replica, other) = (shards[0].replicas[0], shards[1].primary);
    let forget = format!("CLUSTER FORGET {}", cluster.node(replica).id);
    let remove = ["remove-node", &local(replica).to_string(), "--yes"];
    // A replica may leave only while the meta leader hears its primary, and counts that primary's grant.
    cluster.set_lease(8000);
    cluster.wait("the primary has a long grant", || {
        let state = cluster.leader_state().unwrap_or_default();
        state.reports.iter().filter(|report| report.lease_left_ms > 6000).count() == shards.len()
    });
    cluster.cuts.cut_only(&[Link::FromMeta(shards[0].primary), Link::Meta(replica)]);

    let assert_forget_is_not_in_force = || {
        let reply = ask(other, &forget);
        assert!(reply.contains(NOT_IN_FORCE), "{reply}");
    };
    assert_forget_is_not_in_force();
    wait_for_source(&cluster, &shards[..1], "promises");
    std::thread::scope(|scope| {
        scope.spawn(assert_forget_is_not_in_force);
        assert_not_in_force(&cluster, &remove);
    });
    cluster.cuts.mend();
    cluster.wait("the removal is in force", || ask(other, &forget) == "+OK");
}

#[test]
#[ignore = "slow"]
fn a_deleted_user_is_refused_by_forgotten_primaries_that_promise_each_other() {
    let (mut cluster, shards) = start(&[0], Links::Relayed);
    let (member, empty) = (shards[0].primary, [(); 2].map(|()| cluster.start_registered()));
    create_user(&cluster, member);
    for port in empty {
        cluster.done(&["add-node", &local(port).to_string(), "--new-shard"]);
    }
    let ids = empty.map(|port| cluster.node(port).id);
    cluster.cuts.cut_only(&[Link::Peers(member)]);
    cluster.wait("the empty primaries witness each other", || {
        topology(&cluster).is_some_and(|state| {
            state.shards.values().filter(|shard| shard.number > 1).all(|shard| {
                matches!(shard.witness_set.listed(), [witness] if ids.contains(&witness.node.to_string()))
            })
        })
    });
    cluster.cuts.cut_only(&[Link::Peers(member), Link::Meta(empty[0]), Link::Meta(empty[1])]);
    cluster.wait("they serve on promises", || empty.iter().all(|port| lease_source(*port) == "promises"));

    for id in &ids {
        assert_eq!(ask(member, &format!("CLUSTER FORGET {id}")), "+OK");
    }
    assert_eq!(ask(member, "ACL DELUSER app"), ":1");
    for port in empty {
        let mut client = Talk::to(port);
        client.ask(&format!("AUTH {LOGIN}"));
        assert!(client.ask("CONFIG SET maxmemory 1gb").starts_with("-CLUSTERDOWN"));
    }
}
