//! Imports the search indexes in a snapshot of Dragonfly, whose FT.CREATE differs a little from that of Redis.

use super::Importer;
use capstan_node_live_indexes::Schema;
use capstan_node_store::rdb::file::SearchDefinition;
use capstan_proto::search_index::{self, Arguments, Catalog, IndexChange, IndexRow};
use std::sync::Arc;

impl Importer<'_> {
    /// Adds an index or a group of synonyms. One that Capstan cannot create is logged in full and skipped, because
    /// no key depends on it.
    pub(super) fn put_search_definition(&mut self, definition: SearchDefinition<'_>) {
        if let Err(why) = add(&mut self.result.dragonfly_indexes, definition) {
            let (SearchDefinition::Index(text) | SearchDefinition::Synonyms(text)) = definition;
            tracing::warn!(
                "the search definition '{}' is skipped ({why}): create it with FT.CREATE or FT.SYNUPDATE",
                text.escape_ascii()
            );
        }
    }
}

fn add(catalog: &mut Catalog, definition: SearchDefinition<'_>) -> Result<(), String> {
    let (SearchDefinition::Index(text) | SearchDefinition::Synonyms(text)) = definition;
    let words: Vec<&[u8]> = text.split(|byte| *byte == b' ').filter(|word| !word.is_empty()).collect();
    let [name, first, rest @ ..] = &words[..] else { return Err("it is incomplete".into()) };
    let name = search_index::parse_name(name).map_err(|why| why.to_string())?.to_owned();
    let change = match definition {
        // Shard files may repeat the indexes of the summary.
        SearchDefinition::Index(_) if catalog.get(&name).is_some() => return Ok(()),
        SearchDefinition::Index(_) => {
            let row = IndexRow { name, parts: vec![translate(&words[1..])], ..IndexRow::default() };
            Schema::parse(&row.name, &row.parts).map_err(|why| why.to_string())?;
            IndexChange::Create(Arc::new(row))
        }
        SearchDefinition::Synonyms(_) => {
            let words =
                rest.iter().map(|word| String::from_utf8_lossy(word).to_lowercase().into_bytes()).collect();
            IndexChange::AddSynonyms { index: name, group: first.to_vec(), words }
        }
    };
    catalog.apply(&change).map_err(|why| why.to_string())
}

/// Converts the arguments of Dragonfly's FT.CREATE to those of Redis. Dragonfly writes each field with `AS`.
fn translate(mut words: &[&[u8]]) -> Arguments {
    let mut out = Arguments::new();
    loop {
        let (kept, consumed): (Vec<&[u8]>, usize) = match words {
            [] => return out,
            [b"AS", _, b"NUMERIC", b"BLOCKSIZE", _, ..] => (words[..3].to_vec(), 5),
            [b"AS", _, b"VECTOR", _, count, rest @ ..] => {
                let count = str::from_utf8(count).ok().and_then(|count| count.parse().ok());
                let mut options = rest[..rest.len().min(count.unwrap_or(0))].to_vec();
                let consumed = 5 + options.len();
                if !options.iter().any(|word| *word == b"TYPE") {
                    options.extend([&b"TYPE"[..], b"FLOAT32"]);
                }
                out.extend(words[..4].iter().map(|word| word.to_vec()));
                out.push(options.len().to_string().into_bytes());
                (options, consumed)
            }
            [_, b"AS", ..] => (words[..1].to_vec(), 1),
            [b"AS", _, ..] => (words[..2].to_vec(), 2),
            [b"WITH_SUFFIXTRIE", ..] => (vec![b"WITHSUFFIXTRIE"], 1),
            [word, ..] => (vec![word], 1),
        };
        out.extend(kept.into_iter().map(Vec::from));
        words = &words[consumed..];
    }
}
