//! Values on their way between servers: DUMP, RESTORE and MIGRATE, in the form that Redis gives them ([`crate::rdb`]).

mod dump;
mod migrate;
mod restore;
mod rows;

pub(crate) use rows::ROWS;
