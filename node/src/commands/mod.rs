//! The commands. Each is one row of the command table and one function, and related commands form a family.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `framework` | the types of a row, the contexts, the session, and the checks around a call |
//! | `types` | the commands of each built-in data type, which get the narrow `DataCtx` |
//! | `keys` | the commands on keys of any type and on whole databases |
//! | `server`, `cluster` | the commands about connections, the node and the cluster |
//! | `families` | the list of all of these, from which the table is built |
//! | `import` | loads the files of Redis, by running their commands |
//!
//! A command gets a context and its arguments. Reads record no effects; writes change data only through
//! [`capstan_node_store::Data::apply`] and [`capstan_node_store::edit`]. Before the function runs, `dispatch` handles
//! arity, key extraction, routing, queueing in MULTI and the memory limit.

pub(crate) mod cluster;
mod families;
pub(crate) mod framework;
pub(crate) mod import;
pub(crate) mod keys;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod registered_tests;
mod search;
pub(crate) mod sentinel;
pub(crate) mod server;
#[cfg(test)]
mod table_tests;
#[cfg(test)]
pub(crate) mod test_harness;
pub(crate) mod types;

pub(crate) use families::table;
pub use framework::session;
pub(crate) use framework::{Arg, Args, Ctx, DataCtx, Flags, Group, Handler, Keys, Outcome, Spec};
