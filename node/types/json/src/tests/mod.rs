//! The tests of the crate. They run with low limits and short runs, so that small documents take both forms.

mod formats;
mod fuzz;
mod limits;
mod model;
mod replies;

use crate::JSON;
use crate::packed::validate::count_values;
use crate::tree::Document;
use crate::value::Json;
use capstan_type_testkit::{OwnedValue, Sandbox};

/// Runs a command whose words are separated by single spaces, without `JSON.` before its name. Returns the
/// reply with a space for each line break.
fn run(sandbox: &mut Sandbox, line: &str) -> String {
    let line = format!("JSON.{line}");
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    String::from_utf8_lossy(&sandbox.run(&words)).replace("\r\n", " ").trim_end().to_owned()
}

/// Returns a sandbox with `document` at the key `k`, and a string at `t`.
fn sandbox_with(document: &str) -> Sandbox {
    let mut sandbox = Sandbox::new(&JSON, 1);
    sandbox.set_string(b"t");
    assert_eq!(sandbox.run(&[b"JSON.SET", b"k", b"$", document.as_bytes()]), b"+OK\r\n");
    sandbox
}

fn root_of(value: &OwnedValue) -> Json<'_> {
    value.borrowed().view::<Document>().flatten().unwrap()
}

/// Returns the text of the document at `k`, or nothing if the key is missing.
fn text_of(sandbox: &Sandbox) -> String {
    let text = sandbox.value(b"k").map(|value| crate::text::write::to_text(root_of(value)));
    String::from_utf8(text.unwrap_or_default()).unwrap()
}

/// Checks the structure of a tree, and that the packed form is valid.
fn assert_sound(root: Json<'_>) {
    if let Json::Expanded(container) = root {
        container.assert_sound();
    }
    let packed = root.to_packed();
    assert_eq!((count_values(&packed, crate::limits::DEPTH_MAX), packed.len()), (Some(1), root.size()));
}

#[test]
fn json_conforms_with_deep_trees() {
    capstan_type_testkit::conformance::check(&JSON, 1);
}
