//! Tests that start real servers from a redis.conf, from Ferrite's TOML, and from the configuration files of
//! `meta` and `machine`.

mod process_files;
mod renames;

use capstan_testkit::needs;
use capstan_testkit::ports::{free_port, free_ports, local};
use capstan_testkit::process::{Process, capstan, redis_server};
use capstan_testkit::talk::{Routed, Talk, ask};
use capstan_testkit::wait::until;
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::process::Command;

fn port() -> u16 {
    free_port().expect("a port")
}

/// A working directory.
struct Dir(tempfile::TempDir);

impl Dir {
    fn with(name: &str, text: &str) -> Self {
        let dir = Self(tempfile::tempdir().expect("a directory"));
        std::fs::write(dir.path(name), text).expect("a file");
        dir
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs `capstan` in this directory, with the words of `line` as arguments.
    fn run(&self, line: &str, variables: &[(&str, &str)]) -> Process {
        let mut command = capstan(&Vec::from_iter(line.split(' ')));
        command.current_dir(&self.0).env_remove("CAPSTAN_META").envs(variables.iter().copied());
        Process::logged(&mut command, self.path("log")).expect("it starts")
    }

    fn ready(&self, line: &str) -> Process {
        let mut process = self.run(line, &[]);
        process.await_output("ready").expect("the server is ready");
        process
    }

    /// Returns the message with which a server refuses to start.
    fn refusal(&self, line: &str) -> String {
        let mut process = self.run(line, &[]);
        assert_eq!(process.wait().code(), Some(2), "{}", process.output());
        process.output()
    }
}

/// Starts three nodes from their files, each in its own directory, and forms a cluster with redis-cli.
fn three_nodes_form_a_cluster(name: &str, file: impl Fn(u16) -> String, node_timeout: &str) {
    let redis_cli = needs::program("redis-cli");
    let (meta_port, ports) = (port(), [port(), port(), port()]);
    let meta_dir = Dir::with("meta.toml", &format!("port = {meta_port}\ndir = 'state'"));
    let _meta = meta_dir.run("meta --config meta.toml", &[]);
    let dirs = ports.map(|port| Dir::with(name, &file(port)));
    let meta = local(meta_port).to_string();
    let mut nodes = [
        dirs[0].run(&format!("node {name}"), &[("CAPSTAN_META", &meta)]),
        dirs[1].run(&format!("node {name} --meta {meta}"), &[]),
        dirs[2].run(&format!("node --meta {meta} --config {name}"), &[]),
    ];
    nodes.iter_mut().for_each(|node| node.await_output("ready").expect("the node is ready"));
    let mut create = Command::new(redis_cli);
    create.args(["--cluster", "create"]).args(ports.map(|port| local(port).to_string())).arg("--cluster-yes");
    let mut create = Process::logged(&mut create, meta_dir.path("create")).expect("redis-cli starts");
    assert!(create.wait().success(), "{}", create.output());

    for port in ports {
        until("the node serves", || ask(port, "CLUSTER INFO").contains("cluster_state:ok"));
        until("it has the file's value", || {
            ask(port, "CONFIG GET cluster-node-timeout").ends_with(node_timeout)
        });
    }
    let mut client = Routed::of(&local(ports[0]).to_string());
    for key in ["a", "b", "c"] {
        until("a write is accepted", || client.ask(&format!("SET {key} 1")) == "+OK");
    }
    assert_eq!(ports.map(|port| ask(port, "DBSIZE")), [":1"; 3]);
    assert!(dirs.iter().all(|dir| dir.path("identity").exists()) && meta_dir.path("state").exists());
    assert!(!nodes[0].output().contains("names no meta group"));
}

fn tutorial(port: u16) -> String {
    format!(
        "port {port}\ncluster-enabled yes\ncluster-config-file nodes.conf\ncluster-node-timeout 5000\nappendonly yes\n"
    )
}

fn ferrite(port: u16) -> String {
    format!(
        "[server]\nport = {port}\n\n[cluster]\nenabled = true\nnode_addr = \"127.0.0.1:{port}\"\n\
         bus_port_offset = 10000\nconfig_file = \"nodes.conf\"\nnode_timeout = 15000\nreplica_validity_factor = 5\n"
    )
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_creates_a_cluster_of_nodes_with_the_tutorials_redis_conf() {
    three_nodes_form_a_cluster("redis.conf", tutorial, " 5000");
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_creates_a_cluster_of_nodes_with_ferrites_toml() {
    three_nodes_form_a_cluster("ferrite.toml", ferrite, " 15000");
}

#[test]
fn a_node_that_expects_a_cluster_and_has_no_meta_group_says_how_to_start_one() {
    let port = port();
    for (text, flags) in
        [(tutorial(port), ""), (ferrite(port), ""), (format!("port {port}"), " --cluster_mode=yes")]
    {
        let dir = Dir::with("file", &text);
        let node = dir.ready(&format!("node file{flags}"));
        assert_eq!(node.output().matches("start one with `capstan meta`").count(), 1, "{}", node.output());
        assert!(ask(port, "CLUSTER INFO").contains("cluster_slots_assigned:16384"));
    }
}

#[test]
fn packaged_redis_conf_keeps_data_and_changed_settings() {
    let text = "# packaged\nbind 127.0.0.1 -::1\nport 6379\ndaemonize yes\nsupervised auto\npidfile none/x.pid\n\
        logfile none/x.log\nunixsocket none/x.sock\nmasterauth hunter2\nhz 10\nhz 20\nlazyfree-lazy-eviction no\n\
        appendonly no\ndir ./\n";
    let (dir, port) = (Dir::with("redis.conf", text), port());
    let line =
        format!("node redis.conf --supervised systemd --port {port} --activerehashing no --save 900 1");
    let mut node = dir.ready(&line);
    let log = node.output();
    for name in
        "daemonize supervised pidfile logfile unixsocket masterauth hz lazyfree activerehashing".split(' ')
    {
        let lines = log.lines().filter(|line| line.contains(&format!(" {name}")));
        assert_eq!(lines.count(), 1, "{name} in {log}");
    }
    assert!(!log.contains("hunter2"));
    assert_eq!(ask(port, "CONFIG GET save"), "*2 save 900 1");
    assert_eq!(ask(port, "CONFIG SET hz 10 maxmemory 1gb stop-writes-on-bgsave-error no"), "+OK");
    assert_eq!([ask(port, "CONFIG SET hz 50"), ask(port, "CONFIG GET hz")], ["+OK", "*2 hz 50"]);
    assert_eq!([ask(port, "MSET a 1 b 2"), ask(port, "CONFIG REWRITE")], ["+OK", "+OK"]);
    assert!(node.stop(Signal::TERM).success());
    let rewritten = std::fs::read_to_string(dir.path("redis.conf")).expect("the file");
    assert_eq!(rewritten, format!("{text}maxmemory 1073741824\n"));

    let _node = dir.ready(&line);
    until("the dump is loaded", || ask(port, "MGET a b") == "*2 1 2");
    assert_eq!(ask(port, "CONFIG GET maxmemory"), "*2 maxmemory 1073741824");
}

/// The main file of a Helm chart's ConfigMap. A template leaves no final newline.
const HELM: &str = "# User-supplied common configuration:\nappendonly yes\nsave \"\"\nmaxmemory 0\n\
    maxmemory-policy volatile-lru\nmin-replicas-max-lag 5\nrdbchecksum yes\nrepl-diskless-sync yes\n\
    slave-read-only yes\nprotected-mode no\nrequirepass \"hunter2#x\"\nmasterauth \"hunter2#x\"";

#[test]
fn helm_chart_files_require_the_password_and_keep_data() {
    let (dir, port) = (Dir::with("redis.conf", HELM), port());
    std::fs::write(dir.path("master.conf"), "dir \"volume\"\nappendfsync always").expect("a file");
    std::fs::create_dir(dir.path("volume")).expect("a directory");
    let as_user = |line: &str| {
        let mut client = Talk::to(port);
        assert_eq!(client.ask("AUTH hunter2#x"), "+OK");
        client.ask(line)
    };
    let mut node = dir.ready(&format!("node redis.conf --port {port} --include master.conf"));
    assert!(ask(port, "GET a").starts_with("-NOAUTH"));
    until("a write is accepted", || as_user("SET a 1") == "+OK");
    assert!(!node.output().contains("hunter2"), "{}", node.output());
    node.stop(Signal::KILL);

    // A chart's start script names no main file.
    let _node = dir.ready(&format!("node --port {port} --include redis.conf --include master.conf"));
    until("the WAL is loaded", || as_user("MGET a") == "*1 1");
    assert!(dir.path("volume/data").exists());
    assert!(as_user("CONFIG REWRITE").ends_with("running without a config file"));
    let toml = Dir::with("own.toml", "port = 0");
    assert!(toml.refusal("node own.toml --include a.conf").contains("only a redis.conf can include"));
}

#[test]
fn a_standalone_node_with_ferrites_toml_keeps_its_data_as_ferrite_does() {
    for (persistence, name, value) in [
        ("", "appendonly", "yes"),
        ("aof_sync = 'everysecond'", "appendfsync", "everysec"),
        ("aof_enabled = false", "save", "300 1"),
    ] {
        let port = port();
        let text = format!(
            "[server]\nport = {port}\nacl_file = 'users.acl'\nproto_max_bulk_len = 0\n\
             [storage]\ndata_dir = 'd'\neviction_policy = 'no-eviction'\n[persistence]\n{persistence}"
        );
        let dir = Dir::with("ferrite.toml", &text);
        std::fs::write(dir.path("users.acl"), "").expect("a file");
        let mut node = dir.ready("node ferrite.toml");
        assert_eq!(ask(port, &format!("CONFIG GET {name}")), format!("*2 {name} {value}"));
        until("a write is accepted", || ask(port, "SET a 1") == "+OK");
        assert!(node.stop(Signal::TERM).success());
        let _node = dir.ready("node ferrite.toml");
        until("the data is loaded", || ask(port, "MGET a") == "*1 1");
    }
}

#[test]
fn a_node_does_not_start_if_only_a_dump_at_shutdown_would_keep_its_data() {
    let dir = Dir::with("redis.conf", "save \"\"\nshutdown-on-sigterm save");
    let refusal = dir.refusal("node redis.conf --port 0");
    assert!(refusal.contains("line 2") && refusal.contains("would be lost at shutdown"), "{refusal}");
    let _node = dir.ready("node redis.conf --port 0 --save 86400 1");
}

#[test]
fn a_rewritten_redis_conf_is_not_mistaken_for_toml() {
    let (dir, port) = (Dir::with("redis.conf", "# empty\n"), port());
    let line = format!("node redis.conf --port {port}");
    let mut node = dir.ready(&line);
    let mut client = Talk::to(port);
    for line in ["CONFIG SET requirepass =x", "AUTH =x", "CONFIG REWRITE"] {
        assert_eq!(client.ask(line), "+OK", "{line}");
    }
    node.stop(Signal::KILL);
    let _node = dir.ready(&line);
    assert_eq!(ask(port, "AUTH =x"), "+OK");
}

#[test]
fn a_rewrite_leaves_unchanged_users_alone_and_does_not_pin_the_password() {
    let (dir, port) = (Dir::with("redis.conf", "include users.conf\n"), port());
    let main = || std::fs::read_to_string(dir.path("redis.conf")).expect("the file");
    let start = |password: &str, lines: &[&str]| {
        let node = dir.ready(&format!("node redis.conf --port {port} --requirepass {password}"));
        let mut client = Talk::to(port);
        assert_eq!(client.ask(&format!("AUTH {password}")), "+OK");
        lines.iter().for_each(|line| assert_eq!(client.ask(line), "+OK", "{line}"));
        node
    };
    // As Valkey 9.1 writes it.
    std::fs::write(
        dir.path("users.conf"),
        "user app on >x ~* resetchannels alldbs -@all +cluster|syncslots +get",
    )
    .expect("a file");
    drop(start("one", &["CONFIG SET timeout 50", "CONFIG REWRITE", "AUTH app x"]));
    assert_eq!(main(), "include users.conf\ntimeout 50\n");

    std::fs::write(dir.path("users.conf"), "").expect("a file");
    drop(start("one", &["ACL SETUSER other on >y", "CONFIG REWRITE"]));
    let _node = start("two", &["AUTH other y"]);
    assert!(ask(port, "AUTH one").starts_with("-WRONGPASS"), "{}", main());
}

#[test]
#[ignore = "needs root and Debian's Redis"]
fn debians_file_starts_a_node() {
    let Ok(text) = std::fs::read_to_string(Path::new("/etc/redis/redis.conf")) else {
        needs::missing("/etc/redis/redis.conf, which only root and the group redis may read");
    };
    let (dir, port) = (Dir::with("redis.conf", &text), port());
    // The file's own paths belong to this machine.
    let _node = dir.ready(&format!("node redis.conf --port {port} --dir . --logfile= --pidfile=pid"));
    assert_eq!(ask(port, "PING"), "+PONG");
}

#[test]
#[ignore = "needs Redis"]
fn a_node_without_cluster_support_answers_as_redis_does_and_knows_its_settings() {
    let program = needs::program("redis-server");
    let redis = redis_server(&program, &[]).expect("Redis starts");
    let (dir, port) = (Dir::with("empty", ""), port());
    let _node = dir.ready(&format!("node --port {port} --cluster-enabled no"));
    let (mut ours, mut theirs) = (Talk::to(port), Talk::to(redis.address().port()));
    for line in [
        "CLUSTER INFO",
        "CLUSTER SLOTS",
        "CLUSTER KEYSLOT a",
        "ASKING",
        "READONLY",
        "REPLICAOF NO ONE",
        "INFO cluster",
        "SELECT 15",
    ] {
        assert_eq!(ours.ask(line), theirs.ask(line), "{line}");
    }
    assert!(
        ours.ask("INFO server").contains("redis_mode:standalone")
            && ours.ask("HELLO").contains("mode standalone")
    );

    let names = |talk: &mut Talk| {
        let reply = talk.0.ask(&["CONFIG", "GET", "*"]).expect("a reply");
        Vec::from_iter(String::from_utf8_lossy(&reply).lines().skip(2).step_by(4).map(str::to_owned))
    };
    let (known, mut missing) = (names(&mut ours), names(&mut theirs));
    assert!(missing.len() > 150);
    missing.retain(|name| !known.contains(name));
    assert_eq!(missing, [""; 0]);
}

#[test]
fn emulated_cluster_has_all_slots_and_standalone_features() {
    let (dir, port) = (Dir::with("redis.conf", "timeout 0"), port());
    let _node = dir.ready(&format!("node redis.conf --port={port} --cluster_mode=emulated"));
    let mut client = Talk::to(port);
    assert!(client.ask("CLUSTER SLOTS").starts_with("*1 *3 :0 :16383"));
    assert_eq!(["SELECT 15", "MSET a 1 b 2", "RENAME a c"].map(|line| client.ask(line)), ["+OK"; 3]);
    assert!(dir.refusal("node --cluster_mode=emulated --meta 127.0.0.1:1").contains("names a meta group"));
}

#[test]
fn a_node_does_not_start_beside_an_append_only_file_that_it_would_not_find() {
    let dir = Dir::with("redis.conf", "appendonly yes\nappendfilename mine.aof");
    std::fs::write(dir.path("mine.aof"), "").expect("a file");
    assert!(dir.refusal("node redis.conf --port 0").contains("rename it to appendonly.aof"));
}

#[test]
fn the_flags_of_meta_and_machine_are_the_keys_of_their_files() {
    for (command, text, expected) in [
        (
            "meta",
            "id = 1\nprot = 1",
            "f, line 2: 'prot': `capstan meta` has no such option (did you mean 'port'?)",
        ),
        ("meta", "id = 1\nport = 70000", "f, line 2: 'port': the value is invalid"),
        ("meta", "join = true\npeers = ['1@127.0.0.1:1']", "cannot be used with"),
        (
            "machine",
            "port = 1\nmaxmemory = 'much'",
            "f, line 2: 'maxmemory': argument must be a memory value",
        ),
    ] {
        let refusal = Dir::with("f", text).refusal(&format!("{command} --config f"));
        assert!(refusal.contains(expected), "{refusal}");
    }

    let port = free_ports(&[0, 1, 50, 10_000, 10_001]).expect("ports");
    let text = format!(
        "machines = ['127.0.0.1', '127.0.0.2', '127.0.0.3']\nbind = '127.0.0.1'\nport = {port}\n\
         timeout = 11\nmaxclients = 11\ntcp_keepalive = 11\nrename-command = ['FLUSHALL \"\"']\n"
    );
    let dir = Dir::with("machine.toml", &text);
    let variables =
        [("CAPSTAN_MAXCLIENTS", "33"), ("CAPSTAN_RENAME_COMMAND", "KEYS ''"), ("CAPSTAN_UNIXSOCKET", "s")];
    let mut machine =
        dir.run("machine --config machine.toml --timeout 22 --rename-command TIME\t''", &variables);
    until("a node listens", || std::net::TcpStream::connect(local(port)).is_ok());
    for (name, value) in [("tcp-keepalive", 11), ("timeout", 22), ("maxclients", 33)] {
        assert_eq!(ask(port, &format!("CONFIG GET {name}")), format!("*2 {name} {value}"));
    }
    for removed in ["FLUSHALL", "KEYS *", "TIME"] {
        assert!(ask(port, removed).starts_with("-ERR unknown command"), "{removed}");
    }
    assert!(!dir.path("s").exists());
    machine.stop(Signal::INT);
}
