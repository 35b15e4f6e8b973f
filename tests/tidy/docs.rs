//! Checks of the Markdown documents: their links, and the paths and tests that they name.

use super::lex::Source;
use std::collections::BTreeSet;
use std::path::Path;

/// A code span that starts with one of these directories is checked as a path.
const DIRS: [&str; 11] = [
    "proto/",
    "meta/",
    "node/",
    "cli/",
    "jepsen/",
    "bench/",
    "resp-client/",
    "testkit/",
    "tests/",
    "docs/",
    ".ci/",
];

/// Returns the relative links and the paths in code spans whose targets do not exist. Leaves the links of the
/// manual to `.ci/manual`.
pub(crate) fn dead_links(top: &Path, path: &str, text: &str) -> Vec<String> {
    let mut dead = Vec::new();
    let dir = top.join(path).parent().map(Path::to_owned).unwrap_or_default();
    for (i, line) in outside_fences(text) {
        for target in line.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let target = target.split('#').next().unwrap_or_default();
            let elsewhere = target.is_empty() || target.contains("://") || target.starts_with("mailto:");
            if !elsewhere && !path.starts_with("docs/") && !dir.join(target).exists() {
                dead.push(format!("{path}:{}: no such file: {target}", i + 1));
            }
        }
        for code in line.split('`').skip(1).step_by(2) {
            let code = code.split(['#', ':']).next().unwrap_or_default();
            let named =
                DIRS.iter().any(|f| code.starts_with(f)) && !code.contains([' ', '*', '<', '{', '…', ',']);
            if named && !top.join(code).exists() {
                dead.push(format!("{path}:{}: no such file: {code}", i + 1));
            }
        }
    }
    dead
}

/// Returns the pages of the manual that a source file names and that do not exist.
pub(crate) fn missing_pages(top: &Path, source: &Source) -> Vec<String> {
    let words = source.text.split(|c: char| !c.is_ascii_alphanumeric() && !"/-.".contains(c));
    let pages = words.map(|word| word.trim_end_matches('.'));
    let pages = pages.filter(|word| word.starts_with("docs/") && word.ends_with(".md"));
    let missing = pages.filter(|page| !top.join(page).exists());
    missing.map(|page| format!("{}: no such page: {page}", source.path)).collect()
}

/// Returns the lines of a document outside fenced blocks, each with its index from 0.
fn outside_fences(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut fenced = false;
    text.lines().enumerate().filter(move |(_, line)| {
        let fence = line.trim_start().starts_with("```");
        fenced ^= fence;
        !fenced && !fence
    })
}

/// Reports each test that a document names and no source defines, or that the document names no test at all.
/// A code span of four or more words in snake case counts as a test's name.
pub(crate) fn missing_tests(text: &str, sources: &[Source]) -> Vec<String> {
    let is_test = |code: &&str| {
        code.matches('_').count() >= 3
            && code.bytes().all(|b| b == b'_' || b.is_ascii_lowercase() || b.is_ascii_digit())
    };
    let names: Vec<&str> = text.split('`').skip(1).step_by(2).filter(is_test).collect();
    if names.is_empty() {
        return vec!["names no test".to_owned()];
    }
    let after_fn = sources.iter().flat_map(|source| source.code.split("fn ").skip(1));
    let functions: BTreeSet<&str> = after_fn.filter_map(|rest| Some(rest.split_once('(')?.0)).collect();
    let missing = names.into_iter().filter(|name| !functions.contains(name));
    missing.map(|name| format!("no test {name}")).collect()
}

#[test]
fn docs_check_reports_a_missing_test() {
    let sources = [Source::new("a.rs".to_owned(), "//! A.\nfn this_test_is_there() {}\n".to_owned())];
    let text = "`apply` `this_test_is_there` `this_test_is_gone`";
    assert_eq!(missing_tests(text, &sources), ["no test this_test_is_gone"]);
}

#[test]
fn a_dead_link_and_a_dead_path_are_found_with_their_line() {
    let top = super::top();
    let text = "[a](README.md)\n[b](nowhere.md) `docs/nowhere.md` `tests/tidy/main.rs::name`\n";
    let dead = dead_links(&top, "README.md", text);
    assert_eq!(dead.len(), 2, "{dead:?}");
    assert!(dead.iter().all(|d| d.starts_with("README.md:2:")), "{dead:?}");
}
