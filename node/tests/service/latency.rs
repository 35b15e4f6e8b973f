//! Latency histograms, and the small commands that only report on the server.

use crate::wire::{Node, Parts};

#[test]
fn every_call_is_in_the_histogram_while_tracking_is_on() {
    let node = Node::start(&[]);
    let mut client = node.client();
    client.ok("SET k v");
    assert!(client.info("latencystats").is_empty());
    let untracked = client.ask("LATENCY HISTOGRAM set").get("set");
    assert_eq!(
        (untracked.get("calls").string(), untracked.get("histogram_usec").list().len()),
        ("1".into(), 0)
    );

    client.ok("CONFIG SET latency-tracking yes latency-tracking-info-percentiles 99.5");
    for command in ["GET k", "GET k", "MULTI", "GET k", "EXEC"] {
        client.ask(command);
    }
    let histograms = client.ask("LATENCY HISTOGRAM get set");
    assert_eq!(histograms.pairs().len(), 1, "SET has not run since");
    let get = histograms.get("get");
    assert_eq!(get.get("calls").string(), "3");
    assert_eq!(get.get("histogram_usec").texts().last().map(String::as_str), Some("3"));
    let field = client.info_field("latency_percentiles_usec_get");
    assert!(field.strip_prefix("p99.5=").is_some_and(|micros| micros.parse::<f64>().is_ok()), "{field}");

    client.ok("CONFIG RESETSTAT");
    assert!(client.ask("LATENCY HISTOGRAM get").list().is_empty());
}

#[test]
fn lolwut_module_and_capa_answer_as_client_libraries_expect() {
    let node = Node::start(&[]);
    let mut client = node.client();
    assert!(client.ask("LOLWUT VERSION 5 1 2").string().ends_with("Redis ver. 7.2.4\n"));
    assert!(client.error("MODULE LOAD missing.so").ends_with("does not support Redis modules"));
    client.ok("CLIENT CAPA redirect unknown");
}
