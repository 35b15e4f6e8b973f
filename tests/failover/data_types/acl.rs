//! Tests that ACL categories and key patterns bind every command of every registered type.

use super::{EXAMPLE_NUMBER, keys_in, run, words};
use capstan_node_datatype::command::Flags;
use capstan_node_datatype::{Descriptor, Samples};
use capstan_node_store::registered::TYPES;
use capstan_tests::process::{Server, capstan_node};
use capstan_tests::wire::Wire;

const KEY: &str = "{acl}key";

/// An example of a command.
struct Example {
    data_type: &'static Descriptor,
    is_write: bool,
    words: Vec<String>,
}

/// Returns the examples of all commands.
fn examples() -> Vec<Example> {
    let mut examples = Vec::new();
    for data_type in TYPES {
        for command in data_type.commands {
            assert!(!command.examples.is_empty(), "give {} an example", command.name);
            examples.extend(command.examples.iter().map(|line| Example {
                data_type,
                is_write: command.flags.contains(Flags::WRITE),
                words: Samples::words(line, KEY, EXAMPLE_NUMBER),
            }));
        }
    }
    examples
}

/// Returns a connection of a user who has only `rules`.
fn connect_with(node: &Server, rules: &str) -> Wire {
    let mut wire = node.connect().expect("the node listens");
    run(&mut wire, &format!("ACL SETUSER tested reset on >password {rules}"));
    run(&mut wire, "AUTH tested password");
    wire
}

/// Runs `example`, and returns whether it passes the ACL check. It may fail for another reason.
fn is_allowed(wire: &mut Wire, example: &Example) -> bool {
    !wire.call(&example.words).expect("a reply").error().is_some_and(|error| error.starts_with("NOPERM "))
}

/// Asserts that a user with `rules` may run exactly the examples for which `expected` holds.
#[track_caller]
fn assert_allows(node: &Server, rules: &str, mut expected: impl FnMut(&Example) -> bool) {
    let mut wire = connect_with(node, rules);
    for example in examples() {
        assert_eq!(
            is_allowed(&mut wire, &example),
            expected(&example),
            "{rules}: {}",
            example.words.join(" ")
        );
    }
}

#[test]
#[ignore = "slow"]
fn categories_bind_every_command() {
    let node = capstan_node(&[]).expect("the node starts");
    assert_allows(&node, "~* +@read", |example| !example.is_write);
    assert_allows(&node, "~* +@write", |example| example.is_write);
    assert_allows(&node, "~* +@all -@write", |example| !example.is_write);
    for category in TYPES.iter().map(|data_type| data_type.category) {
        assert_allows(&node, &format!("~* +{category}"), |example| example.data_type.category == category);
        assert_allows(&node, &format!("~* +@all -{category}"), |example| {
            example.data_type.category != category
        });
    }
}

#[test]
#[ignore = "slow"]
fn key_patterns_bind_every_key_of_every_command() {
    let node = capstan_node(&[]).expect("the node starts");
    assert_allows(&node, &format!("+@all ~{KEY}*"), |_| true);
    assert_allows(&node, "+@all ~elsewhere:*", |example| keys_in(&example.words, KEY).is_empty());
    // The keys are taken from the example's text, so that one which the command's row omits is noticed.
    for example in examples() {
        let keys = keys_in(&example.words, KEY);
        for forbidden in keys.iter().filter(|_| keys.len() > 1) {
            let others =
                Vec::from_iter(keys.iter().filter(|key| *key != forbidden).map(|key| format!("~{key}")));
            let mut wire = connect_with(&node, &format!("+@all {}", others.join(" ")));
            assert!(!is_allowed(&mut wire, &example), "{forbidden} in {}", example.words.join(" "));
        }
    }
}

#[test]
#[ignore = "slow"]
fn read_and_write_permissions_on_keys_bind_every_command() {
    let node = capstan_node(&[]).expect("the node starts");
    assert_allows(&node, "+@all %R~*", |example| !example.is_write);
    // As in Redis, only a command that returns or copies a key's data needs the permission to read it.
    let mut admin = node.connect().expect("the node listens");
    assert_allows(&node, "+@all %W~*", |example| {
        let flags = admin.ask(&[words("COMMAND GETKEYSANDFLAGS"), example.words.clone()].concat());
        !String::from_utf8_lossy(&flags.expect("a reply")).contains("access\r\n")
    });
}
