//! Strings. Each command reads through [`crate::store::Data`], and changes data only by effects that state their
//! result: INCR applies the new value, not "one more".

mod bounded;
mod compare;
mod conditional_rows;
mod counter;
pub(crate) mod lcs;
mod longest;
mod options;
mod range;
mod read;
mod rows;
mod write;

pub(crate) use conditional_rows::ROWS as CONDITIONAL_ROWS;
pub(crate) use rows::ROWS;
