//! Tests of details in which a node follows Redis 8 instead of Redis 7.

use crate::wire::{Node, Parts};

#[test]
fn lua_long_string_may_contain_opening_brackets() {
    let node = Node::start(&[]);
    for (script, expected) in [("return [[a[[b]]", "a[[b"), ("--[[ a [[ b ]] return 'c'", "c")] {
        assert_eq!(node.client().ask_args(&[b"EVAL", script.as_bytes(), b"0"]).string(), expected);
    }
}

#[test]
fn every_get_option_of_sort_needs_the_permission_to_read_all_keys() {
    let node = Node::start(&[]);
    let mut client = node.client();
    client.ask("RPUSH list 1");
    client.ok("ACL SETUSER limited on nopass ~list +@all");
    client.ok("AUTH limited any");
    assert_eq!(client.ask("SORT list BY nosort").texts(), ["1"]);
    for pattern in ["#", "constant", "weight:*"] {
        let error = client.error(&format!("SORT list GET {pattern}"));
        assert_eq!(error, "ERR GET option of SORT denied due to insufficient ACL permissions.");
    }
}
