//! Commands that select keys by the labels of their values, in the whole cluster.
//!
//! Each node that holds keys parses the command, and turns each selected value into a row. The client's node then
//! writes the reply from the rows of the keys that the client may read.

use super::{Args, Outcome};
use crate::erased::AnyValue;
use capstan_node_resp::{Error, Reply};

/// The maximum size in bytes of all rows of one command, with their keys.
pub const ROWS_BYTES_MAX: usize = 128 << 20;
/// The maximum size in bytes of a command's arguments.
pub const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The bytes that one entry of the node's index of labels takes on average.
pub const INDEX_ENTRY_BYTES: usize = 40;

/// Returns the bytes that the node's index needs for a value with `label_count` labels.
#[must_use]
pub const fn index_bytes(label_count: usize) -> usize {
    if label_count == 0 { 0 } else { (label_count + 1) * INDEX_ENTRY_BYTES }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Label<'a> {
    pub name: &'a [u8],
    pub value: &'a [u8],
}

/// What one selected key contributes to the reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub key: Vec<u8>,
    /// What [`Selection::write_row`] wrote. Nodes exchange it, so a new layout needs a feature level.
    pub bytes: Vec<u8>,
}

/// Parses a command. The result does not depend on the node or the time.
pub type Parse = fn(Args<'_>) -> Result<Box<dyn Selection>, Error>;

/// Returns the value of a key to which the selected value has a link, if that is of a registered type.
pub type FindLinked<'f, 'v> = &'f dyn Fn(&[u8]) -> Option<AnyValue<'v>>;

/// A parsed command.
pub trait Selection: Send + Sync {
    /// Returns lists of labels such that a selected value has one label of each list. Without any list, every value
    /// that has a label is a candidate.
    fn required_labels(&self) -> Vec<Vec<Label<'_>>>;

    /// Returns whether `value` is selected. It may be of any registered type.
    fn selects(&self, value: AnyValue<'_>) -> bool;

    /// Returns whether [`Self::write_row`] looks at linked keys.
    fn follows_links(&self) -> bool;

    /// Estimates the work of [`Self::write_row`], in the unit of [`super::work`].
    fn work(&self, value: AnyValue<'_>) -> usize;

    /// Appends the row of a selected value to `out`.
    fn write_row(
        &self,
        key: &[u8],
        value: AnyValue<'_>,
        linked: FindLinked<'_, '_>,
        out: &mut Vec<u8>,
    ) -> Outcome;

    /// Writes the reply from `rows`, which are sorted by key. They may come from other nodes, so malformed bytes are an
    /// error. Takes time in proportion to their size, up to a logarithm.
    fn reply(&self, rows: &[Row], out: &mut Reply) -> Outcome;
}
