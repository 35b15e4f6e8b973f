//! Turns the clauses of FT.AGGREGATE into stages, and gives each name its cell.

use super::expression::Expression;
use super::parse::{Clause, Reduce, without_at};
use super::reducer::Reducer;
use super::{
    Aggregation, CursorOptions, Named, Origin, Rules, Sort, SortKey, Stage, StageEnd, Step, TIE_CELL,
};
use crate::arguments::Arguments;
use crate::definition::{FieldKind, KeyType, Sortable};
use crate::error::{Error, quoted};
use crate::request::{Order, SortBy, parse_returned};
use crate::{Column, Definition, JsonForm, Request, Source, limits};

/// As in Redis, SORTBY keeps this number of rows unless MAX or LIMIT says otherwise.
const SORTED_ROWS_DEFAULT: usize = 10;

pub(super) struct Builder<'a> {
    definition: &'a Definition,
    request: Request,
    json_form: JsonForm,
    rules: Rules,
    stages: Vec<Stage>,
    /// The steps of the stage that has not ended yet.
    steps: Vec<Step>,
    /// The names that a step can use.
    names: Vec<Named>,
    /// A loaded name may get two adjacent cells. The first, which is listed here, is for the reply: it has all JSON
    /// values, or all digits of an integer. The second is for the steps.
    reply_cells: Vec<usize>,
    cell_count: usize,
    is_grouped: bool,
}

impl<'a> Builder<'a> {
    pub(super) fn new(
        definition: &'a Definition,
        mut request: Request,
        json_form: JsonForm,
        rules: Rules,
    ) -> Result<Self, Error> {
        request.keeps_all_matches = true;
        let mut columns = request.query.distance_columns();
        columns.extend(request.has_scores.then(|| Column { name: b"__score".into(), source: Source::Score }));
        request.columns = vec![Column { name: Vec::new(), source: Source::Key }];
        let (stages, steps, names, reply_cells) = Default::default();
        let mut builder = Self {
            definition,
            request,
            json_form,
            rules,
            stages,
            steps,
            names,
            reply_cells,
            cell_count: 1,
            is_grouped: false,
        };
        for Column { name, source } in columns {
            builder.add_cell(&name, source, Origin::Computed)?;
        }
        Ok(builder)
    }

    pub(super) fn add(&mut self, clause: Clause<'_>) -> Result<(), Error> {
        match clause {
            Clause::Load(_) | Clause::LoadEverything if self.is_grouped => {
                return Err(Error::Invalid("LOAD must come before GROUPBY".into()));
            }
            Clause::LoadEverything => {
                self.add_cell(b"*", Source::Everything(self.json_form), Origin::Loaded)?;
                if self.definition.key_type == KeyType::Json {
                    // This loads only `$`, and no field by its name.
                    return Ok(());
                }
                let implied = Vec::from_iter(
                    self.names.iter().filter(|named| self.is_replaced_by_load(named)).cloned(),
                );
                implied.iter().try_for_each(|named| self.load(&named.name, &named.name))?;
            }
            Clause::Load(items) => {
                for (source, name) in parse_returned(items)? {
                    if self.find(without_at(name)).is_none_or(|named| self.is_replaced_by_load(named)) {
                        self.load(without_at(source), without_at(name))?;
                    }
                }
            }
            Clause::Apply { expression, name } => {
                let expression = Expression::parse(expression, self.rules, &mut |name| self.cell_of(name))?;
                let cell = self.add_cell(name, Source::Computed, Origin::Computed)?;
                self.steps.push(Step::Apply { expression, cell });
            }
            Clause::Filter(expression) => {
                let expression = Expression::parse(expression, self.rules, &mut |name| self.cell_of(name))?;
                self.steps.push(Step::Filter(expression));
            }
            Clause::GroupBy(names, reducers) => self.add_group(names, &reducers)?,
            Clause::SortBy(mut items) => {
                let mut keys = Vec::new();
                while let Some(name) = items.next() {
                    keys.push(SortKey { cell: self.cell_of(name)?, is_descending: items.is_descending() });
                    limits::FIELDS.check(keys.len())?;
                }
                let joins = self.last_sort().is_some_and(|sort| sort.keys.is_empty()) && !self.has_filter();
                self.change_sort(joins, |sort| sort.keys = keys);
            }
            Clause::Limit(page) => self.change_sort(self.limit_joins(), |sort| sort.page = Some(page)),
            Clause::Max(count) => {
                let (count, rules) = (if count == 0 { SORTED_ROWS_DEFAULT } else { count }, self.rules);
                self.change_sort(self.limit_joins(), |sort| {
                    let offset =
                        sort.page.as_ref().filter(|_| rules == Rules::Current).map_or(0, |page| page.start);
                    sort.page = Some(offset..offset.saturating_add(count));
                });
            }
        }
        Ok(())
    }

    fn load(&mut self, source: &[u8], name: &[u8]) -> Result<(), Error> {
        let for_steps = match (self.source_of(source), self.rules) {
            (Source::SortText { field }, Rules::Current) => Source::TypedSortText { field },
            (for_steps, _) => for_steps,
        };
        let from_key = self.request.query.source_of(self.definition, source, self.json_form);
        let for_reply = match (self.definition.key_type, &for_steps, self.rules) {
            (KeyType::Json, ..) => Some(from_key).filter(Source::is_loaded),
            (KeyType::Hash, Source::Number { .. }, Rules::Current) if self.find(b"*").is_some() => {
                Some(from_key)
            }
            (KeyType::Hash, &Source::Number { field }, Rules::Current) => Some(Source::ExactNumber { field }),
            (KeyType::Hash, ..) => None,
        };
        if let Some(for_reply) = for_reply.filter(|for_reply| *for_reply != for_steps) {
            let cell = self.add_cell(name, for_reply, Origin::Loaded)?;
            self.reply_cells.push(cell);
        }
        self.add_cell(name, for_steps, Origin::Loaded).map(drop)
    }

    /// Returns whether a LOAD of this name must replace its value, which may differ from the stored one.
    fn is_replaced_by_load(&self, named: &Named) -> bool {
        named.origin == Origin::Implied && self.rules == Rules::Current
    }

    /// Returns the end of the last stage, unless that is a GROUPBY.
    fn last_sort(&self) -> Option<&Sort> {
        if let StageEnd::Sort(sort) = &self.stages.last()?.end { Some(sort) } else { None }
    }

    /// Returns whether there is a FILTER since the last stage.
    fn has_filter(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Filter(_)))
    }

    /// Returns whether a LIMIT or MAX belongs to the last sort. A sort that keeps all rows can run after the filters.
    fn limit_joins(&self) -> bool {
        !self.has_filter() || self.last_sort().is_some_and(|sort| sort.page.is_none())
    }

    /// Applies `change` to the last sort if the clause `joins` that, and otherwise to a new one. As in Redis, a SORTBY
    /// and the LIMIT clauses next to it form one step, in either order.
    fn change_sort(&mut self, joins: bool, change: impl FnOnce(&mut Sort)) {
        let (mut sort, joins) = (Sort::default(), joins || self.rules == Rules::BeforeLevel10);
        if let Some(Stage { mut steps, end: StageEnd::Sort(earlier) }) =
            self.stages.pop_if(|stage| joins && matches!(stage.end, StageEnd::Sort(_)))
        {
            steps.append(&mut self.steps);
            (self.steps, sort) = (steps, earlier);
        }
        change(&mut sort);
        self.end_stage(StageEnd::Sort(sort));
    }

    /// Limits the last sort, unless a clause since the last GROUPBY has given a number of rows.
    fn add_default_limit(&mut self) {
        let sorts = self
            .stages
            .iter_mut()
            .rev()
            .map_while(|stage| if let StageEnd::Sort(sort) = &mut stage.end { Some(sort) } else { None });
        let mut sorts = Vec::from_iter(sorts);
        if sorts.iter().all(|sort| sort.page.is_none())
            && let Some(last) = sorts.first_mut()
        {
            last.page = Some(0..SORTED_ROWS_DEFAULT);
        }
    }

    fn add_group(&mut self, names: Arguments<'_>, clauses: &[Reduce<'_>]) -> Result<(), Error> {
        self.add_default_limit();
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
        let keys = Vec::from_iter(names.0.iter().filter_map(|name| self.find(without_at(name)).cloned()));
        self.end_stage(StageEnd::Group { cells, reducers });
        self.reply_cells.drain(..).for_each(|cell| self.request.columns[cell].source = Source::Computed);
        (self.names, self.cell_count, self.is_grouped) = (Vec::new(), 1, true);
        let results = clauses.iter().map(|clause| (&clause.name, Origin::Computed));
        for (name, origin) in keys.iter().map(|key| (&key.name, key.origin)).chain(results) {
            self.add_cell(name, Source::Computed, origin)?;
        }
        Ok(())
    }

    fn end_stage(&mut self, end: StageEnd) {
        self.stages.push(Stage { steps: std::mem::take(&mut self.steps), end });
    }

    fn find(&self, name: &[u8]) -> Option<&Named> {
        self.names.iter().find(|named| named.name == name)
    }

    /// Returns the cell of `name`. Before GROUPBY, a field of the schema needs no LOAD.
    fn cell_of(&mut self, name: &[u8]) -> Result<usize, Error> {
        let name = without_at(name);
        if let Some(named) = self.find(name) {
            return Ok(named.cell);
        }
        let field = self.definition.position(name);
        if self.is_grouped || field.is_none() && name != b"__key" && self.find(b"*").is_none() {
            return Err(Error::Invalid(format!("Property {} not loaded nor in pipeline", quoted(name))));
        }
        if self.find(b"*").is_some()
            && self.definition.key_type == KeyType::Hash
            && self.rules == Rules::Current
        {
            self.load(name, name)?;
            return Ok(self.cell_count - 1);
        }
        match (self.source_of(name), field) {
            // As in Redis, the lower-case copy stands for a SORTABLE field that was not loaded.
            (Source::Path(..), Some(field))
                if self.definition.fields[field].sortable != Sortable::No && self.find(b"*").is_none() =>
            {
                self.add_cell(name, Source::SortText { field }, Origin::Implied)
            }
            (source, _) => self.add_cell(name, source, Origin::Implied),
        }
    }

    /// Returns the source of the unchanged value of `name`, which is the index if that has the value.
    fn source_of(&self, name: &[u8]) -> Source {
        let field = self.definition.position(name).map(|field| (field, &self.definition.fields[field]));
        match field {
            Some((field, options)) if options.kind == FieldKind::Numeric => Source::Number { field },
            Some((field, options)) if options.sortable == Sortable::Unchanged => Source::SortText { field },
            _ => self.request.query.source_of(self.definition, name, JsonForm::FirstMatch),
        }
    }

    /// Adds a cell, which hides any earlier one of that name.
    pub(super) fn add_cell(
        &mut self,
        name: &[u8],
        mut source: Source,
        origin: Origin,
    ) -> Result<usize, Error> {
        if let (Source::Path(_, form @ JsonForm::FirstMatch), Rules::Current) = (&mut source, self.rules) {
            *form = JsonForm::FirstTyped;
        }
        let cell = limits::FIELDS.check(self.cell_count)?;
        limits::NAME_BYTES.check(name.len())?;
        self.cell_count += 1;
        match self.names.iter_mut().find(|named| named.name == name) {
            Some(earlier) => (earlier.cell, earlier.origin) = (cell, origin),
            None => self.names.push(Named { name: name.to_vec(), cell, origin }),
        }
        if !self.is_grouped {
            self.request.columns.push(Column { name: name.to_vec(), source });
        }
        Ok(cell)
    }

    pub(super) fn finish(mut self, cursor: Option<CursorOptions>) -> Aggregation {
        self.add_default_limit();
        if self.stages.is_empty() || !self.steps.is_empty() {
            self.end_stage(StageEnd::Sort(Sort::default()));
        }
        let Self { mut request, stages, names: mut output, reply_cells, .. } = self;
        output
            .iter_mut()
            .for_each(|named| named.cell -= usize::from(reply_cells.contains(&(named.cell - 1))));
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
