//! Parses the arguments of FT.AGGREGATE.

use super::builder::Builder;
use super::{Aggregation, CursorOptions, Rules};
use crate::arguments::Arguments;
use crate::request::Options;
use crate::{Definition, Error, limits};
use std::ops::Range;

/// A clause whose names are not resolved yet, because the query may define some and is parsed last.
pub(super) enum Clause<'a> {
    Load(Arguments<'a>),
    LoadEverything,
    Apply { expression: &'a [u8], name: &'a [u8] },
    Filter(&'a [u8]),
    GroupBy(Arguments<'a>, Vec<Reduce<'a>>),
    SortBy(Arguments<'a>),
    Limit(Range<usize>),
    Max(usize),
}

pub(super) struct Reduce<'a> {
    pub(super) function: &'a [u8],
    pub(super) arguments: Arguments<'a>,
    pub(super) name: Vec<u8>,
}

impl Aggregation {
    /// Parses the arguments after the name of the index.
    pub fn parse(definition: &Definition, arguments: &[&[u8]], rules: Rules) -> Result<Self, Error> {
        let mut arguments = Arguments::with_size_limit(arguments, limits::REQUEST_BYTES)?;
        let query = arguments.value("the query")?;
        let (mut options, mut clauses, mut cursor) = (Options::new(definition), Vec::new(), None);
        while !arguments.0.is_empty() {
            if let Some(clause) = Clause::parse(&mut arguments)? {
                clauses.push(clause);
                limits::STEPS.check(clauses.len())?;
            } else if arguments.accept("ADDSCORES") {
                options.has_scores = true;
            } else if arguments.accept("WITHCURSOR") {
                cursor = Some(parse_cursor_options(&mut arguments)?);
            } else {
                options.parse_query_option(definition, &mut arguments)?;
            }
        }
        let json_form = options.json_form();
        let mut builder =
            Builder::new(definition, options.into_request(definition, query)?, json_form, rules)?;
        clauses.into_iter().try_for_each(|clause| builder.add(clause))?;
        Ok(builder.finish(cursor))
    }
}

fn parse_cursor_options(arguments: &mut Arguments<'_>) -> Result<CursorOptions, Error> {
    let mut options = CursorOptions::default();
    loop {
        if arguments.accept("COUNT") {
            options.count = Some(arguments.positive("COUNT")?);
        } else if arguments.accept("MAXIDLE") {
            options.idle_ms_max = Some(arguments.number("MAXIDLE", 1.0..=f64::INFINITY)? as usize);
        } else {
            return Ok(options);
        }
    }
}

impl<'a> Clause<'a> {
    /// Reads a clause, if the next argument starts one.
    pub(super) fn parse(arguments: &mut Arguments<'a>) -> Result<Option<Self>, Error> {
        Ok(Some(if arguments.accept("LOAD") {
            if arguments.accept("*") {
                Self::LoadEverything
            } else {
                Self::Load(Arguments(arguments.list("LOAD")?))
            }
        } else if arguments.accept("APPLY") {
            let expression = arguments.value("APPLY")?;
            Self::Apply {
                expression,
                name: if arguments.accept("AS") { arguments.value("AS")? } else { expression },
            }
        } else if arguments.accept("FILTER") {
            Self::Filter(arguments.value("FILTER")?)
        } else if arguments.accept("GROUPBY") {
            let (names, mut reducers) = (Arguments(arguments.list("GROUPBY")?), Vec::new());
            while arguments.accept("REDUCE") {
                let (function, operands) = (arguments.value("REDUCE")?, arguments.list("REDUCE")?);
                let name = if arguments.accept("AS") {
                    arguments.value("AS")?.to_vec()
                } else {
                    generated_name(function, operands)
                };
                reducers.push(Reduce { function, arguments: Arguments(operands), name });
            }
            Self::GroupBy(names, reducers)
        } else if arguments.accept("SORTBY") {
            Self::SortBy(Arguments(arguments.list("SORTBY")?))
        } else if arguments.accept("MAX") {
            Self::Max(arguments.count("MAX")?)
        } else if arguments.accept("LIMIT") {
            // Clients ask for all rows with a huge count. The limit on a result's bytes applies to the actual rows.
            Self::Limit(arguments.page()?)
        } else {
            return Ok(None);
        }))
    }
}

fn generated_name(function: &[u8], operands: &[&[u8]]) -> Vec<u8> {
    let operands = Vec::from_iter(operands.iter().copied().map(without_at)).join(&b',');
    [b"__generated_alias", function, &operands].concat().to_ascii_lowercase()
}

pub(super) fn without_at(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}
