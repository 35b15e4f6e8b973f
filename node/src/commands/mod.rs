//! The commands. Each is one row ([`Spec`]) and one function, and related commands form a family.
//!
//! A command gets a [`Ctx`] and its arguments. Reads record no effects; writes change data only through
//! [`crate::store::Data::apply`] and [`crate::store::edit`]. What needs more than the row (arity, keys, routing, queueing in MULTI, memory limit)
//! is done by `dispatch` before the function runs.

pub(crate) mod cluster;
mod families;
pub(crate) mod framework;
pub(crate) mod import;
pub(crate) mod keys;
#[cfg(test)]
mod reference;
pub(crate) mod server;
#[cfg(test)]
mod table_tests;
#[cfg(test)]
pub(crate) mod test_harness;
mod types;

pub(crate) use families::table;
pub use framework::session;
pub(crate) use framework::{Arg, Args, Ctx, Flags, Group, Keys, Outcome, Spec};
