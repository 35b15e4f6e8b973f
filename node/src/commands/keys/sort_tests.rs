//! Tests of the numbers that SORT accepts, and of the limit on what its patterns look up.

use crate::commands::test_harness::TestNode;

#[test]
fn weights_are_parsed_as_in_redis_8() {
    let mut node = TestNode::new();
    node.run_line("RPUSH list a");
    assert_eq!(node.run_line("SORT list BY weight:*"), "*1\\r\\n$1\\r\\na\\r\\n", "a missing weight is 0");
    let mut is_accepted = |weight: &str| {
        node.run(&[b"SET", b"weight:a", weight.as_bytes()]);
        node.run_line("SORT list BY weight:*").starts_with('*')
    };
    for weight in ["+1", "0x10", "-inf", "4e-320", ".5", "-0.0e5", "0x0p3"] {
        assert!(is_accepted(weight), "{weight:?}");
    }
    for weight in ["", " ", " 1", "\t1", "1 ", "nan", "1e999", "1e-999"] {
        assert!(!is_accepted(weight), "{weight:?}");
    }
}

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
