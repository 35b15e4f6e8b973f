//! Hashes. Effects state one field's value or deadline each; when the last field goes, so does the key.

mod expiry;
mod expiry_rows;
#[cfg(test)]
mod expiry_tests;
mod field_args;
mod pick;
mod read;
mod rows;
mod write;

pub(crate) use expiry_rows::ROWS as EXPIRY_ROWS;
pub(crate) use rows::ROWS;
