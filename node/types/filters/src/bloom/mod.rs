//! Scalable Bloom filters. Items go into the newest layer. When that holds as many as its capacity, a larger
//! layer with half the error rate is added.

mod change;
mod commands;
mod data_type;
mod filter;
mod header;
mod rdb;
mod rows;
mod shape;
#[cfg(test)]
mod tests;

pub(crate) use filter::Bloom;
pub(crate) use rows::ROWS;
