//! Example invocations for the tests that walk the command table, and tests of behaviour that cannot be
//! compared with Redis. The other array tests are in `tests/compat/arrays.rs`.

use super::regex;
use crate::commands::test_harness::TestNode;
use crate::resp::glob::Case;
use proptest::prelude::proptest;

/// Example invocations of each command. The key `array` holds a ring buffer of size four that has wrapped.
pub(in crate::commands) const EXAMPLES: &[(&str, &[&str])] = &[
    ("arcount", &["ARCOUNT array"]),
    ("ardel", &["ARDEL array 1 9", "ARDEL array 0 1 2 3"]),
    ("ardelrange", &["ARDELRANGE array 2 1", "ARDELRANGE array 0 1 2 99"]),
    ("arget", &["ARGET array 1"]),
    ("argetrange", &["ARGETRANGE array 5 0"]),
    ("argrep", &["ARGREP array - + RE x|2"]),
    ("arinfo", &["ARINFO array FULL"]),
    ("arinsert", &["ARINSERT array a b", "ARINSERT new a"]),
    ("arlastitems", &["ARLASTITEMS array 3"]),
    ("arlen", &["ARLEN array"]),
    ("armget", &["ARMGET array 1 9"]),
    ("armset", &["ARMSET array 1 a 99999999999 b"]),
    ("arnext", &["ARNEXT array"]),
    ("arop", &["AROP array 0 9 SUM"]),
    ("arring", &["ARRING array 4 a", "ARRING array 2 a", "ARRING array 9 a", "ARRING new 2 a b c"]),
    ("arscan", &["ARSCAN array 0 9"]),
    ("arseek", &["ARSEEK array 0", "ARSEEK array 18446744073709551615"]),
    ("arset", &["ARSET array 3 a b", "ARSET new 5 a"]),
];

#[test]
fn digest_skips_huge_gaps_and_depends_on_the_index() {
    let mut node = TestNode::new();
    node.allow_debug();
    let [a, b] = ["18446744073709551614", "18446744073709551613"].map(|index| {
        node.run_line(&format!("ARSET {index} {index} x"));
        node.run_line(&format!("DEBUG DIGEST-VALUE {index}"))
    });
    assert_ne!(a, b);
}

#[test]
fn an_expression_that_expands_too_far_is_refused() {
    let reply = TestNode::new().run_line("ARGREP a - + RE (((a{255}){255}){255}){255}");
    assert!(reply.starts_with("-ERR invalid regular expression: it repeats too much"), "{reply}");
}

proptest! {
    #[test]
    fn any_expression_is_compiled_or_refused(text in r"[]\[\\(){}|*+?^$.:,=<>aixQE012é-]{1,12}") {
        if let Ok(regex) = regex::compile(text.as_bytes(), Case::Ignored, 1 << 20) {
            let _ = regex.is_match(text.as_bytes());
        }
    }

    #[test]
    fn a_quoted_text_matches_itself_only(text in r"[ -\[\]-~é]{1,12}") {
        let regex = regex::compile(format!("^\\Q{text}\\E$").as_bytes(), Case::Exact, 1 << 20).expect("valid");
        assert!(regex.is_match(text.as_bytes()) && !regex.is_match(&text.as_bytes()[1..]));
    }
}
