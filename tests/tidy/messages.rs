//! Logs and messages are for operators: no value is shown in Rust's debug form.

use crate::lex::Source;

const LOG_MACROS: [&str; 5] = ["error!(", "warn!(", "info!(", "debug!(", "trace!("];
/// Exempt uses of the debug format, each as a suffix of the file's path and a substring of the line.
const NOT_SHOWN: [(&str, &str); 3] =
    [("logging/repeats.rs", "{value:?}"), ("mod.rs", "crc32c"), ("inspect.rs", ".to_lowercase()")];

/// Returns `path:line` of each `?field` in a log macro and `{:?}` in a string, outside tests and assertions.
fn debug_forms(source: &Source) -> Vec<String> {
    let (text, code) = (&source.text, &source.code);
    let inline_tests = text.find("mod tests {").unwrap_or(text.len());
    let mut found = Vec::new();
    let mut depth = 0;
    for (number, (line, code)) in (1..).zip(text[..inline_tests].lines().zip(code.lines())) {
        let start = LOG_MACROS.iter().filter_map(|name| code.find(name)).min();
        let (mut before, mut is_debug) = (',', false);
        for c in code[start.unwrap_or(0)..]
            .chars()
            .filter(|c| *c != ' ' && (start.is_some() || depth > 0))
            .collect::<Vec<_>>()
        {
            is_debug |= depth > 0 && c == '?' && "(,=".contains(before);
            depth = (depth + i32::from(c == '(') - i32::from(c == ')')).max(0);
            before = c;
        }
        let is_format =
            [":?}", ":#?}"].iter().any(|form| line.contains(form)) && !line.trim_start().starts_with("//");
        let is_exempt = code.contains("assert")
            || NOT_SHOWN.iter().any(|(path, part)| source.path.ends_with(path) && line.contains(part));
        if is_debug || is_format && !is_exempt {
            found.push(format!("{}:{number}", source.path));
        }
    }
    found
}

/// Returns whether a file is compiled into the `capstan` binary.
fn is_product(source: &Source) -> bool {
    let path = &source.path;
    let is_tool = ["tests/", "testkit/", "jepsen/", "bench/"].iter().any(|dir| path.starts_with(dir));
    let is_test = path.contains("/tests/")
        || ["tests.rs", "/scene.rs", "/test_harness.rs"].iter().any(|end| path.ends_with(end));
    path.contains("/src/") && !is_tool && !is_test
}

#[test]
fn no_log_line_or_message_has_debug_output() {
    let sources = crate::sources().iter().filter(|source| is_product(source));
    crate::none("show the value with Display, or in words", sources.flat_map(debug_forms));
}

#[test]
fn debug_fields_and_formats_are_found_and_the_question_mark_operator_is_not() {
    let lines =
        ["warn!(", "  ?a,", "  b = f()?, \"ok?\");", "info!(c = ?c);", "g(x)?;", "format!(\"{d:?}\")"];
    let source = Source::new("a.rs".to_owned(), lines.join("\n"));
    assert_eq!(debug_forms(&source), ["a.rs:2", "a.rs:4", "a.rs:6"]);
}
