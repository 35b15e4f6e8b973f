//! No plan evicts keys unless it is allowed to, and all load is seen.

use capstan_proto::slot::Slot;
use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::wait::until;
use capstan_testkit::wire::Wire;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const TWO_SHARDS: Shape = Shape { shards: 2, replicas: 0, meta: 1 };

fn run(dev: &DevCluster, line: &str) -> (i32, String) {
    let (code, out, err) = dev.admin.run(&Vec::from_iter(line.split(' ')));
    (code, out + &err)
}

fn connect(dev: &DevCluster) -> [Wire; 2] {
    [0, 1].map(|at| Wire::connect(dev.nodes()[at]).expect("a connection"))
}

fn number(wire: &mut Wire, field: &str) -> u64 {
    let info = wire.tell("INFO").expect("a reply");
    let value = info.split_whitespace().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("{field} in {info}"))
}

/// Starts a cache whose shard 2 has room for the documents of shard 1, but not for their index.
fn cache_with_an_index() -> DevCluster {
    let dev = DevCluster::start(TWO_SHARDS, &["--maxmemory-policy", "allkeys-lru"]).expect("a cluster");
    let [mut first, mut second] = connect(&dev);
    assert_eq!(first.tell("FT.CREATE docs PREFIX 1 doc: SCHEMA body TEXT").expect("a reply"), "+OK");
    let is_in_first = |key: &String| Slot::of_key(key.as_bytes()).number() < 8192;
    for (at, key) in (0..1000).map(|at| format!("doc:{at}")).filter(is_in_first).enumerate() {
        let body = Vec::from_iter((0..60).map(|word| format!("w{at}x{word}"))).join(",");
        assert_eq!(first.tell(&format!("HSET {key} body {body}")).expect("a reply"), ":1");
    }
    for key in (0..800).map(|at| format!("cart:{at}")).filter(|key| !is_in_first(key)) {
        assert_eq!(second.tell(&format!("SET {key} {}", "x".repeat(20_000))).expect("a reply"), "+OK");
    }
    let limit = number(&mut second, "used_memory") + 700_000;
    assert_eq!(run(&dev, &format!("settings set maxmemory {limit} --shard 2 --yes")).0, 0);
    dev
}

#[test]
#[ignore = "slow"]
fn plan_whose_indexes_do_not_fit_evicts_only_if_allowed_and_then_says_how_many_keys() {
    let dev = cache_with_an_index();
    let [_, mut second] = connect(&dev);
    until("the plan is refused", || {
        run(&dev, "rebalance --weight 1=0 --dry-run").1.contains("--allow-eviction")
    });
    let (code, said) = run(&dev, &format!("remove-node {} --yes", dev.nodes()[0]));
    assert!(code == 1 && said.contains("of keys and indexes"), "{said}");
    assert_eq!(number(&mut second, "evicted_keys"), 0);
    let report = dev.admin.json(&["rebalance", "--weight", "1=0", "--yes", "--allow-eviction"]);
    let reported = report["evicted_keys"].as_u64().expect("a number");
    assert!((1..=number(&mut second, "evicted_keys")).contains(&reported), "{report}");
}

#[test]
#[ignore = "slow"]
fn target_waits_instead_of_evicting_and_check_reports_that() {
    let dev = cache_with_an_index();
    let [_, mut second] = connect(&dev);
    // A plan that sets `maxmemory` itself is not checked beforehand.
    let (nodes, limit) = (dev.nodes(), number(&mut second, "maxmemory") + 1);
    let file = format!(
        "[[shard]]\nnodes = ['{}']\nweight = 0\n[[shard]]\nnodes = ['{}']\nnode-settings = {{ maxmemory = {limit} }}",
        nodes[0], nodes[1]
    );
    let path = dev.dir().join("cluster.toml");
    std::fs::write(&path, file).expect("a file");
    let (code, said) = run(&dev, &format!("apply --yes --wait 3s -f {}", path.display()));
    assert!(code == 3 && said.contains("maxmemory has room for"), "{said}");
    until("check reports it", || run(&dev, "check --json").1.contains("migration-stalled"));
    assert_eq!(number(&mut second, "evicted_keys"), 0);
}

#[test]
#[ignore = "slow"]
fn searches_and_commands_without_keys_count_as_load() {
    let dev = DevCluster::start(TWO_SHARDS, &[]).expect("a cluster");
    let [mut first, _] = connect(&dev);
    assert_eq!(first.tell("FT.CREATE tenant PREFIX 1 {t7}: SCHEMA n NUMERIC").expect("a reply"), "+OK");
    for at in 0..2000 {
        assert_eq!(first.tell(&format!("HSET {{t7}}:{at} n {at}")).expect("a reply"), ":1");
    }
    let mut run_beside = |command: &str, line: &str| {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Relaxed) {
                    first.tell(command).expect("a reply");
                }
            });
            let (_, said) = run(&dev, line);
            is_done.store(true, Relaxed);
            said
        })
    };
    let (search, scan) = ("FT.AGGREGATE tenant * GROUPBY 0 REDUCE AVG 1 @n", "KEYS nothing*");
    let (hot_keys, plan) = ("keys --hot --duration 1s", "rebalance --by load --duration 2s --dry-run");
    for (command, line, expected) in [
        (search, hot_keys, "searches of the index tenant"),
        (search, plan, &format!("slot {} prevents an even load", Slot::of_key(b"t7"))),
        (scan, hot_keys, "KEYS without keys"),
        (scan, plan, "of commands without keys"),
    ] {
        let said = run_beside(command, line);
        assert!(said.contains(expected), "{line} beside {command}: {said}");
    }
}
