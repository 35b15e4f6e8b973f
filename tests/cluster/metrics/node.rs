//! The metrics port of a standalone node.

use super::shipped::check_with_promtool;
use super::{Scrape, await_readiness, exchange, get};
use capstan_tests::ports::{free_port, local};
use capstan_tests::process::{Server, capstan_node};
use capstan_tests::talk::{Talk, ask};
use capstan_tests::wait::LIMIT;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

/// A node, and its metrics port.
fn start() -> (Server, u16) {
    let port = free_port().expect("a free port");
    (capstan_node(&["--metrics-port", &port.to_string()]).expect("the node starts"), port)
}

#[test]
#[ignore = "slow"]
fn node_counts_and_times_commands_and_escapes_labels_from_users() {
    let (node, port) = start();
    await_readiness(port, "ok");
    let mut client = Talk::to(node.address().port());
    for line in ["SET a 1", "SET b x EX 1000", "GET a", "GET c", "INCR b", "GET", "SELECT 3", "SET a 1"] {
        client.ask(line);
    }
    let fail =
        |code: &str| node.connect().unwrap().ask(&["EVAL", "return {err = ARGV[1]}", "0", code]).unwrap();
    fail(r#"X"},a="1\ text"#);
    (0..200).for_each(|number| drop(fail(&format!("CODE{number}{} text", "x".repeat(number)))));
    let page = Scrape::of(port);
    page.expect(&[
        ("capstan_ready", 1),
        ("capstan_cluster_state", 1),
        ("capstan_cluster_slots_ok", 16384),
        ("capstan_cluster_known_nodes", 1),
        ("capstan_commands_total{command=\"set\"}", 3),
        ("capstan_commands_failed_total{command=\"incr\"}", 1),
        ("capstan_commands_rejected_total{command=\"get\"}", 1),
        ("capstan_command_duration_seconds_count{command=\"set\"}", 3),
        ("capstan_command_duration_seconds_bucket{command=\"get\",le=\"+Inf\"}", 2),
        ("capstan_keys{db=\"0\"}", 2),
        ("capstan_keys{db=\"3\"}", 1),
        ("capstan_keys_expiring{db=\"0\"}", 1),
        ("capstan_keyspace_misses_total", 1),
        (r#"capstan_errors_total{code="X\"},a=\"1\\"}"#, 1),
    ]);
    let codes = page.0.lines().filter(|line| line.starts_with("capstan_errors_total{"));
    assert_eq!(codes.inspect(|line| assert!(line.len() < 200, "{line}")).count(), 128);
    check_with_promtool(&page);
}

#[test]
#[ignore = "slow"]
fn the_port_is_off_by_default_and_a_taken_one_stops_the_start() {
    let node = capstan_node(&[]).unwrap();
    assert!(!node.output().contains("metrics"), "{}", node.output());
    let taken = TcpListener::bind(local(free_port().unwrap())).unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let said = capstan_node(&["--metrics-port", &port]).err().expect("a refusal").to_string();
    assert!(said.contains(&format!("cannot listen for metrics on 127.0.0.1:{port}")), "{said}");
}

#[test]
#[ignore = "slow"]
fn bad_requests_and_idle_connections_do_not_keep_a_probe_out() {
    let (node, port) = start();
    let status = |request: &str| exchange(port, request.as_bytes()).ok().map(|(status, _)| status);
    assert_eq!(status("GET /other HTTP/1.1\r\n\r\n"), Some(404));
    assert_eq!(status("POST /metrics HTTP/1.1\r\n\r\n"), Some(405));
    assert_eq!(status("*1\r\n$4\r\nPING\r\n"), Some(400));
    assert_eq!(exchange(port, b"HEAD /healthz?verbose HTTP/1.1\r\n\r\n").unwrap(), (200, String::new()));
    // The unread rest of the request may reset the connection before the answer is read.
    let huge = status(&format!("GET /healthz HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(20_000)));
    assert!(matches!(huge, None | Some(431)), "{huge:?}");

    let connect = |_| {
        let mut stream = TcpStream::connect(local(port)).unwrap();
        stream.set_read_timeout(Some(LIMIT)).and_then(|()| stream.write_all(b"GET /")).unwrap();
        stream
    };
    let mut idle: Vec<TcpStream> = (0..100).map(connect).collect();
    assert_eq!(get(port, "/healthz").unwrap(), (200, "ok\n".to_owned()));
    let open = Scrape::of(port).find("process_open_fds").unwrap();
    assert!(open < 100.0, "{open} descriptors");
    assert_eq!(idle[0].read(&mut [0]).unwrap_or(0), 0);
    assert_eq!(ask(node.address().port(), "PING"), "+PONG");
}
