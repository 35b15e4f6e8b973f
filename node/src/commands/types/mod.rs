//! The commands of each data type, and the parsers and iterators that they share.
//!
//! These commands get a [`DataCtx`](super::DataCtx), which gives no access to the node or the session.

pub(crate) mod bitmap;
pub(crate) mod cursor;
pub(crate) mod deadline;
mod decimal;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
mod iterate;
pub(crate) mod list;
mod sample;
pub(crate) mod set;
pub(crate) mod stream;
pub(crate) mod string;
mod timeout;
pub(crate) mod typed;
pub(crate) mod zset;
