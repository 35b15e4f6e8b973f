//! The metrics port of a node whose workers cannot run.

use capstan_node::config::load::load;
use capstan_node::server::{NodeConfig, Server as Node};
use capstan_proto::env::Env;
use capstan_testkit::metrics::{Scrape, await_readiness, get};
use capstan_testkit::ports::free_port;

#[test]
fn the_port_answers_while_data_loads_and_all_lanes_are_held_and_no_worker_runs() {
    let port = free_port().unwrap();
    let flags = [("port", free_port().unwrap()), ("metrics-port", port)];
    let settings =
        load(None, |_| None, flags.map(|(name, port)| (name.to_owned(), port.to_string()))).unwrap();
    // This runtime has no thread of its own, so it stands still after `bind`.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let node =
        runtime.block_on(Node::bind(Env::real(), NodeConfig { settings, ..NodeConfig::default() })).unwrap();
    let core = node.core();
    core.disk.begin_loading(200);
    core.disk.loaded(50);
    let _held: Vec<_> =
        (0..core.engine.lanes.count()).map(|lane| core.engine.lanes.lock_long(lane)).collect();
    assert_eq!(get(port, "/healthz").unwrap(), (200, "ok\n".to_owned()));
    await_readiness(port, "loading: the node is loading its data (25.00%)");
    let page = Scrape::until(port, "a stall", |page| page.find("capstan_workers_stall_seconds") > Some(0.0));
    page.expect(&[("capstan_loading", 1), ("capstan_ready", 0), ("capstan_unready{reason=\"loading\"}", 1)]);
}
