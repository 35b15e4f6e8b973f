//! Tests of `capstan top`, `keys` and `slowlog`, and of the console's port without a browser. `tests/console` has those with one.

mod console;
mod load;
mod top;

use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::ports::free_ports;

fn start() -> DevCluster {
    // The default ports of the consoles would be in the range from which outgoing connections take theirs.
    let consoles = format!("--console-port={}", free_ports(&[0, 1, 2]).expect("free ports"));
    DevCluster::start(Shape { shards: 2, replicas: 1, meta: 3 }, &[&consoles]).expect("a cluster")
}

/// Creates a token, and returns its text.
fn token(dev: &DevCluster, name: &str, flags: &[&str]) -> String {
    let created = dev.admin.json(&[&["access", "create-token", name], flags].concat());
    created["token"].as_str().expect("a token").to_owned()
}
