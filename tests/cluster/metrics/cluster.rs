//! The metrics ports of `capstan dev` and `capstan machine`.

use super::{Scrape, await_readiness, exporter, get, shipped};
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::fleet::Fleet;
use capstan_tests::ports::free_ports;
use capstan_tests::process::{capstan, pause, signal};
use capstan_tests::talk::{Routed, ask, key_in};
use capstan_tests::wait::{eventually, until};
use rustix::process::Signal;

const SHAPE: Shape = Shape { shards: 2, replicas: 1, meta: 3 };
/// Servers are identified by their port's offset from the first port.
const NODES: [u16; 4] = [0, 1, 2, 3];
const METAS: [u16; 3] = [50, 51, 52];

struct MonitoredCluster {
    dev: DevCluster,
    /// The first metrics port.
    first: u16,
}

impl MonitoredCluster {
    fn start() -> Self {
        let first = SHAPE.free_base().expect("free ports");
        let dev =
            DevCluster::start(SHAPE, &["--metrics-port", &first.to_string()]).expect("the cluster starts");
        assert!(dev.output().contains(&format!("http://127.0.0.1:{first}/metrics")), "{}", dev.output());
        NODES.iter().chain(&METAS).for_each(|server| await_readiness(first + server, "ok"));
        Self { dev, first }
    }

    fn port(&self, server: u16) -> u16 {
        self.dev.nodes()[0].port() + server
    }

    fn pid(&self, server: u16) -> u32 {
        self.dev.pid_at(self.port(server)).expect("a process")
    }

    /// The first of these servers whose page is as wanted, and that page.
    #[track_caller]
    fn find(&self, servers: &[u16], what: &str, holds: impl Fn(&Scrape) -> bool) -> (u16, Scrape) {
        let page = |server: &u16| Some((*server, Scrape(get(self.first + server, "/metrics").ok()?.1)));
        eventually(what, || servers.iter().filter_map(page).find(|(_, page)| holds(page)))
    }

    /// The primary of the first shard, and its replica.
    fn pair(&self) -> (u16, u16) {
        let (primary, _) = self.find(&[0, 2], "a primary", |page| page.has("capstan_primary", 1));
        (primary, 2 - primary)
    }

    fn set(&self, slot: u16) {
        let mut client = Routed::of(&self.dev.nodes()[0].to_string());
        assert_eq!(client.ask(&format!("SET {} 1", key_in(slot))), "+OK");
    }
}

#[test]
#[ignore = "needs redis_exporter and promtool"]
fn cluster_exports_the_metrics_of_the_reference_and_explains_unreadiness() {
    let cluster = MonitoredCluster::start();
    cluster.set(0);
    assert_eq!(ask(cluster.port(cluster.pair().0), "FT.CREATE index SCHEMA name TAG"), "+OK");
    NODES.iter().for_each(|node| drop(ask(cluster.port(*node), "FT.SEARCH index *")));
    assert!(NODES.iter().all(|node| ask(cluster.port(*node), "GET").starts_with("-ERR")));
    let (serving, primary) =
        cluster.find(&[0, 2], "a primary with its lease, its replica and a checkpoint", |page| {
            page.find("capstan_lease_remaining_seconds") > Some(0.0)
                && page.has("capstan_witnesses", 1)
                && page.0.contains("\ncapstan_replication_lag_seconds{")
                && page.find("capstan_checkpoints_total") > Some(0.0)
        });
    primary.expect(&[("capstan_cluster_slots_ok", 16384), ("capstan_cluster_known_nodes", 4)]);
    let (witness, replica) =
        cluster.find(&[0, 2], "a replica", |page| page.has("capstan_replication_link_up", 1));
    let (leader, led) = cluster.find(&METAS, "a leader of a healthy cluster", |page| {
        page.has("capstan_meta_slots_served", 16384)
            && page.has("capstan_meta_shard_replicas_in_sync{shard=\"1\"}", 1)
    });
    led.expect(&[("capstan_raft_voters", 3), ("capstan_meta_shard_slots{shard=\"2\"}", 8192)]);

    let key = key_in(0);
    let flags = ["-is-cluster", &format!("-check-single-keys=db0={key}")];
    for node in [0, 2] {
        let page = exporter::scrape(cluster.port(node), &flags);
        page.expect(&[
            ("redis_cluster_known_nodes", 4),
            (&format!("redis_key_size{{db=\"db0\",key=\"{key}\"}}"), 1),
        ]);
    }

    let others = METAS.into_iter().filter(|meta| *meta != leader).map(|meta| cluster.pid(meta));
    let others: Vec<u32> = others.inspect(|pid| pause(*pid)).collect();
    await_readiness(cluster.first + leader, "no-leader: ");
    let (_, on_promises) = cluster.find(&[serving], "a primary on promises", |page| {
        page.find("capstan_serving_on_promises_seconds") > Some(0.0) && page.has("capstan_cluster_state", 1)
    });
    await_readiness(cluster.first + serving, "ok");
    pause(cluster.pid(witness));
    let (unleased, stopped) = cluster.find(&[serving], "a primary without a lease", |page| {
        page.has("capstan_unready{reason=\"no-lease\"}", 1) && page.has("capstan_cluster_state", 0)
    });
    stopped.expect(&[("capstan_lease_remaining_seconds", 0)]);
    await_readiness(cluster.first + unleased, "no-lease: ");
    assert_eq!(get(cluster.first + unleased, "/healthz").unwrap().0, 200);
    let (nodes, metas) =
        ([primary, replica, on_promises, stopped], [led, Scrape::of(cluster.first + leader)]);
    others.into_iter().chain([cluster.pid(witness)]).for_each(|pid| signal(pid, Signal::CONT));

    nodes.iter().chain(&metas).for_each(shipped::check_with_promtool);
    shipped::check_names(nodes.iter().chain(&metas));
    shipped::check_reference(&nodes, &metas);
}

#[test]
#[ignore = "slow"]
fn lag_migrations_and_failovers_show_in_the_metrics() {
    let cluster = MonitoredCluster::start();
    let (primary, replica) = cluster.pair();
    let lag = format!("capstan_replication_lag_seconds{{replica=\"127.0.0.1:{}\"}}", cluster.port(replica));
    pause(cluster.pid(replica));
    cluster.set(0);
    Scrape::until(cluster.first + primary, "a lag", |page| page.find(&lag) > Some(0.0));
    signal(cluster.pid(replica), Signal::CONT);
    Scrape::until(cluster.first + primary, "no lag", |page| page.has(&lag, 0));

    cluster.dev.admin.json(&["move-slots", "1", "2", "0-9"]);
    cluster.find(&METAS, "the moved slots", |page| {
        page.has("capstan_meta_shard_slots{shard=\"2\"}", 8202) && page.has("capstan_migrations", 0)
    });

    let failovers = "capstan_failovers_total{shard=\"1\"}";
    let last = |page: &Scrape, kind| {
        page.find(&format!("capstan_last_failover_timestamp_seconds{{kind=\"{kind}\"}}"))
    };
    until("a planned failover", || cluster.dev.admin.run(&["failover", "1"]).0 == 0);
    let (_, planned) = cluster.find(&METAS, "a planned failover", |page| last(page, "planned") > Some(0.0));
    assert!(planned.find(failovers) >= Some(1.0), "{}", planned.0);
    Scrape::until(cluster.first + replica, "the new primary", |page| page.has("capstan_primary", 1));
    await_readiness(cluster.first + primary, "ok");
    signal(cluster.pid(replica), Signal::KILL);
    cluster.find(&METAS, "an unplanned failover", |page| {
        last(page, "unplanned") > last(page, "planned") && page.find(failovers) > planned.find(failovers)
    });
    await_readiness(cluster.first + replica, "ok");
}

#[test]
#[ignore = "slow"]
fn each_server_of_a_machine_has_a_port_and_says_what_it_waits_for() {
    let [port, first] = [(); 2].map(|()| free_ports(&[0, 1, 50]).unwrap());
    let mut fleet = Fleet::with_secret();
    let mut command = capstan(&["machine", "127.0.0.1,127.0.0.2,127.0.0.3", "--bind=127.0.0.1"]);
    command.arg(format!("--port={port}")).arg(format!("--metrics-port={first}"));
    fleet.start("machine", &mut command).stop_with = Signal::INT;
    for (server, reason) in [(0, "registering: "), (1, "registering: "), (50, "no-group: ")] {
        await_readiness(first + server, reason);
        assert_eq!(get(first + server, "/healthz").unwrap().0, 200);
    }
}
