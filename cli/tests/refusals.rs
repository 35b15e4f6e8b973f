//! Provokes each refusal of a node, and checks that every tool names it first, and stops when it ends.

use crate::addresses;
use crate::servers::Servers;
use capstan_testkit::metrics::{Scrape, get};
use capstan_testkit::ports::{free_port, local, port_of};
use capstan_testkit::wait::{LIMIT, eventually, until};
use capstan_testkit::wire::Wire;
use std::io::{Read, Write};
use std::net::TcpStream;

/// A key of the first shard.
const WRITE: &str = "SET hello world";

/// Two shards without replicas, so that no failover ends a refusal.
struct Watched {
    servers: Servers,
    /// The primaries of shards 1 and 2.
    nodes: [String; 2],
    console_port: u16,
    metrics_port: u16,
}

impl Watched {
    fn start() -> Self {
        let mut servers = Servers::start(1, &[]);
        let (console_port, metrics_port) = (servers.spare_port(), free_port().expect("a free port"));
        let flags = [format!("--console-port={console_port}"), format!("--metrics-port={metrics_port}")];
        servers.stop_meta(servers.meta_port(1));
        servers.meta(1, servers.meta_port(1), &[&flags[0], &flags[1]]);
        servers.fleet.env.push(("CAPSTAN_DISK_AILS", "ails"));
        let nodes = [(); 2].map(|()| servers.node("127.0.0.1"));
        servers.wait("both have registered", |all| all.verb(&["nodes"]).0 == 0 && addresses(all).len() == 2);
        servers.json(&["create", &nodes[0], &nodes[1], "--replicas", "0", "--yes"]);
        let cluster = Self { servers, nodes, console_port, metrics_port };
        cluster.is_healthy();
        cluster
    }

    fn configure(&self, settings: &str) {
        assert_eq!(self.servers.tell(&self.nodes[0], &format!("CONFIG SET {settings}")), "+OK");
    }

    fn set_disk_fault(&self, fault: &str) {
        std::fs::write(self.servers.dir(&self.nodes[0]).join("ails"), fault).expect("written");
    }

    /// Returns the reply of the first shard's primary on a new connection, or `None` if there is none.
    fn reply(&self, command: &str) -> Option<String> {
        Wire::connect(local(port_of(&self.nodes[0]))).ok()?.tell(command).ok()
    }

    fn first_line(&self, subcommand: &[&str]) -> String {
        self.servers.verb(subcommand).1.lines().next().unwrap_or_default().to_owned()
    }

    /// Returns the first heading of the console's overview.
    fn console_headline(&self) -> Option<String> {
        let (console, mut page) = (local(self.console_port), String::new());
        let mut socket = TcpStream::connect(console).ok()?;
        socket.set_read_timeout(Some(LIMIT)).ok()?;
        socket.write_all(format!("GET / HTTP/1.0\r\nHost: {console}\r\n\r\n").as_bytes()).ok()?;
        socket.read_to_string(&mut page).ok()?;
        Some(page.split_once("<h1")?.1.split_once("</h1>")?.0.to_owned())
    }

    /// Waits until a write gets `reply`, and until all tools report `error`, `check` as a finding of this `kind`.
    #[track_caller]
    fn refuses(&self, reply: &str, error: &str, kind: &str) {
        until(reply, || self.reply(WRITE).is_some_and(|got| got.starts_with(reply)));
        until("status names it", || self.first_line(&["status"]).contains(error));
        until("top names it", || self.first_line(&["top", "--once"]).contains(error));
        until("the console names it", || self.console_headline().is_some_and(|line| line.contains(error)));
        until("check names it", || {
            let (code, report, _) = self.servers.verb(&["check", "--json"]);
            code == 1 && report.contains(&format!("\"{kind}\""))
        });
        let series = format!("capstan_meta_shards_refusing{{error=\"{error}\"");
        until("the metrics name it", || {
            let page = get(self.metrics_port, "/metrics").map(|(_, page)| page).unwrap_or_default();
            page.lines().any(|line| line.starts_with(&series) && !line.ends_with(" 0"))
        });
    }

    #[track_caller]
    fn is_healthy(&self) {
        until("writes succeed", || self.reply(WRITE).as_deref() == Some("+OK"));
        self.servers.wait("status is content", |all| all.verb(&["status", "--check"]).0 == 0);
    }

    fn runs_out_of_memory(&self) {
        for policy in ["noeviction", "volatile-lru"] {
            assert!(self.reply("SETRANGE {hello}large 3000000 x").is_some_and(|got| got.starts_with(':')));
            self.configure(&format!("maxmemory 2mb maxmemory-policy {policy}"));
            self.refuses("-OOM", "OOM", "out-of-memory");
            assert!(
                self.servers.tell(&self.nodes[0], "INFO cluster").contains("capstan_refusals:out-of-memory")
            );
            assert_eq!(self.servers.verb(&["status", "--check"]).0, 1);
            self.servers.wait("a rolling update goes on", |all| {
                all.verb(&["status", "--check", "--ignore-limits"]).0 == 0
            });
            // A node that evicts at its limit refuses nothing.
            self.configure("maxmemory-policy allkeys-lru");
            self.is_healthy();
            self.configure("maxmemory 0");
        }
    }

    fn runs_out_of_connections(&self) {
        let mut only_client =
            eventually("a connection", || Wire::connect(local(port_of(&self.nodes[0]))).ok());
        assert_eq!(only_client.tell("CONFIG SET maxclients 1").expect("a reply"), "+OK");
        self.refuses("-ERR max number of clients", "maxclients", "max-clients");
        assert_eq!(only_client.tell("CONFIG SET maxclients 100").expect("a reply"), "+OK");
    }
}

#[test]
#[ignore = "slow"]
fn every_refusal_is_named_first_by_status_top_and_the_console() {
    let mut cluster = Watched::start();
    cluster.runs_out_of_memory();

    cluster.runs_out_of_connections();
    cluster.is_healthy();

    cluster.servers.json(&["settings", "set", "min-replicas-to-write", "1"]);
    cluster.refuses("-NOREPLICAS", "NOREPLICAS", "too-few-replicas");
    cluster.servers.json(&["settings", "set", "min-replicas-to-write", "0"]);
    cluster.is_healthy();

    cluster.set_disk_fault("full");
    cluster.refuses("-MISCONF", "MISCONF", "disk-sick");
    cluster.set_disk_fault("");
    cluster.is_healthy();

    // The new worker cannot finish loading, because it cannot open its WAL for writing.
    cluster.set_disk_fault("frozen");
    cluster.servers.kill_worker(&cluster.nodes[0]);
    cluster.refuses("-LOADING", "LOADING", "loading");
    cluster.set_disk_fault("");
    cluster.is_healthy();

    cluster.servers.stop_node(&cluster.nodes[1]);
    cluster.refuses("-CLUSTERDOWN", "CLUSTERDOWN", "cluster-down");
    Scrape::of(cluster.metrics_port)
        .expect(&[("capstan_meta_shards_refusing{error=\"CLUSTERDOWN\",reason=\"cluster-down\"}", 1)]);
    let slots = &cluster.servers.json(&["status"])["slots"];
    assert_eq!([&slots["served"], &slots["refused"]], [8192, 8192]);
}
