//! Set commands. A command that chooses members at random logs its choice in its effects. Removing the last
//! member deletes the key.

mod algebra;
mod members;
mod pick;
mod rows;

pub(crate) use rows::ROWS;
