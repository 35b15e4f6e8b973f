//! What a value has beyond Redis' RDB form of its type. It is stored where other servers ignore it: in an auxiliary field
//! before the key in a file, and after the value in a payload.

use super::stream::activity;
use super::{FormatError, output};
use crate::Entry;
use crate::object::{Collection, Value};
use crate::registered::Registered;

/// The name of the field for a value of a registered type.
const FIELD: &[u8] = b"capstan-supplement";

/// A field that was read.
#[derive(Debug)]
pub(super) enum Supplement {
    ActiveTimes(Vec<u8>),
    Registered(Vec<u8>),
}

impl Supplement {
    /// Returns the constructor for the field `name`, if that is a supplement.
    pub(super) fn named(name: &[u8]) -> Option<fn(Vec<u8>) -> Self> {
        match name {
            activity::FIELD => Some(Self::ActiveTimes),
            FIELD => Some(Self::Registered),
            _ => None,
        }
    }

    pub(super) fn restore(&self, entry: &mut Entry) -> Result<(), FormatError> {
        match self {
            Self::ActiveTimes(times) => activity::restore(entry, times),
            Self::Registered(bytes) => {
                let data_type = Registered::of(Value::of(entry)).map(|value| value.data_type);
                data_type
                    .and_then(|data_type| data_type.operations.read_supplement(entry, bytes))
                    .ok_or(FormatError::Corrupt("the supplement does not match its value"))
            }
        }
    }
}

/// Returns the encoded name and value of the field for `entry`, if it needs one.
pub(super) fn field(entry: &Entry) -> Option<Vec<u8>> {
    let Some(value) = Registered::of(Value::of(entry)) else { return activity::field(entry) };
    let bytes = value.data_type.operations.supplement(value.stored)?;
    let mut out = Vec::new();
    output::plain(&mut out, FIELD);
    output::text(&mut out, &bytes);
    Some(out)
}
