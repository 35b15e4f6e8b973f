//! Renders the replies to CLUSTER commands from a view, byte for byte as clients expect them. It does no I/O.

pub mod info;
pub mod lease;
pub mod nodes;
pub(crate) mod topology;
