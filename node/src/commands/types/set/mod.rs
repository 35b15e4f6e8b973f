//! Set commands. A command that chooses members at random logs its choice in its effects. Removing the last
//! member deletes the key.

mod algebra;
mod expiry;
mod expiry_rows;
#[cfg(test)]
mod expiry_tests;
mod members;
mod pick;
mod rows;

pub(crate) use expiry_rows::ROWS as EXPIRY_ROWS;
pub(crate) use rows::ROWS;
