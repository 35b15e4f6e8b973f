//! Latency histograms, COMMANDLOG, and the small commands that only report on the server.

use crate::wire::{Client, Node, Parts, Value};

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

    client.ask_args(&[b"CONFIG", b"SET", b"latency-tracking-info-percentiles", b""]);
    assert_eq!(client.info_field("latency_percentiles_usec_get"), "", "Redis keeps the field too");

    client.ok("CONFIG RESETSTAT");
    assert!(client.ask("LATENCY HISTOGRAM get").list().is_empty());
}

#[test]
fn lolwut_module_and_capa_answer_as_client_libraries_expect() {
    let node = Node::start(&[]);
    let mut client = node.client();
    assert!(client.ask("LOLWUT VERSION 5 1 2").string().ends_with("Redis ver. 7.2.4\n"));
    assert!(client.error("MODULE LOAD missing.so").contains("cannot load modules"));
    client.ok("CLIENT CAPA redirect unknown");
}

#[test]
fn large_requests_and_replies_are_logged_from_their_thresholds_on() {
    let node =
        Node::start(&[("commandlog-request-larger-than", "104"), ("commandlog-reply-larger-than", "108")]);
    let mut client = node.client();
    let newest = |client: &mut Client, log: &str| {
        let entries = client.ask(&format!("COMMANDLOG GET -1 {log}"));
        let summary = |entry: &Value| {
            format!("{} {}", entry.list()[2].string(), entry.list()[3].texts()[..2].join(" "))
        };
        entries.list().iter().map(summary).collect::<Vec<_>>()
    };
    for (key, length) in [("a", 99), ("b", 100)] {
        client.ok(&format!("SET {key} {}", "v".repeat(length)));
        client.ask(&format!("GET {key}"));
    }
    assert_eq!(newest(&mut client, "large-reply"), ["108 GET b"]);
    client.ask(&format!("HELLO 2 AUTH default {}", "s".repeat(100)));
    assert_eq!(newest(&mut client, "LARGE-REQUEST"), ["117 HELLO 2", "104 SET b"]);
    let logged = client.ask("COMMANDLOG GET 1 large-request").list()[0].list()[3].texts();
    assert!(!logged.concat().contains("sss"), "the password is hidden: {logged:?}");

    client.ok("COMMANDLOG RESET large-request");
    client.ok("CONFIG SET commandlog-request-larger-than -1 commandlog-execution-slower-than 0");
    client.ok(&format!("SET c {}", "v".repeat(200)));
    assert_eq!(client.ask("COMMANDLOG LEN large-request").string(), "0");
    assert!(newest(&mut client, "slow").iter().any(|entry| entry.ends_with(" SET c")));
    assert!(client.error("COMMANDLOG LEN other").starts_with("ERR type should be one of"));
}
