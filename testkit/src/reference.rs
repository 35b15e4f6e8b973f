//! Keeps the generated pages in docs/reference equal to what the code would generate.

use std::path::Path;

const UPDATE: &str = "CAPSTAN_UPDATE_DOCS";

/// Panics unless `page` in docs/reference contains exactly `text`. If the variable `CAPSTAN_UPDATE_DOCS` is
/// set, writes the page first.
pub fn assert_current(page: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(page);
    if std::env::var_os(UPDATE).is_some() {
        std::fs::write(&path, text).expect("the page is written");
    }
    let is_current = std::fs::read_to_string(&path).is_ok_and(|found| found == text);
    assert!(is_current, "docs/reference/{page} is out of date: run this test again with {UPDATE}=1");
}
