//! The direction of imports within `node/src/commands`: the framework, then the families, then their list.

use super::lex::Source;
use super::{lines_with, none, sources};

const COMMANDS: &str = "node/src/commands/";

/// Returns the sources below a directory of `commands`, without their tests, which may import anything.
fn sources_below(directory: &str) -> Vec<Source> {
    let prefix = format!("{COMMANDS}{directory}/");
    let found: Vec<Source> = sources()
        .iter()
        .filter(|source| source.path.starts_with(&prefix) && !source.path.ends_with("tests.rs"))
        .map(|source| {
            let product = source.text.split("mod tests {").next().unwrap_or_default();
            Source::new(source.path.clone(), product.to_owned())
        })
        .collect();
    assert!(!found.is_empty(), "no sources below {prefix}");
    found
}

/// Returns the lines of a framework file with a path that leads to another part of `commands`.
fn paths_out_of_the_framework(source: &Source) -> Vec<String> {
    let module = source.path.trim_start_matches(COMMANDS).trim_end_matches("/mod.rs");
    let up_to_commands = "super::".repeat(module.split('/').count());
    let leaves = |line: &str| {
        let rest = line.replace("commands::framework::", "");
        rest.contains("commands::") || rest.contains("crate::commands") || rest.contains(&up_to_commands)
    };
    let lines = source.code.lines().enumerate().filter(|(_, line)| leaves(line));
    lines.map(|(index, line)| format!("{}:{}: {}", source.path, index + 1, line.trim())).collect()
}

#[test]
fn the_command_framework_imports_no_family() {
    let paths = sources_below("framework").into_iter().flat_map(|it| paths_out_of_the_framework(&it));
    none("the framework may import only itself and lower layers", paths);
}

#[test]
fn an_import_of_a_family_is_found_through_crate_and_super() {
    let count = |file: &str, code: &str| {
        paths_out_of_the_framework(&Source::new(format!("{COMMANDS}framework/{file}"), code.into())).len()
    };
    assert_eq!(count("table.rs", "use crate::commands::types::list;"), 1);
    assert_eq!(count("table.rs", "use crate::commands::{framework::Spec, server};"), 1);
    assert_eq!(count("table.rs", "super::super::server::acl::ROWS"), 1);
    assert_eq!(count("mod.rs", "use super::keys;"), 1);
    assert_eq!(count("invoke/call.rs", "use super::super::Spec; use crate::commands::framework::Ctx;"), 0);
}

#[test]
fn data_type_commands_take_only_the_narrow_context() {
    let words = ["Handler::Node", "NodeCore", " Ctx", "&Ctx", "{Ctx", "::Ctx"];
    let uses = sources_below("types").into_iter().flat_map(|source| lines_with(&source, &words));
    none("take a DataCtx, and add a method to it for what the command needs from the node", uses);
}
