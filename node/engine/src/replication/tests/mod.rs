//! Replication tests: a primary and one or two replicas in one process, on a network that can be cut.

mod copies;
pub(crate) mod dumps;
mod lagging;
mod links;
pub(crate) mod pair;
mod rewinds;
pub(crate) mod stepped;
