//! Reads that wait for a value to change.
//!
//! A command that finds too little passes a [`Reader`] to [`super::Node::block`], and returns without a reply. Its
//! row has [`super::Flags::BLOCKING`] and one key, and it blocks only if an argument is `BLOCK`. The node consults
//! the reader after each change for which [`crate::DataType::wakes_readers`] holds, and when the value is replaced.
//! The wait also ends at its timeout, by CLIENT UNBLOCK, and when the key is removed. The reader then replies with
//! what there is.

use super::Outcome;
use crate::erased::AnyValue;
use capstan_node_resp::Reply;
use std::fmt::Debug;
use std::time::Duration;

/// A blocked read, with everything that its command has resolved. Each value that it gets has the command's type.
pub trait Reader: Debug + Send + Sync {
    /// Returns whether `value` has enough to end the wait. This runs within writes, so it must be quick.
    fn is_ready(&self, value: AnyValue<'_>) -> bool;

    /// Estimates the work of [`Self::reply`], as [`super::work::Work`] does.
    fn work(&self, value: AnyValue<'_>) -> usize;

    /// Writes the reply, whether or not `value` has enough. `None` is a missing key.
    fn reply(&self, value: Option<AnyValue<'_>>, out: &mut Reply) -> Outcome;
}

/// A command's request to block its client.
#[derive(Debug)]
pub struct Wait {
    pub reader: Box<dyn Reader>,
    /// The maximum time to wait, or `None` for no limit.
    pub timeout: Option<Duration>,
}

/// The command runs in a transaction or a script, where it cannot wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CannotBlock;
