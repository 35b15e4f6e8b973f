//! Tests of behaviour that cannot be compared with Redis. The other array tests are in
//! `tests/compat/arrays.rs`.

use super::regex;
use capstan_node_datatype::resp::glob::Case;
use capstan_type_testkit::Sandbox;
use proptest::prelude::proptest;

#[test]
fn an_expression_that_expands_too_far_is_refused() {
    let reply = Sandbox::new(&crate::ARRAY, 1).run_line("ARGREP a - + RE (((a{255}){255}){255}){255}");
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
