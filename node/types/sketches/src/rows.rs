//! What the commands of all three types share: parts of their rows, and helpers for their replies.

use capstan_node_datatype::command::{Arg, Flags};
use capstan_node_datatype::resp::{Error, Reply};

pub(crate) const STORE: Flags = Flags::WRITE.union(Flags::DENYOOM);
pub(crate) const KEY: Arg = Arg::key("key");
pub(crate) const KEY_AND_ITEMS: &[Arg] = &[KEY, Arg::string("item").multiple()];
pub(crate) const KEY_AND_INCREMENTS: &[Arg] =
    &[KEY, Arg::block("items", &[Arg::string("item"), Arg::integer("increment")]).multiple()];

/// Returns an error with exactly this text. Redis gives the errors of count-min and top-k no `ERR` code.
pub(crate) fn bare_error(text: &str) -> Error {
    Error::Custom(text.into())
}

pub(crate) fn wrong_arity(command: &str) -> Error {
    Error::WrongArity(command.into())
}

/// Writes integer fields of a map, whose header the caller has written.
pub(crate) fn write_fields(out: &mut Reply, fields: &[(&str, u64)]) {
    for (name, value) in fields {
        out.simple(name);
        out.int(value.cast_signed());
    }
}
