//! Writes packed values in one pass, for a parser that does not know a container's size in advance.

use super::edit::replace;
use super::{EMPTY_ARRAY, Form, Header, NULL};
use crate::number::Number;
use crate::value::Text;
use foldhash::fast::RandomState;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hasher};

/// Up to this many names are compared in pairs, which is faster than sorting them.
const PAIRWISE_NAMES_MAX: usize = 24;

#[derive(Debug, Default)]
pub(crate) struct Builder {
    bytes: Vec<u8>,
    /// The hashes of the names in all open objects, by which repeated names are found.
    name_hashes: Vec<u64>,
    hasher: RandomState,
}

/// A container that has been opened and not yet closed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Open {
    body_start: usize,
    first_name: usize,
}

impl Builder {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes), ..Self::default() }
    }

    /// Returns the number of bytes written.
    #[inline]
    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.bytes
    }

    #[inline]
    pub(crate) fn null(&mut self) {
        self.bytes.push(NULL);
    }

    #[inline]
    pub(crate) fn boolean(&mut self, value: bool) {
        super::boolean(value).append_to(&mut self.bytes);
    }

    #[inline]
    pub(crate) fn number(&mut self, number: Number) {
        super::number(number).append_to(&mut self.bytes);
    }

    #[inline]
    pub(crate) fn string(&mut self, text: Text<'_>) {
        super::append_string(text, &mut self.bytes);
    }

    /// Writes a value that is already packed.
    pub(crate) fn packed(&mut self, value: &[u8]) {
        self.bytes.extend_from_slice(value);
    }

    /// Writes the name of a member, whose value must be written next.
    #[inline]
    pub(crate) fn name(&mut self, name: Text<'_>) {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(name.bytes);
        if self.name_hashes.capacity() == 0 {
            self.name_hashes.reserve(PAIRWISE_NAMES_MAX);
        }
        self.name_hashes.push(hasher.finish());
        self.string(name);
    }

    /// Starts an array or an object, with room for a short header.
    #[inline]
    pub(crate) fn open(&mut self) -> Open {
        self.bytes.extend_from_slice(EMPTY_ARRAY);
        Open { body_start: self.bytes.len(), first_name: self.name_hashes.len() }
    }

    #[inline]
    pub(crate) fn close_array(&mut self, open: Open, len: usize) {
        self.close(open, Form::Array, len);
    }

    /// Ends an object. A repeated name keeps its first position and its last value, as in Redis.
    #[inline]
    pub(crate) fn close_object(&mut self, open: Open) {
        let hashes = &mut self.name_hashes[open.first_name..];
        let members = if has_repeats(hashes) { self.merge_repeated_names(open) } else { hashes.len() };
        self.name_hashes.truncate(open.first_name);
        self.close(open, Form::Object, 2 * members);
    }

    #[inline]
    fn close(&mut self, Open { body_start, .. }: Open, form: Form, items: usize) {
        let header = Header { form, body_bytes: self.bytes.len() - body_start, items };
        replace(&mut self.bytes, body_start - EMPTY_ARRAY.len()..body_start, &header.encode());
    }

    /// Rewrites the members of an open object with each name once, and returns their number.
    #[cold]
    fn merge_repeated_names(&mut self, open: Open) -> usize {
        let body = self.bytes.split_off(open.body_start);
        let (mut members, mut positions) = (Vec::<[&[u8]; 2]>::new(), HashMap::new());
        let mut items = super::values(&body);
        while let (Some(name), Some(value)) = (items.next(), items.next()) {
            let position = *positions.entry(name).or_insert(members.len());
            match members.get_mut(position) {
                Some(member) => *member = [name, value],
                None => members.push([name, value]),
            }
        }
        members.iter().flatten().for_each(|item| self.packed(item));
        members.len()
    }
}

#[inline]
fn has_repeats(hashes: &mut [u64]) -> bool {
    if hashes.len() <= PAIRWISE_NAMES_MAX {
        return (1..hashes.len()).any(|at| hashes[..at].contains(&hashes[at]));
    }
    hashes.sort_unstable();
    hashes.windows(2).any(|pair| pair[0] == pair[1])
}
