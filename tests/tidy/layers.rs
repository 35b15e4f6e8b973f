//! Checks the imports between top-level modules: the node's modules follow a fixed order of layers, and those
//! of the command line form no cycle.

use super::lex::Source;
use super::{none, sources};
use std::collections::{BTreeMap, BTreeSet};

/// The top-level modules of the node's two upper crates, lowest first. Each imports only those before it.
const LAYERS: &str = "config log view scripting engine bookmarks persistence export replication migration key_moves backup standby \
                      services metrics clients pubsub gateway gathering distributed_search acl control core notifications compression eviction expiry commands dispatch forwarding connection server";

/// Maps each top-level module to the modules that it imports, each with one file that has such an import.
type Imports = BTreeMap<String, BTreeMap<String, String>>;

/// Returns the first segment of each path in `a::b` or `{a::b, c::{d, e}}`.
fn first_names(path: &str) -> Vec<&str> {
    let is_end = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let name = |at: usize| path[at..].trim_start().split(is_end).next().unwrap_or_default();
    let (mut names, mut depth) = (vec![name(0)], 0);
    for (at, letter) in path.char_indices() {
        depth += i32::from(letter == '{') - i32::from(letter == '}');
        match (depth, letter) {
            (..=0, _) => break,
            (1, '{' | ',') => names.push(name(at + 1)),
            _ => {}
        }
    }
    names
}

/// Collects the imports between the top-level modules below `roots`. Skips tests, which may import anything.
fn imports(sources: &[Source], roots: &[&str]) -> Imports {
    let (mut all, mut found) = (Imports::new(), Vec::new());
    for source in sources {
        let Some(file) = roots.iter().find_map(|root| source.path.strip_prefix(root)) else { continue };
        let module: Vec<&str> = file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        if ["lib", "main"].contains(&module[0]) || module.iter().any(|name| name.ends_with("tests")) {
            continue;
        }
        all.entry(module[0].to_owned()).or_default();
        let code = source.code.split("mod tests {").next().unwrap_or_default();
        for top in ["crate::".to_owned(), "super::".repeat(module.len())] {
            let names = code.match_indices(&top).flat_map(|(at, _)| first_names(&code[at + top.len()..]));
            found.extend(names.map(|name| (module[0], name, &source.path)));
        }
    }
    for (from, to, file) in found {
        if from != to && all.contains_key(to) {
            all.entry(from.to_owned()).or_default().insert(to.to_owned(), file.clone());
        }
    }
    all
}

/// Returns the imports that lie on a cycle, or lead to one.
fn cycles(mut imports: Imports) -> Vec<String> {
    while let Some(leaf) = imports.iter().find(|(_, to)| to.is_empty()).map(|(name, _)| name.clone()) {
        imports.remove(&leaf);
        imports.values_mut().for_each(|to| _ = to.remove(&leaf));
    }
    imports.values().flatten().map(|(to, file)| format!("{file} imports {to}")).collect()
}

#[test]
fn no_module_of_the_node_imports_a_higher_layer() {
    let imports = imports(sources(), &["node/src/", "node/engine/src/"]);
    let modules: BTreeSet<&str> = imports.keys().map(String::as_str).collect();
    assert_eq!(modules, LAYERS.split(' ').collect(), "give each module its place in LAYERS");
    let layer = |module: &str| LAYERS.split(' ').position(|name| name == module);
    let upward =
        imports.iter().flat_map(|(from, all)| all.iter().filter(move |(to, _)| layer(to) > layer(from)));
    none("see docs/internals/architecture.md", upward.map(|(to, file)| format!("{file} imports {to}")));
}

#[test]
fn the_modules_of_the_command_line_form_no_import_cycle() {
    none("import cycle", cycles(imports(sources(), &["cli/src/"])));
}

#[test]
fn a_cycle_is_found_through_groups_and_super_but_not_through_tests() {
    let cycles_with = |last: &str| {
        let files = [("a.rs", "use crate::{Item, b::{x, y}};"), ("b/mod.rs", ""), ("b/x.rs", last)];
        cycles(imports(&files.map(|(path, code)| Source::new(format!("src/{path}"), code.into())), &["src/"]))
    };
    assert_eq!(cycles_with("super::super::a::call();"), ["src/a.rs imports b", "src/b/x.rs imports a"]);
    assert!(cycles_with("use super::a; mod tests { use crate::a; }").is_empty());
}
