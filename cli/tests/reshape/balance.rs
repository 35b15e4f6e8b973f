//! Balances by weight and by load, in clusters whose autopilot is on.

use super::{counts, owners};
use crate::servers::Servers;
use crate::{addresses, list, text};
use capstan_proto::level::Level;
use capstan_proto::slot::Slot;
use capstan_testkit::talk::Routed;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};

/// Lets autopilot form `shards` shards without replicas from `nodes` nodes.
fn piloted(nodes: usize, shards: &str) -> Servers {
    let servers = Servers::start(1, &vec!["127.0.0.1"; nodes]);
    servers.wait("all have registered", |all| addresses(all).len() == nodes);
    servers
        .wait("the newest level", |all| all.json(&["status"])["feature_level"]["level"] == Level::NEWEST.0);
    servers.json(&["autopilot", "set", "--shards", shards, "--replicas", "0", "--wait", "90"]);
    servers
}

/// Asserts that autopilot is on and has nothing to do, and returns its report.
#[track_caller]
fn settled(servers: &Servers) -> Value {
    assert_eq!(servers.json(&["autopilot", "preview"])["steps"], json!([]));
    let report = servers.json(&["autopilot", "--wait", "90"]);
    assert_eq!(report["mode"], "on");
    report
}

#[test]
#[ignore = "slow"]
fn emptied_shard_stays_empty_through_growth_until_a_plain_rebalance() {
    let servers = piloted(3, "2");
    assert_eq!(servers.verb(&["rebalance", "--duration", "10s"]).0, 2, "--duration needs --by load");
    servers.json(&["rebalance", "--by", "load", "--duration", "1", "--weight", "2=0", "--yes"]);
    assert_eq!(counts(&servers), [16_384]);
    let (_, said, ..) = servers.verb(&["rebalance", "--weight", "2=0", "--yes"]);
    assert!(said.contains("no slot was moved, but the balance was changed"), "{said}");
    assert_eq!(settled(&servers)["weights"], json!({ "2": 0.0 }));
    assert_eq!(counts(&servers), [16_384]);
    assert!(servers.verb(&["autopilot"]).1.contains("a balance by slots, with the weight 2=0"));

    servers.json(&["autopilot", "set", "--shards", "3", "--wait", "90"]);
    assert!(counts(&servers) == [8192; 2] && !owners(&servers).contains(&Some(2)));

    servers.json(&["rebalance", "--yes"]);
    assert_eq!(settled(&servers)["weights"], json!({}));
    assert!(counts(&servers).iter().all(|count| [5461, 5462].contains(count)));
}

/// Stops the clients when it is dropped, also after a failed assertion.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Returns the busiest shard's number of `requests` as a multiple of the mean of three shards.
fn busiest(servers: &Servers, requests: &[String]) -> f64 {
    let owners = owners(servers);
    let count = |shard: u64| {
        requests.iter().filter(|key| owners[Slot::of_key(key.as_bytes()).index()] == Some(shard)).count()
    };
    (1..=3).map(count).max().unwrap_or(0) as f64 * 3.0 / requests.len() as f64
}

#[test]
#[ignore = "slow"]
fn skewed_load_is_evened_out_once_and_autopilot_keeps_the_result() {
    let servers = piloted(3, "3");
    let by_load = ["rebalance", "--by", "load", "--yes"];
    let idle = servers.json(&[&by_load[..], &["--duration", "1"]].concat());
    assert!(list(&idle["steps"]).is_empty() && text(&idle["notes"][0]).contains("too little load"), "{idle}");

    // Twelve keys of shard 1 get two thirds of the requests. The clients go through one list, so a slow shard
    // does not change the proportions.
    let before = owners(&servers);
    let keys = (0..).map(|number: u32| format!("key:{number}"));
    let is_on_first = |key: &String| before[Slot::of_key(key.as_bytes()).index()] == Some(1);
    let hot = Vec::from_iter(keys.filter(is_on_first).take(12));
    let round =
        |number: usize| [hot[number % 12].clone(), hot[(number + 5) % 12].clone(), format!("cold:{number}")];
    let requests = Vec::from_iter((0..300).flat_map(round));
    assert!(busiest(&servers, &requests) > 2.0);

    let (seed, is_stopped) = (addresses(&servers).remove(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        for _ in 0..2 {
            scope.spawn(|| {
                let mut client = Routed::of(&seed);
                for key in requests.iter().cycle().take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                    client.ask(&format!("INCR {key}"));
                }
            });
        }
        // A client needs a redirect for each new slot, and redirects are no part of the steady load.
        servers.wait("the clients know every slot", |all| {
            all.get("cold:299").parse::<u64>().is_ok_and(|count| count >= 2)
        });
        let mut first = Value::Null;
        servers.wait("there is enough load to measure", |all| {
            first = all.json(&by_load);
            !list(&first["steps"]).is_empty()
        });
        let (after, ratio) = (owners(&servers), busiest(&servers, &requests));
        assert!(ratio <= 1.2, "{ratio}: {first}");
        let load = &first["shards"][0]["load"];
        assert!(first["by"] == "load" && load[1].as_u64() < load[0].as_u64(), "{first}");
        assert!(before.iter().zip(&after).filter(|(old, new)| old != new).count() < 2000, "{first}");

        let second = servers.json(&by_load);
        assert_eq!(second["steps"], json!([]), "{second}");
        assert_eq!(settled(&servers)["balanced_by"], "load");
        assert!(owners(&servers) == after);
    });
}
