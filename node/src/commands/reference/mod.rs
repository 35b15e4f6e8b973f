//! Generates docs/reference/commands.md from the command table.

mod coverage;
mod settings;

use super::Spec;
use crate::commands::table;
use capstan_testkit::reference::assert_current;
use std::collections::BTreeMap;

const HEAD: &str = "# Commands

<!-- Generated from node/src/commands: run `CAPSTAN_UPDATE_DOCS=1 cargo test --workspace --lib reference`. -->

These are all commands that a data node knows; any other gets `ERR unknown command`. `COMMAND DOCS NAME` shows a command's
arguments. \"Since\" is the Redis version that introduced it.
";

fn line(spec: &Spec) -> String {
    let name = spec.full_name().replace('|', " ").to_uppercase();
    let cell = |text: &str| text.replace('|', "\\|").replace('*', "\\*");
    format!("| `{name}` | {} | {} | {} |\n", cell(spec.summary), cell(spec.complexity), spec.since)
}

#[test]
fn the_reference_of_commands_is_current() {
    let mut groups: BTreeMap<&str, BTreeMap<String, String>> = BTreeMap::new();
    for spec in table().all().iter().map(|command| command.spec) {
        groups.entry(spec.group.text()).or_default().insert(spec.full_name().replace('|', " "), line(spec));
    }
    let mut page = HEAD.to_owned() + &coverage::summary();
    for (group, lines) in groups {
        page.push_str(&format!(
            "\n## {group}\n\n| Command | Description | Complexity | Since |\n| --- | --- | --- | --- |\n"
        ));
        page.extend(lines.into_values());
    }
    page.push_str(&coverage::sections());
    assert_current("commands.md", &page);
}
