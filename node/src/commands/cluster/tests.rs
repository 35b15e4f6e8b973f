//! Tests of CLUSTER on a standalone node.

use crate::commands::table;
use crate::commands::test_harness::TestNode;

#[test]
fn readonly_readwrite_and_asking_answer_ok_and_are_remembered() {
    let mut node = TestNode::new();
    assert_eq!(node.run_line("readonly"), "+OK\\r\\n");
    assert!(node.session.readonly);
    assert_eq!(node.run_line("readwrite"), "+OK\\r\\n");
    assert!(!node.session.readonly);
    assert_eq!(node.run_line("asking"), "+OK\\r\\n");
    assert!(node.session.asking);
}

#[test]
fn keys_are_counted_and_listed_by_slot_and_database() {
    let mut node = TestNode::new();
    for key in ["{t}1", "{t}2", "{t}3", "other"] {
        node.run_line(&format!("set {key} v"));
    }
    assert_eq!(node.run_line("cluster keyslot {t}1"), ":15891\\r\\n");
    assert_eq!(node.run_line("cluster countkeysinslot 15891"), ":3\\r\\n");
    assert_eq!(node.run_line("cluster countkeysinslot 0"), ":0\\r\\n");
    assert!(node.run_line("cluster getkeysinslot 15891 2").starts_with("*2\\r\\n$4\\r\\n{t}"));
    assert_eq!(node.run_line("cluster getkeysinslot 15891 0"), "*0\\r\\n");
    node.session.db = 1;
    assert_eq!(node.run_line("cluster countkeysinslot 15891"), ":0\\r\\n");
    assert_eq!(node.run_line("cluster getkeysinslot 15891 9"), "*0\\r\\n");
}

#[test]
fn invalid_slots_numbers_and_nodes_are_refused_as_in_redis() {
    let mut node = TestNode::new();
    for (words, text) in [
        ("cluster countkeysinslot 16384", "-ERR Invalid slot"),
        ("cluster countkeysinslot -1", "-ERR Invalid slot"),
        ("cluster countkeysinslot x", "-ERR value is not an integer or out of range"),
        ("cluster getkeysinslot 16384 1", "-ERR Invalid slot or number of keys"),
        ("cluster getkeysinslot 1 -1", "-ERR Invalid slot or number of keys"),
        ("cluster getkeysinslot 1 x", "-ERR value is not an integer or out of range"),
        ("cluster replicas abc", "-ERR Unknown node abc"),
        ("cluster count-failure-reports abc", "-ERR Unknown node abc"),
    ] {
        assert_eq!(node.run_line(words), format!("{text}\\r\\n"), "{words}");
    }
}

#[test]
fn standalone_node_answers_as_a_cluster_of_one() {
    let mut node = TestNode::new();
    let me = node.core.engine.view_now().me().to_string();
    assert_eq!(node.run_line("cluster myid"), format!("$40\\r\\n{me}\\r\\n"));
    assert_eq!(node.run_line("cluster myshardid"), format!("$40\\r\\n{me}\\r\\n"));
    assert_eq!(node.run_line(&format!("cluster replicas {me}")), "*0\\r\\n");
    assert_eq!(node.run_line(&format!("cluster slaves {}", me.to_uppercase())), "*0\\r\\n");
    assert_eq!(node.run_line(&format!("cluster count-failure-reports {me}")), ":0\\r\\n");
    assert_eq!(node.run_line("cluster links"), "*0\\r\\n");
    assert_eq!(node.run_line("cluster saveconfig"), "+OK\\r\\n");
    assert!(
        node.run_line("cluster info").contains("cluster_state:ok\\r\\ncluster_slots_assigned:16384\\r\\n")
    );
    assert!(node.run_line("cluster nodes").ends_with("myself,master - 0 0 1 connected 0-16383\\n\\r\\n"));
    assert!(node.run_line("cluster slots").starts_with("*1\\r\\n*3\\r\\n:0\\r\\n:16383\\r\\n"));
}

#[test]
fn all_subcommands_of_redis_7_2_are_there() {
    let cluster = table().command(b"cluster").expect("there");
    let names: Vec<&str> = cluster.spec.subcommands.iter().map(|row| row.name).collect();
    let theirs = "addslots addslotsrange bumpepoch count-failure-reports countkeysinslot delslots delslotsrange failover \
                  flushslots forget getkeysinslot help info keyslot links meet myid myshardid nodes replicas replicate \
                  reset saveconfig set-config-epoch setslot shards slaves slots";
    assert_eq!(theirs.split_whitespace().count(), 28);
    assert!(theirs.split_whitespace().all(|name| names.contains(&name)), "{names:?}");
}

#[test]
fn standalone_node_refuses_cluster_changes() {
    let mut node = TestNode::new();
    for (words, told) in [
        ("cluster addslots 1 2", "-ERR Slot 1 is already busy"),
        ("cluster setslot 1 stable", "+OK"),
        ("cluster meet 127.0.0.1 7001", "-ERR CLUSTER MEET failed: this node belongs to no cluster"),
        ("cluster delslots 1", "-ERR CLUSTER DELSLOTS failed: this node belongs to no cluster"),
    ] {
        assert_eq!(node.run_line(words), format!("{told}\\r\\n"), "{words}");
    }
}

#[test]
fn expired_key_is_not_counted_in_its_slot() {
    let mut node = TestNode::new();
    node.run_line("set {t}1 v px 5");
    node.run_line("set {t}2 v");
    assert_eq!(node.run_line("cluster countkeysinslot 15891"), ":2\\r\\n");
    node.now.0 += 5;
    assert_eq!(node.run_line("cluster countkeysinslot 15891"), ":1\\r\\n");
    assert_eq!(node.run_line("cluster getkeysinslot 15891 9"), "*1\\r\\n$4\\r\\n{t}2\\r\\n");
}

#[test]
fn slot_stats_has_cpu_and_traffic_once_enabled_and_counts_a_script_once() {
    let mut node = TestNode::new();
    let stats = |node: &mut TestNode| node.run_line("cluster slot-stats slotsrange 15891 15891");
    assert!(!stats(&mut node).contains("cpu-usec"));
    assert!(node.run_line("cluster slot-stats orderby cpu-usec").contains("cluster-slot-stats-enabled yes"));
    assert_eq!(node.run_line("config set cluster-slot-stats-enabled yes"), "+OK\\r\\n");
    node.core.sampled_times.adapt(0);
    // As RESP arrays, the requests have 30 and 71 bytes. The replies have 5 and 7.
    node.run_line("set {t}1 v");
    node.run_line("eval return(redis.call('get',KEYS[1])) 1 {t}1");
    let traffic = "network-bytes-in\\r\\n:101\\r\\n$17\\r\\nnetwork-bytes-out\\r\\n:12\\r\\n";
    assert!(stats(&mut node).ends_with(traffic), "{}", stats(&mut node));
    for metric in ["cpu-usec", "NETWORK-BYTES-IN", "network-bytes-out"] {
        let reply = node.run_line(&format!("cluster slot-stats orderby {metric} limit 1"));
        assert!(reply.contains(":15891") && reply.ends_with(traffic), "{reply}");
    }
    node.run_line("config resetstat");
    assert!(stats(&mut node).ends_with("network-bytes-out\\r\\n:0\\r\\n"));
    node.run_line("spublish {t} hello");
    assert!(stats(&mut node).ends_with("network-bytes-out\\r\\n:4\\r\\n"));
}

#[test]
fn slot_stats_selects_by_range_or_by_size() {
    let mut node = TestNode::new();
    for key in ["{t}1", "{t}2", "other"] {
        node.run_line(&format!("set {key} v"));
    }
    let slots = |reply: String| -> Vec<String> {
        let parts = reply.split("*2\\r\\n:").skip(1);
        parts.map(|part| part.split("\\r").next().unwrap_or_default().to_owned()).collect()
    };
    assert_eq!(
        slots(node.run_line("cluster slot-stats slotsrange 15890 15892")),
        ["15890", "15891", "15892"]
    );
    assert_eq!(slots(node.run_line("cluster slot-stats orderby key-count limit 1")), ["15891"]);
    assert_eq!(slots(node.run_line("cluster slot-stats orderby key-count asc limit 2")), ["0", "1"]);
    assert!(
        node.run_line("cluster slot-stats slotsrange 15891 15891")
            .contains("$9\\r\\nkey-count\\r\\n:2\\r\\n")
    );
    for (words, told) in [
        ("cluster slot-stats slotsrange 2 1", "-ERR Start slot number 2 is greater than end slot number 1"),
        ("cluster slot-stats slotsrange 1 x", "-ERR Invalid or out of range slot"),
        ("cluster slot-stats orderby size", "-ERR Unrecognized sort metric for ORDERBY."),
        ("cluster slot-stats orderby key-count limit", "-ERR syntax error"),
        (
            "cluster slot-stats orderby key-count asc desc",
            "-ERR Multiple filters of the same type are disallowed.",
        ),
    ] {
        assert_eq!(node.run_line(words), format!("{told}\\r\\n"), "{words}");
    }
}
