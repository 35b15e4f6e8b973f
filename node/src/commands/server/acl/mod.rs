//! The ACL commands, logins, and the check of every command against its user. The users themselves are in `crate::acl`.

mod change;
mod rows;
mod show;

pub(crate) use change::before_rewrite;
pub(crate) use rows::ROWS;

use crate::acl::catalog::{Catalog, Entry};
use crate::commands::framework::categories::Categories;
use crate::commands::framework::lookup;

/// The command table as rules see it.
pub(crate) fn catalog() -> Catalog {
    let entry = |row: &lookup::Command| Entry {
        name: row.spec.full_name(),
        categories: Categories::of(row.spec).names().collect(),
        subcommands: row.spec.subcommands.len(),
    };
    Catalog::new(lookup::all().iter().map(entry).collect())
}
