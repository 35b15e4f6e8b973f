//! Converts FT.INFO of Valkey's search module to the layout of Redis. Does no I/O.
//!
//! Valkey gives flags a value of 0 or 1, nests the options of a vector, and mixes statistics into a field.
//! Unknown options stay in the result, so that `definition.rs` refuses them.

use super::definition::{value_of, word};
use crate::resp::Reply;
use std::collections::BTreeSet;

/// The punctuation of an index that does not choose its own. Some versions add `?`.
const DEFAULT_PUNCTUATION: &[u8] = b",.<>{}[]\"':;!@#$%^&*()-+=~/\\|";
const DEFAULT_MIN_STEM_SIZE: &[u8] = b"4";

fn text(text: &'static str) -> Reply {
    Reply::Text(text.into())
}

fn attributes(info: &Reply) -> &[Reply] {
    value_of(info, "attributes").map_or(&[], Reply::items)
}

pub(super) fn is_its_layout(info: &Reply) -> bool {
    value_of(info, "backfill_in_progress").is_some()
        || attributes(info).iter().any(|attribute| value_of(attribute, "user_indexed_memory").is_some())
}

pub(super) fn to_redis_layout(info: &Reply) -> Reply {
    let mut keys = value_of(info, "index_definition").map_or(&[][..], Reply::items).to_vec();
    if let Some(language) = value_of(info, "language") {
        keys.extend([text("default_language"), language.clone()]);
    }
    let fields = attributes(info).iter().map(|attribute| Reply::Array(flatten(attribute))).collect();
    let mut pairs =
        vec![text("index_definition"), Reply::Array(keys), text("attributes"), Reply::Array(fields)];
    for (ours, theirs) in [("index_name", "index_name"), ("stopwords_list", "stop_words")] {
        pairs.extend(value_of(info, theirs).into_iter().flat_map(|value| [text(ours), value.clone()]));
    }
    Reply::Array(pairs)
}

/// Converts the pairs of a field, or of an array within it.
fn flatten(pairs: &Reply) -> Vec<Reply> {
    let mut items = Vec::new();
    for [name, value] in pairs.items().as_chunks::<2>().0 {
        let flag = |flag: Reply| (word(value) == b"1").then_some(flag);
        match &*name.text() {
            "user_indexed_memory" | "size" | "capacity" | "block_size" => {}
            "index" | "algorithm" => items.extend(flatten(value)),
            "CASESENSITIVE" | "SORTABLE" | "UNF" => items.extend(flag(name.clone())),
            "NO_STEM" => items.extend(flag(text("NOSTEM"))),
            "WITH_SUFFIX_TRIE" => items.extend(flag(text("WITHSUFFIXTRIE"))),
            "name" => items.extend([text("algorithm"), value.clone()]),
            "dimensions" => items.extend([text("dim"), value.clone()]),
            "m" => items.extend([text("M"), value.clone()]),
            _ => items.extend([name.clone(), value.clone()]),
        }
    }
    items
}

/// Returns the options of the index that only Valkey has, unless they have their default values.
pub(super) fn foreign_options(info: &Reply) -> Vec<&'static str> {
    let marks = |text: &[u8]| BTreeSet::from_iter(text.iter().copied().filter(|mark| *mark != b'?'));
    let has_punctuation =
        value_of(info, "punctuation").is_some_and(|it| marks(it.bytes()) != marks(DEFAULT_PUNCTUATION));
    let has_stem_size = value_of(info, "min_stem_size").is_some_and(|it| word(it) != DEFAULT_MIN_STEM_SIZE);
    let options = [("PUNCTUATION", has_punctuation), ("MINSTEMSIZE", has_stem_size)];
    options.into_iter().filter_map(|(option, is_set)| is_set.then_some(option)).collect()
}
