//! Searches whose results follow from the model, and a client that repeats them during an operation.

use crate::documents::{self, Format, HASH_DIMENSIONS, JSON_DIMENSIONS};
use crate::model::{Command, Model, command};
use crate::site::send;
use capstan_tests::ports::local;
use capstan_tests::wire::{Value, Wire};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The pause between two searches in the background, which leaves the cores to the servers.
const PAUSE: Duration = Duration::from_millis(20);

/// A search that must return `count` different keys, all of them among `candidates`.
pub(crate) struct Search {
    command: Command,
    candidates: BTreeSet<String>,
    count: usize,
}

impl Search {
    fn exact(format: Format, query: &str, keys: BTreeSet<String>) -> Self {
        let words = ["FT.SEARCH", format.index(), query, "NOCONTENT", "LIMIT", "0", "10000", "DIALECT", "2"];
        Self { command: command(&words), count: keys.len(), candidates: keys }
    }

    fn nearest(format: Format, vector: &str, count: usize, candidates: BTreeSet<String>) -> Self {
        let mut search = Self::exact(format, &format!("*=>[KNN {count} @vector $v]"), candidates);
        search.command.extend(command(&["PARAMS", "2", "v", vector]));
        search.count = search.count.min(count);
        search
    }

    fn assert_reply(&self, port: u16, reply: &Value) {
        let what = format!("{:?} at {port}", &self.command[..3]);
        let Some([total, keys @ ..]) = reply.items() else { panic!("{what} fails: {reply:?}") };
        let keys = BTreeSet::from_iter(keys.iter().filter_map(Value::text));
        assert_eq!(keys.difference(&self.candidates).next(), None, "{what} finds a wrong key");
        assert_eq!((total.integer(), keys.len()), (Some(self.count as i64), self.count), "{what}");
    }
}

/// Returns a text, a tag and a vector search of each index.
pub(crate) fn of_model(model: &Model) -> Vec<Search> {
    let mut searches = Vec::new();
    for format in Format::ALL {
        let indexed = model.iter().filter(|(key, _)| key.database == 0);
        let all =
            Vec::from_iter(indexed.filter_map(|(key, entry)| Some((&key.name, entry.document(format)?))));
        let keys = |matches: &dyn Fn(u32) -> bool| -> BTreeSet<String> {
            all.iter().filter(|(_, version)| matches(*version)).map(|(name, _)| (*name).clone()).collect()
        };
        let version = all.get(all.len() / 4).map_or(0, |(_, version)| *version);
        let (word, tag) = (documents::word(version), documents::tag(version));
        searches.extend([
            Search::exact(format, &format!("@text:{word}"), keys(&|it| documents::word(it) == word)),
            Search::exact(format, &format!("@tag:{{{tag}}}"), keys(&|it| documents::tag(it) == tag)),
            match format {
                Format::Hash => Search::nearest(
                    format,
                    &documents::vector(version, HASH_DIMENSIONS),
                    1,
                    keys(&|it| it == version),
                ),
                // A graph is approximate, so any existing documents are right.
                Format::Json => {
                    Search::nearest(format, &documents::vector(version, JSON_DIMENSIONS), 10, keys(&|_| true))
                }
            },
        ]);
    }
    searches
}

pub(crate) fn assert_results(port: u16, searches: &[Search]) {
    for search in searches {
        search.assert_reply(port, &send(port, 0, std::slice::from_ref(&search.command))[0]);
    }
}

/// Repeats `searches` until `stop` is set. Like a cluster client, it asks any of `ports` for a primary, and tries
/// again if a connection breaks. Every reply must be right.
pub(crate) fn repeat(ports: &[u16], searches: &[Search], stop: &AtomicBool) {
    let call = |port: u16, words: &[String]| Wire::connect(local(port)).and_then(|mut wire| wire.call(words));
    let first_primary = |port: &u16| -> Option<u16> {
        let ranges = call(*port, &command(&["CLUSTER", "SLOTS"])).ok()?;
        u16::try_from(ranges.items()?.first()?.items()?.get(2)?.items()?.get(1)?.integer()?).ok()
    };
    let mut replies = 0;
    for search in searches.iter().cycle() {
        if let Some(port) = ports.iter().find_map(first_primary)
            && let Ok(reply) = call(port, &search.command)
        {
            search.assert_reply(port, &reply);
            replies += 1;
        }
        if stop.load(Ordering::Relaxed) {
            break;
        }
        std::thread::park_timeout(PAUSE);
    }
    assert!(replies > 0, "no search was answered");
}

/// Returns a number of FT.INFO, which covers all primaries.
pub(crate) fn index_figure(port: u16, index: &str, field: &str) -> f64 {
    let info = send(port, 0, &[command(&["FT.INFO", index])]).remove(0);
    let mut pairs = info.items().unwrap_or_default().as_chunks::<2>().0.iter();
    let value = &pairs.find(|pair| pair[0].text().as_deref() == Some(field)).expect("a field of FT.INFO")[1];
    value.integer().map(|it| it as f64).or_else(|| value.text()?.parse().ok()).expect("a number")
}
