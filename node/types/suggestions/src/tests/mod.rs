//! Tests of suggestion dictionaries through their commands.

mod fuzz;
mod model;
mod recorded;
mod replies;
mod resources;

use crate::SUGGESTIONS;
use crate::dictionary::Dictionary;
use crate::text::Text;
use capstan_type_testkit::{Sandbox, conformance};

fn sandbox() -> Sandbox {
    Sandbox::new(&SUGGESTIONS, 1)
}

/// Runs each line of `script`, which has a command, ` => ` and the expected reply.
#[track_caller]
fn check_script(sandbox: &mut Sandbox, script: &str) {
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (command, reply) = line.split_once(" => ").unwrap();
        assert_eq!(sandbox.run_line(command), reply, "{command}");
    }
}

fn text(text: &str) -> Text<'_> {
    Text::new(text.as_bytes()).unwrap()
}

fn dictionary_of(entries: impl IntoIterator<Item = (String, f32)>) -> Dictionary {
    let mut dictionary = Dictionary::default();
    for (string, weight) in entries {
        dictionary.put(text(&string), weight, b"");
    }
    dictionary
}

#[test]
fn dictionaries_keep_the_contract_of_a_data_type() {
    conformance::check(&SUGGESTIONS, 1);
}
