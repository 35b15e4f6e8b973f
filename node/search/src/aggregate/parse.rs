//! Parses the arguments of FT.AGGREGATE, and gives each name its cell.

use super::expression::Expression;
use super::reducer::Reducer;
use super::{Aggregation, CursorOptions, Sort, SortKey, Stage, StageEnd, Step, TIE_CELL};
use crate::arguments::Arguments;
use crate::definition::{FieldKind, KeyType, Sortable};
use crate::error::{Error, quoted};
use crate::request::{Options, Order, SortBy, parse_returned};
use crate::{Column, Definition, JsonForm, Request, Source, limits};
use std::ops::Range;

/// As in Redis, SORTBY keeps this number of rows unless MAX or LIMIT says otherwise.
const SORTED_ROWS_DEFAULT: usize = 10;

/// A clause whose names are not resolved yet, because the query may define some and is parsed last.
enum Clause<'a> {
    Load(Arguments<'a>),
    LoadEverything,
    Apply { expression: &'a [u8], name: &'a [u8] },
    Filter(&'a [u8]),
    GroupBy(Arguments<'a>, Vec<Reduce<'a>>),
    SortBy(Arguments<'a>),
    Limit(Range<usize>),
}

struct Reduce<'a> {
    function: &'a [u8],
    arguments: Arguments<'a>,
    name: Vec<u8>,
}

impl Aggregation {
    /// Parses the arguments after the name of the index.
    pub fn parse(definition: &Definition, arguments: &[&[u8]]) -> Result<Self, Error> {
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
        let mut builder = Builder::new(definition, options.into_request(definition, query)?, json_form)?;
        builder.request.keeps_all_matches = true;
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
    fn parse(arguments: &mut Arguments<'a>) -> Result<Option<Self>, Error> {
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
            let count = limits::RESULTS.check(arguments.count("MAX")?)?;
            Self::Limit(0..if count == 0 { SORTED_ROWS_DEFAULT } else { count })
        } else if arguments.accept("LIMIT") {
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

fn without_at(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

struct Builder<'a> {
    definition: &'a Definition,
    request: Request,
    json_form: JsonForm,
    stages: Vec<Stage>,
    /// The steps of the stage that has not ended yet.
    steps: Vec<Step>,
    /// The names that a step can use, with their cells.
    names: Vec<(Vec<u8>, usize)>,
    /// The cells that the reply shows in place of the next cell. They have all JSON values, and that one the first.
    reply_cells: Vec<usize>,
    cell_count: usize,
    is_grouped: bool,
}

impl<'a> Builder<'a> {
    fn new(definition: &'a Definition, mut request: Request, json_form: JsonForm) -> Result<Self, Error> {
        let mut columns = request.query.distance_columns();
        columns.extend(request.has_scores.then(|| Column { name: b"__score".into(), source: Source::Score }));
        request.columns = vec![Column { name: Vec::new(), source: Source::Key }];
        let (stages, steps, names, reply_cells) = Default::default();
        let mut builder = Self {
            definition,
            request,
            json_form,
            stages,
            steps,
            names,
            reply_cells,
            cell_count: 1,
            is_grouped: false,
        };
        for Column { name, source } in columns {
            builder.add_cell(&name, source)?;
        }
        Ok(builder)
    }

    fn add(&mut self, clause: Clause<'_>) -> Result<(), Error> {
        match clause {
            Clause::Load(_) | Clause::LoadEverything if self.is_grouped => {
                return Err(Error::Invalid("LOAD must come before GROUPBY".into()));
            }
            Clause::LoadEverything => _ = self.add_cell(b"*", Source::Everything(self.json_form))?,
            Clause::Load(items) => {
                for (source, name) in parse_returned(items)? {
                    if self.find(without_at(name)).is_none() {
                        self.load(without_at(source), without_at(name))?;
                    }
                }
            }
            Clause::Apply { expression, name } => {
                let expression = Expression::parse(expression, &mut |name| self.cell_of(name))?;
                let cell = self.add_cell(name, Source::Computed)?;
                self.steps.push(Step::Apply { expression, cell });
            }
            Clause::Filter(expression) => {
                let expression = Expression::parse(expression, &mut |name| self.cell_of(name))?;
                self.steps.push(Step::Filter(expression));
            }
            Clause::GroupBy(names, reducers) => self.add_group(names, &reducers)?,
            Clause::SortBy(mut items) => {
                let mut keys = Vec::new();
                while let Some(name) = items.next() {
                    keys.push(SortKey { cell: self.cell_of(name)?, is_descending: items.is_descending() });
                    limits::FIELDS.check(keys.len())?;
                }
                self.change_sort(|sort| {
                    sort.keys = keys;
                    sort.page.get_or_insert(0..SORTED_ROWS_DEFAULT);
                });
            }
            Clause::Limit(page) => self.change_sort(|sort| sort.page = Some(page)),
        }
        Ok(())
    }

    fn load(&mut self, source: &[u8], name: &[u8]) -> Result<(), Error> {
        let for_steps = self.source_of(source);
        let for_reply = self.request.query.source_of(self.definition, source, self.json_form);
        if self.definition.key_type == KeyType::Json && for_reply.is_loaded() && for_reply != for_steps {
            let cell = self.add_cell(name, for_reply)?;
            self.reply_cells.push(cell);
        }
        self.add_cell(name, for_steps).map(drop)
    }

    /// As in Redis, the SORTBY and LIMIT clauses between two GROUPBY clauses form one step, in either order.
    fn change_sort(&mut self, change: impl FnOnce(&mut Sort)) {
        let mut sort = Sort::default();
        if let Some(Stage { mut steps, end: StageEnd::Sort(earlier) }) =
            self.stages.pop_if(|stage| matches!(stage.end, StageEnd::Sort(_)))
        {
            steps.append(&mut self.steps);
            (self.steps, sort) = (steps, earlier);
        }
        change(&mut sort);
        self.end_stage(StageEnd::Sort(sort));
    }

    fn add_group(&mut self, names: Arguments<'_>, clauses: &[Reduce<'_>]) -> Result<(), Error> {
        limits::FIELDS.check(names.0.len() + clauses.len())?;
        let cells: Vec<usize> = names.0.iter().map(|name| self.cell_of(name)).collect::<Result<_, _>>()?;
        if let Some(repeated) =
            (0..cells.len()).find(|position| cells[..*position].contains(&cells[*position]))
        {
            return Err(Error::Invalid(format!(
                "Property {} specified more than once",
                quoted(names.0[repeated])
            )));
        }
        let reducers = clauses
            .iter()
            .map(|clause| Reducer::parse(clause.function, clause.arguments, &mut |name| self.cell_of(name)));
        let reducers = reducers.collect::<Result<_, _>>()?;
        self.end_stage(StageEnd::Group { cells, reducers });
        self.reply_cells.drain(..).for_each(|cell| self.request.columns[cell].source = Source::Computed);
        (self.names, self.cell_count, self.is_grouped) = (Vec::new(), 1, true);
        for name in
            names.0.iter().copied().map(without_at).chain(clauses.iter().map(|clause| &clause.name[..]))
        {
            self.add_cell(name, Source::Computed)?;
        }
        Ok(())
    }

    fn end_stage(&mut self, end: StageEnd) {
        self.stages.push(Stage { steps: std::mem::take(&mut self.steps), end });
    }

    fn find(&self, name: &[u8]) -> Option<usize> {
        self.names.iter().find(|(other, _)| other == name).map(|(_, cell)| *cell)
    }

    /// Returns the cell of `name`. Before GROUPBY, a field of the schema needs no LOAD.
    fn cell_of(&mut self, name: &[u8]) -> Result<usize, Error> {
        let name = without_at(name);
        if let Some(cell) = self.find(name) {
            return Ok(cell);
        }
        let field = self.definition.position(name);
        if self.is_grouped || field.is_none() && name != b"__key" && self.find(b"*").is_none() {
            return Err(Error::Invalid(format!("Property {} not loaded nor in pipeline", quoted(name))));
        }
        match (self.source_of(name), field) {
            // As in Redis, the lower-case copy stands for a SORTABLE field that was not loaded.
            (Source::Path(..), Some(field))
                if self.definition.fields[field].sortable != Sortable::No && self.find(b"*").is_none() =>
            {
                self.add_cell(name, Source::SortText { field })
            }
            (source, _) => self.add_cell(name, source),
        }
    }

    /// Returns the source of the unchanged value of `name`, which is the index if that has the value.
    fn source_of(&self, name: &[u8]) -> Source {
        let field = self.definition.position(name).map(|field| (field, &self.definition.fields[field]));
        match field {
            None if name == b"__key" => Source::Key,
            Some((field, options)) if options.kind == FieldKind::Numeric => Source::Number { field },
            Some((field, options)) if options.sortable == Sortable::Unchanged => Source::SortText { field },
            _ => self.request.query.source_of(self.definition, name, JsonForm::FirstMatch),
        }
    }

    /// Adds a cell, which hides any earlier one of that name.
    fn add_cell(&mut self, name: &[u8], source: Source) -> Result<usize, Error> {
        let cell = limits::FIELDS.check(self.cell_count)?;
        limits::NAME_BYTES.check(name.len())?;
        self.cell_count += 1;
        match self.names.iter_mut().find(|(other, _)| other == name) {
            Some((_, earlier)) => *earlier = cell,
            None => self.names.push((name.to_vec(), cell)),
        }
        if !self.is_grouped {
            self.request.columns.push(Column { name: name.to_vec(), source });
        }
        Ok(cell)
    }

    fn finish(mut self, cursor: Option<CursorOptions>) -> Aggregation {
        if self.stages.is_empty() || !self.steps.is_empty() {
            self.end_stage(StageEnd::Sort(Sort::default()));
        }
        let Self { mut request, stages, names: mut output, reply_cells, .. } = self;
        output.iter_mut().for_each(|(_, cell)| *cell -= usize::from(reply_cells.contains(&(*cell - 1))));
        request.page = 0..limits::RESULTS.max;
        match request.query.knn {
            Some(_) => request.keeps_all_matches = false,
            None => request.order = Order::ascending(SortBy::Key),
        }
        match &stages[0].end {
            StageEnd::Sort(Sort { keys, page: Some(page) })
                if keys.is_empty() && stages[0].steps.is_empty() =>
            {
                (request.page, request.keeps_all_matches) = (0..page.end, false);
            }
            StageEnd::Group { reducers, .. } if !reducers.iter().any(Reducer::breaks_ties) => {
                request.columns[TIE_CELL].source = Source::Computed;
            }
            StageEnd::Sort(_) | StageEnd::Group { .. } => {}
        }
        Aggregation { request, cursor, stages, output }
    }
}
