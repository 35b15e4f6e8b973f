//! Finds the names of the search indexes in a file of Redis, so that a node can say which ones it leaves out.
//!
//! The layout of a definition changes between versions, so this relies only on its outline: the name, two numbers
//! and the first field; later the type of the keys, and then the default score. Redis ends its strings with NUL.

use super::FormatError;
use super::input::Input;
use capstan_node_datatype::rdb::module::{Part, next_part};

/// What comes next in the outline.
#[derive(Clone, Copy, PartialEq)]
enum Expected {
    Name,
    KeyType,
    Score,
}

/// Reads the parts of the auxiliary data `ft_index0`. Returns a phrase for each index, or one for all if their
/// names are not recognised.
pub(super) fn read(input: &mut Input<'_>) -> Result<Vec<String>, FormatError> {
    let (mut count, mut names, mut expected) = (None, Vec::new(), Expected::Name);
    let (mut last_text, mut integers_since) = (Vec::new(), 0);
    while let Some(part) = next_part(input)? {
        match part {
            Part::Integer(number) => (count, integers_since) = (count.or(Some(number)), integers_since + 1),
            Part::Float if expected == Expected::Score => {
                (expected, last_text) = (Expected::Name, Vec::new())
            }
            Part::Float => {}
            Part::Text(text) => {
                if let (Expected::Name, [name @ .., 0], 2) = (expected, &last_text[..], integers_since) {
                    names.push(format!("the search index '{}'", name.escape_ascii()));
                    expected = Expected::KeyType;
                } else if expected == Expected::KeyType && matches!(&*text, b"HASH\0" | b"JSON\0") {
                    expected = Expected::Score;
                }
                (last_text, integers_since) = (text.into_owned(), 0);
            }
        }
    }
    Ok(match count {
        Some(count) if count != names.len() as u64 => vec![format!("each of {count} search indexes")],
        _ => names,
    })
}

#[test]
fn stop_words_and_aliases_are_not_taken_for_names() {
    // What Redis Stack 7.4 writes after the name, for a NUMERIC field `m`, the stop word `foo` and the alias `a`.
    const DEFINITION: &[u8] =
        b"\x02\x3b\x02\x01\x05\x02m\0\x02\0\x02\x02\x02\0\x02\0\x05\x05HASH\0\x02\x01\x05\x03h:\0\
        \x02\0\x02\0\x02\0\x02\0\x04\0\0\0\0\0\0\xf0?\x02\0\x02\x01\x05\x03foo\x02\0\x02\x01\x05\x02a\0";
    let names = |count: u8| {
        let bytes =
            [&[2, count], &b"\x05\x02x\0"[..], DEFINITION, b"\x05\x02y\0", DEFINITION, b"\0"].concat();
        read(&mut Input::new(&bytes)).unwrap()
    };
    assert_eq!(names(2), ["the search index 'x'", "the search index 'y'"]);
    assert_eq!(names(3), ["each of 3 search indexes"]);
}
