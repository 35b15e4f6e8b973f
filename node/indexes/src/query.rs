//! A command that concerns all keys of an index, as nodes send it to each other and as they run it.

use crate::schema::slices;
use crate::{Failure, Pace, Schema};
use capstan_proto::search_index::Arguments;
use capstan_search::{Aggregation, Batch, Request, Rules};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Parsing an argument takes about as long as copying it this number of times.
const PARSING_COST: usize = 32;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Command {
    /// With the arguments after the name of the index.
    Search(Arguments),
    /// An aggregation in a cluster below feature level 10.
    OldAggregate(Arguments),
    Info,
    /// Deletes the keys of an index that was dropped, and so comes with its definition. Used below feature level 10.
    DeleteDropped(Vec<Arguments>),
    /// Deletes the keys of an index that is about to be dropped. Requires feature level 10.
    Delete,
    /// A part of an aggregation. Requires feature level 10.
    AggregateBatch(Arguments, Batch),
    /// Requires feature level 10.
    Aggregate(Arguments),
}

/// A parsed [`Command`].
#[derive(Debug)]
pub enum Plan {
    Search(Request),
    Aggregate(Aggregation),
    Info,
    Delete,
}

#[derive(Debug)]
pub struct Query {
    pub schema: Arc<Schema>,
    pub command: Arc<Command>,
    pub plan: Plan,
}

impl Command {
    /// Returns the size of the arguments of a search.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Search(arguments)
            | Self::OldAggregate(arguments)
            | Self::Aggregate(arguments)
            | Self::AggregateBatch(arguments, _) => arguments.iter().map(|argument| 1 + argument.len()).sum(),
            Self::Info | Self::DeleteDropped(_) | Self::Delete => 0,
        }
    }
}

impl Query {
    /// The timeout of a search without TIMEOUT. It outlasts a failover.
    pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
    /// The longest timeout, which also applies to `TIMEOUT 0` and to the deletions of FT.DROPINDEX.
    pub const TIMEOUT_MAX: Duration = Duration::from_secs(600);

    pub fn parse(schema: &Arc<Schema>, command: &Arc<Command>, pace: &Pace<'_>) -> Result<Self, Failure> {
        pace.count_bytes(command.bytes() * PARSING_COST)?;
        let aggregation =
            |arguments, rules| Aggregation::parse(&schema.definition, &slices(arguments), rules);
        let plan = match &**command {
            Command::Search(arguments) => {
                Plan::Search(Request::parse(&schema.definition, &slices(arguments))?)
            }
            Command::Aggregate(arguments) => Plan::Aggregate(aggregation(arguments, Rules::Current)?),
            Command::OldAggregate(arguments) => {
                Plan::Aggregate(aggregation(arguments, Rules::BeforeLevel10)?)
            }
            Command::Info => Plan::Info,
            Command::DeleteDropped(_) | Command::Delete => Plan::Delete,
            Command::AggregateBatch(arguments, batch) => {
                Plan::Aggregate(aggregation(arguments, Rules::Current)?.within(batch))
            }
        };
        Ok(Self { schema: Arc::clone(schema), command: Arc::clone(command), plan })
    }

    pub fn timeout(&self) -> Duration {
        match (&self.plan, self.request().and_then(|request| request.timeout_ms)) {
            (Plan::Delete, _) | (_, Some(0)) => Self::TIMEOUT_MAX,
            (_, Some(milliseconds)) => Duration::from_millis(milliseconds as u64).min(Self::TIMEOUT_MAX),
            (_, None) => Self::TIMEOUT_DEFAULT,
        }
    }

    pub const fn request(&self) -> Option<&Request> {
        match &self.plan {
            Plan::Search(request) | Plan::Aggregate(Aggregation { request, .. }) => Some(request),
            Plan::Info | Plan::Delete => None,
        }
    }
}
