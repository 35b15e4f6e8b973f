//! FT.AGGREGATE: a pipeline over rows that start as the matches of a query.
//!
//! The pipeline is a list of stages. A stage changes or drops each row, and then groups or sorts the rows. Each
//! shard runs the first stage, and sends only its groups or its best rows.
//!
//! A row is a list of cells. Its first cell is hidden and unique: the key, or a position after the first stage.
//! That cell breaks ties, so the result does not depend on how the keys are spread.

mod batch;
mod builder;
mod collector;
mod dates;
mod expression;
mod functions;
mod hybrid;
mod parse;
mod reducer;
mod tag_values;

pub use batch::Batch;
pub(crate) use collector::PlainGrouping;
pub use collector::{Collector, Reduced};
pub(crate) use expression::Expression;
pub use hybrid::{Hybrid, Side};

use crate::reply::{write_fields, write_results};
use crate::{Request, Value};
use capstan_node_resp::Reply;
use reducer::Reducer;
use std::collections::VecDeque;
use std::ops::Range;

/// The position of the cell that breaks ties.
const TIE_CELL: usize = 0;

type Row = Vec<Value>;

/// A parsed FT.AGGREGATE. Valid only for an index with the same definition.
#[derive(Debug)]
pub struct Aggregation {
    /// The search whose columns are the cells of the first stage.
    pub request: Request,
    pub cursor: Option<CursorOptions>,
    /// At least one.
    stages: Vec<Stage>,
    /// The names in the reply, with their cells in the last stage.
    output: Vec<Named>,
}

/// How the clauses of a command become stages and cells. All nodes that work on an aggregation must agree on that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rules {
    Current,
    /// For a cluster below feature level 10. All SORTBY and LIMIT clauses between two GROUPBY clauses are one step, LOAD
    /// keeps the index's copy of a value, and `!` applies to one operand.
    BeforeLevel10,
}

/// A cell that steps and the reply refer to by name.
#[derive(Debug, Clone)]
struct Named {
    name: Vec<u8>,
    cell: usize,
    origin: Origin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Loaded,
    /// A step has used the field without LOAD. The value may be the index's copy, which is in lower case.
    Implied,
    Computed,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct CursorOptions {
    /// The number of rows in each reply.
    pub count: Option<usize>,
    pub idle_ms_max: Option<usize>,
}

#[derive(Debug)]
struct Stage {
    steps: Vec<Step>,
    end: StageEnd,
}

impl Stage {
    /// Returns whether the stage does more than sort its rows.
    const fn computes(&self) -> bool {
        !self.steps.is_empty() || matches!(self.end, StageEnd::Group { .. })
    }
}

#[derive(Debug)]
enum Step {
    Apply { expression: Expression, cell: usize },
    Filter(Expression),
}

#[derive(Debug)]
enum StageEnd {
    /// Makes a row of each group: after the hidden cell, the values of `cells` and then those of the reducers.
    Group {
        cells: Vec<usize>,
        reducers: Vec<Reducer>,
    },
    Sort(Sort),
}

#[derive(Debug, Default)]
struct Sort {
    keys: Vec<SortKey>,
    /// The positions of the rows to keep, or `None` for all rows.
    page: Option<Range<usize>>,
}

#[derive(Debug, Clone, Copy)]
struct SortKey {
    cell: usize,
    is_descending: bool,
}

/// The rows of a result that have not been sent yet.
#[derive(Debug)]
pub struct Table {
    names: Vec<Vec<u8>>,
    rows: VecDeque<Row>,
    /// The number of rows before the last LIMIT.
    total: usize,
}

impl Aggregation {
    /// Returns whether the work on the shards' results is more than merging and sorting them.
    pub fn computes_after_merging(&self) -> bool {
        let mut stages = self.stages.iter().skip(usize::from(!self.starts_with_page()));
        stages.any(Stage::computes)
    }

    /// Returns whether the pipeline starts with the best hits of all shards, as after KNN. The shards then send
    /// hits for [`Collector::add_page`] instead of reducing them.
    pub const fn starts_with_page(&self) -> bool {
        !self.request.keeps_all_matches
    }
}

impl Table {
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Adds the rows of the next [`Batch`].
    pub fn append(&mut self, next: Self) {
        self.rows.extend(next.rows);
        self.rows.shrink_to_fit();
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns an estimate of the memory of the rows and the names of their fields.
    pub fn memory_bytes(&self) -> usize {
        let names: usize = self.names.iter().map(|name| size_of_val(name) + name.len()).sum();
        let values: usize = self.rows.iter().map(|row| Value::bytes_of(row)).sum();
        names + values + self.rows.capacity() * size_of::<Row>()
    }

    /// Frees the room of the rows that were removed.
    pub fn shrink_to_fit(&mut self) {
        self.rows.shrink_to_fit();
    }

    /// Removes up to `count` rows, and writes them as a reply.
    pub fn write(&mut self, count: usize, out: &mut Reply) {
        let names = Vec::from_iter(self.names.iter().map(Vec::as_slice));
        write_results(out, self.total, count.min(self.rows.len()), 1, &mut |_, out| {
            write_fields(&names, &self.rows.pop_front().unwrap_or_default(), out);
        });
    }
}
