//! Tests of `capstan top`, `keys` and `slowlog`, and of the console's port without a browser. `tests/console` has those with one.

mod console;
mod load;
mod top;

use capstan_testkit::dev::{DevCluster, Shape};

fn start() -> DevCluster {
    DevCluster::start(Shape { shards: 2, replicas: 1, meta: 3 }, &[]).expect("a cluster")
}

/// Creates a token, and returns its text.
fn token(dev: &DevCluster, name: &str, flags: &[&str]) -> String {
    let created = dev.admin.json(&[&["access", "create-token", name], flags].concat());
    created["token"].as_str().expect("a token").to_owned()
}
