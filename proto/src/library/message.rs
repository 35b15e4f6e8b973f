//! Protobuf conversions for libraries and their changes, and the file format for a set of libraries.

use super::{Function, Libraries, Library, LibraryChange, Policy};
use crate::rpc::convert::BadMessage;
use crate::rpc::v1::{self, library_change::Change};
use bytes::Bytes;
use prost::Message;
use std::sync::Arc;

/// The format version, stored in the first byte of the file.
const FORMAT: u8 = 1;

fn bad(why: impl ToString) -> BadMessage {
    BadMessage::Field { field: "function libraries", why: why.to_string() }
}

/// Validates a name. Names appear in logs and in the history, so only the characters that Redis allows are
/// accepted.
fn name(name: String) -> Result<String, BadMessage> {
    let is_valid = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_valid { Ok(name) } else { Err(bad("a name must consist of letters, digits and underscores")) }
}

impl From<&Arc<Library>> for v1::Library {
    fn from(library: &Arc<Library>) -> Self {
        let function = |function: &Function| v1::Function {
            name: function.name.clone(),
            description: function.description.as_deref().map(Bytes::copy_from_slice),
            flags: function.flags.clone(),
        };
        Self {
            name: library.name.clone(),
            code: Bytes::copy_from_slice(&library.code),
            functions: library.functions.iter().map(function).collect(),
        }
    }
}

impl TryFrom<v1::Library> for Arc<Library> {
    type Error = BadMessage;

    fn try_from(library: v1::Library) -> Result<Self, BadMessage> {
        let function = |function: v1::Function| {
            let description = function.description.map(Vec::from);
            Ok::<_, BadMessage>(Function { name: name(function.name)?, description, flags: function.flags })
        };
        let functions = library.functions.into_iter().map(function).collect::<Result<_, _>>()?;
        Ok(Self::new(Library { name: name(library.name)?, code: library.code.to_vec(), functions }))
    }
}

impl From<&LibraryChange> for v1::LibraryChange {
    fn from(change: &LibraryChange) -> Self {
        let change = match change {
            LibraryChange::Delete { name } => Change::Delete(name.clone()),
            LibraryChange::Load { libraries, policy } => {
                let list = v1::LibraryList { libraries: libraries.iter().map(Into::into).collect() };
                match policy {
                    Policy::Append => Change::Append(list),
                    Policy::Replace => Change::Replace(list),
                    Policy::Flush => Change::Flush(list),
                }
            }
        };
        Self { change: Some(change) }
    }
}

impl TryFrom<v1::LibraryChange> for LibraryChange {
    type Error = BadMessage;

    fn try_from(read: v1::LibraryChange) -> Result<Self, BadMessage> {
        let (list, policy) = match read.change.ok_or(BadMessage::Missing("a change of the libraries"))? {
            Change::Delete(library) => return Ok(Self::Delete { name: name(library)? }),
            Change::Append(list) => (list, Policy::Append),
            Change::Replace(list) => (list, Policy::Replace),
            Change::Flush(list) => (list, Policy::Flush),
        };
        let libraries = list.libraries.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        Ok(Self::Load { libraries, policy })
    }
}

/// Encodes `libraries` as a format byte, a `LibraryList`, and the CRC32C of both.
#[must_use]
pub fn encode(libraries: &Libraries) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    bytes.extend(v1::LibraryList { libraries: libraries.iter().map(Into::into).collect() }.encode_to_vec());
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Decodes the output of [`encode`].
pub fn decode(bytes: &[u8]) -> Result<Libraries, BadMessage> {
    let checked = bytes.split_last_chunk().filter(|(rest, sum)| crc32c::crc32c(rest).to_le_bytes() == **sum);
    match checked.ok_or_else(|| bad("the checksum does not match"))?.0 {
        [FORMAT, list @ ..] => {
            let list = v1::LibraryList::decode(list).map_err(bad)?;
            list.libraries.into_iter().map(Arc::<Library>::try_from).collect()
        }
        _ => Err(bad("this version does not know their format")),
    }
}
