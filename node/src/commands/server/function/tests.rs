//! FUNCTION on a standalone node. `tests/compat/functions.rs` compares the replies with those of Redis.

use crate::commands::import;
use crate::commands::test_harness::TestNode;
use capstan_node_engine::persistence::dump::{Dump, Format};
use capstan_node_engine::persistence::import::reading::Window;
use capstan_node_store::rdb::{functions, payload};

fn source(library: &str, function: &str) -> Vec<u8> {
    format!("#!lua name={library}\nredis.register_function('{function}', function() return 1 end)")
        .into_bytes()
}

fn names(node: &TestNode) -> Vec<String> {
    node.core.engine.libraries.load().iter().map(|library| library.name.clone()).collect()
}

#[test]
fn an_empty_dump_has_the_bytes_of_redis() {
    let payload = b"\n\x00]\x9b\\@\x0f\x7f\xa2\xda";
    assert_eq!(TestNode::new().run(&[b"FUNCTION", b"DUMP"]), [b"$10\r\n", &payload[..], b"\r\n"].concat());
}

#[test]
fn a_node_without_keys_refuses_new_libraries_above_maxmemory() {
    let (mut node, library) = (TestNode::new(), source("b", "g"));
    node.run(&[b"FUNCTION", b"LOAD", &source("a", "f")]);
    node.run_line("CONFIG SET maxmemory 1");
    assert!(node.run(&[b"FUNCTION", b"LOAD", &library]).starts_with(b"-OOM"));
    assert!(node.run(&[b"FUNCTION", b"RESTORE", &functions::write([&library[..]])]).starts_with(b"-OOM"));
    assert_eq!(names(&node), ["a"]);
    assert_eq!(node.run(&[b"FUNCTION", b"DELETE", b"a"]), b"+OK\r\n");
}

#[test]
fn a_restore_that_fails_changes_nothing() {
    let (mut node, good) = (TestNode::new(), source("b", "g"));
    node.run(&[b"FUNCTION", b"LOAD", &source("a", "f")]);
    let sealed = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        payload::seal(&mut bytes);
        bytes
    };
    for (payload, error) in [
        (functions::write([&good[..], b"return 1"]), "Missing library metadata"),
        (functions::write([&good[..], &good]), "Library 'b' already exists"),
        (functions::write([&good[..], &source("c", "G")]), "Function G already exists"),
        (sealed(b"\xf5\x09x"), "Failed loading library payload"),
        (sealed(b"\xf6"), "Pre-GA function format not supported"),
        (sealed(b"\x00\x01x"), "given type is not a function"),
        (b"x".to_vec(), "DUMP payload version or checksum are wrong"),
    ] {
        let reply = node.run(&[b"FUNCTION", b"RESTORE", &payload, b"FLUSH"]);
        assert_eq!(String::from_utf8_lossy(&reply), format!("-ERR {error}\r\n"));
        assert_eq!(names(&node), ["a"]);
    }
}

#[test]
fn import_replays_function_commands_and_names_a_broken_library() {
    let mut node = TestNode::new();
    for (library, function) in [("kept", "f"), ("gone", "g")] {
        node.run(&[b"FUNCTION", b"LOAD", &source(library, function)]);
    }
    let mut file = Dump::new(node.now, Format::REDIS)
        .with_libraries(&node.core.engine.libraries.load())
        .piece(node.core.lanes());
    let added = source("added", "g");
    for [verb, argument] in [[&b"DELETE"[..], b"gone"], [b"LOAD", &added], [b"LOAD", b"#!js name=other\n"]] {
        let head = format!("*3\r\n$8\r\nFUNCTION\r\n${}\r\n{}\r\n", verb.len(), verb.escape_ascii());
        file.extend(
            [head.as_bytes(), format!("${}\r\n", argument.len()).as_bytes(), argument, b"\r\n"].concat(),
        );
    }
    let read = import::fill(&TestNode::new().core, |hasher, show| {
        Window::open(&file[..], show)?.append_only_file(hasher)
    });
    let (filled, _) = read.expect("a sound file");
    assert!(filled.libraries.iter().map(|library| &library.name).eq(["added", "kept"]));
    assert!(filled.unknown.to_string().contains("#!js name=other"), "{}", filled.unknown);
}
