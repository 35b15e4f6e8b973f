//! Tests for SCRIPT DEBUG. `tests/compat/lua.rs` compares the other scripting commands with Redis.

use crate::commands::test_harness::TestNode;

#[test]
fn script_debug_blocks_scripts_until_it_is_turned_off() {
    let source = b"return redis.call('INCR', 'runs')";
    let sha = capstan_node_lua::Sha::of(source).hex();
    for mode in ["YES", "SYNC"] {
        let mut node = TestNode::new();
        node.run(&[b"SCRIPT", b"LOAD", source]);
        assert!(
            node.run_line(&format!("SCRIPT DEBUG {mode}")).starts_with("-ERR SCRIPT DEBUG is not supported")
        );
        // As in Redis, RESET leaves the debug mode on.
        node.run_line("RESET");
        for reply in [node.run(&[b"EVAL", source, b"0"]), node.run(&[b"EVALSHA", &sha, b"0"])] {
            assert!(reply.starts_with(b"-ERR The script was not run"), "{}", reply.escape_ascii());
        }
        node.run_line("SCRIPT DEBUG NO");
        assert_eq!(node.run(&[b"EVAL", source, b"0"]), b":1\r\n");
    }
}
