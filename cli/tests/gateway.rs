//! Tests of the gateway ports of `capstan dev` and `capstan machine`.

use capstan_testkit::admin::run;
use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::ports::{free_port, free_ports, local};
use capstan_testkit::process::{Process, capstan};
use capstan_testkit::talk::ask;
use rustix::process::Signal;
use std::net::TcpListener;

#[test]
fn dev_prints_a_url_and_each_node_has_a_gateway() {
    let first = free_ports(&[0, 1]).expect("ports");
    let shape = Shape { shards: 2, replicas: 0, meta: 1 };
    let dev = DevCluster::start(shape, &["--gateway-port", &first.to_string()]).expect("a cluster");
    assert!(dev.output().contains(&format!("  gateway: redis://127.0.0.1:{first}\n")), "{}", dev.output());
    assert_eq!(ask(first, "MSET a 1 b 2"), "+OK");
    assert_eq!(ask(first + 1, "EXISTS a b"), ":2");
}

#[test]
fn dev_refuses_a_taken_gateway_port_that_was_asked_for() {
    let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port().expect("a port"));
    let _taken = TcpListener::bind(local(port)).expect("it is free");
    let base = Shape { shards: 1, replicas: 0, meta: 1 }.free_base().expect("ports");
    let mut command = capstan(&["dev", "--shards=1", "--replicas=0", "--meta=1"]);
    command.args([format!("--port={base}"), format!("--gateway-port={port}")]).arg("--dir").arg(dir.path());
    let (code, _, said) = run(&mut command);
    assert!(
        code == 1 && said.contains(&format!("port {port} ")) && said.contains("--gateway-port"),
        "{said}"
    );
    assert!(!dir.path().join("dev.json").exists());
}

#[test]
#[ignore = "slow"]
fn machine_prints_a_url_and_each_node_has_a_gateway() {
    let dir = tempfile::tempdir().expect("a directory");
    let (port, first) = (free_ports(&[0, 1, 50]).expect("ports"), free_ports(&[0, 1]).expect("ports"));
    let mut command = capstan(&["machine", "127.0.0.1"]);
    command.args([format!("--port={port}"), format!("--gateway-port={first}")]);
    command.current_dir(dir.path()).env_remove("CAPSTAN_META");
    let mut machine = Process::logged(&mut command, dir.path().join("log")).expect("it starts");
    machine.await_output("ready after").expect("the machine is ready");
    let output = machine.output();
    assert!(output.contains(&format!("  gateway: redis://127.0.0.1:{first}\n")), "{output}");
    assert_eq!(ask(first, "MSET a 1 b 2"), "+OK");
    assert_eq!(ask(first + 1, "EXISTS a b"), ":2");
    machine.stop(Signal::INT);
}
