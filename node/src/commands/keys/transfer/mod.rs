//! Commands that transfer values between servers in Redis' serialization format ([`capstan_node_store::rdb`]): DUMP,
//! RESTORE and MIGRATE.

mod dump;
mod migrate;
mod restore;
mod rows;

pub(crate) use rows::ROWS;
