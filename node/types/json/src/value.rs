//! A read-only view of a JSON value, whether it is packed or expanded.

use crate::location::{Location, Step};
use crate::number::Number;
use crate::packed::{self, Form};
use crate::tree::{Container, Items};

/// A value within a document.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Json<'a> {
    /// The bytes of exactly one value.
    Packed(&'a [u8]),
    Expanded(&'a Container),
}

/// The type of a value, with the content of a scalar or the length of a container.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Shape<'a> {
    Null,
    Bool(bool),
    Number(Number),
    String(Text<'a>),
    Array(usize),
    Object(usize),
}

/// The unescaped UTF-8 of a string or a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Text<'a> {
    pub(crate) bytes: &'a [u8],
    /// Whether JSON text holds the bytes without any escape.
    pub(crate) is_plain: bool,
}

impl<'a> Text<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        // Without an early exit, the compiler vectorises the loop.
        Self { bytes, is_plain: !bytes.iter().fold(false, |found, byte| found | needs_escape(*byte)) }
    }
}

#[inline]
pub(crate) const fn needs_escape(byte: u8) -> bool {
    matches!(byte, ..0x20 | b'"' | b'\\')
}

impl Shape<'_> {
    /// Returns the name that JSON.TYPE uses.
    pub(crate) const fn type_name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "boolean",
            Self::Number(Number::Integer(_) | Number::Unsigned(_)) => "integer",
            Self::Number(Number::Float(_)) => "number",
            Self::String(_) => "string",
            Self::Array(_) => "array",
            Self::Object(_) => "object",
        }
    }
}

impl<'a> Json<'a> {
    #[inline]
    pub(crate) fn shape(self) -> Shape<'a> {
        match self {
            Self::Packed(value) => packed::shape(value),
            Self::Expanded(container) => match container.header() {
                header if header.form == Form::Object => Shape::Object(header.items / 2),
                header => Shape::Array(header.items),
            },
        }
    }

    /// Returns the size of the value in packed form, in constant time.
    #[inline]
    pub(crate) fn size(self) -> usize {
        match self {
            Self::Packed(value) => value.len(),
            Self::Expanded(container) => container.size(),
        }
    }

    pub(crate) fn array_len(self) -> Option<usize> {
        if let Shape::Array(len) = self.shape() { Some(len) } else { None }
    }

    #[inline]
    pub(crate) fn child(self, step: Step<'_>) -> Option<Self> {
        match self {
            Self::Packed(value) => Some(Self::Packed(&value[packed::find(value, step)?.value])),
            Self::Expanded(container) => container.child(step),
        }
    }

    pub(crate) fn at(self, location: Location<'_>) -> Option<Self> {
        location.steps().try_fold(self, Self::child)
    }

    /// Returns the items of a container from `first` on, which must not exceed their number. In an object,
    /// names and values alternate.
    #[inline]
    pub(crate) fn items_from(self, first: usize) -> Items<'a> {
        match self {
            Self::Packed(value) => {
                let body = if packed::is_container(value) { packed::body(value) } else { &[] };
                Items::of_packed(&body[packed::size_of_first(body, first)..])
            }
            Self::Expanded(container) => container.items_from(first),
        }
    }

    /// Returns the elements of an array.
    #[inline]
    pub(crate) fn elements(self) -> Items<'a> {
        self.items_from(0)
    }

    /// Returns the names and values of an object.
    #[inline]
    pub(crate) fn members(self) -> impl Iterator<Item = (Text<'a>, Self)> {
        let mut items = self.items_from(0);
        std::iter::from_fn(move || match items.next()?.shape() {
            Shape::String(name) => Some((name, items.next()?)),
            _ => None,
        })
    }

    /// Calls `each` with consecutive pieces of the packed form.
    pub(crate) fn for_each_piece(self, each: &mut dyn FnMut(&[u8])) {
        match self {
            Self::Packed(value) => each(value),
            Self::Expanded(container) => container.for_each_piece(each),
        }
    }

    pub(crate) fn to_packed(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.size());
        self.for_each_piece(&mut |piece| bytes.extend_from_slice(piece));
        bytes
    }

    /// Compares two values regardless of the order of members. `same_number` compares their numbers.
    pub(crate) fn equals(self, other: Json<'_>, same_number: fn(Number, Number) -> bool) -> bool {
        match (self.shape(), other.shape()) {
            (Shape::Number(left), Shape::Number(right)) => same_number(left, right),
            (left, right) if left != right => false,
            (Shape::Array(_), _) => {
                self.elements().zip(other.elements()).all(|(left, right)| left.equals(right, same_number))
            }
            (Shape::Object(_), _) => {
                let (left, right) = (self.sorted_members(), other.sorted_members());
                left.iter()
                    .zip(&right)
                    .all(|(left, right)| left.0 == right.0 && left.1.equals(right.1, same_number))
            }
            _ => true,
        }
    }

    fn sorted_members(self) -> Vec<(Text<'a>, Self)> {
        let mut members: Vec<_> = self.members().collect();
        members.sort_unstable_by_key(|(name, _)| name.bytes);
        members
    }
}
