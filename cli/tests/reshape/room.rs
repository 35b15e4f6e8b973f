//! No plan evicts keys unless it is allowed to, and all load is seen.

use crate::servers::Servers;
use crate::{addresses, text};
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

/// Runs `apply` with a file that has `content`.
fn apply(dev: &DevCluster, content: &str, flags: &str) -> (i32, String) {
    let path = dev.dir().join("cluster.toml");
    std::fs::write(&path, content).expect("a file");
    run(dev, &format!("apply {flags} -f {}", path.display()))
}

/// Writes `count` values of 20 kB into the slot of `tag`.
fn fill(wire: &mut Wire, tag: &str, count: u32) {
    for at in 0..count {
        assert_eq!(wire.tell(&format!("SET {{{tag}}}{at} {}", "x".repeat(20_000))).expect("a reply"), "+OK");
    }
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
    let servers = Servers::start(1, &["127.0.0.1"; 2]);
    servers.wait("all have registered", |all| addresses(all).len() == 2);
    let nodes = addresses(&servers);
    servers.json(&["create", &nodes[0], &nodes[1], "--replicas", "0", "--yes"]);
    for key in (0..400).flat_map(|at| [format!("{{a}}{at}"), format!("{{b}}{at}")]) {
        assert_eq!(servers.set(&key, &"x".repeat(20_000)), "+OK");
    }
    let target = text(&servers.json(&["shards"])[1]["primary_address"]).parse().expect("an address");
    let mut second = Wire::connect(target).expect("a connection");
    // The plan is checked against the limits from before it was shown.
    let going = servers.on_a_terminal("rebalance --weight 1=0 --wait 3s");
    going.line_with("STEP");
    let limit = number(&mut second, "used_memory") + 700_000;
    let lower = format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-lru");
    assert_eq!(second.tell(&lower).expect("a reply"), "+OK");
    going.press("y\n");
    going.line_with("maxmemory has room for");
    assert_eq!(going.end(), Some(3));
    servers.wait("check reports it", |all| all.verb(&["check", "--json"]).1.contains("migration-stalled"));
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
        ("SPUBLISH {b}chan x", hot_keys, "{b}chan"),
        (scan, plan, "of commands without keys"),
    ] {
        let said = run_beside(command, line);
        assert!(said.contains(expected), "{line} beside {command}: {said}");
    }
}

#[test]
#[ignore = "slow"]
fn apply_checks_room_against_the_maxmemory_of_its_file() {
    let dev = DevCluster::start(TWO_SHARDS, &[]).expect("a cluster");
    let [mut first, mut second] = connect(&dev);
    fill(&mut first, "b", 400);
    fill(&mut second, "a", 400);
    let limit = number(&mut first, "used_memory") + 2_000_000;
    let shard = format!("[[shard]]\nnodes = ['{}']\n", dev.nodes()[0]);
    let for_all = format!("[node-settings]\nmaxmemory = {limit}\n{shard}");
    until("the dry run is refused", || apply(&dev, &for_all, "--dry-run").0 == 1);
    for file in [for_all, format!("{shard}node-settings = {{ maxmemory = {limit} }}")] {
        let (code, said) = apply(&dev, &file, "--yes --wait 3s");
        assert!(code == 1 && said.contains("of keys and indexes"), "{said}");
    }
    assert_eq!(number(&mut first, "maxmemory"), 0);
    assert_eq!(run(&dev, &format!("settings set maxmemory {limit} --yes")).0, 0);
    let (code, said) = apply(&dev, &format!("[node-settings]\nmaxmemory = '1gb'\n{shard}"), "--yes");
    assert_eq!(code, 0, "{said}");
}

#[test]
#[ignore = "slow"]
fn apply_judges_the_limit_and_the_policy_together() {
    let dev = DevCluster::start(Shape { shards: 1, ..TWO_SHARDS }, &[]).expect("a cluster");
    fill(&mut Wire::connect(dev.nodes()[0]).expect("a connection"), "b", 600);
    let dry_run = |limit: &str, policy: &str| {
        let file = format!("[node-settings]\nmaxmemory = '{limit}'\nmaxmemory-policy = '{policy}'");
        apply(&dev, &file, "--dry-run")
    };
    assert_eq!(run(&dev, "settings set maxmemory 10mb --yes").0, 0);
    let (code, said) = dry_run("100mb", "allkeys-lru");
    assert!(code == 0 && !said.contains("warning"), "{said}");
    let (code, said) = dry_run("4mb", "allkeys-lru");
    assert!(code == 1 && said.contains("to evict keys") && !said.contains("new shards"), "{said}");
    assert_eq!(run(&dev, "settings set maxmemory 100mb --yes").0, 0);
    assert_eq!(run(&dev, "settings set maxmemory-policy allkeys-lru --yes").0, 0);
    let (code, said) = dry_run("4mb", "noeviction");
    assert!(code == 0 && said.contains("refuse") && !said.contains("to evict"), "{said}");
}

#[test]
#[ignore = "slow"]
fn apply_checks_the_room_of_a_replica_that_it_adds() {
    let servers = Servers::start(1, &["127.0.0.1"; 3]);
    servers.wait("all have registered", |all| addresses(all).len() == 3);
    let nodes = addresses(&servers);
    servers.json(&["create", &nodes[0], &nodes[1], "--replicas", "0", "--yes"]);
    for key in (0..400).flat_map(|at| [format!("{{a}}{at}"), format!("{{b}}{at}")]) {
        assert_eq!(servers.set(&key, &"x".repeat(20_000)), "+OK");
    }
    let mut first = Wire::connect(nodes[0].parse().expect("an address")).expect("a connection");
    let limit = number(&mut first, "used_memory") + 2_000_000;
    assert_eq!(servers.tell(&nodes[2], &format!("CONFIG SET maxmemory {limit}")), "+OK");
    let file = servers.path("cluster.toml").display().to_string();
    std::fs::write(&file, format!("[[shard]]\nnodes = ['{}', '{}']\n", nodes[0], nodes[2])).expect("a file");
    servers.wait("the plan is refused", |all| {
        all.verb(&["apply", "-f", &file, "--dry-run"]).2.contains(&format!("{} would get", nodes[2]))
    });
}
