//! The limit on what the patterns of SORT look up.

use crate::commands::test_harness::TestNode;

#[test]
fn patterns_cannot_multiply_a_value_beyond_the_limit() {
    let mut desk = TestNode::new();
    desk.run_line("CONFIG SET proto-max-bulk-len 1mb");
    desk.run_line("SETRANGE {a}value:1 400000 x");
    desk.run_line("RPUSH {a}list 1 1 1");
    for options in ["GET {a}value:*", "GET {a}value:* STORE {a}out", "BY {a}value:* ALPHA"] {
        let reply = desk.run_line(&format!("SORT {{a}}list {options}"));
        assert!(reply.starts_with("-ERR the values that SORT looks up exceed"), "{options}: {reply:.80}");
    }
    assert!(desk.run_line("EXISTS {a}out").starts_with(":0"));
    assert!(desk.run_line("SORT {a}list LIMIT 0 2 GET {a}value:* STORE {a}out").starts_with(":2"));
}
