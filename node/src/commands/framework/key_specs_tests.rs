//! Tests the key specifications of the rows in the command table.

use super::Args;
use super::table::{KeySpec, KeyUse};
use crate::commands::framework::Flags;
use crate::commands::table;
use capstan_node_resp::key::Span;

/// Returns the keys of `line` with their flags, formatted as `key:RO,access`.
fn uses(line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let mut at = 0;
    let spans: Vec<Span> = words
        .iter()
        .map(|word| {
            at += word.len() as u32;
            Span { at: at - word.len() as u32, len: word.len() as u32 }
        })
        .collect();
    let bytes = words.concat();
    let args = Args::new(bytes.as_bytes(), &spans, &[]);
    let keys = table().command(words[0].as_bytes()).expect("a command").spec.keys;
    let mut found = Vec::new();
    keys.find(args, &mut found);
    let uses = keys.uses(args);
    assert!(found.iter().eq(uses.iter().map(|(at, _)| at)), "{line}: one source");
    let shown = |(at, usage): &(u32, KeyUse)| {
        format!("{}:{}", words[*at as usize], usage.words().collect::<Vec<_>>().join(","))
    };
    uses.iter().map(shown).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_key_is_reported_with_its_flags() {
    assert_eq!(uses("copy a b"), "a:RO,access b:OW,update");
    assert_eq!(uses("exec ifeq a nx xx b"), "a:RO,access b:RO,access");
    assert_eq!(uses("mset a 1 b 2"), "a:OW,update b:OW,update");
    assert_eq!(uses("blpop a b 0"), "a:RW,access,delete b:RW,access,delete");
    assert_eq!(uses("bitop and to a b"), "to:OW,update a:RO,access b:RO,access");
    assert_eq!(uses("zunionstore to 2 a b weights 1 2"), "to:OW,update a:RO,access b:RO,access");
    assert_eq!(uses("sort a by b* limit 0 1 store to"), "a:RO,access to:OW,update");
}

#[test]
fn options_decide_whether_a_key_is_read_or_only_written() {
    assert_eq!(uses("set a 1 ex 5"), "a:OW,update");
    assert_eq!(uses("set a get"), "a:OW,update");
    assert_eq!(uses("set a 1 nx get"), "a:RW,access,update");
    assert_eq!(uses("bitfield a get u8 0"), "a:RO,access");
    assert_eq!(uses("bitfield a get u8 0 set u8 0 1"), "a:RW,access,update");
}

#[test]
fn row_has_the_write_flag_if_and_only_if_it_changes_a_key() {
    for row in table().all().iter().filter(|row| row.spec.keys.any()) {
        let reads = |spec: &KeySpec| spec.usage.words().any(|word| word == "RO");
        let only_reads = row.spec.keys.specs().iter().all(reads);
        // Redis marks the keys of XREADGROUP as read-only.
        let only_reads = only_reads && row.spec.name != "xreadgroup";
        // A script is not itself a write; the commands that it calls are.
        let flags = row.spec.flags;
        let writes = flags.contains(Flags::WRITE)
            || (flags.contains(Flags::SCRIPT) && !flags.contains(Flags::READONLY));
        assert_eq!(only_reads, !writes, "{}", row.spec.full_name());
    }
}

#[test]
fn migrate_keys_are_found_even_if_a_password_is_named_keys() {
    let taken = |keys: &str| {
        keys.split_whitespace().map(|key| format!("{key}:RW,access,delete")).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(uses("migrate host 1 a 0 5 copy auth keys"), taken("a"));
    assert_eq!(uses("migrate host 1  0 5 auth keys auth2 keys keys keys a b"), taken("a b"));
    assert_eq!(uses("migrate host 1 a 0 5 keys b"), "", "refused by the command itself");
}

#[test]
fn invalid_numkeys_yields_no_keys() {
    for count in ["0", "-1", "3", "x", "99999999999999999999"] {
        assert_eq!(uses(&format!("zunionstore to {count} a b")), "", "{count}");
    }
}
