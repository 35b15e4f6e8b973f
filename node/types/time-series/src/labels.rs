//! The labels of a series, in one allocation and in the order in which they were given. As in Redis, a name may occur
//! more than once.

use crate::fields::{read_bytes, write_bytes};
use capstan_node_datatype::command::selection::{Label, index_bytes};
use capstan_node_datatype::memory::{Relocator, allocation_size};
use capstan_node_datatype::rdb::input::Input;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Labels {
    /// Each name and each value, after its length.
    encoded: Box<[u8]>,
    len: usize,
}

/// Returns the labels in the result of [`Labels::encoded`], up to the first malformed one.
pub(crate) fn decode(encoded: &[u8]) -> impl Iterator<Item = Label<'_>> + Clone {
    let mut input = Input::new(encoded);
    std::iter::from_fn(move || Some(Label { name: read_bytes(&mut input)?, value: read_bytes(&mut input)? }))
}

impl Labels {
    pub(crate) fn new<'a>(labels: impl IntoIterator<Item = Label<'a>>) -> Self {
        let (mut encoded, mut len) = (Vec::new(), 0);
        for label in labels {
            write_bytes(&mut encoded, label.name);
            write_bytes(&mut encoded, label.value);
            len += 1;
        }
        // A copy has the exact size, which a block that was shrunk in place may not have.
        Self { encoded: encoded.as_slice().into(), len }
    }

    pub(crate) fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Label<'_>> + Clone {
        decode(&self.encoded)
    }

    /// Returns the bytes allocated, here and in the node's index.
    pub(crate) fn memory(&self) -> usize {
        allocation_size(self.encoded.len()) + index_bytes(self.len)
    }

    pub(crate) fn relocate(&mut self, relocator: &mut dyn Relocator) {
        let mut bytes = std::mem::take(&mut self.encoded).into_vec();
        relocator.visit_vec(&mut bytes);
        self.encoded = bytes.into_boxed_slice();
    }
}
