//! Tests of `capstan keys` and `capstan slowlog`.

use crate::servers::Servers;
use crate::{addresses, list, text};
use capstan_testkit::admin::run;
use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::talk::{Talk, key_in};
use capstan_testkit::wait::eventually;
use capstan_testkit::wire::Wire;
use serde_json::{Value, json};
use std::process::Stdio;

/// A script that takes more than 100 microseconds on any machine.
const SLOW_SCRIPT: &str = "local sum = 0 for i = 1, 1000000 do sum = sum + i end return 1";

fn parse(out: &str) -> Value {
    serde_json::from_str(out).unwrap_or_else(|why| panic!("{why}: {out}"))
}

fn primary_of(servers: &Servers, slot: u16) -> String {
    text(&servers.json(&["slots", &slot.to_string()])[0]["address"]).to_owned()
}

fn connect(address: &str) -> Wire {
    Wire::connect(address.parse().expect("HOST:PORT")).expect("it listens")
}

fn finds_large_keys(servers: &Servers) {
    let (first, last) = (key_in(0), key_in(16383));
    let (mut low, mut high) = (connect(&primary_of(servers, 0)), connect(&primary_of(servers, 16383)));
    servers.wait("both shards serve", |_| {
        [(&mut low, &first), (&mut high, &last)]
            .into_iter()
            .all(|(wire, tag)| wire.tell(&format!("SET job:{tag}:0 v")).is_ok_and(|reply| reply == "+OK"))
    });
    let pairs = String::from_iter((1..2000).map(|number| format!(" job:{first}:{number} v")));
    assert_eq!(low.tell(&format!("MSET{pairs}")).expect("a reply"), "+OK");
    let name = [&b"\x1b[2J\n\xff"[..], last.as_bytes()].concat();
    high.ask(&[&b"SET"[..], &name[..], &vec![b'x'; 1 << 20][..]]).expect("a reply");
    let usage = high.ask(&[&b"MEMORY"[..], &b"USAGE"[..], &name[..]]).expect("a reply");

    let found = servers.json(&["keys", "--big"]);
    let largest = &found["largest"][0];
    assert_eq!(largest["key"], format!(r"\x1b[2J\x0a\xff{last}"), "{found}");
    assert_eq!(format!(":{}\r\n", largest["bytes"]).into_bytes(), usage);
    assert!(largest["slot"] == 16383 && largest["shard"] == 2 && found["keys"] == 2002, "{found}");
    assert!(found["prefixes"][1]["name"] == "job:" && found["prefixes"][1]["keys"] == 2001, "{found}");
    let (code, said, _) = servers.verb(&["keys", "--big", "--depth", "2"]);
    assert!(code == 0 && said.contains(&format!("job:{first}:\n")) && !said.contains('\x1b'), "{said}");
}

fn finds_a_hot_key_beside_a_hotkeys_session(servers: &Servers) {
    let (mut wire, key) = (connect(&primary_of(servers, 0)), key_in(0));
    assert_eq!(wire.tell("HOTKEYS START METRICS 1 CPU").expect("a reply"), "+OK");
    let mut command = servers.command(&["keys", "--hot", "--duration", "1", "--limit", "1", "--json"]);
    let found = eventually("a command runs during the measurement", || {
        let mut child = command.stdout(Stdio::piped()).spawn().expect("capstan runs");
        while child.try_wait().expect("a child").is_none() {
            wire.tell(&format!("GET {key}")).expect("a reply");
        }
        let found = parse(&String::from_utf8_lossy(&child.wait_with_output().expect("its output").stdout));
        Some(found).filter(|found| !list(&found["keys"]).is_empty())
    });
    let hottest = &found["keys"][0];
    assert!(hottest["key"] == key && hottest["nodes"][0]["shard"] == 1, "{found}");
    assert_eq!(wire.tell("HOTKEYS STOP").expect("a reply"), "+OK");
}

#[test]
fn large_and_hot_keys_are_found_and_a_stopped_shard_is_named() {
    let mut servers = Servers::start(1, &["127.0.0.1", "127.0.0.2"]);
    servers.wait("both have registered", |all| addresses(all).len() == 2);
    let nodes = addresses(&servers);
    servers.json(&["create", "--replicas", "0", "--yes", &nodes[0], &nodes[1]]);
    finds_large_keys(&servers);
    finds_a_hot_key_beside_a_hotkeys_session(&servers);

    let stopped = primary_of(&servers, 16383);
    servers.stop_node(&stopped);
    let (code, out, err) = servers.verb(&["keys", "--big", "--json"]);
    assert!(code == 1 && err.contains(&format!("of shard 2 on node {stopped}")), "{err}");
    let found = parse(&out);
    assert!(found["keys"] == 2000 && found["missed"][0]["slots"] == json!([[8192, 16383]]), "{found}");
    let (code, _, err) = servers.verb(&["slowlog"]);
    assert!(code == 1 && err.contains(&format!("node {stopped} of shard 2")), "{err}");
}

#[test]
fn operator_sees_the_keys_and_arguments_of_a_plain_group_and_a_viewer_does_not() {
    let dev = DevCluster::start_plain(Shape { shards: 1, replicas: 1, meta: 1 }).expect("a plain group");
    let address = text(&dev.admin.json(&["shards"])[0]["primary_address"]).to_owned();
    let mut primary = Talk(connect(&address));
    assert_eq!([primary.ask("SELECT 3"), primary.ask("RPUSH private a b")], ["+OK", ":2"]);
    assert_eq!(primary.ask("CONFIG SET slowlog-log-slower-than 100"), "+OK");
    assert_eq!(primary.0.ask(&["EVAL", SLOW_SCRIPT, "1", "private"]).expect("a reply"), b":1\r\n");
    let [viewer, operator] = ["viewer", "operator"].map(|role| super::token(&dev, role, &["--role", role]));
    let run_as = |token: &str, args: &[&str]| {
        let admin = capstan_testkit::admin::Admin { secret: None, ..dev.admin.clone() };
        run(admin.command(args).env("CAPSTAN_TOKEN", token))
    };

    let found = parse(&run_as(&operator, &["keys", "--big", "--json"]).1);
    let largest = &found["largest"][0];
    assert!(largest["key"] == "private" && largest["database"] == 3 && largest["elements"] == 2, "{found}");
    let found = parse(&run_as(&operator, &["slowlog", "--sort", "slowest", "--json"]).1);
    let script = list(&found["slow"]).iter().find(|slow| slow["args"][0] == "EVAL");
    assert!(script.is_some_and(|it| it["args"][3] == "private" && it["address"] == address), "{found}");
    assert!(list(&found["commands"]).iter().any(|row| row["command"] == "eval"), "{found}");

    let (code, said, _) = run_as(&viewer, &["slowlog"]);
    assert!(
        code == 0 && said.contains("EVAL") && said.contains("hidden") && !said.contains("private"),
        "{said}"
    );
    for ranking in ["--big", "--hot"] {
        let (code, said, err) = run_as(&viewer, &["keys", ranking]);
        assert!(code == 1 && err.contains("operator") && !said.contains("private"), "{said}{err}");
    }
}
