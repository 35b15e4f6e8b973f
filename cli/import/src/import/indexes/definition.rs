//! Rebuilds the arguments of FT.CREATE from a reply of FT.INFO. Does no I/O.

use crate::id::Id;
use crate::resp::{self, Reply};
use crate::{Error, Result};

type Words = Vec<Vec<u8>>;

/// The flags of a field, in the order that FT.CREATE needs. FT.INFO has another order.
const FLAGS: [&str; 8] =
    ["CASESENSITIVE", "NOSTEM", "WITHSUFFIXTRIE", "INDEXEMPTY", "INDEXMISSING", "SORTABLE", "UNF", "NOINDEX"];
/// Redis reports these if FT.CREATE has listed them, and Capstan does not.
const DEFAULT_STOP_WORDS: &str = "a an and are as at be but by for if in into is it no not of on or such that \
                                  the their then there these they this to was will with";

/// The definition of an index, in a form that is the same for Redis and Capstan. So it lacks what only one of
/// them reports: EF_RUNTIME, and the options that choose Redis' encoding.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Definition {
    name: Vec<u8>,
    options: Words,
    fields: Vec<Words>,
}

/// Returns the value of `name` in an array of names and values.
pub(super) fn value_of<'a>(pairs: &'a Reply, name: &str) -> Option<&'a Reply> {
    let pairs = pairs.items().as_chunks::<2>().0;
    pairs.iter().find(|[key, _]| key.bytes() == name.as_bytes()).map(|[_, value]| value)
}

fn required<'a>(pairs: &'a Reply, name: &str) -> Result<&'a Reply> {
    value_of(pairs, name).ok_or_else(|| Error::Refused(format!("FT.INFO does not report `{name}`")))
}

fn unknown(option: &str) -> Error {
    Error::Refused(format!("the import does not know the option `{}` of FT.INFO", option.escape_debug()))
}

/// Returns the shortest form of a number, because servers print different numbers of digits.
fn number(value: &Reply) -> Vec<u8> {
    if let Reply::Integer(integer) = value {
        return integer.to_string().into();
    }
    resp::number::<f64>(value.bytes()).map_or_else(|| value.bytes().into(), |it| it.to_string().into())
}

/// Returns `keyword`, the number of `words`, and the words.
fn counted(keyword: &[u8], words: Words) -> Words {
    [vec![keyword.into(), words.len().to_string().into()], words].concat()
}

impl Definition {
    /// Fails at an unknown option, because an index without it might give other results.
    pub(super) fn from_info(info: &Reply) -> Result<Self> {
        let keys = required(info, "index_definition")?;
        let key_type = required(keys, "key_type")?.bytes();
        // Redis omits a score of 0.
        let score = value_of(keys, "default_score").map_or_else(|| "0".into(), number);
        let mut options = vec!["ON".into(), key_type.into(), "SCORE".into(), score];
        for [name, value] in keys.items().as_chunks::<2>().0 {
            match (&*name.text(), value.bytes()) {
                // INDEXALL only speeds up queries.
                ("key_type" | "default_score" | "indexes_all", _) | ("default_language", b"english") => {}
                ("prefixes", _) => {
                    options.extend(counted(
                        b"PREFIX",
                        value.items().iter().map(|it| it.bytes().into()).collect(),
                    ));
                }
                ("default_language", language) => options.extend(["LANGUAGE".into(), language.into()]),
                (name @ ("filter" | "language_field" | "score_field" | "payload_field"), value) => {
                    options.extend([name.to_uppercase().into(), value.into()]);
                }
                (other, _) => return Err(unknown(other)),
            }
        }
        if let Some(list) = value_of(info, "stopwords_list") {
            let mut words = Words::from_iter(list.items().iter().map(|it| it.text().to_lowercase().into()));
            words.sort();
            words.dedup();
            if words.join(&b' ') != DEFAULT_STOP_WORDS.as_bytes() {
                options.extend(counted(b"STOPWORDS", words));
            }
        }
        let fields = required(info, "attributes")?.items().iter().map(|it| field(it, key_type == b"JSON"));
        Ok(Self {
            name: required(info, "index_name")?.bytes().into(),
            options,
            fields: fields.collect::<Result<_>>()?,
        })
    }

    pub(super) fn id(&self) -> Id {
        Id::of_index(&resp::encode(&self.create_command()))
    }

    pub(super) fn create_command(&self) -> Words {
        let start = vec!["FT.CREATE".into(), self.name.clone()];
        [start, self.options.clone(), vec!["SCHEMA".into()], self.fields.concat()].concat()
    }

    /// Returns the FT.ALTER that turns `old` into this definition, if it only lacks the last fields.
    pub(super) fn alter_command(&self, old: &Self) -> Option<Words> {
        let added = self.fields.strip_prefix(&old.fields[..]).filter(|_| self.options == old.options)?;
        Some(
            [vec!["FT.ALTER".into(), self.name.clone(), "SCHEMA".into(), "ADD".into()], added.concat()]
                .concat(),
        )
    }
}

/// Converts one element of `attributes`, which has pairs and then flags.
fn field(attribute: &Reply, is_json: bool) -> Result<Words> {
    let text = |name| required(attribute, name).map(Reply::bytes);
    let kind = text("type")?;
    let mut words = vec![text("identifier")?.into(), "AS".into(), text("attribute")?.into(), kind.into()];
    let (mut flags, mut vector, mut items) = (Vec::new(), Words::new(), attribute.items().iter());
    while let Some(name) = items.next().map(Reply::text) {
        if let Some(flag) = FLAGS.iter().find(|flag| **flag == name) {
            flags.push(*flag);
            continue;
        }
        let value = items.next().ok_or_else(|| unknown(&name))?;
        match &*name {
            "identifier" | "attribute" | "type" | "algorithm" | "ef_runtime" => {}
            "SEPARATOR" if value.bytes().is_empty() => {}
            "SEPARATOR" => words.extend([name.into(), value.bytes().into()]),
            "WEIGHT" => words.extend([name.into(), number(value)]),
            "coord_system" => words.push(value.bytes().into()),
            "data_type" => vector.extend(["TYPE".into(), value.bytes().into()]),
            "distance_metric" => vector.extend(["DISTANCE_METRIC".into(), value.bytes().into()]),
            "dim" | "M" | "ef_construction" => vector.extend([name.to_uppercase().into(), number(value)]),
            other => return Err(unknown(other)),
        }
    }
    if kind == b"VECTOR" {
        words.extend(counted(text("algorithm")?, vector));
    }
    let implies_unf = is_json || kind == b"NUMERIC" || flags.contains(&"CASESENSITIVE");
    flags.retain(|flag| !(implies_unf && *flag == "UNF"));
    words.extend(FLAGS.into_iter().filter(|flag| flags.contains(flag)).map(Vec::from));
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Replies of Redis 7.4 with its search module, without the statistics. Two spaces enclose an empty string.
    const HASH: &str = "index_name a index_options [ ] index_definition [ key_type HASH prefixes [ a: b: ] \
        default_language german default_score 0.5 ] attributes [ \
        [ identifier t attribute title type TEXT WEIGHT 2 SORTABLE UNF NOSTEM ] \
        [ identifier g attribute g type TAG SEPARATOR ; CASESENSITIVE SORTABLE UNF INDEXEMPTY INDEXMISSING ] \
        [ identifier n attribute n type NUMERIC SORTABLE UNF NOINDEX ] \
        [ identifier v attribute v type VECTOR algorithm HNSW data_type FLOAT32 dim :2 distance_metric L2 M :8 \
        ef_construction :200 INDEXMISSING ] ] stopwords_list [ x y ]";
    const JSON: &str = "index_name j index_options [ ] index_definition [ key_type JSON prefixes [  ] \
        default_score 1 ] attributes [ [ identifier $.g attribute g type TAG SEPARATOR  ] ] stopwords_list [ ]";

    fn array(words: &mut std::str::Split<'_, char>) -> Reply {
        let items = std::iter::from_fn(|| match words.next()? {
            "]" => None,
            "[" => Some(array(words)),
            word if word.starts_with(':') => Some(Reply::Integer(word[1..].parse().unwrap())),
            word => Some(Reply::Text(word.to_owned().into())),
        });
        Reply::Array(items.collect())
    }

    fn parse(info: &str) -> Result<Definition> {
        Definition::from_info(&array(&mut info.split(' ')))
    }

    fn line(words: &Words) -> String {
        String::from_utf8(words.join(&b' ')).unwrap()
    }

    /// State directories have hashes of these commands, so their form must not change.
    #[test]
    fn recorded_replies_become_commands() {
        assert_eq!(
            line(&parse(HASH).unwrap().create_command()),
            "FT.CREATE a ON HASH SCORE 0.5 PREFIX 2 a: b: LANGUAGE german STOPWORDS 2 x y SCHEMA \
             t AS title TEXT WEIGHT 2 NOSTEM SORTABLE UNF \
             g AS g TAG SEPARATOR ; CASESENSITIVE INDEXEMPTY INDEXMISSING SORTABLE n AS n NUMERIC SORTABLE NOINDEX \
             v AS v VECTOR HNSW 10 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 8 EF_CONSTRUCTION 200 INDEXMISSING"
        );
        assert_eq!(
            line(&parse(JSON).unwrap().create_command()),
            "FT.CREATE j ON JSON SCORE 1 PREFIX 1  STOPWORDS 0 SCHEMA $.g AS g TAG"
        );
    }

    #[test]
    fn the_form_of_a_reply_does_not_change_the_definition() {
        for (old, new) in [("0.5", "0.50 indexes_all false"), (":200", ":200 ef_runtime :10"), ("x y", "y x")]
        {
            assert_eq!(parse(&HASH.replace(old, new)), parse(HASH), "{new}");
        }
    }

    #[test]
    fn unknown_and_missing_options_are_named() {
        for (old, new, named) in [
            ("NOSTEM", "NEW", "`NEW`"),
            ("0.5", "0.5 new 1", "`new`"),
            ("algorithm HNSW ", "", "`algorithm`"),
        ] {
            assert!(parse(&HASH.replace(old, new)).unwrap_err().to_string().contains(named), "{named}");
        }
    }

    #[test]
    fn only_added_fields_are_an_alteration() {
        let longer = JSON.replace("] ]", "] [ identifier $.n attribute n type NUMERIC ] ]");
        let [old, new, other] =
            [JSON, &longer, &longer.replace("score 1", "score 0")].map(|it| parse(it).unwrap());
        assert_eq!(line(&new.alter_command(&old).unwrap()), "FT.ALTER j SCHEMA ADD $.n AS n NUMERIC");
        assert_eq!([old.alter_command(&new), other.alter_command(&old)], [None, None]);
    }
}
