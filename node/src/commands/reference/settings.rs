//! Generates docs/reference/configuration.md from the table of settings.

use capstan_node_engine::config::{Mutability, ROWS, Row, Scope};
use capstan_testkit::reference::assert_current;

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
