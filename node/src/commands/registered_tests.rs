//! Tests of the node's side of the registered data types. Each walks the registry, and uses the samples and
//! examples in a type's descriptor. `tests/failover/data_types` does the same with real servers.

use super::Flags;
use super::test_harness::TestNode;
use capstan_node_datatype::command::Command;
use capstan_node_datatype::{Descriptor, Samples};
use capstan_node_store::registered::TYPES;
use capstan_proto::level::Level;

const KEY: &str = "{t}key";

fn run_sample(node: &mut TestNode, line: &str, key: &str) -> String {
    node.run_line(&Samples::words(line, key, 1000).join(" "))
}

/// Returns a node with the samples of `data_type` at [`KEY`] and beside it, and the effects that created them.
fn with_samples_and_effects(data_type: &Descriptor) -> (TestNode, Vec<u8>) {
    let mut node = TestNode::new();
    for key in [KEY.to_owned(), format!("{KEY}:other")] {
        for line in data_type.samples.create {
            let reply = run_sample(&mut node, line, &key);
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
    }
    let effects = node.take_effects();
    (node, effects)
}

fn with_samples(data_type: &Descriptor) -> TestNode {
    with_samples_and_effects(data_type).0
}

fn all_commands() -> impl Iterator<Item = (&'static Descriptor, &'static Command)> {
    TYPES.iter().flat_map(|data_type| data_type.commands.iter().map(move |command| (*data_type, command)))
}

#[test]
fn the_effects_of_every_write_rebuild_its_data_and_no_read_records_any() {
    for (data_type, command) in all_commands() {
        assert!(!command.examples.is_empty(), "give {} an example", command.name);
        for example in command.examples {
            let ((mut node, creation), replica) = (with_samples_and_effects(data_type), TestNode::new());
            replica.replay(&creation);
            command.example_setup.iter().for_each(|line| _ = run_sample(&mut node, line, KEY));
            replica.replay(&node.take_effects());
            let reply = run_sample(&mut node, example, KEY);
            let applied = replica.replay(&node.take_effects());
            assert_eq!(applied > 0, command.flags.contains(Flags::WRITE), "{example}: {reply}");
            assert_eq!(node.content(), replica.content(), "{example}");
        }
    }
}

#[test]
fn no_command_changes_a_value_of_another_type() {
    let mut hashes = TestNode::new();
    for suffix in ["", ":other", ":new"] {
        hashes.run_line(&format!("HSET {KEY}{suffix} field value"));
    }
    hashes.take_effects();
    let mut nodes = vec![(None, hashes)];
    nodes.extend(TYPES.iter().map(|data_type| (Some(*data_type), with_samples(data_type))));
    for (stored_type, node) in &mut nodes {
        let before = node.content();
        for (data_type, command) in all_commands().filter(|(data_type, _)| Some(*data_type) != *stored_type) {
            let reply = run_sample(node, command.examples[0], KEY);
            // The modules have error texts of their own, and some of their reads answer as for a missing key.
            assert!(
                data_type.module().is_some() || reply.starts_with("-WRONGTYPE"),
                "{}: {reply}",
                command.name
            );
            let after = node.content();
            assert!(
                before.iter().all(|(key, value)| after.get(key) == Some(value)),
                "{}: {reply}",
                command.name
            );
        }
    }
}

#[test]
fn a_value_is_created_only_from_the_feature_level_of_its_type_on() {
    for data_type in TYPES {
        let mut source = with_samples(data_type);
        let dump = source.run(&[b"DUMP", KEY.as_bytes()]);
        let payload = &dump[dump.iter().position(|byte| *byte == b'\n').unwrap() + 1..dump.len() - 2];
        let mut node = TestNode::at_level(Level(data_type.level.0 - 1));
        let restored = node.run(&[b"RESTORE", KEY.as_bytes(), b"0", payload]).escape_ascii().to_string();
        for reply in [run_sample(&mut node, data_type.samples.create[0], KEY), restored] {
            assert!(reply.contains(&format!("need feature level {}", data_type.level)), "{reply}");
        }
        for example in data_type.commands.iter().flat_map(|command| command.examples) {
            run_sample(&mut node, example, KEY);
            assert!(node.content().is_empty(), "{example}");
        }
    }
}

#[test]
fn generic_commands_tell_the_types_apart() {
    for data_type in TYPES {
        let mut node = with_samples(data_type);
        assert_eq!(node.run_line(&format!("TYPE {KEY}")), format!("+{}\\r\\n", data_type.name));
        assert!(node.run_line(&format!("OBJECT ENCODING {KEY}")).contains(data_type.encoding));
        for scanned_type in TYPES {
            let found = node.run_line(&format!("SCAN 0 COUNT 100000 TYPE {}", scanned_type.name));
            assert_eq!(found.contains(KEY), scanned_type == data_type, "{found}");
        }
        for line in [format!("GET {KEY}"), format!("SORT {KEY}"), format!("ZUNION 1 {KEY}")] {
            assert!(node.run_line(&line).starts_with("-WRONGTYPE"), "{line}");
        }
    }
}

#[test]
fn the_digest_of_an_array_skips_huge_gaps_and_depends_on_the_index() {
    let mut node = TestNode::new();
    node.allow_debug();
    let [last, before_last] = ["18446744073709551614", "18446744073709551613"].map(|index| {
        node.run_line(&format!("ARSET {index} {index} x"));
        node.run_line(&format!("DEBUG DIGEST-VALUE {index}"))
    });
    assert_ne!(last, before_last);
}

/// Returns a node with `maxmemory 1mb` and the eviction policy `policy`.
fn limited_node(policy: &str) -> TestNode {
    let mut node = TestNode::new();
    assert_eq!(node.run_line(&format!("CONFIG SET maxmemory 1mb maxmemory-policy {policy}")), "+OK\\r\\n");
    node
}

#[test]
fn a_value_that_eviction_cannot_make_room_for_is_refused() {
    let is_refused = |node: &mut TestNode, line: &str| node.run_line(line).starts_with("-OOM");
    let mut node = limited_node("allkeys-lru");
    assert!(is_refused(&mut node, "CMS.INITBYDIM sketch 270000 1"));
    assert!(is_refused(&mut node, "CMS.INITBYDIM sketch 240000 1"), "its allocation is exactly the limit");
    assert!(!is_refused(&mut node, "CF.RESERVE filter 500000 BUCKETSIZE 1 MAXITERATIONS 1"));
    // Each further copy of an item needs another sub-filter, and the filter is evicted as a whole.
    let refusals = [(); 3].map(|()| is_refused(&mut node, "CF.ADD filter item"));
    assert_eq!(refusals, [false, false, true]);

    let mut node = limited_node("volatile-lru");
    assert!(!is_refused(&mut node, "CMS.INITBYDIM {t}first 150000 1"));
    assert!(is_refused(&mut node, "CMS.INITBYDIM {t}second 150000 1"));
    assert!(is_refused(&mut node, "COPY {t}first {t}second"));
}

#[test]
fn a_value_that_does_not_fit_beside_the_protected_keys_is_refused() {
    let (mut node, create) = (limited_node("allkeys-lru"), "CMS.INITBYDIM second 150000 1");
    node.run_line("CMS.INITBYDIM first 150000 1");
    node.run_line("BLESS SET first NO-EVICT");
    assert!(node.run_line(create).starts_with("-OOM"));
    node.run_line("BLESS CLEAR first NO-EVICT");
    assert_eq!(node.run_line(create), "+OK\\r\\n");
}

#[test]
fn restore_refuses_a_filter_beyond_maxmemory() {
    let mut source = TestNode::new();
    source.run_line("CF.RESERVE filter 2000000");
    let dump = source.run(&[b"DUMP", b"filter"]);
    let payload = &dump[dump.iter().position(|byte| *byte == b'\n').unwrap() + 1..dump.len() - 2];
    for policy in ["noeviction", "allkeys-lru"] {
        assert!(limited_node(policy).run(&[b"RESTORE", b"filter", b"0", payload]).starts_with(b"-OOM"));
    }
}

#[test]
fn replacing_a_value_needs_room_only_for_its_growth() {
    let mut node = limited_node("noeviction");
    node.run_line("CMS.INITBYDIM {t}a 100000 1");
    assert_eq!(node.run_line("COPY {t}a {t}b"), ":1\\r\\n");
    assert!(node.run_line("COPY {t}a {t}c").starts_with("-OOM"));
    assert_eq!(node.run_line("COPY {t}a {t}b REPLACE"), ":1\\r\\n");
}

#[test]
fn cell_sizes_of_sketches_need_their_feature_level() {
    let mut source = TestNode::new();
    source.run_line("CMS.INITBYDIM small 2 2 CELL_SIZE 1");
    let dump = source.run(&[b"DUMP", b"small"]);
    let payload = &dump[dump.iter().position(|byte| *byte == b'\n').unwrap() + 1..dump.len() - 2];
    let mut node = TestNode::at_level(Level::TENTH);
    assert!(node.run_line("CMS.INITBYDIM small 2 2 CELL_SIZE 1").contains("need feature level 11"));
    assert!(
        String::from_utf8_lossy(&node.run(&[b"RESTORE", b"small", b"0", payload]))
            .contains("feature level 11")
    );
    assert!(node.run_line("CMS.INITBYDIM usual 2 2 CELL_SIZE 4").starts_with("+OK"));
}

#[test]
fn default_cell_size_is_shown_only_by_a_node_that_announces_redis_8_12() {
    let mut node = TestNode::new();
    node.run_line("CMS.INITBYDIM sketch 2 2");
    for (version, is_shown) in [("7.2.4", false), ("8.8.0", false), ("8.12.0", true), ("9.0.0", true)] {
        assert!(node.run_line(&format!("CONFIG SET announced-redis-version {version}")).starts_with("+OK"));
        assert_eq!(node.run_line("CMS.INFO sketch").contains("cell_size"), is_shown, "{version}");
    }
}
