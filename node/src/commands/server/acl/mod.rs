//! The ACL commands. Logins and the permission check of each command are in `commands/framework`, and the ACL
//! users are in `crate::acl`.

mod change;
mod rows;
mod show;

pub(crate) use change::before_rewrite;
pub(crate) use rows::ROWS;

use crate::acl::catalog::{Catalog, Entry};
use crate::commands::framework::categories::Categories;
use crate::commands::framework::lookup::{Command, CommandTable};

/// Builds the `Catalog`, the list of commands and their categories that ACL rules refer to, from the command
/// table.
pub(crate) fn catalog(table: &CommandTable) -> Catalog {
    let entry = |row: &Command| Entry {
        name: row.spec.full_name(),
        categories: Categories::of(row.spec).names().collect(),
        subcommands: row.spec.subcommands.len(),
    };
    Catalog::new(table.all().iter().map(entry).collect())
}
