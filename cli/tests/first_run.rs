//! Tests of a new user's first steps: a standalone node's defaults, and a failover in `capstan dev`.

use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::process::{capstan_node_in, signal};
use capstan_testkit::talk::ask;
use capstan_testkit::wait::{eventually, until};
use rustix::process::Signal;

#[test]
fn a_standalone_node_with_a_directory_keeps_its_keys_or_warns() {
    const WARNING: &str = "loses its keys when it stops";
    let dir = tempfile::tempdir().expect("a directory");
    for (flags, count, warns) in
        [(&[][..], ":1", false), (&["--save", ""], ":2", true), (&[], ":2", false), (&[], ":3", false)]
    {
        let mut node = capstan_node_in(dir.path(), flags).expect("it starts");
        until("it has loaded", || ask(node.address().port(), "EXISTS n").starts_with(':'));
        assert_eq!(ask(node.address().port(), "INCR n"), count);
        signal(node.pid(), Signal::TERM);
        assert!(node.ends_well(), "{}", node.output());
        assert_eq!(node.output().contains(WARNING), warns, "{}", node.output());
    }
}

#[test]
fn dev_reports_a_failover_and_why_and_history_explain_it() {
    let dev = DevCluster::start(Shape { shards: 1, replicas: 1, meta: 1 }, &[]).expect("a cluster");
    let text = |args: &[&str]| {
        let (code, out, err) = dev.admin.run(args);
        assert_eq!(code, 0, "{args:?}: {err}");
        out
    };
    assert!(dev.output().contains("1 shard with 1 replica each"), "{}", dev.output());
    let port = dev.nodes()[0].port();
    signal(dev.pid_at(port).expect("the primary"), Signal::KILL);
    assert_eq!(dev.output().matches("this is a debug build").count(), usize::from(cfg!(debug_assertions)));
    let hint = format!("details: {} why 1", dev.binary().display());
    until("the failover is reported", || dev.output().contains(&hint));
    assert_eq!(dev.output().matches("failover: promoted node 127.0.0.1:").count(), 1, "{}", dev.output());

    // The killed node restarts, and `why` reports that too while the node loads its data.
    let why = eventually("no node of the shard is loading", || {
        Some(text(&["why", "1", "--timeout", "1m"])).filter(|why| !why.contains("(LOADING)"))
    });
    assert!(why.contains(" UTC (") && why.contains("acknowledged"), "{why}");
    assert!(why.lines().count() <= 7 && why.lines().all(|line| line.len() <= 120), "{why}");
    let evidence = text(&["why", "1", "--evidence"]);
    assert!(evidence.contains("candidate at batch ") && !evidence.contains("Unix ms"), "{evidence}");
    assert!(text(&["why", &port.to_string()]).starts_with(&format!("node 127.0.0.1:{port} ")));
    let (code, _, error) = dev.admin.run(&["why", "hello"]);
    assert!(code == 1 && error.contains("capstan why --key hello"), "{error}");

    assert!(text(&["settings", "set", "hold-limit", "4s"]).contains("hold-limit = 4s"));
    text(&["settings", "set", "log-retention-size", "2GiB"]);
    assert_eq!(dev.admin.json(&["settings", "get", "hold-limit"])["value"], "4000");
    assert!(text(&["settings"]).contains(" 2GiB "));
    let history = text(&["history"]);
    assert!(history.contains("set hold-limit to 4s (it was 2s)"), "{history}");
    assert!(history.contains("in epoch 2, because ") && !history.contains("secret:"), "{history}");
    println!("{}{why}{evidence}{history}", dev.output());
}
