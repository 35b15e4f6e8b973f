//! Reads hashes and JSON documents: the values to index, and those to return.

use capstan_node_store::Entry;
use capstan_node_store::object::{self, Collection, Hash, hash};
use capstan_node_store::registered::Registered;
use capstan_proto::env::UnixMs;
use capstan_search_engine::definition::KeyType;
use capstan_search_engine::{
    Definition, Document, EXACT_INTEGER_MAX, Error, Fields, JsonForm, JsonValue, Source, Value, limits,
    quoted,
};
use capstan_type_json::read::{Content, Node, PathEvaluator};

/// The value of a key of an indexed type.
#[derive(Clone, Copy)]
pub(crate) enum Contents<'a> {
    Hash(hash::View<'a>),
    Json(Node<'a>),
}

impl<'a> Contents<'a> {
    /// Returns the value of `entry`, if it has the type that `definition` indexes.
    pub(crate) fn of(entry: &'a Entry, definition: &Definition) -> Option<Self> {
        match definition.key_type {
            KeyType::Hash => Hash::of(object::Value::of(entry)).map(Self::Hash),
            KeyType::Json => Node::root(Registered::of(object::Value::of(entry))?).map(Self::Json),
        }
    }

    /// Returns the values to index, or `None` if the index's FILTER leaves `key` out. An expired field counts until
    /// the primary removes it.
    pub(crate) fn document(self, key: &[u8], definition: &Definition) -> Result<Option<Document>, Error> {
        self.document_after(key, definition, 0)
    }

    /// Like [`Self::document`], without reading the first `kept_fields`.
    pub(crate) fn document_after(
        self,
        key: &[u8],
        definition: &Definition,
        kept_fields: usize,
    ) -> Result<Option<Document>, Error> {
        let mut evaluator = None;
        let mut value_at = |path: &[u8]| match self {
            Self::Hash(hash) => hash.get(path).map_or(Ok(Value::Missing), |value| {
                limits::DOCUMENT_BYTES.check(value.len()).map(|_| Value::Text(value.to_vec()))
            }),
            Self::Json(root) => {
                let matches = select(evaluator.get_or_insert_with(|| PathEvaluator::new(root)), path)?;
                matches.first().map_or(Ok(Value::Missing), |first| {
                    limits::DOCUMENT_BYTES.check(first.size()).map(|_| typed(*first))
                })
            }
        };
        definition.read_key(key, &mut value_at, || self.read_fields(definition, kept_fields))
    }

    fn read_fields(self, definition: &Definition, kept_fields: usize) -> Result<Document, Error> {
        match self {
            Self::Hash(hash) => Document::from_hash(definition, kept_fields, |field| hash.get(&field.path)),
            Self::Json(root) => {
                let mut evaluator = PathEvaluator::new(root);
                Document::from_json(definition, kept_fields, |field| {
                    let matches = select(&mut evaluator, &field.path)?;
                    limits::DOCUMENT_BYTES.check(matches.iter().map(|node| node.size()).sum())?;
                    let indexed = matches.into_iter().map(|node| match node.content() {
                        Content::Array => JsonValue::Array(node.elements().map(scalar).collect()),
                        _ => scalar(node),
                    });
                    Ok(indexed.collect())
                })
            }
        }
    }

    /// Returns whether `source` is a JSON path that may visit much more than it returns.
    pub(crate) fn is_searched_by(self, source: &Source) -> bool {
        let (Self::Json(_), Source::Path(path, _)) = (self, source) else { return false };
        may_revisit(path) || path.iter().any(|byte| b"*:".contains(byte))
    }

    /// Returns whether `source` is a JSON path whose work is not bounded by the size of the document.
    pub(crate) fn is_revisited_by(self, source: &Source) -> bool {
        matches!((self, source), (Self::Json(_), Source::Path(path, _)) if may_revisit(path))
    }

    /// Returns the value for a `source` that [is loaded](Source::is_loaded). The loads from one key share an `evaluator`, and
    /// so its limit of work.
    pub(crate) fn load(
        self,
        source: &Source,
        evaluator: &mut Option<PathEvaluator<'a>>,
        now: UnixMs,
    ) -> Result<Value, Error> {
        Ok(match (self, source) {
            (Self::Hash(stored), Source::Path(field, _)) => hash::Live { stored, now }
                .get(field)
                .map_or(Value::Missing, |value| Value::Text(value.to_vec())),
            (Self::Hash(stored), Source::Everything(_)) => {
                let (live, mut bytes) = (hash::Live { stored, now }, 0);
                live.each(|name, value| bytes += name.len() + value.len());
                let mut fields = Fields::with_capacity(stored.len(), bytes);
                live.each(|name, value| fields.push(name, value));
                Value::Fields(fields)
            }
            (Self::Json(root), Source::Path(path, form)) => {
                match (&select(evaluator.get_or_insert_with(|| PathEvaluator::new(root)), path)?[..], form) {
                    ([], _) => Value::Missing,
                    ([first, ..], JsonForm::FirstMatch) => returned(*first),
                    ([first, ..], JsonForm::FirstTyped) => typed(*first),
                    (matches, JsonForm::AllMatches) => Value::Text(array_text(matches)?),
                }
            }
            (Self::Json(root), Source::Everything(form)) => {
                let text = if *form == JsonForm::AllMatches { array_text(&[root])? } else { root.to_text() };
                let mut fields = Fields::with_capacity(1, 1 + text.len());
                fields.push(b"$", &text);
                Value::Fields(fields)
            }
            _ => Value::Missing,
        })
    }
}

/// Returns whether `path` may have a recursive descent, a filter or a union, which can visit a value many times.
fn may_revisit(path: &[u8]) -> bool {
    path.windows(2).any(|pair| matches!(pair, b".." | [_, b'?' | b',']))
}

fn select<'a>(evaluator: &mut PathEvaluator<'a>, path: &[u8]) -> Result<Vec<Node<'a>>, Error> {
    evaluator.select(path).map_err(|why| path_error(path, &why))
}

pub(crate) fn path_error(path: &[u8], why: &capstan_node_resp::Error) -> Error {
    Error::Invalid(format!(
        "Invalid JSONPath {}: {:.200}",
        quoted(path),
        why.to_string().trim_start_matches("ERR ")
    ))
}

fn scalar(node: Node<'_>) -> JsonValue<'_> {
    match node.content() {
        Content::Null => JsonValue::Null,
        Content::Bool(flag) => JsonValue::Bool(flag),
        Content::Integer(number) | Content::Float(number) => JsonValue::Number(number),
        Content::String(text) => JsonValue::String(text),
        Content::Array | Content::Object => JsonValue::Nested,
    }
}

fn returned(node: Node<'_>) -> Value {
    match node.content() {
        Content::Null => Value::Null,
        Content::Bool(flag) => flag.into(),
        Content::Integer(number) if number.abs() <= EXACT_INTEGER_MAX => Value::Number(number),
        Content::Float(number) => Value::Number(number),
        Content::String(text) => Value::Text(text.to_vec()),
        Content::Integer(_) | Content::Array | Content::Object => Value::Text(node.to_text()),
    }
}

/// Like [`returned`], but a large integer stays a number.
fn typed(node: Node<'_>) -> Value {
    let value = returned(node);
    let (Content::Integer(_), Value::Text(digits)) = (node.content(), &value) else { return value };
    str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).map_or(value, Value::Integer)
}

fn array_text(matches: &[Node<'_>]) -> Result<Vec<u8>, Error> {
    limits::RESULT_BYTES.check(matches.iter().map(|node| node.size()).sum())?;
    Ok([b"[", &Vec::from_iter(matches.iter().map(|node| node.to_text())).join(&b',')[..], b"]"].concat())
}
