//! What clients are told about the cluster, to the byte. Pure: a view in, bytes out.

pub mod info;
pub mod nodes;
pub(crate) mod topology;
