//! MONITOR and the limits on connections.

use crate::wire::{Node, Parts, wait_until};

#[test]
fn a_monitor_that_does_not_read_is_disconnected_and_delays_nobody() {
    let node = Node::start(&[("client-output-buffer-limit", "pubsub 256kb 0 0")]);
    let (mut client, mut monitor) = (node.client(), node.client());
    monitor.ok("MONITOR");
    // Each zero byte is escaped to four bytes in the MONITOR line, which fills the socket buffers sooner.
    let key = vec![0; 16 << 10];
    wait_until("the monitor is disconnected", || {
        (0..16).for_each(|_| assert_eq!(client.ask_args(&[b"EXISTS", &key]).string(), "0"));
        client.info_field("connected_clients") == "1"
    });
    assert_eq!(client.info_field("client_output_buffer_limit_disconnections"), "1");
}

#[test]
fn a_monitor_is_never_idle() {
    let node = Node::start(&[("timeout", "1")]);
    let mut monitor = node.client();
    monitor.ok("MONITOR");
    assert!(node.client().is_closed(), "a client that came later has timed out");
    node.client().ok("SET k v");
    assert!(monitor.read().expect("a line").string().ends_with(r#""SET" "k" "v""#));
}
