//! The building blocks of Redis' RDB format, and the framing of a registered type's value in it.

pub mod crc64;
pub mod input;
mod lzf;
pub mod module;
pub mod output;

use crate::erased::{AnyValue, Holder};
use crate::{Descriptor, Provider};
use input::Input;
use module::TypeId;

/// The maximum length in bytes of a string.
pub const LENGTH_MAX: usize = u32::MAX as usize >> 1;

/// Why a value cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The input ends too early.
    #[error("unexpected end of data within a value")]
    Truncated,
    /// The input is malformed or inconsistent.
    #[error("{0}")]
    Corrupt(&'static str),
    /// The type byte is unknown, or names a type whose values cannot be skipped because their end cannot be
    /// found.
    #[error("unknown value type {0}")]
    UnknownType(u8),
    /// The value can be skipped, but Capstan cannot store it.
    #[error("{0} cannot be kept here")]
    Foreign(Foreign),
}

/// A kind of value that other servers support and Capstan does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Foreign {
    /// A value of a module's data type that is not registered, or has an unknown encoding version.
    Module(TypeId),
    /// A value of a supported type that exceeds a limit or uses an unsupported option. The text names it, as
    /// in "a JSON document of more than 128 MiB".
    Unsupported(&'static str),
}

impl std::fmt::Display for Foreign {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Module(id) => write!(f, "a value of module type {} version {}", id.name(), id.version()),
            Self::Unsupported(what) => f.write_str(what),
        }
    }
}

/// The key whose value is written.
#[derive(Debug, Clone, Copy)]
pub struct Owner<'a> {
    pub key: &'a [u8],
    pub links: Links,
}

/// Whether the RDB form of a value has its links to other keys (see [`crate::DataType::links`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Links {
    /// The linked keys go to the same place, as in a file.
    Kept,
    /// The value travels alone, as in the reply to DUMP.
    Omitted,
}

/// Returns the type byte of the values of `data_type`.
#[must_use]
pub const fn form_of(data_type: &Descriptor) -> u8 {
    match data_type.provider {
        Provider::Server { form, .. } => form,
        Provider::Module { .. } => module::FORM,
    }
}

/// Appends `value`, without its type byte.
pub fn write_value(value: AnyValue<'_>, owner: Owner<'_>, out: &mut Vec<u8>) {
    let AnyValue { data_type, stored } = value;
    match data_type.provider {
        Provider::Server { .. } => data_type.operations.write_rdb(stored, owner, out),
        Provider::Module { writes, .. } => {
            let version = data_type.operations.rdb_version(stored).unwrap_or(writes);
            output::number(out, TypeId::new(data_type.name, version).0);
            data_type.operations.write_rdb(stored, owner, out);
            module::write_end(out);
        }
    }
}

/// Reads a value with the type byte `form`, if one of `types` has that form. `blank` creates the empty entry
/// that receives the value.
///
/// Leaves `input` just after the value on success, and also after [`FormatError::Foreign`].
pub fn read_value<H: Holder>(
    types: &[&'static Descriptor],
    form: u8,
    input: &mut Input<'_>,
    blank: impl FnOnce(&'static Descriptor) -> H,
) -> Result<H, FormatError> {
    let id = (form == module::FORM).then(|| input.number().map(TypeId)).transpose()?;
    let version = id.map_or(0, TypeId::version);
    let has_form = |data_type: &&Descriptor| match &data_type.provider {
        Provider::Server { form: own, .. } => *own == form,
        Provider::Module { reads, .. } => {
            reads.contains(&version) && id == Some(TypeId::new(data_type.name, version))
        }
    };
    let Some(data_type) = types.iter().copied().find(has_form) else {
        let id = id.ok_or(FormatError::UnknownType(form))?;
        module::skip_parts(input)?;
        return Err(FormatError::Foreign(Foreign::Module(id)));
    };
    let (mut holder, mut at_parts) = (blank(data_type), *input);
    match data_type.operations.read_rdb(input, version, &mut holder) {
        Ok(()) if id.is_some() => module::read_end(input)?,
        Err(foreign @ FormatError::Foreign(_)) if id.is_some() => {
            module::skip_parts(&mut at_parts)?;
            *input = at_parts;
            return Err(foreign);
        }
        result => result?,
    }
    if data_type.operations.is_empty(holder.stored()) {
        return Err(FormatError::Corrupt("empty collection"));
    }
    Ok(holder)
}
