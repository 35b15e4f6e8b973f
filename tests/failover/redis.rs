//! Runs the measurement of `silence.rs` against Redis, which does not withhold replies. Its primary keeps
//! acknowledging writes until its node timeout, which shows that the measurement detects a real loss.

use crate::cluster::LIMIT;
use crate::pauses::address;
use crate::silence::{RATE, paced, say_lost};
use capstan_tests::needs;
use capstan_tests::ports::PEER_OFFSET;
use capstan_tests::process::{Server, free_port, redis_server, wait_until};
use capstan_tests::proxy::{Cuts, Front, Link, relay};
use capstan_tests::wait::eventually;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

/// Redis' default node timeout. `TIMEOUT_SHORT_MS` is enough to show the loss.
const TIMEOUT_DEFAULT_MS: u64 = 15_000;
const TIMEOUT_SHORT_MS: u64 = 2000;
/// The slot ranges of the only shard with keys, and of two more primaries, which are needed for a majority.
const SLOTS: [[&str; 2]; 3] = [["0", "16381"], ["16382", "16382"], ["16383", "16383"]];

/// Three primaries and a replica of the first, with links that can be cut. Each server is stored with its
/// announced port.
struct Redis {
    servers: Vec<(u16, Server)>,
    cuts: Arc<Cuts>,
}

fn text(server: &Server, question: &[&str]) -> String {
    server.connect().and_then(|mut wire| wire.tell(&question.join(" "))).expect("redis-server answers")
}

impl Redis {
    fn start(program: &Path, timeout_ms: u64) -> Self {
        let cuts = Arc::new(Cuts::default());
        let timeout = timeout_ms.to_string();
        let one = |_| {
            let ports = [free_port(), free_port()].map(|port| port.expect("a free port"));
            let [shown, peers] = ports.map(|port| port.to_string());
            let cluster = ["--cluster-enabled", "yes", "--cluster-node-timeout", &timeout];
            let known = ["--cluster-announce-port", &shown, "--cluster-announce-bus-port", &peers];
            let server = redis_server(program, &[&cluster[..], &known].concat()).expect("it starts");
            let real = server.address();
            relay(&cuts, Front::Clients(ports[0]), address(ports[0]), real).expect("the relay starts");
            relay(&cuts, Front::Peers(ports[0]), address(ports[1]), address(real.port() + PEER_OFFSET))
                .expect("the relay starts");
            cuts.name(server.pid(), ports[0]);
            ((ports[0], server), peers)
        };
        let (servers, peers): (Vec<_>, Vec<_>) = (0..=SLOTS.len()).map(one).unzip();
        let cluster = Self { servers, cuts };
        cluster.form(&peers);
        cluster
    }

    fn form(&self, peers: &[String]) {
        let first = self.servers[0].0.to_string();
        for (epoch, (_, server)) in (1..).zip(&self.servers) {
            assert_eq!(text(server, &["CLUSTER", "SET-CONFIG-EPOCH", &epoch.to_string()]), "+OK");
        }
        let id = text(&self.servers[0].1, &["CLUSTER", "MYID"]);
        for (_, server) in &self.servers[1..] {
            // Redis gives a handshake up after the node timeout, and does not try again.
            let has_met = || {
                let known = text(server, &["CLUSTER", "NODES"]);
                if !known.contains(&id) && !known.contains("handshake") {
                    assert_eq!(text(server, &["CLUSTER", "MEET", "127.0.0.1", &first, &peers[0]]), "+OK");
                }
                known.contains(&id)
            };
            assert!(wait_until(LIMIT, has_met), "nobody answers CLUSTER MEET");
        }
        for ([from, to], (_, server)) in SLOTS.iter().zip(&self.servers) {
            assert_eq!(text(server, &["CLUSTER", "ADDSLOTSRANGE", from, to]), "+OK");
        }
        // It must have heard of its primary first.
        let follows = || text(&self.servers[SLOTS.len()].1, &["CLUSTER", "REPLICATE", &id]) == "+OK";
        assert!(wait_until(LIMIT, follows), "nobody knows the first primary");
        self.whole();
    }

    fn clients(&self) -> Vec<SocketAddr> {
        self.servers.iter().map(|(port, _)| address(*port)).collect()
    }

    /// Waits until every slot is served and the shard with the keys has a replica; its primary, and that
    /// replica.
    fn whole(&self) -> (&(u16, Server), &(u16, Server)) {
        let members = [&self.servers[0], &self.servers[SLOTS.len()]];
        let replica = eventually("the cluster of redis-server is complete", || {
            let well = |(_, server): &(u16, Server)| {
                let said = text(server, &["CLUSTER", "INFO"]);
                said.contains("cluster_state:ok") && said.contains("cluster_known_nodes:4")
            };
            let follows = members.iter().position(|(_, server)| {
                text(server, &["INFO", "replication"]).contains("master_link_status:up")
            });
            follows.filter(|_| self.servers.iter().all(well))
        });
        (members[1 - replica], members[replica])
    }
}

/// How often, and with which node timeout: `CAPSTAN_REDIS=N` is N times at the default.
fn wanted() -> (u32, u64) {
    let wanted = std::env::var("CAPSTAN_REDIS").ok().filter(|text| !text.is_empty());
    let count = wanted.map(|text| text.parse().expect("CAPSTAN_REDIS is a number"));
    count.map_or((1, TIMEOUT_SHORT_MS), |count| (count, TIMEOUT_DEFAULT_MS))
}

#[test]
#[ignore = "needs Redis"]
fn isolated_redis_primary_loses_all_writes_until_its_node_timeout() {
    let program = needs::program("redis-server");
    let (count, timeout_ms) = wanted();
    let cluster = Redis::start(&program, timeout_ms);
    for (n, round) in (0..).zip(1..=count) {
        let ((primary, _), (_, successor)) = cluster.whole();
        let load = paced(&cluster.clients(), n);
        cluster.cuts.cut(Link::Peers(*primary));
        let leads = || text(successor, &["INFO", "replication"]).contains("role:master");
        assert!(wait_until(LIMIT, leads), "nobody takes over");
        load.wait_for(RATE);
        cluster.cuts.mend();
        cluster.whole();
        let lost_ms = say_lost(&format!("redis-with-node-timeout-{timeout_ms}"), round, &load.finish());
        assert!(
            lost_ms > timeout_ms / 2,
            "a loss of {lost_ms} ms is not what a node timeout of {timeout_ms} ms costs"
        );
    }
}
