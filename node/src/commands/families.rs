//! The list of all families of commands, and the table that is built from it.
//!
//! Neither the framework nor a family imports this module. A command finds the table in its context.

use super::framework::lookup::CommandTable;
use super::framework::registered;
use super::{Spec, cluster, keys, search, server, types};
use std::sync::LazyLock;

/// The rows of the command table, one slice for each family of related commands. To add a family, add a line
/// here. The registered data types bring their own rows.
static FAMILIES: &[&[Spec]] = &[
    server::acks::ROWS,
    server::acl::ROWS,
    types::bitmap::ROWS,
    server::client::ROWS,
    cluster::ROWS,
    server::command::ROWS,
    server::commandlog::ROWS,
    server::config::ROWS,
    server::connection::ROWS,
    server::debug::ROWS,
    cluster::dragonfly::ROWS,
    server::function::ROWS,
    types::geo::ROWS,
    types::hash::EXPIRY_ROWS,
    types::hash::ROWS,
    keys::himport::ROWS,
    server::hotkeys::ROWS,
    types::hyperloglog::ROWS,
    keys::CLUSTERSCAN_ROWS,
    keys::EXPIRY_ROWS,
    keys::PROTECTION_ROWS,
    keys::ROWS,
    keys::SORT_ROWS,
    types::list::BLOCKING_ROWS,
    types::list::MOVE_MANY_ROWS,
    types::list::ROWS,
    server::memory::ROWS,
    server::module::ROWS,
    server::pubsub::ROWS,
    server::replication::ROWS,
    server::save::ROWS,
    server::script::ROWS,
    search::ROWS,
    server::node::ROWS,
    types::set::EXPIRY_ROWS,
    types::set::ROWS,
    server::slow::ROWS,
    server::standby::ROWS,
    types::stream::CONTAINER_ROWS,
    types::stream::GROUP_ROWS,
    types::stream::ROWS,
    types::string::ROWS,
    types::string::CONDITIONAL_ROWS,
    server::transaction::ROWS,
    keys::transfer::ROWS,
    types::zset::BLOCKING_ROWS,
    types::zset::MOVE_ROWS,
    types::zset::RANGE_ROWS,
    types::zset::ROWS,
];

/// Returns the table of all commands. The first call builds it.
#[inline]
#[must_use]
pub(crate) fn table() -> &'static CommandTable {
    static REGISTERED_ROWS: LazyLock<Vec<Spec>> = LazyLock::new(registered::rows);
    static TABLE: LazyLock<CommandTable> =
        LazyLock::new(|| CommandTable::new(&[FAMILIES, &[&REGISTERED_ROWS]].concat()));
    &TABLE
}
