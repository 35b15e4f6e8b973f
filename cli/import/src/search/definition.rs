//! Rebuilds the arguments of FT.CREATE from a reply of FT.INFO. Does no I/O.

use super::valkey;
use crate::id::Id;
use crate::resp::{self, Reply};
use crate::{Error, Result};
use std::collections::BTreeMap;

type Words = Vec<Vec<u8>>;

/// The options of one field, by the names that FT.INFO has for them. An empty PHONETIC means that it is off.
pub(crate) type FieldOptions = BTreeMap<String, String>;

pub(crate) const DEFAULT_EF_RUNTIME: &str = "10";
pub(crate) const DEFAULT_EPSILON: &str = "0.01";
/// Redis treats all its matchers alike, and does not remember which one was named.
pub(crate) const PHONETIC_MATCHER: &str = "dm:en";
pub(crate) const SKIP_INITIAL_SCAN: &str = "SKIPINITIALSCAN";

/// The flags of a field, in the order that FT.CREATE needs. FT.INFO has another order.
const FLAGS: [&str; 8] =
    ["CASESENSITIVE", "NOSTEM", "WITHSUFFIXTRIE", "INDEXEMPTY", "INDEXMISSING", "SORTABLE", "UNF", "NOINDEX"];
/// The options of a field that have a value.
const VALUED: [&str; 15] = [
    "identifier",
    "attribute",
    "type",
    "SEPARATOR",
    "WEIGHT",
    "PHONETIC",
    "coord_system",
    "algorithm",
    "data_type",
    "dim",
    "distance_metric",
    "M",
    "ef_construction",
    "ef_runtime",
    "epsilon",
];
/// The options in `index_definition` that follow PREFIX, each with its keyword in FT.CREATE.
const KEY_OPTIONS: [(&str, &str); 5] = [
    ("filter", "FILTER"),
    ("default_language", "LANGUAGE"),
    ("language_field", "LANGUAGE_FIELD"),
    ("score_field", "SCORE_FIELD"),
    ("payload_field", "PAYLOAD_FIELD"),
];
/// The other options in `index_definition`. INDEXALL only speeds up queries.
const OTHER_KEY_OPTIONS: [&str; 4] = ["key_type", "default_score", "prefixes", "indexes_all"];
/// Redis reports these if FT.CREATE has listed them, and Capstan does not.
const DEFAULT_STOP_WORDS: &str = "a an and are as at be but by for if in into is it no not of on or such that \
                                  the their then there these they this to was will with";

/// What is known about the options that FT.INFO does not report.
#[derive(Clone, Copy)]
pub(crate) enum Supplement<'a> {
    Nothing,
    /// No field is phonetic.
    NoPhonetic,
    /// They have their default values.
    Defaults,
    /// The options of fields, by their escaped names.
    Fields(&'a BTreeMap<String, FieldOptions>),
}

/// The definition of an index, in a form that is the same for every server. It lacks the options that choose
/// Redis' encoding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Definition {
    name: Vec<u8>,
    options: Words,
    fields: Vec<Field>,
    /// Whether the index has SKIPINITIALSCAN, with which Capstan refuses `FT.DROPINDEX DD`. `None` if it is unknown.
    pub(crate) skips_initial_scan: Option<bool>,
    /// The options of Valkey that FT.CREATE of Redis and Capstan cannot express.
    pub(crate) foreign_options: Vec<&'static str>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Field {
    name: Vec<u8>,
    /// The words up to the options of the type, including a vector's algorithm.
    head: Words,
    /// The options of the type. FT.CREATE counts those of a vector.
    options: Words,
    is_vector: bool,
    tunings: Vec<Tuning>,
    flags: Words,
}

/// An option of a field that some servers do not report.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Tuning {
    keyword: &'static str,
    default: &'static str,
    /// `None` if it is unknown.
    value: Option<Vec<u8>>,
}

/// Returns the value of `name` in an array of names and values.
pub(crate) fn value_of<'a>(pairs: &'a Reply, name: &str) -> Option<&'a Reply> {
    let pairs = pairs.items().as_chunks::<2>().0;
    pairs.iter().find(|[key, _]| key.bytes() == name.as_bytes()).map(|[_, value]| value)
}

fn unreported(name: &str) -> Error {
    Error::Refused(format!("FT.INFO does not report `{name}`"))
}

fn required<'a>(pairs: &'a Reply, name: &str) -> Result<&'a Reply> {
    value_of(pairs, name).ok_or_else(|| unreported(name))
}

fn unknown(option: &str) -> Error {
    Error::Refused(format!("this release does not know the option `{}` of FT.INFO", option.escape_debug()))
}

/// Returns a string or an integer as a word.
pub(super) fn word(value: &Reply) -> Vec<u8> {
    if let Reply::Integer(integer) = value { integer.to_string().into() } else { value.bytes().into() }
}

/// Returns the shortest form of a number, because servers print different numbers of digits.
fn number(word: Vec<u8>) -> Vec<u8> {
    resp::number::<f64>(&word).map_or(word, |it| it.to_string().into())
}

/// Returns `keyword`, the number of `words`, and the words.
fn counted(keyword: &[u8], words: Words) -> Words {
    [vec![keyword.into(), words.len().to_string().into()], words].concat()
}

fn shown(words: &Words) -> String {
    words.join(&b' ').escape_ascii().to_string()
}

impl Definition {
    /// Fails at an unknown option, because an index without it might give other results.
    pub(crate) fn from_info(info: &Reply, supplement: Supplement<'_>) -> Result<Self> {
        if !valkey::is_its_layout(info) {
            return Self::from_redis_layout(info, supplement);
        }
        let definition = Self::from_redis_layout(&valkey::to_redis_layout(info), Supplement::Defaults)?;
        Ok(Self { foreign_options: valkey::foreign_options(info), ..definition })
    }

    fn from_redis_layout(info: &Reply, supplement: Supplement<'_>) -> Result<Self> {
        let keys = required(info, "index_definition")?;
        let mut options = key_options(keys)?;
        if let Some(list) = value_of(info, "stopwords_list") {
            let mut words = Words::from_iter(list.items().iter().map(|it| it.text().to_lowercase().into()));
            words.sort();
            words.dedup();
            if words.join(&b' ') != DEFAULT_STOP_WORDS.as_bytes() {
                options.extend(counted(b"STOPWORDS", words));
            }
        }
        let is_json = required(keys, "key_type")?.bytes() == b"JSON";
        let field = |attribute| Attribute::parse(attribute, supplement)?.to_field(is_json);
        let flags = value_of(info, "index_options").map_or(&[][..], Reply::items);
        let skips_initial_scan = match supplement {
            _ if flags.iter().any(|flag| flag.bytes() == SKIP_INITIAL_SCAN.as_bytes()) => Some(true),
            Supplement::Defaults | Supplement::NoPhonetic => Some(false),
            Supplement::Nothing | Supplement::Fields(_) => None,
        };
        Ok(Self {
            skips_initial_scan,
            name: required(info, "index_name")?.bytes().into(),
            options,
            fields: required(info, "attributes")?.items().iter().map(field).collect::<Result<_>>()?,
            foreign_options: Vec::new(),
        })
    }

    /// Identifies the index in a state directory. An option that is unknown or has its default does not count, so
    /// the indexes that earlier releases have created keep their ids.
    pub(crate) fn id(&self) -> Id {
        Id::of_index(&resp::encode(&self.create_command()))
    }

    pub(crate) fn has_filter(&self) -> bool {
        self.options.iter().any(|word| word == b"FILTER")
    }

    /// Returns the id that the index has at a server which reports none of its tunings.
    pub(crate) fn untuned_id(&self) -> Id {
        let mut plain = Self { skips_initial_scan: None, ..self.clone() };
        plain.fields.iter_mut().for_each(|field| field.tunings.clear());
        plain.id()
    }

    pub(crate) fn create_command(&self) -> Words {
        let start = ["FT.CREATE".into(), self.name.clone()].into_iter().chain(self.option_words());
        start.chain(["SCHEMA".into()]).chain(self.fields.iter().flat_map(Field::words)).collect()
    }

    fn option_words(&self) -> Words {
        let flag = (self.skips_initial_scan == Some(true)).then(|| SKIP_INITIAL_SCAN.into());
        self.options.iter().cloned().chain(flag).collect()
    }

    /// Returns whether the options of the two indexes are equal in all that is known of both.
    fn options_match(&self, other: &Self) -> bool {
        let flags = self.skips_initial_scan.zip(other.skips_initial_scan);
        self.options == other.options && flags.is_none_or(|(ours, theirs)| ours == theirs)
    }

    /// Returns the FT.ALTER that turns `old` into this definition, if it only lacks the last fields.
    pub(crate) fn alter_command(&self, old: &Self) -> Option<Words> {
        let (kept, added) = self.fields.split_at_checked(old.fields.len())?;
        let is_start = self.options_match(old) && kept.iter().zip(&old.fields).all(|(a, b)| a.matches(b));
        let start = ["FT.ALTER".into(), self.name.clone(), "SCHEMA".into(), "ADD".into()];
        is_start.then(|| start.into_iter().chain(added.iter().flat_map(Field::words)).collect())
    }

    /// Returns the first part in which the two definitions are known to differ, as it is in each of them.
    pub(crate) fn difference(&self, other: &Self) -> Option<[String; 2]> {
        if !self.options_match(other) {
            return Some([shown(&self.option_words()), shown(&other.option_words())]);
        }
        let count = self.fields.len().max(other.fields.len());
        let mut pairs = (0..count).map(|at| [self.fields.get(at), other.fields.get(at)]);
        let differing = pairs.find(|pair| !matches!(pair, [Some(a), Some(b)] if a.matches(b)))?;
        Some(differing.map(|field| field.map_or_else(|| "no more fields".into(), |it| shown(&it.words()))))
    }

    /// Returns a phrase for each option whose value is unknown.
    pub(crate) fn unknown_options(&self) -> Vec<String> {
        let tunings = self.fields.iter().flat_map(|field| field.tunings.iter().map(move |it| (field, it)));
        let unknown = tunings.filter(|(_, tuning)| tuning.value.is_none());
        unknown
            .map(|(field, tuning)| format!("{} of {}", tuning.keyword, field.name.escape_ascii()))
            .collect()
    }

    /// Turns PHONETIC off, and returns the escaped names of the fields that had it.
    pub(crate) fn remove_phonetic(&mut self) -> Vec<String> {
        let mut names = Vec::new();
        for Field { name, tunings, .. } in &mut self.fields {
            let phonetic = tunings.iter_mut().find(|tuning| tuning.keyword == "PHONETIC");
            if let Some(matcher) = phonetic.and_then(|it| it.value.as_mut()).filter(|it| !it.is_empty()) {
                matcher.clear();
                names.push(name.escape_ascii().to_string());
            }
        }
        names
    }
}

/// Converts `index_definition`.
fn key_options(keys: &Reply) -> Result<Words> {
    let is_known =
        |name: &str| OTHER_KEY_OPTIONS.contains(&name) || KEY_OPTIONS.iter().any(|it| it.0 == name);
    if let Some(name) = keys.items().iter().step_by(2).map(Reply::text).find(|name| !is_known(name)) {
        return Err(unknown(&name));
    }
    // Redis omits a score of 0.
    let score = number(value_of(keys, "default_score").map_or_else(|| "0".into(), word));
    let mut options = vec!["ON".into(), word(required(keys, "key_type")?), "SCORE".into(), score];
    // Valkey reports no prefix where the others report an empty one.
    options.extend(match required(keys, "prefixes")?.items() {
        [] => counted(b"PREFIX", vec![Vec::new()]),
        prefixes => counted(b"PREFIX", prefixes.iter().map(word).collect()),
    });
    for (name, keyword) in KEY_OPTIONS {
        match (keyword, value_of(keys, name).map_or(&[][..], Reply::bytes)) {
            (_, b"") | ("LANGUAGE", b"english") => {}
            (_, value) => options.extend([keyword.into(), value.into()]),
        }
    }
    Ok(options)
}

impl Field {
    fn words(&self) -> Words {
        let mut options = self.options.clone();
        for Tuning { keyword, default, value } in &self.tunings {
            if let Some(value) = value.as_ref().filter(|value| *value != default.as_bytes()) {
                options.extend([(*keyword).into(), value.clone()]);
            }
        }
        let count = self.is_vector.then(|| options.len().to_string().into());
        [self.head.clone(), Words::from_iter(count), options, self.flags.clone()].concat()
    }

    /// Returns whether the fields are equal in all that is known of both.
    fn matches(&self, other: &Self) -> bool {
        let agree = |(a, b): (&Tuning, &Tuning)| a.value.is_none() || b.value.is_none() || a.value == b.value;
        (&self.head, &self.options, &self.flags) == (&other.head, &other.options, &other.flags)
            && self.tunings.iter().zip(&other.tunings).all(agree)
    }
}

/// One element of `attributes`, which has pairs and flags.
struct Attribute<'a> {
    values: BTreeMap<&'static str, Vec<u8>>,
    flags: Vec<&'static str>,
    supplement: Supplement<'a>,
}

impl<'a> Attribute<'a> {
    fn parse(reply: &Reply, supplement: Supplement<'a>) -> Result<Self> {
        let (mut values, mut flags, mut items) = (BTreeMap::new(), Vec::new(), reply.items().iter());
        while let Some(name) = items.next().map(Reply::text) {
            if let Some(flag) = FLAGS.into_iter().find(|flag| *flag == name) {
                flags.push(flag);
                continue;
            }
            let pair = VALUED.into_iter().find(|known| *known == name).zip(items.next().map(word));
            values.extend([pair.ok_or_else(|| unknown(&name))?]);
        }
        Ok(Self { values, flags, supplement })
    }

    fn value(&self, name: &str) -> Option<Vec<u8>> {
        self.values.get(name).cloned().or_else(|| {
            let Supplement::Fields(fields) = self.supplement else { return None };
            let field = self.values.get("attribute")?.escape_ascii().to_string();
            Some(fields.get(&field)?.get(name)?.clone().into())
        })
    }

    fn required(&self, name: &str) -> Result<Vec<u8>> {
        self.value(name).ok_or_else(|| unreported(name))
    }

    fn tuning(&self, name: &str, keyword: &'static str, default: &'static str) -> Tuning {
        let is_default = match self.supplement {
            Supplement::Defaults => true,
            Supplement::NoPhonetic => keyword == "PHONETIC",
            Supplement::Nothing | Supplement::Fields(_) => false,
        };
        Tuning {
            keyword,
            default,
            value: self.value(name).map(number).or(is_default.then(|| default.into())),
        }
    }

    fn to_field(&self, is_json: bool) -> Result<Field> {
        let (name, kind) = (self.required("attribute")?, self.required("type")?);
        let mut head = vec![self.required("identifier")?, "AS".into(), name.clone(), kind.clone()];
        let (mut options, mut tunings) = (Words::new(), Vec::new());
        if let Some(separator) = self.value("SEPARATOR").filter(|it| !it.is_empty()) {
            options.extend(["SEPARATOR".into(), separator]);
        }
        options.extend(self.value("coord_system"));
        if kind == b"TEXT" {
            options.extend(["WEIGHT".into(), self.value("WEIGHT").map_or_else(|| "1".into(), number)]);
            tunings.push(self.tuning("PHONETIC", "PHONETIC", ""));
        } else if kind == b"VECTOR" {
            let algorithm = self.required("algorithm")?;
            options.extend(["TYPE".into(), self.required("data_type")?, "DIM".into(), self.required("dim")?]);
            options.extend(["DISTANCE_METRIC".into(), self.required("distance_metric")?]);
            if algorithm == b"HNSW" {
                options.extend(["M".into(), self.required("M")?]);
                options.extend(["EF_CONSTRUCTION".into(), self.required("ef_construction")?]);
                tunings.push(self.tuning("ef_runtime", "EF_RUNTIME", DEFAULT_EF_RUNTIME));
                tunings.push(self.tuning("epsilon", "EPSILON", DEFAULT_EPSILON));
            }
            head.push(algorithm);
        }
        let implies_unf = is_json || kind == b"NUMERIC" || self.flags.contains(&"CASESENSITIVE");
        let is_needed = |flag: &&str| self.flags.contains(flag) && !(implies_unf && *flag == "UNF");
        let flags = FLAGS.into_iter().filter(is_needed).map(Vec::from).collect();
        Ok(Field { name, head, options, is_vector: kind == b"VECTOR", tunings, flags })
    }
}
