//! Tests of SCAN's guarantee: a key that exists from the first call to the last is returned, whatever happens
//! in between.

use crate::commands::test_harness::TestNode;
use std::collections::BTreeSet;

/// Makes one SCAN call, and returns the next cursor and the keys.
fn call(node: &mut TestNode, cursor: &str, options: &str) -> (String, Vec<String>) {
    let reply = node.run_line(&format!("SCAN {cursor} {options}"));
    let lines: Vec<&str> = reply.split("\\r\\n").collect();
    // The reply's lines are `*2`, `$n`, the cursor, `*m`, and then `$n` and the key for each key.
    let keys = lines[4..].chunks(2).filter_map(|pair| pair.get(1)).map(|key| (*key).to_owned());
    (lines[2].to_owned(), keys.collect())
}

/// Runs a complete iteration, and returns the keys of each call. `between` runs between calls.
fn iterate(
    node: &mut TestNode,
    options: &str,
    mut between: impl FnMut(&mut TestNode, usize),
) -> Vec<Vec<String>> {
    let (mut cursor, mut calls) = ("0".to_owned(), Vec::new());
    loop {
        let (next, keys) = call(node, &cursor, options);
        calls.push(keys);
        assert!(calls.len() < 100_000, "the iteration does not end");
        if next == "0" {
            return calls;
        }
        cursor = next;
        between(node, calls.len());
    }
}

fn filled(keys: impl Iterator<Item = String>) -> (TestNode, BTreeSet<String>) {
    let mut node = TestNode::new();
    let keys: BTreeSet<String> = keys.collect();
    for key in &keys {
        node.run_line(&format!("SET {key} v"));
    }
    (node, keys)
}

fn all(calls: Vec<Vec<String>>) -> BTreeSet<String> {
    calls.into_iter().flatten().collect()
}

#[test]
fn unchanged_keyspace_is_returned_once_in_pages_of_about_count() {
    for tag in ["{one slot}", ""] {
        let tag = tag.replace(' ', "-");
        let (mut node, keys) = filled((0..3000).map(|i| format!("{tag}{i}")));
        let calls = iterate(&mut node, "COUNT 50", |_, _| {});
        assert!(calls.len() > 20 && calls.iter().all(|keys| keys.len() < 200), "{} calls", calls.len());
        assert_eq!(calls.iter().map(Vec::len).sum::<usize>(), keys.len(), "none twice");
        assert_eq!(all(calls), keys);
    }
}

#[test]
fn lasting_key_is_returned_while_the_table_grows_and_shrinks() {
    let (mut node, keys) = filled((0..600).map(|i| format!("{{t}}{i}")));
    let calls = iterate(&mut node, "COUNT 20", |node, n| {
        for i in 0..40 {
            node.run_line(&format!("SET {{t}}new{n}-{i} v"));
        }
        if n % 7 == 0 {
            for m in 0..n {
                (0..40).for_each(|i| drop(node.run_line(&format!("DEL {{t}}new{m}-{i}"))));
            }
        }
    });
    assert!(all(calls).is_superset(&keys));
}

#[test]
fn surviving_key_is_returned_after_mass_deletion_shrinks_the_table() {
    let (mut node, keys) = filled((0..4000).map(|i| format!("{{t}}{i}")));
    let (stays, goes): (BTreeSet<_>, BTreeSet<_>) = keys.into_iter().partition(|key| key.ends_with("00"));
    let calls = iterate(&mut node, "COUNT 2000", |node, _| {
        goes.iter().for_each(|key| drop(node.run_line(&format!("DEL {key}"))));
    });
    assert!(all(calls).is_superset(&stays));
}

#[test]
fn tombstone_cleanup_hides_no_key() {
    let (mut node, keys) = filled((0..500).map(|i| format!("{{t}}{i}")));
    let calls = iterate(&mut node, "COUNT 5", |node, n| {
        for i in 0..200 {
            node.run_line(&format!("SET {{t}}brief{n}-{i} v"));
            node.run_line(&format!("DEL {{t}}brief{n}-{i}"));
        }
    });
    assert!(all(calls).is_superset(&keys));
}

#[test]
fn scan_filters_omit_keys_that_do_not_match() {
    let (mut node, _) = filled((0..300).map(|i| format!("key{i}")));
    let shown = all(iterate(&mut node, "MATCH key1?", |_, _| {}));
    assert_eq!(shown, (10..20).map(|i| format!("key{i}")).collect());
    assert_eq!(all(iterate(&mut node, "TYPE list", |_, _| {})).len(), 0);
    assert_eq!(all(iterate(&mut node, "TYPE String COUNT 1000", |_, _| {})).len(), 300);
}

#[test]
fn other_databases_and_expired_keys_are_not_shown() {
    let (mut node, _) = filled((0..10).map(|i| format!("key{i}")));
    node.run_line("SET brief v EX 5");
    node.run_line("COPY key1 elsewhere DB 2");
    assert_eq!(all(iterate(&mut node, "", |_, _| {})).len(), 11);
    node.now.0 += 6000;
    assert_eq!(all(iterate(&mut node, "", |_, _| {})).len(), 10);
}

#[test]
fn an_empty_keyspace_is_scanned_in_one_call() {
    assert_eq!(call(&mut TestNode::new(), "0", ""), ("0".to_owned(), vec![]));
    assert_eq!(call(&mut TestNode::new(), "18446744073709551615", "").1, Vec::<String>::new());
}

#[test]
fn randomkey_returns_an_existing_key() {
    let (mut node, keys) = filled((0..50).map(|i| format!("key{i}")));
    let drawn: BTreeSet<String> = (0..400)
        .map(|_| node.run_line("RANDOMKEY").split("\\r\\n").nth(1).unwrap_or_default().to_owned())
        .collect();
    assert!(drawn.is_subset(&keys) && drawn.len() > 25, "{} of 50 drawn", drawn.len());
    node.run_line("FLUSHALL");
    assert_eq!(node.run_line("RANDOMKEY"), "$-1\\r\\n");
}

#[test]
fn one_call_shows_a_small_keyspace_if_its_count_is_larger() {
    let (mut node, keys) = filled((0..100).map(|i| format!("k{i}")));
    let (cursor, found) = call(&mut node, "0", "COUNT 1000");
    assert_eq!((cursor.as_str(), found.len()), ("0", keys.len()));
}

#[test]
fn a_key_whose_whole_value_is_replaced_meanwhile_is_shown() {
    let writes = [
        "SUNIONSTORE {t}{} {t}{} {t}{}",
        "ZUNIONSTORE {t}{} 1 {t}{}",
        "SORT {t}{} ALPHA STORE {t}{}",
        "COPY {t}other {t}{} REPLACE",
        "SET {t}{} longer-than-any-value-that-was-there-before",
    ];
    for write in writes {
        let (mut node, keys) = filled((0..600).map(|i| format!("{{t}}{i}")));
        keys.iter().for_each(|key| drop(node.run_line(&format!("DEL {key}"))));
        // Leave holes throughout the table, which a key that is removed and reinserted could move into.
        let all_keys = (0..885).map(|i| format!("{{t}}{}", i * 337 % 885));
        all_keys.for_each(|key| drop(node.run_line(&format!("SADD {key} member"))));
        (600..885).for_each(|i| drop(node.run_line(&format!("DEL {{t}}{i}"))));
        node.run_line("SADD {t}other member");
        let calls = iterate(&mut node, "COUNT 10", |node, n| {
            for i in 0..60 {
                let key = (n * 61 + i * 7) % 600;
                let reply = node.run_line(&write.replace("{}", &key.to_string()));
                assert!(!reply.starts_with('-'), "{reply}");
            }
        });
        let (seen, missing) = (all(calls), keys);
        let missing: Vec<_> = missing.difference(&seen).collect();
        assert!(missing.is_empty(), "{write}: {missing:?} were there all the time");
    }
}

/// Returns all strings that a complete HSCAN, SSCAN or ZSCAN of `key` yields. `between` runs between calls.
fn elements(
    node: &mut TestNode,
    scan: &str,
    mut between: impl FnMut(&mut TestNode, usize),
) -> BTreeSet<String> {
    let (mut cursor, mut seen) = ("0".to_owned(), BTreeSet::new());
    for calls in 0.. {
        let reply = node.run_line(&format!("{scan} key {cursor} COUNT 10"));
        let lines: Vec<&str> = reply.split("\\r\\n").collect();
        seen.extend(lines[4..].chunks(2).filter_map(|pair| pair.get(1)).map(|text| (*text).to_owned()));
        assert!(calls < 10_000, "the iteration does not end");
        if lines[2] == "0" {
            break;
        }
        cursor = lines[2].to_owned();
        between(node, calls);
    }
    seen
}

#[test]
fn lasting_element_is_returned_despite_concurrent_writes() {
    let rows = [
        ("ZADD key 1 {}", "ZREM key {}", "ZSCAN", "ZINCRBY key 1 {}"),
        ("ZADD key 1 {}", "ZREM key {}", "ZSCAN", "ZUNIONSTORE key 1 key WEIGHTS 2"),
        ("SADD key {}", "SREM key {}", "SSCAN", "SUNIONSTORE key key key"),
        ("HSET key {} v", "HDEL key {}", "HSCAN", "HSET key {} another-value"),
    ];
    for (add, remove, scan, write) in rows {
        let mut node = TestNode::new();
        let member = |i: usize| format!("m{i}");
        (0..885).for_each(|i| drop(node.run_line(&add.replace("{}", &member(i * 337 % 885)))));
        (600..885).for_each(|i| drop(node.run_line(&remove.replace("{}", &member(i)))));
        let seen = elements(&mut node, scan, |node, n| {
            for i in 0..if write.contains("{}") { 60 } else { usize::from(n % 9 == 5) } {
                let reply = node.run_line(&write.replace("{}", &member((n * 61 + i * 7) % 600)));
                assert!(!reply.starts_with('-'), "{reply}");
            }
        });
        let missing: Vec<_> = (0..600).map(member).filter(|member| !seen.contains(member)).collect();
        assert!(missing.is_empty(), "{scan} while {write}: {missing:?} were there all the time");
    }
}

#[test]
fn scan_and_keys_include_slots_paused_by_a_planned_failover() {
    let (mut node, keys) = filled((0..100).map(|i| i.to_string()));
    node.core.lanes().set_access(|_| capstan_node_store::Access::Paused);
    assert_eq!(all(iterate(&mut node, "COUNT 10", |_, _| {})), keys);
    assert!(node.run_line("KEYS *").starts_with("*100"));
}
