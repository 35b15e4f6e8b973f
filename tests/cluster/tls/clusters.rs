//! Tests of clusters with TLS: the ports announced to clients, `redis-cli --cluster`, failover, and switching
//! from plain text.

use super::{Certs, Secure, assert_says, require_redis_cli};
use capstan_tests::admin::{Admin, run};
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::fleet::Fleet;
use capstan_tests::ports::{free_ports, local};
use capstan_tests::process::{capstan, signal};
use capstan_tests::talk::{Routed, ask, key_in};
use capstan_tests::wait::until;
use capstan_tests::wire::Value;
use rustix::process::Signal;

/// The offset from a node's plaintext port to its TLS port.
const TLS_OFFSET: u16 = 10;

/// One meta server, and data nodes that are started one by one.
struct Servers {
    fleet: Fleet,
    certs: Certs,
    base: u16,
    admin: Admin,
}

impl Servers {
    fn new(certs_flags: &[&str]) -> Self {
        let fleet = Fleet::with_secret();
        let base = free_ports(&[0, 1, 2, 10, 11, 12, 20]).expect("free ports");
        let (certs, admin) =
            (Certs::make(fleet.path("tls"), certs_flags), fleet.admin(local(base + 20).to_string()));
        Self { fleet, certs, base, admin }
    }

    /// Starts a server, or restarts it in order.
    fn start(&mut self, name: &str, line: &str, mode: &str) {
        if self.fleet.running.contains_key(name) {
            self.fleet.take(name).stop(Signal::TERM);
        }
        let mut command = capstan(&line.split(' ').collect::<Vec<_>>());
        if mode != "no" {
            command.args(self.certs.flags()).arg(format!("--tls-cluster={mode}"));
        }
        self.fleet.start(name, &mut command);
    }

    fn meta(&mut self, mode: &str) {
        self.start("meta", &format!("meta --port={}", self.base + 20), mode);
    }

    fn node(&mut self, port: u16, mode: &str, more: &str) {
        self.start(
            &format!("node-{port}"),
            &format!("node --port={port} --meta={}{more}", self.admin.meta),
            mode,
        );
    }

    /// A subcommand that speaks whichever the servers do.
    fn verb(&self, line: &str) -> (i32, String) {
        let mut command = self.admin.command(&line.split(' ').collect::<Vec<_>>());
        let (code, out, err) = run(command.args(self.certs.flags()).arg("--tls-cluster=optional"));
        (code, out + &err)
    }

    fn until_registered(&self, ports: &[u16]) {
        until("all have registered", || {
            let listed = self.verb("nodes").1;
            ports.iter().all(|port| listed.contains(&local(*port).to_string()))
        });
    }
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_reshards_over_tls_and_clients_get_matching_ports() {
    require_redis_cli();
    let mut servers = Servers::new(&["--days=5"]);
    let plain = [0, 1, 2].map(|at| servers.base + at);
    let secure = plain.map(|port| port + TLS_OFFSET);
    servers.meta("yes");
    plain.iter().for_each(|port| servers.node(*port, "yes", &format!(" --tls-port={}", port + TLS_OFFSET)));
    let certs = &servers.certs;
    for port in secure {
        until("it knows its TLS port", || certs.ask(port, "CLUSTER NODES").contains(&format!(":{port}@")));
    }
    let listed = secure.map(|port| local(port).to_string()).join(" ");
    assert_says(
        &certs.redis_cli(&format!("--cluster create {listed} --cluster-yes")).1,
        "All 16384 slots covered",
    );
    let key = key_in(0);
    until("it serves", || certs.ask(secure[1], &format!("-c SET {key} value")) == "OK");
    assert_says(&certs.ask(secure[1], &format!("GET {key}")), &format!("MOVED 0 {}", local(secure[0])));
    assert_eq!(ask(plain[1], &format!("GET {key}")), format!("-MOVED 0 {}", local(plain[0])));
    let has_line = |text: &str, port: u16| text.lines().any(|line| line == port.to_string());
    let slots = certs.ask(secure[1], "CLUSTER SLOTS");
    assert!(has_line(&slots, secure[0]) && !has_line(&slots, plain[0]), "{slots}");
    assert_says(&ask(plain[1], "CLUSTER SLOTS"), &format!("127.0.0.1 :{} ", plain[0]));
    assert_says(&ask(plain[1], "CLUSTER NODES"), &format!(":{}@", plain[0]));
    assert_says(&ask(plain[1], "CLUSTER SHARDS"), &format!("port :{} tls-port :{}", plain[0], secure[0]));

    let [from, to] = [0, 1].map(|at| certs.ask(secure[at], "CLUSTER MYID"));
    let way = format!("--cluster-from {from} --cluster-to {to} --cluster-slots 2 --cluster-yes");
    let (well, said) = certs.redis_cli(&format!("--cluster reshard {} {way}", local(secure[0])));
    assert!(well, "{said}");
    until("the key has moved", || certs.ask(secure[1], &format!("GET {key}")) == "value");

    let (code, said) = servers.verb("rebalance --by keys --dry-run");
    assert_eq!(code, 0, "{said}");
    assert_says(&servers.verb("check --json").1, "certificate-expires");
    let refusal = |flags: &[String]| run(servers.admin.command(&["status", "--timeout=1"]).args(flags)).2;
    assert_says(&refusal(&[]), "the other side requires TLS");
    assert_says(
        &refusal(&Certs::make(servers.fleet.path("other"), &[]).flags()),
        "not signed by a trusted CA",
    );
    let named = [&certs.flags()[..], &["--tls-peer-name=db.example".to_owned()]].concat();
    assert_says(&refusal(&named), "not valid for the name db.example");
    let without_secret = Admin { secret: None, ..servers.admin.clone() };
    let (_, _, said) = run(without_secret.command(&["status", "--timeout=1"]).args(certs.flags()));
    assert_says(&said, "'Capstan server' has no role: pass --secret-file");
}

#[test]
#[ignore = "slow"]
fn a_running_cluster_switches_to_tls_by_two_rounds_of_restarts() {
    let mut servers = Servers::new(&[]);
    let ports = [servers.base, servers.base + 1];
    servers.meta("no");
    ports.iter().for_each(|port| servers.node(*port, "no", ""));
    servers.until_registered(&ports);
    let (code, said) =
        servers.verb(&format!("create {} {} --replicas 1 --yes", local(ports[0]), local(ports[1])));
    assert_eq!(code, 0, "{said}");
    let mut written = 0;
    // A write is acknowledged, and the replica confirms it: every kind of link between the three works.
    let mut write = || {
        written += 1;
        let mut client = Routed::of(&local(ports[0]).to_string());
        assert_eq!(client.ask(&format!("SET key-{written} value")), "+OK");
        until("both nodes have every key, and are linked", || {
            let told = |port: &u16, line| capstan_tests::wire::tell(local(*port), line).unwrap_or_default();
            ports.iter().all(|port| told(port, "DBSIZE") == format!(":{written}"))
                && ports.iter().any(|port| told(port, "INFO replication").contains("master_link_status:up"))
        });
    };
    write();
    for mode in ["optional", "yes"] {
        servers.node(ports[0], mode, "");
        write();
        servers.meta(mode);
        write();
        servers.node(ports[1], mode, "");
        write();
    }
    assert_says(&servers.admin.run(&["status", "--timeout=1"]).2, "the other side requires TLS");
}

#[test]
#[ignore = "needs redis-cli"]
fn dev_with_tls_keeps_large_values_through_a_slot_move_and_a_crash() {
    require_redis_cli();
    let cluster =
        DevCluster::start(Shape { shards: 2, replicas: 1, meta: 1 }, &["--tls"]).expect("it starts");
    let certs = Certs(cluster.dir().join("tls"));
    let ports: Vec<u16> = cluster.nodes().iter().map(|at| at.port()).collect();
    let key = key_in(0);
    let owner = || ports.iter().copied().find(|port| certs.ask(*port, &format!("EXISTS {key}")) == "1");
    until("it serves", || certs.ask(ports[0], &format!("-c SET {key} small")) == "OK");
    let value: Vec<u8> = (0..8 << 20).map(|at: u32| (at % 251) as u8).collect();
    let mut client = Secure::connect(owner().expect("an owner"), &certs.options()).expect("a connection");
    assert_eq!(client.call(&[b"SET", key.as_bytes(), &value]), Value::Simple("OK".into()));
    assert_eq!(client.call(&["WAIT", "1", "0"]), Value::Integer(1));
    let before = owner();
    for verb in [&["move-slots", "1", "2", "0-9", "--yes"][..], &["verify"]] {
        let (code, out, err) = run(cluster.verb_command(verb).args(certs.flags()));
        assert_eq!(code, 0, "{verb:?}: {out}{err}");
    }
    let other_than =
        |port| capstan_tests::wait::eventually("a new owner", || owner().filter(|it| Some(*it) != port));
    let moved = other_than(before);
    let mut subscriber = Secure::connect(before.expect("an owner"), &certs.options()).expect("a connection");
    subscriber.call(&["SUBSCRIBE", "news"]);
    certs.ask(moved, "PUBLISH news hello");
    assert!(
        matches!(subscriber.value(), Ok(Value::Array(message)) if message[2] == Value::Bulk("hello".into()))
    );
    signal(cluster.pid_at(moved).expect("a worker"), Signal::KILL);
    let mut client = Secure::connect(other_than(Some(moved)), &certs.options()).expect("a connection");
    assert!(client.call(&["GET", &key]) == Value::Bulk(value.into()));
}

#[test]
#[ignore = "needs redis-cli"]
fn machines_pass_tls_on_to_their_servers() {
    require_redis_cli();
    let mut fleet = Fleet::with_secret();
    let (certs, port) = (Certs::make(fleet.path("tls"), &[]), free_ports(&[0, 1, 50]).expect("free ports"));
    for machine in ["1", "2", "3"] {
        let mut command = capstan(&["machine", "127.0.0.1,127.0.0.2,127.0.0.3", "--tls-cluster=yes"]);
        command.args([
            format!("--bind=127.0.0.{machine}"),
            format!("--port={port}"),
            format!("--tls-port={port}"),
        ]);
        fleet.start(machine, command.args(certs.flags())).stop_with = Signal::INT;
    }
    until("all are ready", || {
        ["1", "2", "3"].iter().all(|machine| fleet.log(machine).contains("ready after"))
    });
    assert_eq!(certs.ask(port, "-c SET key value"), "OK");
    let admin = fleet.admin(local(port + 50).to_string());
    assert_says(&admin.run(&["status", "--timeout=1"]).2, "the other side requires TLS");
}

#[test]
#[ignore = "slow"]
fn check_reports_changed_tls_files_that_a_node_cannot_load() {
    let mut servers = Servers::new(&[]);
    let (port, valid) = (servers.base, servers.certs.0.clone());
    servers.meta("yes");
    let own = servers.fleet.path("own");
    std::fs::create_dir(&own).expect("a directory");
    servers.certs.copy_to(&own, &["server.crt", "server.key", "ca.crt"]);
    servers.certs.0.clone_from(&own);
    servers.node(port, "yes", "");
    servers.certs.0 = valid;
    servers.until_registered(&[port]);
    let is_reported = || servers.verb("check --json").1.contains("certificate-not-loaded");
    assert!(!is_reported());
    std::fs::write(own.join("server.crt"), "half a file").expect("a file");
    until("check reports the files", is_reported);
    servers.certs.copy_to(&own, &["server.crt"]);
    until("the finding ends", || !is_reported());
}

#[test]
#[ignore = "slow"]
fn gateway_forwards_between_nodes_that_require_tls() {
    let mut servers = Servers::new(&[]);
    let (ports, gateway) = ([servers.base, servers.base + 1], servers.base + 2);
    servers.meta("yes");
    servers.node(ports[0], "yes", &format!(" --gateway-port={gateway}"));
    servers.node(ports[1], "yes", "");
    servers.until_registered(&ports);
    let (code, said) =
        servers.verb(&format!("create {} {} --replicas 0 --yes", local(ports[0]), local(ports[1])));
    assert_eq!(code, 0, "{said}");
    let (first, last) = (key_in(0), key_in(16383));
    until("both shards serve", || ask(gateway, &format!("MSET {first} 1 {last} 2")) == "+OK");
    assert_eq!(ask(gateway, &format!("MGET {first} {last}")), "*2 1 2");
    assert_eq!(ports.map(|port| ask(port, "DBSIZE")), [":1"; 2]);
}
