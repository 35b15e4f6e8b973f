//! Changes of the nodes' settings.

use crate::operator::cluster::{Cluster, items};
use crate::operator::faults::Fault;
use crate::operator::run::Run;
use capstan_tests::ports::local;
use capstan_tests::wait::until;
use capstan_tests::wire::tell;
use rand::RngExt;

/// Settings that take a number, and change neither the keys nor the timing of a run.
const HARMLESS_SETTINGS: [&str; 3] = ["slowlog-max-len", "maxmemory-samples", "lfu-log-factor"];

/// Changes a setting for the cluster or for a shard, while a fault strikes or a replica is down.
pub(super) fn interrupted_change(run: &mut Run) {
    let (shard, name, value) =
        (run.draw_shard(), run.choose(&HARMLESS_SETTINGS), run.random.random_range(5..60));
    let scope =
        if run.random.random_bool(0.5) { format!(" --shard {}", shard.number) } else { String::new() };
    let line = format!("settings set {name} {value}{scope}");
    if run.random.random_bool(0.5) {
        run.cluster.kill_node(shard.replica());
        run.cluster.run(&line);
        run.cluster.start_node(shard.replica());
    } else if !Fault::draw(run, std::slice::from_ref(&shard))
        .interrupt(run, |it| it.spawn(&line), |_, _| true)
        .is_success()
    {
        run.cluster.insist(&line);
    }
    run.settle();
    for port in run.cluster.shard(shard.number).nodes() {
        until("the node has the value", || has_value(port, name, &value.to_string()));
    }
}

/// Asserts that every member of a shard has its wanted settings, however it has joined or restarted.
pub(in crate::operator) fn assert_wanted_settings(cluster: &Cluster) {
    let wanted = cluster.json("settings wanted");
    for shard in cluster.shards() {
        let of_cluster = items(&wanted).iter().filter(|entry| entry["shard"].is_null());
        let entries = of_cluster.chain(items(&wanted).iter().filter(|entry| entry["shard"] == shard.number));
        let values = entries.filter_map(|entry| Some((entry["name"].as_str()?, entry["value"].as_str()?)));
        for (name, value) in std::collections::BTreeMap::from_iter(values) {
            let has_it = |port: &u16| !HARMLESS_SETTINGS.contains(&name) || has_value(*port, name, value);
            assert!(
                shard.nodes().iter().all(has_it),
                "a node of shard {} lacks {name} {value}",
                shard.number
            );
        }
    }
}

fn has_value(port: u16, name: &str, value: &str) -> bool {
    tell(local(port), &format!("CONFIG GET {name}")).is_ok_and(|reply| reply.lines().last() == Some(value))
}
