//! Generates docs/reference/configuration.md from the table of settings, and keeps generated pages current.

use crate::config::{Mutability, ROWS, Row, Scope};
use std::path::Path;

const UPDATE: &str = "CAPSTAN_UPDATE_DOCS";

/// Panics unless `page` under docs/reference contains exactly `text`. If the [`UPDATE`] environment variable
/// is set, writes the page first.
pub(super) fn assert_current(page: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(page);
    if std::env::var_os(UPDATE).is_some() {
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("created");
        std::fs::write(&path, text).expect("written");
    }
    let is_current = std::fs::read_to_string(&path).is_ok_and(|found| found == text);
    assert!(
        is_current,
        "docs/reference/{page} is out of date: run `{UPDATE}=1 cargo test --workspace --lib reference`"
    );
}

fn table(wanted: impl Fn(&Row) -> bool) -> String {
    let line = |row: &Row| {
        let alias = if row.alias.is_empty() { String::new() } else { format!(" (or `{}`)", row.alias) };
        let default = if row.default.is_empty() { "empty".to_owned() } else { format!("`{}`", row.default) };
        format!("| `{}`{alias} | {default} | {} | {}. |\n", row.name, row.values(), row.about)
    };
    let lines: String = ROWS.iter().filter(|row| wanted(row)).map(line).collect();
    format!("| Setting | Default | Values | Description |\n| --- | --- | --- | --- |\n{lines}")
}

#[test]
fn the_reference_of_settings_is_current() {
    let page = include_str!("reference.md.in")
        .replace("{startup}\n", &table(|row| row.when == Mutability::Start))
        .replace("{node}\n", &table(|row| row.when == Mutability::Running && row.scope == Scope::Node))
        .replace("{cluster}\n", &table(|row| row.when == Mutability::Running && row.scope == Scope::Cluster));
    assert_current("configuration.md", &page);
}
