//! The ACL commands. The framework has the logins and the check of each command, and `crate::acl` has the
//! users.

mod change;
mod rows;
mod show;

pub(crate) use change::before_rewrite;
pub(crate) use rows::ROWS;

use crate::acl::catalog::{Catalog, Entry};
use crate::commands::framework::categories::Categories;
use crate::commands::framework::lookup::{Command, CommandTable};

/// Builds the ACL catalog from the command table.
pub(crate) fn catalog(table: &CommandTable) -> Catalog {
    let entry = |row: &Command| Entry {
        name: row.spec.full_name(),
        categories: Categories::of(row.spec).names().collect(),
        subcommands: row.spec.subcommands.len(),
    };
    Catalog::new(table.all().iter().map(entry).collect())
}
