//! The limit on what the patterns of SORT look up.

use crate::commands::test_harness::TestNode;

#[test]
fn patterns_cannot_multiply_a_value_beyond_the_limit() {
    let mut node = TestNode::new();
    node.run_line("CONFIG SET proto-max-bulk-len 1mb");
    node.run_line("SETRANGE {a}value:1 400000 x");
    node.run_line("RPUSH {a}list 1 1 1");
    for options in ["GET {a}value:*", "GET {a}value:* STORE {a}out", "BY {a}value:* ALPHA"] {
        let reply = node.run_line(&format!("SORT {{a}}list {options}"));
        assert!(reply.starts_with("-ERR the values that SORT looks up exceed"), "{options}: {reply:.80}");
    }
    assert!(node.run_line("EXISTS {a}out").starts_with(":0"));
    assert!(node.run_line("SORT {a}list LIMIT 0 2 GET {a}value:* STORE {a}out").starts_with(":2"));
}
