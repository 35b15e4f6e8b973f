//! Conversion between JSON text and documents.

pub(crate) mod parse;
pub(crate) mod write;
