//! The hash commands. Each effect changes the value or the deadline of one field. Removing the last field
//! deletes the key.

mod expiry;
mod expiry_rows;
#[cfg(test)]
mod expiry_tests;
mod pick;
mod read;
mod rows;
mod write;

pub(crate) use expiry_rows::ROWS as EXPIRY_ROWS;
pub(crate) use rows::ROWS;
