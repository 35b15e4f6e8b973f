//! Measures what a search box sends: fuzzy words, highlighted results, and requests for suggestions.

use super::{Plan, QUERY_CPU, agreed_total, command, reported};
use crate::commands::{Commands, Keys};
use crate::report::Row;
use crate::scenarios::applications::cpu_row;
use crate::scenarios::load::Load;
use crate::servers::Server;
use std::io;

const BOUND: Option<f64> = Some(0.7);
/// The kind, the text and the options of each search.
const QUERIES: [(&str, &str, &str); 5] = [
    ("fuzzy", "%volcamo%", ""),
    ("fuzzy", "%%vulkano%%", ""),
    ("highlighted", "volcano", "HIGHLIGHT"),
    ("highlighted", "small tree", "HIGHLIGHT"),
    ("highlighted", "music", "SUMMARIZE FIELDS 1 gloss LEN 5 HIGHLIGHT"),
];
/// The arguments of each FT.SUGGET after its key.
const PREFIXES: [&str; 3] = ["s", "volc", "vulc FUZZY"];

impl Plan<'_> {
    pub(super) fn search_box(&self, servers: &[&Server], writes: &[Vec<String>]) -> io::Result<Vec<Row>> {
        let mut commands = Vec::new();
        for (kind, query, options) in QUERIES {
            let name = format!("search box: {kind} query {query}");
            if name.contains(self.only) {
                let words = command("FT.SEARCH", query, options);
                // A fuzzy word of the peer also matches stems, so its total may be higher.
                if kind != "fuzzy" {
                    agreed_total(servers, &words)?;
                }
                commands.push((name, words));
            }
        }
        let searches = commands.len();
        for prefix in PREFIXES {
            let (name, words) =
                (format!("search box: FT.SUGGET {prefix}"), ["FT.SUGGET", "lemmas"].into_iter());
            commands
                .extend(name.contains(self.only).then(|| (name, words.chain(prefix.split(' ')).collect())));
        }
        if commands.len() > searches {
            self.add_suggestions(servers, writes)?;
        }
        let measured = commands.into_iter().map(|(name, words)| {
            let row = cpu_row(name.clone(), servers, &self.cpu_of_read(servers, &name, &words)?, BOUND);
            Ok(reported(row).captioned(QUERY_CPU, name))
        });
        measured.collect()
    }

    /// Adds the lemma of each document, with a number to tell its copies apart. Its links are its score.
    fn add_suggestions(&self, servers: &[&Server], writes: &[Vec<String>]) -> io::Result<()> {
        let additions = Vec::from_iter(writes.iter().filter_map(|write| {
            let value_of =
                |field| write.as_chunks().0.iter().find(|[name, _]| name == field).map(|[_, value]| value);
            let (text, score) =
                (format!("{} <number>", value_of("lemma")?), format!("{}.5", value_of("links")?));
            Some(vec!["FT.SUGADD".to_owned(), "lemmas".to_owned(), text, score])
        }));
        let load = Load { connections: 1, pipeline: 16, ops: additions.len() as u64 * self.copies };
        load.alternate(servers, "FT.SUGADD", || Commands::of_words(&additions, Keys::Sequence(0))).map(drop)
    }
}
