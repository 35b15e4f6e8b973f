//! Tests for SCRIPT DEBUG. `tests/compat/lua.rs` compares the other scripting commands with Redis.

use crate::commands::test_harness::Desk;

#[test]
fn a_connection_that_asked_for_the_debugger_runs_no_script_until_it_turns_debugging_off() {
    let source = b"return redis.call('INCR', 'runs')";
    let sha = capstan_node_lua::Sha::of(source).hex();
    for mode in ["YES", "SYNC"] {
        let mut desk = Desk::new();
        desk.run(&[b"SCRIPT", b"LOAD", source]);
        assert!(desk.say(&format!("SCRIPT DEBUG {mode}")).starts_with("-ERR SCRIPT DEBUG is not supported"));
        // As in Redis, RESET leaves the debug mode on.
        desk.say("RESET");
        for reply in [desk.run(&[b"EVAL", source, b"0"]), desk.run(&[b"EVALSHA", &sha, b"0"])] {
            assert!(reply.starts_with(b"-ERR The script was not run"), "{}", reply.escape_ascii());
        }
        desk.say("SCRIPT DEBUG NO");
        assert_eq!(desk.run(&[b"EVAL", source, b"0"]), b":1\r\n");
    }
}
