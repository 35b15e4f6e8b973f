//! Checks that product code names the feature that it needs, and not the ordinal of a feature level.

use crate::lex::Source;
use crate::{none, sources};
use std::path::{Path, PathBuf};

/// The file with the table of features.
const TABLE: &str = "proto/base/src/level.rs";
/// The attributes of items that only tests compile.
const TEST_ATTRIBUTES: [&str; 3] = ["#[cfg(test)]", "#[cfg(all(test,", "#[test]"];

/// Returns the paths of the ordinals that `table` defines, from the second level on.
fn ordinals(table: &str) -> Vec<String> {
    let constants = table.lines().filter_map(|line| line.trim().strip_prefix("pub const "));
    let numbered = constants.filter_map(|constant| constant.split_once(": Self = Self("));
    numbered.filter(|(name, _)| *name != "FIRST").map(|(name, _)| format!("Level::{name}")).collect()
}

/// Returns the item at the start of `code`, up to its semicolon or its closing brace.
fn first_item(code: &str) -> &str {
    let mut depth = 0;
    let end = code.find(|letter| {
        depth += i32::from("{([".contains(letter)) - i32::from("})]".contains(letter));
        depth <= 0 && ";}".contains(letter)
    });
    end.map_or(code, |end| &code[..=end])
}

/// Returns the offset and the code of each item that only tests compile.
fn test_items(source: &Source) -> impl Iterator<Item = (usize, &str)> {
    let attributes = TEST_ATTRIBUTES.into_iter().flat_map(|attribute| source.code.match_indices(attribute));
    attributes.map(|(at, _)| (at, first_item(&source.code[at..])))
}

/// Returns the paths, without extension, of the modules that `source` declares only for tests.
fn test_modules(source: &Source) -> impl Iterator<Item = PathBuf> {
    let names = test_items(source).filter_map(|(_, item)| item.rsplit_once("mod ")?.1.strip_suffix(';'));
    names.map(|name| Path::new(&source.path).with_file_name(name))
}

/// Returns `path:line: ordinal` for each use of one of `ordinals` outside tests.
fn uses(sources: &[Source], ordinals: &[String]) -> Vec<String> {
    let test_modules: Vec<PathBuf> = sources.iter().flat_map(test_modules).collect();
    let is_product = |source: &&Source| {
        let module = Path::new(&source.path).with_extension("");
        !module.iter().any(|part| part == "tests") && !test_modules.iter().any(|it| module.starts_with(it))
    };
    let mut found = Vec::new();
    for source in sources.iter().filter(is_product).filter(|source| source.path != TABLE) {
        for (at, ordinal) in ordinals.iter().flat_map(|ordinal| source.code.match_indices(ordinal.as_str())) {
            if !test_items(source).any(|(start, item)| (start..start + item.len()).contains(&at)) {
                found.push(format!("{}:{}: {ordinal}", source.path, source.code[..=at].lines().count()));
            }
        }
    }
    found
}

#[test]
fn product_code_checks_features_by_name() {
    let table = sources().iter().find(|source| source.path == TABLE).expect("the table of features");
    let ordinals = ordinals(&table.code);
    assert!(ordinals.len() >= 10, "the ordinals were not read");
    none(&format!("use the name of the feature from {TABLE}, or add one"), uses(sources(), &ordinals));
}

#[test]
fn ordinal_is_found_in_product_code_but_not_in_tests() {
    let check = "fn f() { Level::SIXTH; }";
    let files = [
        ("src/mod.rs", format!("#[cfg(test)]\nmod fixtures;\n{check}\n#[cfg(test)]\nmod a {{ {check} }}")),
        ("src/fixtures.rs", check.to_owned()),
        ("src/tests/mod.rs", check.to_owned()),
        ("src/b.rs", format!("// Level::SIXTH\n#[test]\n{check}")),
    ];
    let sources = files.map(|(path, text)| Source::new(path.to_owned(), text));
    assert_eq!(uses(&sources, &["Level::SIXTH".to_owned()]), ["src/mod.rs:3: Level::SIXTH"]);
}
