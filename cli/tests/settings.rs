//! Tests that real servers apply the settings they accept, and log what an operator needs to know.

use capstan_testkit::admin::Admin;
use capstan_testkit::fleet::Fleet;
use capstan_testkit::ports::{free_port, local};
use capstan_testkit::process::capstan;
use capstan_testkit::wait::until;
use capstan_testkit::wire;
use rustix::process::Signal;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

/// Servers in a temporary directory, with a single meta server for the admin subcommands.
struct Servers {
    fleet: Fleet,
    admin: Admin,
    meta: u16,
}

impl Servers {
    fn new() -> Self {
        let (fleet, meta) = (Fleet::default(), free_port().expect("a port"));
        Self { admin: fleet.admin(local(meta).to_string()), fleet, meta }
    }

    fn start_meta(&mut self) {
        self.fleet.start("meta", &mut capstan(&["meta", "--port", &self.meta.to_string()]));
    }

    /// Starts a node with this configuration file, and waits until it is ready.
    fn node(&mut self, name: &str, port: u16, file: &str) {
        let path = self.fleet.path(&format!("{name}.toml"));
        std::fs::write(&path, file).expect("a file");
        let before = self.lines(name, "ready");
        self.fleet.start(name, capstan(&["node", "--port", &port.to_string(), "--config"]).arg(path));
        until("the node is ready", || self.lines(name, "ready") > before);
    }

    fn member(&mut self, name: &str, port: u16, file: &str) {
        self.node(name, port, &format!("meta = '{}'\n{file}", self.admin.meta));
    }

    fn lines(&self, name: &str, text: &str) -> usize {
        self.fleet.log(name).lines().filter(|line| line.contains(text)).count()
    }

    #[track_caller]
    fn expect_one_line(&self, name: &str, text: &str) {
        until(text, || self.lines(name, text) > 0);
        assert_eq!(self.lines(name, text), 1, "{text}");
    }

    fn setting(&self, name: &str) -> String {
        self.admin.run(&["settings", "get", name]).1.trim().to_owned()
    }
}

fn tell(port: u16, command: &str) -> String {
    wire::tell(local(port), command).unwrap_or_else(|error| error.to_string())
}

#[test]
#[ignore = "slow"]
fn cluster_wide_setting_in_a_file_is_only_the_initial_value() {
    const NAME: &str = "min-replicas-to-write";
    let (mut servers, [a, b]) = (Servers::new(), [(); 2].map(|()| free_port().expect("a port")));
    servers.start_meta();
    servers.member("a", a, "min-replicas-to-write = 1");
    servers.admin.json(&["create", &local(a).to_string(), "--replicas", "0", "--yes"]);
    until("the first write is refused", || {
        let reply = tell(a, "SET k v");
        assert_ne!(reply, "+OK");
        reply.starts_with("-NOREPLICAS")
    });

    // b is in no shard yet, so its `hold-limit` must not become the cluster's.
    servers.member("b", b, "min-slaves-to-write = 2\nhold-limit = 666");
    until("b warns", || {
        servers.lines("b", "is 2 in this node's configuration, but the cluster's value 1") == 1
    });
    until("check shows it", || servers.admin.run(&["check", "--json"]).1.contains("setting-conflict"));
    assert_eq!(servers.setting(NAME), "1");

    servers.admin.json(&["settings", "set", NAME, ""]);
    servers.fleet.take("b").stop(Signal::TERM);
    // Both settings are in one heartbeat, so once the second is adopted, the first is known to have been
    // ignored.
    servers.member("b", b, "min-slaves-to-write = 2\nhold-limit = 777");
    until("b joins", || tell(b, &format!("CLUSTER MEET 127.0.0.1 {a}")) == "+OK");
    until("a setting that was never set is adopted", || servers.setting("hold-limit") == "777");
    assert_eq!(servers.setting(NAME), "0");
    assert_eq!(servers.admin.json(&["settings", "get", NAME])["set"], false);
    until("writes are accepted", || tell(a, "SET k v") == "+OK");

    assert_eq!([tell(a, "CONFIG REWRITE"), tell(b, "CONFIG REWRITE")], ["+OK", "+OK"]);
    let file = std::fs::read_to_string(servers.fleet.path("b.toml")).expect("the file");
    assert!(file.ends_with("min-slaves-to-write = 0\nhold-limit = 777\n"), "{file}");
    until("check is content", || !servers.admin.run(&["check", "--json"]).1.contains("setting-conflict"));
}

#[test]
fn new_cluster_accepts_every_setting_and_flags_typos_and_no_ops() {
    let mut servers = Servers::new();
    servers.start_meta();
    until("a meta group", || servers.admin.run(&["settings"]).0 == 0);
    servers.admin.json(&["settings", "set", "migration-rate", "1mb"]);
    let (code, out, _) = servers.admin.run(&["settings", "set", "strict-reads", "lease"]);
    assert!(code == 0 && out.contains("no effect"), "{out}");
    let (code, out, _) = servers.admin.run(&["settings", "set", "min-in-sync", "2"]);
    assert!(code == 0 && !out.contains("no effect"), "{out}");
    for args in [&["settings", "set", "hold-limt", "5"][..], &["settings", "get", "hold-limt"]] {
        let (code, _, error) = servers.admin.run(args);
        assert!(code == 1 && error.contains("did you mean 'hold-limit'"), "{error}");
    }
    until("the raise is logged", || servers.lines("meta", "raised the feature level from 1 to") == 1);
}

#[test]
#[ignore = "slow"]
fn primary_logs_once_when_it_stops_and_resumes_serving() {
    let (mut servers, port) = (Servers::new(), free_port().expect("a port"));
    servers.start_meta();
    servers.member("a", port, "cluster-node-timeout = 3000");
    servers.admin.json(&["settings", "set", "cluster-serve-without-meta", "no"]);
    servers.admin.json(&["create", &local(port).to_string(), "--replicas", "0", "--yes"]);
    until("it serves", || tell(port, "SET k v") == "+OK");
    servers.expect_one_line("a", "this node is now the primary of shard 1");
    let (lines, warnings) = (servers.lines("a", ""), servers.lines("a", "WARN"));

    servers.fleet.take("meta").stop(Signal::KILL);
    until("it warns", || servers.lines("a", "primary of shard 1 stopped serving: its lease has expired") > 0);
    assert!(tell(port, "SET k v").starts_with("-CLUSTERDOWN"));
    servers.expect_one_line("a", "no meta leader is reachable");
    servers.start_meta();
    until("it is back", || servers.lines("a", "primary of shard 1 is serving again") > 0);
    assert_eq!(servers.lines("a", "WARN"), warnings + 1);
    assert!(servers.lines("a", "") <= lines + 4, "the outage filled the log");
}

#[test]
fn the_log_follows_its_settings_and_limits_repeats() {
    let (mut servers, port) = (Servers::new(), free_port().expect("a port"));
    servers.node("a", port, "log-format = 'json'\nhold-limit = 5");
    let log = servers.fleet.log("a");
    assert!(log.lines().all(|line| serde_json::from_str::<serde_json::Value>(line).is_ok()), "{log}");
    assert_eq!(servers.lines("a", "hold-limit has no effect: this node is standalone"), 1);

    (0..20).for_each(|_| assert_eq!(tell(port, "CONFIG SET timeout 77"), "+OK"));
    assert_eq!(tell(port, "CONFIG SET loglevel warning"), "+OK");
    assert!(tell(port, "CONFIG GET loglevel").ends_with("warning"));
    // A round logs one INFO line and then one warning.
    let mut round = 0;
    let mut logs_info = |wanted: bool| {
        until("the level is in force", || {
            round += 1;
            let info = format!("host-{round}-");
            tell(port, &format!("CONFIG SET cluster-announce-hostname {info}"));
            tell(port, &format!("CONFIG SET cluster-node-timeout {round}"));
            until("the warning", || servers.lines("a", &format!("\"asked\":\"{round}\"")) == 1);
            (servers.lines("a", &info) == 1) == wanted
        });
    };
    logs_info(false);
    assert_eq!(tell(port, "CONFIG SET loglevel notice"), "+OK");
    logs_info(true);
    assert_eq!(servers.lines("a", "\"value\":\"77\""), 5);

    let memory = tell(port, "INFO memory");
    assert!(!memory.contains("used_memory:0\r") && memory.contains("mem_fragmentation_ratio:1."), "{memory}");
}

#[test]
fn a_file_names_the_secret_and_is_rewritten_through_its_links() {
    let (mut servers, port) = (Servers::new(), free_port().expect("a port"));
    let [real, link, hard, secret] =
        ["real", "a.toml", "hard", "secret"].map(|name| servers.fleet.path(name));
    std::fs::write(&secret, "short").expect("a file");
    std::os::unix::fs::symlink(&real, &link).expect("a link");
    servers.node("a", port, &format!("secret-file = '{}'", secret.display()));
    assert_eq!(servers.lines("a", "the secret can be guessed"), 1, "the secret file was read");
    std::fs::set_permissions(&real, std::fs::Permissions::from_mode(0o640)).expect("a mode");
    let rewrite = |value: &str| {
        assert_eq!(
            [tell(port, &format!("CONFIG SET timeout {value}")), tell(port, "CONFIG REWRITE")],
            ["+OK", "+OK"]
        );
    };
    let read = |path| std::fs::read_to_string(path).expect("a file");
    rewrite("1000");
    assert!(link.is_symlink() && read(&real).ends_with("timeout = 1000\n"));
    assert_eq!(real.metadata().expect("a file").mode() & 0o777, 0o640);
    std::fs::hard_link(&real, &hard).expect("a link");
    rewrite("9");
    assert!(read(&hard).ends_with("timeout = 9\n"));
}
