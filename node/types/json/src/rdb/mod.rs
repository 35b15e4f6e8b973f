//! The RDB form of a document: one string, which is JSON text in version 3 and CBOR in version 4.

mod cbor;

use crate::text::parse::{ParseError, Trailing, parse};
use crate::text::write::to_text;
use crate::value::Json;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{Foreign, FormatError, module};

/// The version that every release of Redis and Valkey loads.
pub(crate) const TEXT_VERSION: u16 = 3;
/// The version that Redis writes since 8.8.
pub(crate) const CBOR_VERSION: u16 = 4;

const TOO_LARGE: FormatError =
    FormatError::Foreign(Foreign::Unsupported("a JSON document of more than 128 MiB"));
const TOO_DEEP: FormatError =
    FormatError::Foreign(Foreign::Unsupported("a JSON document with more than 127 levels of nesting"));

pub(crate) fn write(root: Option<Json<'_>>, out: &mut Vec<u8>) {
    module::write_text(out, &root.map(to_text).unwrap_or_default());
}

/// Returns the document in packed form.
pub(crate) fn read(input: &mut Input<'_>, version: u16) -> Result<Vec<u8>, FormatError> {
    let bytes = module::read_text(input)?;
    if version == CBOR_VERSION {
        return cbor::parse(&bytes);
    }
    parse(&bytes, Trailing::Refuse).map_err(|error| match error {
        ParseError::TooLarge => TOO_LARGE,
        // serde_json reveals this cause only in its text.
        ParseError::Syntax(error) if error.to_string().starts_with("recursion limit") => TOO_DEEP,
        ParseError::Syntax(_) | ParseError::NotUtf8 => FormatError::Corrupt("invalid JSON text"),
    })
}
