//! A search of the workload `search`, as the history records it.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Query {
    #[default]
    All,
    /// The documents whose value is odd.
    Odd,
    /// Only the number of documents.
    Total,
    /// An aggregation with one group for each document.
    Groups,
}

impl Query {
    pub(crate) fn matches(self, value: i64) -> bool {
        self != Self::Odd || value % 2 != 0
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Search {
    pub(crate) query: Query,
    pub(crate) total: usize,
    /// The documents in the reply, each with its value.
    pub(crate) hits: Vec<(i64, i64)>,
}
