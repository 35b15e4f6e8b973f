//! The ACL commands, logins, and the check of every command against its user. The users themselves are in `crate::acl`.

mod change;
mod login;
mod permit;
mod rows;
mod show;

pub(crate) use change::before_rewrite;
pub use login::Login;
pub(crate) use login::{greet, log_in, log_in_by_certificate, needs_login, refresh};
pub(crate) use permit::{
    admit, after_subscribing, guarded, may_read_any_key, may_run, permit_queued, permit_scripted,
};
pub(crate) use rows::ROWS;

use super::categories::Categories;
use super::lookup;
use crate::acl::catalog::{Catalog, Entry};

/// The command table as rules see it.
pub(crate) fn catalog() -> Catalog {
    let entry = |row: &lookup::Command| Entry {
        name: row.spec.full_name(),
        categories: Categories::of(row.spec).names().collect(),
        subcommands: row.spec.subcommands.len(),
    };
    Catalog::new(lookup::all().iter().map(entry).collect())
}
