//! Debian's redis_exporter, unmodified, against a node.

use super::{Scrape, program};
use capstan_tests::ports::{free_port, local};
use capstan_tests::process::{Process, capstan_node};
use capstan_tests::talk::Talk;
use std::process::Command;

/// What an exporter with these flags reports of the node on a port. It must have met no error.
pub(super) fn scrape(node: u16, flags: &[&str]) -> Scrape {
    let mut command = Command::new(program("prometheus-redis-exporter"));
    let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port().expect("a free port"));
    command
        .arg(format!("-redis.addr=redis://{}", local(node)))
        .arg(format!("-web.listen-address={}", local(port)));
    command.args(["-redis-only-metrics", "-include-system-metrics", "-include-config-metrics"]);
    command.args(["-export-client-list", "-ping-on-connect"]).args(flags);
    let exporter = Process::logged(&mut command, dir.path().join("log")).expect("the exporter starts");
    let page = Scrape::of(port);
    page.expect(&[("redis_up", 1), ("redis_exporter_last_scrape_error{err=\"\"}", 0)]);
    let log = exporter.output();
    assert!(!log.contains("level=error") && !log.contains("level=warn"), "{log}");
    page
}

#[test]
#[ignore = "needs redis_exporter"]
fn redis_exporter_reads_a_standalone_node_without_an_error() {
    let node = capstan_node(&["--latency-tracking", "yes", "--latency-monitor-threshold", "1"]).unwrap();
    let port = node.address().port();
    let mut client = Talk::to(port);
    for line in ["SET a 12", "GET a", "RPUSH list x y", "XADD s 1-1 f v", "XGROUP CREATE s g 0", "INCR list"]
    {
        client.ask(line);
    }
    client.ask("EVAL return{err=ARGV[1]} 0 APP:1");
    assert_eq!(client.ask("CONFIG SET requirepass sesame"), "+OK");
    let flags = [
        "-redis.password=sesame",
        "-check-keys=db0=*i*",
        "-check-single-keys=db0=a",
        "-check-streams=db0=s*",
    ];
    let page = scrape(port, &[&flags[..], &["-count-keys=db0=*", "-check-key-groups=^(.)"]].concat());
    page.expect(&[
        ("redis_db_keys{db=\"db0\"}", 3),
        ("redis_commands_total{cmd=\"set\"}", 1),
        ("redis_commands_failed_calls_total{cmd=\"incr\"}", 1),
        ("redis_errors_total{err=\"WRONGTYPE\"}", 1),
        ("redis_errors_total{err=\"APP_1\"}", 1),
        ("redis_latency_percentiles_usec_count{cmd=\"set\"}", 1),
        ("redis_key_size{db=\"db0\",key=\"list\"}", 2),
        ("redis_key_value{db=\"db0\",key=\"a\"}", 12),
        ("redis_keys_count{db=\"db0\",key=\"*\"}", 3),
        ("redis_key_group_count{db=\"db0\",key_group=\"l\"}", 1),
        ("redis_stream_group_consumers{db=\"db0\",group=\"g\",stream=\"s\"}", 0),
        ("redis_cluster_slots_ok", 16384),
    ]);
    for series in ["redis_memory_used_bytes", "redis_connected_clients", "redis_config_maxclients"] {
        assert!(page.find(series).is_some_and(|value| value > 0.0), "{series} in\n{}", page.0);
    }
}
