//! Parses the arguments of FT.SEARCH.

use crate::arguments::{Arguments, bad_value, unknown};
use crate::definition::{Definition, FieldKind, Sortable};
use crate::error::{Error, quoted};
use crate::geo::Circle;
use crate::highlight::{HighlightOptions, Highlighter};
use crate::query::{self, Dialect, Filter, Proximity, Query, QueryOptions, TextFields};
use crate::scorer::Scorer;
use crate::text::Language;
use crate::{Column, JsonForm, Source, limits};
use std::ops::Range;

/// FT.SEARCH takes WITHPAYLOADS before it consults this list, so only FT.AGGREGATE refuses that option.
const UNSUPPORTED_OPTIONS: &[&str] =
    &["EXPANDER", "EXPLAINSCORE", "FORMAT", "PAYLOAD", "WITHPAYLOADS", "WITHSCHEMA"];

/// A search. Valid only for an index with the same definition.
#[derive(Debug, Clone, PartialEq)]
pub struct Request {
    pub(crate) query: Query,
    /// The lowest key that can match.
    pub(crate) first_key: Option<Vec<u8>>,
    pub(crate) order: Order,
    /// The positions of the requested hits among all matches.
    pub(crate) page: Range<usize>,
    /// Whether an index reports all matches, because the caller loads values from each key before it chooses.
    pub(crate) keeps_all_matches: bool,
    pub(crate) scorer: Scorer,
    pub(crate) has_scores: bool,
    pub(crate) has_sort_keys: bool,
    /// Whether the last of `columns` is the payload.
    pub(crate) has_payloads: bool,
    /// `None` without HIGHLIGHT and SUMMARIZE.
    pub(crate) highlighter: Option<Box<Highlighter>>,
    /// What the reply has beside each key.
    pub columns: Vec<Column>,
    /// The value of TIMEOUT, in which 0 asks for no limit.
    pub timeout_ms: Option<usize>,
}

/// An item of RETURN or LOAD: what to read, and its name in the reply.
type Returned<'a> = (&'a [u8], &'a [u8]);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Order {
    pub(crate) by: SortBy,
    pub(crate) is_descending: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SortBy {
    Key,
    /// The highest score comes first in ascending order.
    Score,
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
        options.into_request(definition, text)
    }

    /// Returns the source of the values that the caller must give to [`crate::Hit::set_sort_value`], if any.
    pub fn sort_source(&self, definition: &Definition) -> Option<Source> {
        let SortBy::LoadedText { field } = self.order.by else { return None };
        Some(Source::Path(definition.fields[field].path.clone(), JsonForm::FirstMatch))
    }

    /// Fails if the page reaches beyond the first `results_max` matches.
    pub fn check_page(&self, results_max: usize) -> Result<(), Error> {
        limits::Limit { max: results_max, ..limits::RESULTS }.check(self.page.end).map(drop)
    }

    /// Returns the columns without the payload.
    pub(crate) fn content_columns(&self) -> &[Column] {
        &self.columns[..self.columns.len() - usize::from(self.has_payloads)]
    }

    /// Returns whether the caller must read some of the columns from the keys.
    pub fn loads_values(&self) -> bool {
        self.columns.iter().any(|column| column.source.is_loaded())
    }

    /// Returns whether the result depends on [`crate::Statistics`].
    pub fn needs_statistics(&self) -> bool {
        let is_scored = !self.page.is_empty() && (self.has_scores || self.order.by == SortBy::Score);
        is_scored
            && match self.scorer {
                Scorer::TfIdf | Scorer::TfIdfByLength => self.query.filter.is_scored(),
                Scorer::Bm25 | Scorer::OldBm25 => true,
                Scorer::Constant => false,
            }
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
    if let Some(vector) = query.vector_named(name) {
        return Ok(SortBy::Distance { vector });
    }
    let not_found = || Error::Invalid(format!("Property {} not loaded nor in schema", quoted(name)));
    let field = definition.position(name).ok_or_else(not_found)?;
    match (definition.fields[field].kind, definition.fields[field].sortable) {
        (FieldKind::Numeric, _) => Ok(SortBy::Number { field }),
        (FieldKind::Vector(_), _) => {
            Err(bad_value("SORTBY", "the name of a distance, not of a VECTOR field", name))
        }
        (_, Sortable::No) => Ok(SortBy::LoadedText { field }),
        (_, Sortable::LowerCase | Sortable::Unchanged) => Ok(SortBy::StoredText { field }),
    }
}

/// The options after the query, which must be known before the query can be parsed.
#[derive(Clone)]
pub(crate) struct Options<'a> {
    query: QueryOptions<'a>,
    /// The conditions of FILTER, GEOFILTER and INKEYS.
    filters: Vec<Filter>,
    sort_name: Option<&'a [u8]>,
    is_descending: bool,
    page: Range<usize>,
    /// The items of RETURN, or `None` for all fields.
    returned: Option<Vec<Returned<'a>>>,
    scorer: Scorer,
    pub(crate) has_scores: bool,
    has_sort_keys: bool,
    has_payloads: bool,
    highlight: HighlightOptions,
    dialect: u8,
    timeout_ms: Option<usize>,
}

impl<'a> Options<'a> {
    pub(crate) fn new(definition: &Definition) -> Self {
        let query = QueryOptions {
            dialect: Dialect::One,
            parameters: Default::default(),
            language: definition.language,
            is_verbatim: false,
            keeps_stop_words: false,
            text_fields: TextFields::ALL,
            proximity: Proximity::default(),
        };
        Self {
            query,
            filters: Vec::new(),
            sort_name: None,
            is_descending: false,
            page: 0..10,
            returned: None,
            scorer: Scorer::TfIdf,
            has_scores: false,
            has_sort_keys: false,
            has_payloads: false,
            highlight: HighlightOptions::default(),
            dialect: 1,
            timeout_ms: None,
        }
    }

    pub(crate) fn parameter(&self, name: &[u8]) -> Option<&'a [u8]> {
        self.query.parameters.get(name).copied()
    }

    pub(crate) const fn json_form(&self) -> JsonForm {
        if self.dialect >= 3 { JsonForm::AllMatches } else { JsonForm::FirstMatch }
    }

    /// Parses the query in `text`.
    pub(crate) fn into_request(mut self, definition: &Definition, text: &[u8]) -> Result<Request, Error> {
        let mut query = query::parse(text, definition, &self.query)?;
        let mut columns = self.columns(definition, &query);
        columns.extend(
            self.has_payloads.then(|| Column { name: Vec::new(), source: definition.payload_source() }),
        );
        let highlighter =
            self.highlight.into_highlighter(definition, &query.filter, self.query.language)?.map(Box::new);
        if !self.filters.is_empty() {
            self.filters.push(query.filter);
            query.filter = Filter::And(self.filters);
        }
        let by = match (self.sort_name, query.knn) {
            (Some(name), _) => sort_by(definition, &query, name)?,
            (None, Some(knn)) => SortBy::Distance { vector: knn.vector },
            (None, None) => SortBy::Score,
        };
        let keeps_all_matches = query.knn.is_none() && matches!(by, SortBy::LoadedText { .. });
        let Self { page, scorer, has_scores, has_sort_keys, has_payloads, timeout_ms, is_descending, .. } =
            self;
        Ok(Request {
            query,
            first_key: None,
            order: Order { by, is_descending },
            page,
            keeps_all_matches,
            scorer,
            has_scores,
            has_sort_keys,
            has_payloads,
            highlighter,
            columns,
            timeout_ms,
        })
    }

    fn columns(&self, definition: &Definition, query: &Query) -> Vec<Column> {
        let column = |(source, name): Returned<'_>| Column {
            name: name.to_vec(),
            source: query.source_of(definition, source, self.json_form()),
        };
        if let Some(returned) = &self.returned {
            return returned.iter().copied().map(column).collect();
        }
        let mut columns = query.distance_columns();
        columns.extend(
            self.sort_name.filter(|name| query.vector_named(name).is_none()).map(|name| column((name, name))),
        );
        columns.push(Column { name: Vec::new(), source: Source::Everything(self.json_form()) });
        columns
    }

    fn parse_next(&mut self, definition: &Definition, arguments: &mut Arguments<'a>) -> Result<(), Error> {
        if arguments.accept("NOCONTENT") {
            self.returned = Some(Vec::new());
        } else if arguments.accept("RETURN") {
            let returned = parse_returned(Arguments(arguments.list("RETURN")?))?;
            self.returned = self.returned.take().filter(Vec::is_empty).or(Some(returned));
        } else if arguments.accept("SORTBY") {
            self.sort_name = Some(arguments.value("SORTBY")?);
            self.is_descending = arguments.is_descending();
        } else if arguments.accept("LIMIT") {
            self.page = arguments.page()?;
        } else if arguments.accept("FILTER") {
            let field = filtered_field(definition, arguments, FieldKind::Numeric, "a NUMERIC field")?;
            self.filters.push(Filter::Range {
                field,
                range: (arguments.bound("FILTER")?, arguments.bound("FILTER")?),
            });
        } else if arguments.accept("GEOFILTER") {
            let field = filtered_field(definition, arguments, FieldKind::Geo, "a GEO field")?;
            self.filters.push(Filter::Near { field, circle: Circle::parse(arguments)? });
        } else if arguments.accept("HIGHLIGHT") {
            self.highlight.parse_highlight(definition, arguments)?;
        } else if arguments.accept("SUMMARIZE") {
            self.highlight.parse_summarize(definition, arguments)?;
        } else if arguments.accept("WITHSCORES") {
            self.has_scores = true;
        } else if arguments.accept("WITHPAYLOADS") {
            self.has_payloads = true;
        } else if arguments.accept("WITHSORTKEYS") {
            self.has_sort_keys = true;
        } else {
            return self.parse_query_option(definition, arguments);
        }
        Ok(())
    }

    /// Parses an option that FT.SEARCH and FT.AGGREGATE share.
    pub(crate) fn parse_query_option(
        &mut self,
        definition: &Definition,
        arguments: &mut Arguments<'a>,
    ) -> Result<(), Error> {
        arguments.refuse(UNSUPPORTED_OPTIONS)?;
        let option = arguments.value("an option")?;
        match &option.to_ascii_uppercase()[..] {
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
            b"SCORER" => self.scorer = arguments.choice("SCORER", Scorer::NAMES)?,
            b"LANGUAGE" => self.query.language = Language::parse(arguments)?,
            b"SLOP" => self.query.proximity.parse_slop("SLOP", arguments)?,
            b"INORDER" => self.query.proximity.is_ordered = true,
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

pub(crate) fn parse_returned(mut items: Arguments<'_>) -> Result<Vec<Returned<'_>>, Error> {
    let mut fields: Vec<Returned<'_>> = Vec::new();
    while let Some(source) = items.next() {
        let name = if items.accept("AS") { items.value("AS")? } else { source };
        limits::NAME_BYTES.check(source.len().max(name.len()))?;
        if fields.iter().all(|(_, earlier)| *earlier != name) {
            fields.push((source, name));
        }
        limits::FIELDS.check(fields.len())?;
    }
    Ok(fields)
}

/// Reads the name of a field of `kind`, which an error calls `expected`, and returns its position.
fn filtered_field(
    definition: &Definition,
    arguments: &mut Arguments<'_>,
    kind: FieldKind,
    expected: &str,
) -> Result<usize, Error> {
    let name = arguments.value("a filter")?;
    let field = definition.position(name).filter(|field| definition.fields[*field].kind == kind);
    field.ok_or_else(|| bad_value("a filter", expected, name))
}
