//! Tests that the cluster state owns the nodes' settings and the clients' password, and that a restart changes neither by
//! surprise.

use crate::servers::Servers;
use crate::{addresses, list, text};
use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::wait::{eventually, until};
use capstan_testkit::wire::Wire;
use std::net::SocketAddr;
use std::process::Command;

const PAIR_OF_NODES: Shape = Shape { shards: 1, replicas: 1, meta: 1 };

#[track_caller]
fn expect(dev: &DevCluster, line: &str, code: i32, words: &str) {
    let (exit, out, err) = dev.admin.run(&Vec::from_iter(line.split(' ')));
    assert!(exit == code && (out.clone() + &err).contains(words), "{line}: exit code {exit}: {out}{err}");
}

/// Sends `commands` over one connection, and returns the last reply.
fn tell(node: SocketAddr, commands: &[&str]) -> String {
    let mut wire = Wire::connect(node).expect("a connection");
    commands.iter().fold(String::new(), |_, command| wire.tell(command).expect("a reply"))
}

fn has_finding(dev: &DevCluster, kind: &str) -> bool {
    dev.admin.run(&["check", "--json"]).1.contains(&format!("\"{kind}\""))
}

/// Starts `count` nodes in no shard, and returns their addresses.
fn empty_cluster(count: usize) -> (Servers, Vec<String>) {
    let servers = Servers::start(1, &vec!["127.0.0.1"; count]);
    servers.wait("all have registered", |all| addresses(all).len() == count);
    let nodes = addresses(&servers);
    (servers, nodes)
}

#[track_caller]
fn done(servers: &Servers, line: &str) -> String {
    let (code, out, err) = servers.verb(&Vec::from_iter(line.split(' ')));
    assert_eq!(code, 0, "{line}: {out}{err}");
    out
}

fn value_on(servers: &Servers, node: &str, name: &str) -> String {
    servers.tell(node, &format!("CONFIG GET {name}")).rsplit('\n').next().unwrap_or_default().to_owned()
}

#[test]
fn node_that_joins_later_gets_the_values_of_the_cluster_and_of_its_shard() {
    let (mut servers, nodes) = empty_cluster(2);
    done(&servers, &format!("create {} --replicas 0 --yes", nodes.join(" ")));
    done(&servers, "settings set maxmemory 50mb");
    done(&servers, "settings set maxmemory 60mb --shard 2");
    let late = servers.node("127.0.0.1");
    servers.wait("it has registered", |all| addresses(all).len() == 3);
    servers.wait("it has the cluster's value", |all| value_on(all, &late, "maxmemory") == "52428800");
    done(&servers, &format!("add-node {late} --shard 2"));
    assert_eq!(value_on(&servers, &late, "maxmemory"), "62914560");
    assert!(done(&servers, "history").contains("wanted maxmemory '62914560' for the nodes of shard 2"));

    assert_eq!(servers.tell(&late, "CONFIG SET maxmemory 0"), "+OK");
    let advice = "`capstan settings set maxmemory 60MiB --shard 2`";
    servers.wait("check names the node", |all| all.verb(&["check"]).1.contains(advice));
    done(&servers, "settings set maxmemory 70mb");
    assert_eq!(list(&servers.json(&["settings", "wanted"])).len(), 1);
    done(&servers, "settings unset maxmemory");
    assert_eq!(value_on(&servers, &late, "maxmemory"), "0");

    done(&servers, &format!("remove-node {late} --yes"));
    servers.stop_node(&late);
    assert!(done(&servers, "settings set timeout 300").contains("1 node will get the change"));
}

#[test]
#[ignore = "slow"]
fn wanted_wal_is_loaded_at_the_next_start_although_the_file_turns_it_off() {
    let mut dev = DevCluster::start(Shape { replicas: 0, ..PAIR_OF_NODES }, &[]).expect("a cluster");
    let node = dev.nodes()[0];
    assert_eq!(tell(node, &["CONFIG SET appendonly no", "CONFIG REWRITE"]), "+OK");
    expect(&dev, "settings set appendonly yes", 0, "survives a restart");
    until("the write is in the WAL", || tell(node, &["SET kept 1", "WAITAOF 1 0 1000"]).contains(":1"));
    dev.stop().expect("it stops");
    // The cached cluster state may lack the latest change.
    std::fs::remove_file(dev.dir().join(format!("node-{}/cluster-state", node.port()))).expect("the cache");
    dev.restart().expect("it starts");
    assert_eq!(tell(node, &["GET kept"]), "1");
}

#[test]
#[ignore = "slow"]
fn rolling_restart_stops_at_an_invalid_file_or_a_reverted_password_until_it_is_set_for_good() {
    let mut dev = DevCluster::start(PAIR_OF_NODES, &["--requirepass", "leaked"]).expect("a cluster");
    let file = dev.dir().join(format!("node-{}/capstan.toml", dev.nodes()[1].port()));
    std::fs::write(&file, "maxmemroy = 1\n").expect("a file");
    assert!(has_finding(&dev, "invalid-configuration"));
    expect(&dev, "rolling-restart --dry-run", 1, "'maxmemroy': there is no such setting");
    std::fs::write(&file, "timeout = 9\n").expect("a file");
    expect(&dev, "rolling-restart --dry-run", 0, "");
    assert!(has_finding(&dev, "restart-changes-setting"));

    for node in dev.nodes() {
        assert_eq!(tell(node, &["AUTH leaked", "CONFIG SET requirepass fresh", "CONFIG REWRITE"]), "+OK");
    }
    assert!(has_finding(&dev, "restart-undoes-password"));
    expect(&dev, "rolling-restart --yes", 1, "`capstan access set-password`");

    let password = dev.dir().join("password");
    std::fs::write(&password, "newest\n").expect("a file");
    expect(&dev, &format!("access set-password --password-file {}", password.display()), 0, "done");
    let assert_only_newest = |dev: &DevCluster| {
        for node in dev.nodes() {
            let logins =
                ["leaked", "fresh", "newest"].map(|it| tell(node, &[&format!("AUTH {it}")]) == "+OK");
            assert_eq!(logins, [false, false, true]);
            let shown = tell(node, &["AUTH newest", "CONFIG GET requirepass"]);
            assert!(!shown.contains("leaked") && !shown.contains("fresh"), "{shown}");
        }
    };
    assert_only_newest(&dev);
    assert!(tell(dev.nodes()[0], &["AUTH newest", "CONFIG SET requirepass x"]).contains("set-password"));
    expect(&dev, "rolling-restart --yes", 0, "were restarted");
    assert_only_newest(&dev);
    dev.stop().expect("it stops");
    dev.restart().expect("it starts");
    assert_only_newest(&dev);
}

#[test]
#[ignore = "slow"]
fn password_change_that_a_stopped_node_prevents_changes_nothing() {
    let (mut servers, nodes) = empty_cluster(2);
    done(&servers, &format!("create {} --replicas 1 --yes", nodes.join(" ")));
    servers.crash_host(&nodes[1]);
    let password = servers.path("password");
    std::fs::write(&password, "newest\n").expect("a file");
    let file = password.display().to_string();
    let (code, _, err) = servers.verb(&["access", "set-password", "--password-file", &file]);
    assert!(code == 1 && err.contains("needs every node"), "{err}");
    let history = done(&servers, "history");
    assert!(!history.contains("ACL users"), "{history}");
}

#[test]
fn subcommand_warns_if_it_uses_the_secret_instead_of_a_token() {
    let dev = DevCluster::start(PAIR_OF_NODES, &[]).expect("a cluster");
    let output = dev.admin.command(&["status"]).env("CAPSTAN_TOKEN", "").output().expect("it runs");
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && err.contains("CAPSTAN_TOKEN is empty"), "{err}");
    let [token, backup] = ["token", "backup"].map(|name| dev.dir().join(name).display().to_string());
    expect(&dev, &format!("access create-token ci --role viewer --output {token}"), 0, "");
    let (code, _, err) = dev.admin.run(&["backup", "create", &backup, "--token-file", &token]);
    assert!(code == 0 && err.contains("ignores the admin token"), "{code}: {err}");
}

#[test]
fn advice_with_a_dollar_sign_works_in_a_shell() {
    let (servers, nodes) = empty_cluster(2);
    done(&servers, &format!("create {} --replicas 1 --yes", nodes.join(" ")));
    let primary = text(&servers.json(&["shards"])[0]["primary_address"]).to_owned();
    assert_eq!(servers.tell(&primary, "CONFIG SET notify-keyspace-events KEg$x"), "+OK");
    let values =
        || Vec::from_iter(nodes.iter().map(|node| value_on(&servers, node, "notify-keyspace-events")));
    let advice = eventually("check advises a command", || {
        let said = servers.verb(&["check"]).1;
        said.split('`')
            .find_map(|part| Some(format!("settings set {}", part.strip_prefix("capstan settings set ")?)))
    });
    let words = Command::new("sh").arg("-c").arg(format!("printf '%s ' {advice}")).output().expect("a shell");
    done(&servers, String::from_utf8_lossy(&words.stdout).trim_end());
    assert_eq!(values(), ["g$xKE", "g$xKE"]);
}

#[test]
fn repair_and_rebalance_need_no_client_password() {
    let dev = DevCluster::start(Shape { shards: 2, replicas: 0, meta: 1 }, &[]).expect("a cluster");
    let (source, target) = (dev.nodes()[0], dev.nodes()[1]);
    let id = |node| tell(node, &["CLUSTER MYID"]);
    assert_eq!(tell(source, &["MSET {hello}1 1 {hello}2 2"]), "+OK");
    assert_eq!(tell(target, &[&format!("CLUSTER SETSLOT 866 IMPORTING {}", id(source))]), "+OK");
    assert_eq!(tell(source, &[&format!("CLUSTER SETSLOT 866 MIGRATING {}", id(target))]), "+OK");
    let lock = ["ACL SETUSER admin on >secret ~* &* +@all", "AUTH admin secret", "ACL SETUSER default off"];
    assert_eq!(tell(source, &lock), "+OK");
    assert!(tell(target, &["AUTH capstan-ticket guess"]).starts_with("-WRONGPASS"));
    expect(&dev, "repair --yes", 0, "done");
    assert_eq!(tell(target, &["AUTH admin secret", "EXISTS {hello}1 {hello}2"]), ":2");
    expect(&dev, "rebalance --by keys --dry-run", 0, "");
}

#[test]
#[ignore = "slow"]
fn exported_file_brings_a_new_cluster_to_the_same_settings_and_shape() {
    let (tuned, old_nodes) = empty_cluster(4);
    done(&tuned, &format!("create {} --replicas 1 --yes", old_nodes.join(" ")));
    for line in [
        "settings set hold-limit 5s",
        "settings set maxmemory 50mb",
        "settings set notify-keyspace-events KEg$x",
        "settings set standby-password-file /etc/standby-password",
        "settings set maxmemory 90mb --shard 2",
        "rebalance --weight 2=1.5 --yes",
        "autopilot set --replace-after 20m --yes",
    ] {
        done(&tuned, line);
    }
    let exported = done(&tuned, "apply --export");
    let (fresh, new_nodes) = empty_cluster(4);
    // Replace the addresses in two passes, in case the clusters' port numbers have a common prefix.
    let marked =
        old_nodes.iter().enumerate().fold(exported, |text, (at, old)| text.replace(old, &format!("<{at}>")));
    let file =
        new_nodes.iter().enumerate().fold(marked, |text, (at, new)| text.replace(&format!("<{at}>"), new));
    let dir = tempfile::tempdir().expect("a directory");
    let apply = |text: &str| {
        std::fs::write(dir.path().join("cluster.toml"), text).expect("a file");
        done(&fresh, &format!("apply --yes -f {}", dir.path().join("cluster.toml").display()))
    };
    apply(&file);
    assert_eq!(done(&fresh, "apply --export"), file);
    assert!(file.contains("balance-weight = 1.5") && file.contains("replace-after = \"1200s\""), "{file}");
    let values = |servers: &Servers, shard| {
        ["maxmemory", "notify-keyspace-events"]
            .map(|name| done(servers, &format!("settings get {name} --shard {shard}")))
    };
    assert_eq!([1, 2].map(|shard| values(&fresh, shard)), [1, 2].map(|shard| values(&tuned, shard)));
    assert!(apply(&file).contains("nothing to do"));
    // A file of 0.6.0 has none of the new tables.
    apply("[settings]\nhold-limit = 5000");
    assert_eq!(done(&fresh, "apply --export"), file);
}

/// Runs `apply` with a file that has `text`, and returns its output.
fn apply_text(servers: &Servers, text: &str) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("cluster.toml");
    std::fs::write(&path, text).expect("a file");
    done(servers, &format!("apply --yes -f {}", path.display()))
}

#[test]
fn apply_names_the_nodes_that_differ_from_its_file() {
    let (servers, nodes) = empty_cluster(1);
    done(&servers, &format!("create {} --replicas 0 --yes", nodes[0]));
    let file = "[node-settings]\ntimeout = 300";
    apply_text(&servers, file);
    servers.wait("it has the value", |all| value_on(all, &nodes[0], "timeout") == "300");
    assert_eq!(servers.tell(&nodes[0], "CONFIG SET timeout 400"), "+OK");
    servers.wait("apply names the node", |all| {
        let said = apply_text(all, file);
        said.contains(&nodes[0]) && !said.contains("the cluster is as")
    });
}

#[test]
fn set_names_the_values_of_shards_that_it_removes_and_refuses_an_empty_number() {
    let (servers, nodes) = empty_cluster(1);
    done(&servers, &format!("create {} --replicas 0 --yes", nodes[0]));
    done(&servers, "settings set maxmemory 60mb --shard 1");
    let said = done(&servers, "settings set maxmemory 70mb --dry-run");
    assert!(said.contains("shard 1 would lose its own value, 60MiB"), "{said}");
    assert!(done(&servers, "settings set maxmemory 70mb").contains("shard 1 has lost its own value, 60MiB"));
    for (name, value, words) in
        [("maxmemory", "", "`capstan settings unset maxmemory`"), ("databases", "32", "only 1 in a cluster")]
    {
        let (code, _, err) = servers.verb(&["settings", "set", name, value]);
        assert!(code == 1 && err.contains(words), "{err}");
    }
    assert_eq!(servers.verb(&["settings", "set", "notify-keyspace-events", ""]).0, 0);
}

#[test]
fn unset_says_that_a_restart_takes_the_value_of_an_edited_file() {
    let dev = DevCluster::start(Shape { replicas: 0, ..PAIR_OF_NODES }, &[]).expect("a cluster");
    expect(&dev, "settings set timeout 300", 0, "done");
    expect(&dev, "settings unset timeout --dry-run", 0, "survives a restart");
    let file = dev.dir().join(format!("node-{}/capstan.toml", dev.nodes()[0].port()));
    std::fs::write(&file, "timeout = 900\n").expect("a file");
    let (code, out, err) = dev.admin.run(&["settings", "unset", "timeout"]);
    assert!(code == 0 && out.contains("now gives '900'") && !out.contains("survives"), "{out}{err}");
}

#[test]
#[ignore = "slow"]
fn command_that_turns_the_wal_on_ends_after_the_first_checkpoint() {
    let dev = DevCluster::start(Shape { replicas: 0, ..PAIR_OF_NODES }, &[]).expect("a cluster");
    let (node, file) = (dev.nodes()[0], dev.dir().join("cluster.toml"));
    std::fs::write(&file, "[node-settings]\nappendonly = 'yes'").expect("a file");
    for at in 0..100 {
        assert_eq!(tell(node, &[&format!("SETRANGE key{at} 999999 x")]), ":1000000");
    }
    let apply = format!("apply --yes -f {}", file.display());
    for line in ["settings set appendonly yes", "settings unset appendonly", apply.as_str()] {
        expect(&dev, "settings set appendonly no --yes", 0, "done");
        until("the WAL is off", || !tell(node, &["INFO persistence"]).contains("aof_enabled:1"));
        expect(&dev, line, 0, "done");
        assert!(tell(node, &["WAITAOF 1 0 1"]).contains(":1"), "{line}");
    }
}
