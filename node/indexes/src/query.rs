//! A command that concerns all keys of an index, as nodes send it to each other and as they run it.

use crate::schema::slices;
use crate::{Failure, Pace, Schema};
use capstan_proto::search_index::Arguments;
use capstan_search::{Aggregation, Request};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Parsing an argument takes about as long as copying it this number of times.
const PARSING_COST: usize = 32;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Command {
    /// With the arguments after the name of the index.
    Search(Arguments),
    Aggregate(Arguments),
    Info,
    /// Deletes the keys of an index that was dropped, and so comes with its definition.
    Delete(Vec<Arguments>),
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
            Self::Search(arguments) | Self::Aggregate(arguments) => {
                arguments.iter().map(|argument| 1 + argument.len()).sum()
            }
            Self::Info | Self::Delete(_) => 0,
        }
    }
}

impl Query {
    pub fn parse(schema: &Arc<Schema>, command: &Arc<Command>, pace: &Pace<'_>) -> Result<Self, Failure> {
        pace.count_bytes(command.bytes() * PARSING_COST)?;
        let plan = match &**command {
            Command::Search(arguments) => {
                Plan::Search(Request::parse(&schema.definition, &slices(arguments))?)
            }
            Command::Aggregate(arguments) => {
                Plan::Aggregate(Aggregation::parse(&schema.definition, &slices(arguments))?)
            }
            Command::Info => Plan::Info,
            Command::Delete(_) => Plan::Delete,
        };
        Ok(Self { schema: Arc::clone(schema), command: Arc::clone(command), plan })
    }

    pub const fn request(&self) -> Option<&Request> {
        match &self.plan {
            Plan::Search(request) | Plan::Aggregate(Aggregation { request, .. }) => Some(request),
            Plan::Info | Plan::Delete => None,
        }
    }
}
