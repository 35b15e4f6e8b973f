//! The house rules that a program can check, as ordinary tests over the files of this checkout.
//!
//! These tests do not repeat what the compiler, clippy and `.ci/manual` check.

mod commands;
mod docs;
mod features;
mod layers;
mod levels;
mod lex;
mod messages;

use lex::Source;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// A file has fewer lines than this.
const FILE_LINES: usize = 500;
/// The only module that may contain `unsafe`.
const UNSAFE_MODULE: &str = "node/store/src/raw";
/// The root of that module's crate, which can only deny `unsafe`, not forbid it.
const UNSAFE_ROOT: &str = "node/store/src/lib.rs";
/// The page of the invariants and rules, which lists the tests of each under a heading of its own.
const INVARIANTS_PAGE: &str = "docs/internals/invariants.md";
/// The number of invariants and rules, so that none disappears from that page unnoticed.
const INVARIANTS_AND_RULES: usize = 60;
/// The only rule without a test. The compiler enforces it.
const RULE_WITHOUT_TEST: &str = "shard-epoch-only";

/// Returns the root directory of the checkout.
fn top() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ lies in the workspace").to_owned()
}

/// Adds every file below `dir` to `found`, except symlinks and built, hidden or downloaded files.
fn walk(dir: &Path, found: &mut Vec<PathBuf>) {
    let entries = std::fs::read_dir(dir).expect("a readable directory");
    for path in entries.map(|entry| entry.expect("a readable directory").path()) {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let skipped = name.starts_with('.') || ["target", "node_modules", "capstan-dev"].contains(&&*name);
        if skipped || path.is_symlink() {
            continue;
        }
        if path.is_dir() {
            walk(&path, found);
        } else {
            found.push(path);
        }
    }
}

/// Returns the path in the checkout and the content of every file with this extension, sorted by path.
fn files(extension: &str) -> Vec<(String, String)> {
    let top = top();
    let mut paths = Vec::new();
    walk(&top, &mut paths);
    paths.sort();
    let wanted = paths.into_iter().filter(|path| path.extension().is_some_and(|e| e == extension));
    wanted
        .map(|path| {
            let text = std::fs::read_to_string(&path).expect("UTF-8");
            let name = path.strip_prefix(&top).expect("below the top").to_string_lossy().into_owned();
            (name, text)
        })
        .collect()
}

/// Returns the Rust files of the checkout, which are read once for all tests.
fn sources() -> &'static [Source] {
    static SOURCES: LazyLock<Vec<Source>> =
        LazyLock::new(|| files("rs").into_iter().map(|(path, text)| Source::new(path, text)).collect());
    assert!(SOURCES.len() > 20, "only {} sources found: the walk is broken", SOURCES.len());
    &SOURCES
}

/// Fails with one line per breach.
fn none(rule: &str, breaches: impl IntoIterator<Item = String>) {
    let breaches: Vec<String> = breaches.into_iter().collect();
    assert!(breaches.is_empty(), "{rule}:\n  {}", breaches.join("\n  "));
}

/// Returns `path:line: word` for each of `words` that a line contains outside comments and literals.
fn lines_with(source: &Source, words: &[&str]) -> Vec<String> {
    let hits = source.code.lines().enumerate().flat_map(|(i, line)| {
        let hit = words.iter().filter(|word| line.contains(**word));
        hit.map(move |word| format!("{}:{}: {word}", source.path, i + 1))
    });
    hits.collect()
}

#[test]
fn every_source_file_starts_with_a_module_comment() {
    let silent = sources().iter().filter(|s| !s.text.starts_with("//! "));
    none("the first line must be a `//!` sentence", silent.map(|s| s.path.clone()));
}

#[test]
fn files_are_short() {
    let long = sources().iter().filter(|source| source.text.lines().count() >= FILE_LINES);
    none(&format!("a file has fewer than {FILE_LINES} lines"), long.map(|s| s.path.clone()));
}

#[test]
fn no_module_has_a_generic_name() {
    let generic = ["util", "utils", "common", "helper", "helpers", "manager", "misc"];
    let named = sources().iter().filter(|source| {
        let path = Path::new(&source.path).with_extension("");
        path.components().any(|part| generic.contains(&&*part.as_os_str().to_string_lossy()))
            || generic
                .iter()
                .any(|name| source.code.contains(name) && lex::has_words(&source.code, &["mod", name]))
    });
    none("name a module after its idea", named.map(|s| s.path.clone()));
}

#[test]
fn code_has_no_notes_for_later() {
    let marks = [concat!("FIX", "ME"), concat!("XX", "X "), concat!("TO", "DO")];
    let breaches = sources().iter().flat_map(|source| {
        let lines = source.text.lines().enumerate();
        let noted = lines.filter(|(_, line)| marks.iter().any(|mark| line.contains(mark)));
        noted.map(|(i, _)| format!("{}:{}", source.path, i + 1))
    });
    none("finish it, refuse it with a clear error, or open an issue", breaches);
}

#[test]
fn every_ignored_test_gives_its_reason() {
    let unexplained = sources().iter().flat_map(|source| lines_with(source, &["#[ignore]"]));
    none("say that the test is slow, or what it needs", unexplained);
}

#[test]
fn no_test_skips_itself_at_run_time() {
    let marker = concat!("\"skip", "ped:");
    let printing = sources()
        .iter()
        .filter(|source| !source.path.starts_with("bench/") && source.text.to_lowercase().contains(marker));
    none("it would count as passed: mark it as ignored, and use `needs`", printing.map(|s| s.path.clone()));
}

#[test]
fn no_code_escapes_the_lints_on_clocks_and_unfinished_code() {
    // Only the module that includes the generated code may allow this lint.
    let written = sources().iter().filter(|source| source.path != "proto/src/rpc/mod.rs");
    let allowed = written.flat_map(|source| lines_with(source, &["clippy::disallowed_methods"]));
    none("take times and random numbers as arguments, or from Env", allowed);
    // These clients are outside the workspace, so clippy does not see them.
    let clients = sources().iter().filter(|source| source.path.starts_with("tests/real-clients/"));
    let denied = ["::now(", "thread::sleep", "rand::", "todo!", "unimplemented!", "dbg!("];
    none("clippy denies this in the workspace", clients.flat_map(|source| lines_with(source, &denied)));
}

#[test]
fn unsafe_code_is_confined_to_one_module_and_every_other_crate_forbids_it() {
    let mut breaches = Vec::new();
    for source in sources() {
        let may = source.path.strip_prefix(UNSAFE_MODULE).is_some_and(|rest| rest.starts_with(['.', '/']));
        if !may && lex::has_words(&source.code, &["unsafe"]) {
            breaches.push(format!("{}: unsafe outside {UNSAFE_MODULE}", source.path));
        }
        let file = source.path.split_once("/src/").map_or("", |(_, rest)| rest);
        let root = file == "lib.rs" || file == "main.rs" || file.starts_with("bin/");
        let lint =
            if source.path == UNSAFE_ROOT { "#![deny(unsafe_code)]" } else { "#![forbid(unsafe_code)]" };
        if root && !source.code.contains(lint) {
            breaches.push(format!("{}: a crate root without {lint}", source.path));
        }
        if !may && source.code.contains("allow(unsafe_code)") {
            let raw_module = source.path == UNSAFE_ROOT;
            breaches.extend((!raw_module).then(|| format!("{}: allow(unsafe_code)", source.path)));
        }
    }
    none("unsafe", breaches);
}

#[test]
fn server_code_does_not_unwrap() {
    let servers = ["proto/", "meta/src/", "node/", "cli/src/"];
    let breaches =
        sources().iter().filter(|s| servers.iter().any(|dir| s.path.starts_with(dir))).flat_map(|source| {
            let allowed = source.code.matches("allow(clippy::unwrap_used").count();
            (allowed > 0 && source.path != "proto/src/rpc/mod.rs")
                .then(|| format!("{}: allow(unwrap_used)", source.path))
        });
    none("a server answers with an error, it does not panic (I12)", breaches);
}

#[test]
fn every_rule_with_a_switch_is_named_in_a_test() {
    let sources = sources();
    let rules = sources.iter().find(|s| s.path == "proto/base/src/rules.rs").expect("the rules");
    let body = rules.text.split("pub enum Rule {").nth(1).expect("the list of rules");
    let rows = body.split('}').next().expect("its end").lines();
    let rows: Vec<(&str, &str)> =
        rows.filter_map(|row| row.trim().trim_end_matches(',').split_once(" = ")).collect();
    assert!(rows.len() >= 7, "the list of rules was not read");
    let tests: String =
        sources.iter().filter(|s| s.path != "proto/base/src/rules.rs").map(Source::tests).collect();
    let untested = rows.into_iter().filter(|(name, _)| !tests.contains(&format!("Rule::{name}")));
    none("a test switches each rule off", untested.map(|(name, _)| format!("Rule::{name}")));
}

#[test]
fn links_and_paths_in_the_documents_exist() {
    let top = top();
    none("documents", files("md").iter().flat_map(|(path, text)| docs::dead_links(&top, path, text)));
    // The tests of these checks name a missing page on purpose.
    let sources = sources().iter().filter(|source| !source.path.starts_with("tests/tidy/"));
    none("sources", sources.flat_map(|source| docs::missing_pages(&top, source)));
}

#[test]
fn each_invariant_and_rule_names_tests_that_exist() {
    let page = std::fs::read_to_string(top().join(INVARIANTS_PAGE)).expect("the page of invariants");
    let entries: Vec<(&str, &str)> =
        page.split("\n### ").skip(1).filter_map(|entry| entry.split_once('\n')).collect();
    assert!(entries.len() >= INVARIANTS_AND_RULES, "only {} entries in {INVARIANTS_PAGE}", entries.len());
    let untested =
        entries.into_iter().filter(|&(name, text)| name != RULE_WITHOUT_TEST && !text.contains("\n* `"));
    none("each entry lists a test", untested.map(|(name, _)| name.to_owned()));
    none("tests named in the manual", docs::missing_tests(&page, sources()));
}

#[test]
fn shell_scripts_fail_on_unset_variables() {
    let top = top();
    let mut paths = Vec::new();
    for dir in [".ci", "bench", "tests/real-clients", "tests/garbage"] {
        if top.join(dir).is_dir() {
            walk(&top.join(dir), &mut paths);
        }
    }
    let scripts = paths.into_iter().filter_map(|path| {
        let text = std::fs::read_to_string(&path).ok()?;
        let shell = text.lines().next()?.contains("sh") && text.starts_with("#!");
        shell.then_some((path, text))
    });
    let loose = scripts.filter(|(_, text)| !text.lines().any(|l| l.starts_with("set -") && l.contains('u')));
    none(
        "a shell script starts with `set -u` or stricter",
        loose.map(|(path, _)| path.display().to_string()),
    );
}
