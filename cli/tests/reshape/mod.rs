//! Forms one cluster from a file, and then grows, breaks, repairs and shrinks it. Each subcommand must do
//! exactly what its dry run showed, and no key may be lost.

mod balance;
mod room;

use crate::servers::Servers;
use crate::{addresses, list, node, shows_no_long_id, text};
use capstan_proto::slot::{SLOTS, Slot};
use serde_json::{Value, json};

const KEYS: usize = 120;

#[test]
#[ignore = "slow"]
fn a_cluster_changes_its_shape_as_each_dry_run_said_and_keeps_its_keys() {
    let mut servers = Servers::start(1, &["127.0.0.1"; 5]);
    servers.wait("all have registered", |all| addresses(all).len() == 5);
    servers.wait("slots can move", |all| all.json(&["status"])["feature_level"]["level"].as_u64() >= Some(3));
    let nodes = addresses(&servers);
    let [a, b, c, d, e] = [0, 1, 2, 3, 4].map(|at| nodes[at].as_str());
    let file = format!(
        "[settings]\nhold-limit = 5000\n[[shard]]\nnodes = {:?}\n[[shard]]\nnodes = {:?}",
        [a, d],
        [b]
    );
    applied(&servers, &file);
    assert_eq!(servers.json(&["settings", "get", "hold-limit"])["value"], "5000");
    assert_eq!((counts(&servers), &node(&servers.json(&["nodes"]), d)["shard"]), (vec![8192; 2], &json!(1)));
    let value = |key: usize| format!("{key}{}", "x".repeat(key * 20));
    (0..KEYS).for_each(|key| assert_eq!(servers.set(&key.to_string(), &value(key)), "+OK"));

    let id_d = text(&node(&servers.json(&["nodes"]), d)["id"]).to_owned();
    is_repaired(&servers, [a, b]);
    assert_eq!(
        kinds(&run_as_planned(&servers, &["remove-node", c, e])),
        ["leave"],
        "the repair has used one"
    );
    grows(&servers, c);
    let (_, exported, _) = servers.verb(&["apply", "--export"]);
    let before = owners(&servers);
    moves_what_was_named(&servers);
    applied(&servers, &exported);
    assert!(owners(&servers) == before, "{exported}");

    assert_eq!(kinds(&run_as_planned(&servers, &["remove-node", a])), ["lead", "leave"]);
    assert_eq!(kinds(&run_as_planned(&servers, &["remove-node", b])).last(), Some(&"dissolve"));
    servers.wait("it knows that it has left", |all| {
        all.tell(b, &format!("CLUSTER REPLICAS {id_d}")).contains("Unknown")
    });
    assert!(servers.tell(b, "GET 0").starts_with("-MOVED") && servers.tell(b, "CLUSTER SLOTS") != "*0");
    applied(&servers, &format!("[[shard]]\nnodes = {:?}\nprimary = {a:?}", [a, c, d]));
    assert_eq!(node(&servers.json(&["nodes"]), a)["role"], "primary");
    let (code, _, why) = servers.verb(&["remove-node", "127.0.0.1", "--yes"]);
    assert!(code == 1 && why.contains("no serving shard would be left"), "{why}");
    servers.stop_node(d);
    servers.wait("its end is known", |all| node(&all.json(&["nodes"]), d)["dead"] == true);
    assert_eq!(kinds(&servers.json(&["remove-node", d, "--yes"])), ["leave", "forget"]);
    assert_eq!(addresses(&servers), [a, b, c, e]);
    (0..KEYS).for_each(|key| assert_eq!(servers.get(&key.to_string()), value(key)));
    outlives_the_loss_of_every_copy(&mut servers, [c, a]);
}

fn outlives_the_loss_of_every_copy(servers: &mut Servers, nodes: [&str; 2]) {
    for at in nodes {
        servers.stop_node(at);
        servers.wait("it is given up", |all| all.verb(&["lost", at]).0 == 0);
    }
    assert_eq!(kinds(&run_as_planned(servers, &["repair"]))[..2], ["inherit", "follow"]);
    assert_eq!((servers.set("anew", "1"), addresses(servers).len()), ("+OK".to_owned(), 2));
}

/// Returns the number of the shard that owns each slot.
fn owners(servers: &Servers) -> Vec<Option<u64>> {
    let mut owners = vec![None; usize::from(SLOTS)];
    for run in list(&servers.json(&["slots"])) {
        owners[index(&run["first"])..=index(&run["last"])].fill(run["shard"].as_u64());
    }
    owners
}

fn index(slot: &Value) -> usize {
    slot.as_u64().expect("a slot") as usize
}

fn counts(servers: &Servers) -> Vec<usize> {
    let mut owners = owners(servers);
    owners.sort_unstable();
    owners.chunk_by(|one, next| one == next).map(<[_]>::len).collect()
}

fn kinds(course: &Value) -> Vec<&str> {
    list(&course["steps"]).iter().map(|step| text(&step["kind"])).collect()
}

/// Waits until a subcommand can get slot weights from the primaries, which learn that a move has ended
/// slightly later than the meta group.
fn until_it_can_weigh(servers: &Servers, verb: &[&str]) {
    if !verb.contains(&"--by") {
        return;
    }
    let nodes = servers.json(&["nodes"]);
    for primary in list(&nodes).iter().filter(|node| node["role"] == "primary") {
        assert!(
            servers.tell(text(&primary["address"]), "CLUSTER BUMPEPOCH").starts_with('+'),
            "it has caught up"
        );
    }
}

/// Checks that a dry run and an unconfirmed run change nothing, that the real run moves slots as planned, and
/// that a second run has nothing to do.
fn run_as_planned(servers: &Servers, verb: &[&str]) -> Value {
    let (dry, yes) = ([verb, &["--dry-run"]].concat(), [verb, &["--yes"]].concat());
    until_it_can_weigh(servers, verb);
    let (mut expected, plan) = (owners(servers), servers.json(&dry));
    shows_no_long_id(servers, &dry);
    let (code, _, why) = servers.verb(verb);
    assert!(code == 1 && why.contains("--yes"), "{verb:?}: {why}");
    let done = servers.json(&yes);
    assert_eq!((&plan["done"], &done["done"], &done["steps"]), (&json!(false), &json!(true), &plan["steps"]));
    let (found, newest) = (owners(servers), expected.iter().copied().max().flatten());
    for step in list(&plan["steps"]).iter().filter(|step| step["slots"].is_array()) {
        for run in list(&step["slots"]) {
            let founded = found[index(&run[0])].filter(|number| Some(*number) > newest);
            expected[index(&run[0])..=index(&run[1])].fill(step["to"].as_u64().or(founded));
        }
    }
    assert!(found == expected, "{plan}\n{}", servers.json(&["slots"]));
    until_it_can_weigh(servers, verb);
    assert_eq!(servers.json(&yes)["steps"], json!([]), "{verb:?} again");
    done
}

fn applied(servers: &Servers, text: &str) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, text).expect("room");
    run_as_planned(servers, &["apply", "-f", &file.path().to_string_lossy()]);
}

/// Breaks and repairs three slots of the first shard: one half moved, one with keys on the wrong shard, and
/// one unassigned with a key in it.
fn is_repaired(servers: &Servers, [a, b]: [&str; 2]) {
    let nodes = servers.json(&["nodes"]);
    let [id_a, id_b] = [a, b].map(|at| text(&node(&nodes, at)["id"]));
    let [half, astray, given_up] = ["b", "c", "f"].map(|tag| Slot::of_key(tag.as_bytes()));
    let keys = ["{b}stays", "{b}left", "{b}both", "{c}both", "{c}astray", "{f}"];
    keys.iter().for_each(|key| assert_eq!(servers.set(key, "seen"), "+OK"));
    let migrate = |key: &str, how: &str| format!("MIGRATE {} {key} 0 60000 {how}", b.replace(':', " "));
    for (at, command) in [
        (b, format!("CLUSTER SETSLOT {half} IMPORTING {id_a}")),
        (b, format!("CLUSTER SETSLOT {astray} IMPORTING {id_a}")),
        (a, format!("CLUSTER SETSLOT {half} MIGRATING {id_b}")),
        (a, migrate("{b}left", "")),
        (a, migrate("{c}astray", "")),
    ] {
        assert_eq!(servers.tell(at, &command), "+OK", "{command}");
    }
    for key in ["{b}both", "{c}both"] {
        for command in [format!("SET {key} hidden"), migrate(key, "COPY"), format!("SET {key} seen")] {
            assert_eq!(servers.tell(a, &command), "+OK", "{command}");
        }
    }
    assert_eq!(servers.tell(a, &format!("CLUSTER DELSLOTS {given_up}")), "+OK");
    let (code, said, _) = servers.verb(&["check"]);
    assert!(code == 1 && said.contains("slots are open") && said.contains("belong to no shard"), "{said}");
    assert!(servers.verb(&["rebalance", "--yes"]).2.contains("capstan repair"));

    let plan = servers.json(&["repair", "--dry-run"]);
    assert_eq!(kinds(&plan), ["move", "gather", "own", "gather", "close", "follow"]);
    let (code, _, why) = servers.verb(&["repair", "--yes"]);
    assert!(code == 1 && why.contains("step 4/6") && why.contains("\"{c}both\" is on both"), "{why}");
    assert_eq!(
        kinds(&run_as_planned(servers, &["repair", "--drop-duplicates"])),
        ["gather", "close", "follow"]
    );
    let owners = owners(servers);
    assert_eq!([half, astray, given_up].map(|slot| owners[slot.index()]), [2, 1, 1].map(Some));
    keys.iter().for_each(|key| assert_eq!(servers.get(key), "seen", "{key}"));
    servers.wait("nothing is wrong", |all| all.verb(&["check"]).0 == 0);
}

fn grows(servers: &Servers, fresh: &str) {
    servers.json(&["add-node", fresh, "--new-shard"]);
    // The target has no free memory, so the first move never finishes and can be interrupted.
    assert_eq!(servers.tell(fresh, "CONFIG SET maxmemory 1"), "+OK");
    servers.wait("the plan is refused", |all| {
        all.verb(&["rebalance", "--dry-run"]).2.contains("leaves room for")
    });
    let going = servers.spawn_subcommand(&["rebalance", "--yes", "--allow-eviction"]);
    going.line_with("... migration");
    let under_way = servers.json(&["migrations"]);
    for how in ["--dry-run", "--yes"] {
        servers.json(&["migrations", "--cancel", text(&under_way[0]["name"]), how]);
    }
    assert_eq!((going.end(), servers.json(&["migrations"])), (Some(1), json!([])), "nothing is begun again");
    let going = servers.spawn_subcommand(&["rebalance", "--yes", "--allow-eviction"]);
    going.line_with("... migration");
    assert_eq!(going.interrupt(), Some(130));
    assert_eq!(servers.json(&["migrations"])[0]["to"], 3);
    assert!(servers.verb(&["status"]).1.contains(" to shard 3: migration "));
    assert!(servers.verb(&["migrations"]).1.starts_with("MIGRATION  FROM  TO"));
    assert_eq!(servers.tell(fresh, "CONFIG SET maxmemory 0"), "+OK");
    servers.json(&["rebalance", "--yes"]);
    assert!(counts(servers).iter().all(|count| [5461, 5462].contains(count)));

    let by_keys = run_as_planned(servers, &["rebalance", "--by", "keys", "--weight", "3=4"]);
    let keys = &by_keys["shards"][2]["load"][1];
    assert_eq!(*keys, (KEYS + 6) * 4 / 6);
    servers.wait("it has as many", |all| all.tell(fresh, "DBSIZE") == format!(":{keys}"));
    run_as_planned(servers, &["rebalance", "--by", "bytes", "--threshold", "10"]);
}

fn moves_what_was_named(servers: &Servers) {
    let (verb, before) = (["move-slots", "1", "2", "--count", "1"], owners(servers));
    let (_, said, _) = servers.verb(&[&verb[..], &["--dry-run"]].concat());
    servers.json(&verb);
    let after = owners(servers);
    let moved: Vec<usize> = (0..before.len()).filter(|slot| before[*slot] != after[*slot]).collect();
    assert!(matches!(moved[..], [slot] if said.contains(&format!(": {slot}"))), "{said}: {moved:?}");
    let (_, why, _) = servers.verb(&["why", "--slot", &moved[0].to_string()]);
    assert!(why.contains(&format!("slots {} to shard 2", moved[0])), "{why}");
}
