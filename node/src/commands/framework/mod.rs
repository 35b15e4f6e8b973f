//! What all commands share: the types of a row, the contexts, the session, and the checks and accounting
//! around a call.
//!
//! Nothing here imports a family of commands. `tests/tidy/commands.rs` checks that.

pub(crate) mod acl_check;
pub(crate) mod categories;
mod context;
pub(crate) mod data_context;
pub(crate) mod help;
pub(crate) mod invoke;
#[cfg(test)]
mod key_specs_tests;
pub(crate) mod level;
pub(crate) mod login;
pub(crate) mod lookup;
pub(crate) mod missing;
pub(crate) mod queries;
pub(crate) mod registered;
mod registered_wait;
pub(crate) mod secrets;
mod selecting;
pub mod session;
pub(crate) mod table;
pub(crate) mod work;

pub(crate) use capstan_node_datatype::command::{Outcome, key_specs};
pub(crate) use capstan_node_resp::args::Args;
pub(crate) use context::Ctx;
pub(crate) use data_context::{DataCtx, StreamWait};
pub(crate) use table::{Arg, Flags, Group, Handler, Keys, Spec};
