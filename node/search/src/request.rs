//! Parses the arguments of FT.SEARCH.

use crate::arguments::{Arguments, bad_value, unknown};
use crate::definition::{Definition, Field, FieldKind, Sortable};
use crate::error::{Error, quoted};
use crate::limits;
use crate::query::{self, Dialect, Filter, Query, QueryOptions, TextFields};
use crate::text::Language;
use std::ops::Range;

const UNSUPPORTED_OPTIONS: &[&str] = &[
    "EXPANDER",
    "EXPLAINSCORE",
    "FORMAT",
    "GEOFILTER",
    "HIGHLIGHT",
    "INORDER",
    "PAYLOAD",
    "SCORER",
    "SLOP",
    "SUMMARIZE",
    "WITHPAYLOADS",
    "WITHSCORES",
    "WITHSORTKEYS",
];

/// A search. Valid only for an index with the same definition.
#[derive(Debug, Clone, PartialEq)]
pub struct Request {
    pub(crate) query: Query,
    pub(crate) order: Order,
    /// The positions of the requested hits among all matches.
    pub(crate) page: Range<usize>,
    pub content: Content,
    /// From 1 to 4. From 3 on, a reply has all matches of a JSON path.
    pub dialect: u8,
    /// The value of TIMEOUT, in which 0 asks for no limit.
    pub timeout_ms: Option<usize>,
}

/// What the reply has beside each key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    None,
    All,
    Fields(Vec<Returned>),
}

/// An item of RETURN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Returned {
    /// The name of a field or a distance, or a path.
    pub source: Vec<u8>,
    /// The name in the reply.
    pub name: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Order {
    pub(crate) by: SortBy,
    pub(crate) is_descending: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SortBy {
    Key,
    Number {
        field: usize,
    },
    StoredText {
        field: usize,
    },
    /// A TAG or TEXT field that is not SORTABLE, so the index lacks its value.
    LoadedText {
        field: usize,
    },
    Distance {
        vector: usize,
    },
}

impl Order {
    pub(crate) const fn ascending(by: SortBy) -> Self {
        Self { by, is_descending: false }
    }
}

impl Request {
    /// Parses the arguments after the name of the index.
    pub fn parse(definition: &Definition, arguments: &[&[u8]]) -> Result<Self, Error> {
        let mut arguments = Arguments::with_size_limit(arguments, limits::REQUEST_BYTES)?;
        let text = arguments.value("the query")?;
        let mut options = Options::new(definition);
        while !arguments.0.is_empty() {
            options.parse_next(definition, &mut arguments)?;
        }
        let mut query = query::parse(text, definition, &options.query)?;
        if !options.filters.is_empty() {
            options.filters.push(query.filter);
            query.filter = Filter::And(options.filters);
        }
        let by = match (options.sort_name, query.knn) {
            (Some(name), _) => sort_by(definition, &query, name)?,
            (None, Some(knn)) => SortBy::Distance { vector: knn.vector },
            (None, None) => SortBy::Key,
        };
        let Options { page, content, dialect, timeout_ms, is_descending, .. } = options;
        Ok(Self { query, order: Order { by, is_descending }, page, content, dialect, timeout_ms })
    }

    /// Returns the field whose values the caller must give to [`crate::Hits::load_sort_values`], if any.
    pub fn sort_field_to_load<'d>(&self, definition: &'d Definition) -> Option<&'d Field> {
        let SortBy::LoadedText { field } = self.order.by else { return None };
        definition.fields.get(field)
    }

    /// Returns how many matches an index must report, and the order in which it chooses them.
    pub(crate) fn selection(&self) -> (usize, Order) {
        match (self.query.knn, self.order.by) {
            _ if self.page.is_empty() => (0, self.order),
            (Some(knn), _) => (knn.k, Order::ascending(SortBy::Distance { vector: knn.vector })),
            (None, _) => (self.page.end, self.order),
        }
    }
}

fn sort_by(definition: &Definition, query: &Query, name: &[u8]) -> Result<SortBy, Error> {
    if let Some(vector) =
        query.vectors.iter().position(|vector| vector.distance_name.as_deref() == Some(name))
    {
        return Ok(SortBy::Distance { vector });
    }
    let not_found = || Error::Invalid(format!("Property {} not loaded nor in schema", quoted(name)));
    let field = definition.position(name).ok_or_else(not_found)?;
    match (definition.fields[field].kind, definition.fields[field].sortable) {
        (FieldKind::Numeric, _) => Ok(SortBy::Number { field }),
        (FieldKind::Vector(_), _) => {
            Err(bad_value("SORTBY", "the name of a distance, not of a VECTOR field", name))
        }
        (FieldKind::Tag { .. } | FieldKind::Text { .. }, Sortable::No) => Ok(SortBy::LoadedText { field }),
        (FieldKind::Tag { .. } | FieldKind::Text { .. }, _) => Ok(SortBy::StoredText { field }),
    }
}

/// The options after the query, which must be known before the query can be parsed.
struct Options<'a> {
    query: QueryOptions<'a>,
    /// The conditions of FILTER and INKEYS.
    filters: Vec<Filter>,
    sort_name: Option<&'a [u8]>,
    is_descending: bool,
    page: Range<usize>,
    content: Content,
    dialect: u8,
    timeout_ms: Option<usize>,
}

impl<'a> Options<'a> {
    fn new(definition: &Definition) -> Self {
        let query = QueryOptions {
            dialect: Dialect::One,
            parameters: Default::default(),
            language: definition.language,
            is_verbatim: false,
            keeps_stop_words: false,
            text_fields: TextFields::ALL,
        };
        Self {
            query,
            filters: Vec::new(),
            sort_name: None,
            is_descending: false,
            page: 0..10,
            content: Content::All,
            dialect: 1,
            timeout_ms: None,
        }
    }

    fn parse_next(&mut self, definition: &Definition, arguments: &mut Arguments<'a>) -> Result<(), Error> {
        arguments.refuse(UNSUPPORTED_OPTIONS)?;
        let option = arguments.value("FT.SEARCH")?;
        match &option.to_ascii_uppercase()[..] {
            b"NOCONTENT" => self.content = Content::None,
            b"RETURN" => {
                let content = parse_returned(Arguments(arguments.list("RETURN")?))?;
                if self.content != Content::None {
                    self.content = content;
                }
            }
            b"SORTBY" => {
                self.sort_name = Some(arguments.value("SORTBY")?);
                self.is_descending = !arguments.accept("ASC") && arguments.accept("DESC");
            }
            b"LIMIT" => {
                let (offset, count) = (arguments.count("LIMIT")?, arguments.count("LIMIT")?);
                self.page = offset..limits::RESULTS.check(offset.saturating_add(count))?;
            }
            b"PARAMS" => {
                let mut pairs = Arguments(arguments.list("PARAMS")?);
                while let Some(name) = pairs.next() {
                    if self.query.parameters.insert(name, pairs.value("PARAMS")?).is_some() {
                        return Err(Error::Invalid(format!("Duplicate parameter {}", quoted(name))));
                    }
                }
            }
            b"DIALECT" => {
                self.dialect = arguments.choice("DIALECT", &[("1", 1), ("2", 2), ("3", 3), ("4", 4)])?;
                self.query.dialect = if self.dialect == 1 { Dialect::One } else { Dialect::Two };
            }
            b"INFIELDS" => {
                let names = arguments.list("INFIELDS")?;
                limits::FIELDS.check(names.len())?;
                self.query.text_fields = if names.is_empty() { TextFields::ALL } else { TextFields::NONE };
                names.iter().for_each(|name| _ = self.query.text_fields.add(definition, name));
            }
            b"INKEYS" => self
                .filters
                .push(Filter::Keys(arguments.list("INKEYS")?.iter().copied().map(Vec::from).collect())),
            b"FILTER" => self.filters.push(parse_filter(definition, arguments)?),
            b"LANGUAGE" => self.query.language = Language::parse(arguments)?,
            b"VERBATIM" => self.query.is_verbatim = true,
            b"NOSTOPWORDS" => self.query.keeps_stop_words = true,
            b"TIMEOUT" => self.timeout_ms = Some(arguments.count("TIMEOUT")?),
            // The count is always exact.
            b"WITHCOUNT" | b"WITHOUTCOUNT" => {}
            _ => return Err(unknown(option)),
        }
        Ok(())
    }
}

fn parse_returned(mut items: Arguments<'_>) -> Result<Content, Error> {
    let mut fields = Vec::new();
    while let Some(source) = items.next() {
        let name = if items.accept("AS") { items.value("AS")? } else { source };
        fields.push(Returned { source: source.to_vec(), name: name.to_vec() });
        limits::FIELDS.check(fields.len())?;
    }
    Ok(if fields.is_empty() { Content::None } else { Content::Fields(fields) })
}

/// Parses `field min max`.
fn parse_filter(definition: &Definition, arguments: &mut Arguments<'_>) -> Result<Filter, Error> {
    let name = arguments.value("FILTER")?;
    let field =
        definition.position(name).filter(|field| definition.fields[*field].kind == FieldKind::Numeric);
    let field = field.ok_or_else(|| bad_value("FILTER", "a NUMERIC field", name))?;
    Ok(Filter::Range { field, range: (arguments.bound("FILTER")?, arguments.bound("FILTER")?) })
}
