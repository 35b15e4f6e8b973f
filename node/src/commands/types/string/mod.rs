//! String commands. Each reads through [`capstan_node_store::Data`], and changes data only through effects that
//! contain the result: INCR logs the new value, not the increment.

mod compare;
mod conditional_rows;
mod counter;
mod increx;
pub(crate) mod lcs;
mod longest;
mod options;
mod range;
mod read;
mod rows;
mod write;

pub(crate) use conditional_rows::ROWS as CONDITIONAL_ROWS;
pub(crate) use rows::ROWS;
