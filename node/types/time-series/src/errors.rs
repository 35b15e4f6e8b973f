//! The errors that several commands share, with the texts of Redis.

use capstan_node_datatype::command::Args;
use capstan_node_datatype::resp::Error;

/// Returns the error `ERR TSDB: text`.
pub(crate) fn tsdb(text: impl std::fmt::Display) -> Error {
    Error::err(format!("TSDB: {text}"))
}

/// Returns the error `TSDB: text`. Redis omits the code `ERR` from a few errors.
pub(crate) fn bare_tsdb(text: &str) -> Error {
    Error::Custom(format!("TSDB: {text}").into())
}

pub(crate) fn wrong_arity(args: Args<'_>) -> Error {
    Error::WrongArity(String::from_utf8_lossy(args.at(0)).to_lowercase().into())
}

pub(crate) fn no_such_key() -> Error {
    tsdb("the key does not exist")
}

/// Gives [`Error::WrongType`] the code `ERR`, as Redis' time series commands do. Returns other errors unchanged.
pub(crate) fn with_err_code(error: Error) -> Error {
    if error == Error::WrongType { Error::err(error.to_string()) } else { error }
}
