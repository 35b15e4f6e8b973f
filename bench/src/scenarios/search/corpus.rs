//! The documents, which are the synsets of WordNet, and the queries on them.

use std::io;

const DIRECTORY: &str = "/usr/share/wordnet";

pub(super) const CREATE: &str = "FT.CREATE idx PREFIX 1 key: SCHEMA words TEXT gloss TEXT part TAG SORTABLE \
                                 topic TAG SORTABLE lemma TAG offset NUMERIC SORTABLE links NUMERIC SORTABLE";

/// The kind, the text and the options of each query. GROUPBY uses FT.AGGREGATE, and the others FT.SEARCH.
pub(super) const QUERIES: [(&str, &str, &str); 20] = [
    ("tag", "@lemma:{break}", ""),
    ("tag", "@topic:{t13}", ""),
    ("tag", "@part:{noun}", ""),
    ("tag", "@topic:{t05|t20|t38} -@part:{verb}", ""),
    ("range", "@offset:[1000000 1005000]", ""),
    ("range", "@links:[10 +inf]", ""),
    ("range", "@offset:[0 5000000]", ""),
    ("range", "@links:[3 5] @part:{verb}", ""),
    ("text", "volcano", ""),
    ("text", "used", ""),
    ("text", "small tree", ""),
    ("text", "water|fire|earth", ""),
    ("text", "@gloss:\"united states\"", ""),
    ("text", "astro*", ""),
    ("sorted", "music", "SORTBY offset"),
    ("sorted", "@part:{verb}", "SORTBY links DESC"),
    ("sorted", "*", "SORTBY offset DESC"),
    ("GROUPBY", "water", "GROUPBY 1 @topic REDUCE COUNT 0"),
    ("GROUPBY", "@part:{verb}", "GROUPBY 1 @topic REDUCE AVG 1 @links"),
    ("GROUPBY", "*", "GROUPBY 2 @part @topic REDUCE COUNT 0"),
];

/// Returns an HSET of `<key>` for every `step`th of the 117,659 synsets.
pub(super) fn writes(step: usize) -> io::Result<Vec<Vec<String>>> {
    let mut writes = Vec::new();
    for part in ["noun", "verb", "adj", "adv"] {
        let path = format!("{DIRECTORY}/data.{part}");
        let text = std::fs::read_to_string(&path).map_err(|why| {
            io::Error::other(format!("cannot read {path}: {why}; apt install wordnet-base"))
        })?;
        writes.extend(text.lines().step_by(step).filter_map(|line| write(part, line)));
    }
    Ok(writes)
}

/// Parses `offset topic type count (word id)... links ... | gloss`. Returns `None` for a line of the licence.
fn write(part: &str, line: &str) -> Option<Vec<String>> {
    let (head, gloss) = line.split_once(" | ")?;
    let items = Vec::from_iter(head.split(' '));
    let [offset, topic, _, count, rest @ ..] = &items[..] else { return None };
    let (words, rest) = rest.split_at_checked(2 * usize::from_str_radix(count, 16).ok()?)?;
    let words = Vec::from_iter(words.iter().step_by(2).map(|word| word.replace('_', " ")));
    let fields = [
        ("words", words.join(", ")),
        ("gloss", gloss.trim_end().to_owned()),
        ("part", part.to_owned()),
        ("topic", format!("t{topic}")),
        ("lemma", words.first()?.clone()),
        ("offset", offset.parse::<u32>().ok()?.to_string()),
        ("links", rest.first()?.parse::<u32>().ok()?.to_string()),
    ];
    let fields = fields.into_iter().flat_map(|(name, value)| [name.to_owned(), value]);
    Some(["HSET".to_owned(), "<key>".to_owned()].into_iter().chain(fields).collect())
}
