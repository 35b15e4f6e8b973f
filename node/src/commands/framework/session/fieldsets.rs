//! The lists of field names that a connection has prepared with HIMPORT PREPARE.

use capstan_node_resp::Error;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum memory of all fieldsets of one connection.
const FIELDSETS_BYTES_MAX: usize = 16 << 20;
/// The memory that a name takes beside its bytes: a pointer, a length, and the allocator's overhead.
const NAME_OVERHEAD_BYTES: usize = 32;

type Name = Box<[u8]>;

/// A connection's fieldsets, by name.
#[derive(Debug, Default)]
pub struct Fieldsets {
    by_name: BTreeMap<Name, Box<[Name]>>,
    bytes: usize,
}

impl Fieldsets {
    /// Returns the approximate memory use.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the fields of the fieldset `name`, which are distinct and at least one.
    pub(crate) fn get(&self, name: &[u8]) -> Option<&[Name]> {
        self.by_name.get(name).map(|fields| &**fields)
    }

    /// Adds or replaces the fieldset `name`. An error leaves all fieldsets unchanged.
    pub(crate) fn prepare(&mut self, name: &[u8], fields: &[&[u8]]) -> Result<(), Error> {
        let replaced = self.get(name).map_or(0, |old| bytes_of(name, old));
        let bytes = self.bytes - replaced + bytes_of(name, fields);
        if bytes > FIELDSETS_BYTES_MAX {
            return Err(Error::err(format!(
                "the fieldsets of this connection would exceed {} MiB: free some with HIMPORT DISCARD",
                FIELDSETS_BYTES_MAX >> 20
            )));
        }
        if BTreeSet::from_iter(fields).len() < fields.len() {
            return Err(Error::err("duplicate field name in fieldset"));
        }
        self.by_name.insert(name.into(), fields.iter().copied().map(Name::from).collect());
        self.bytes = bytes;
        Ok(())
    }

    /// Removes the fieldset `name`, and returns whether it existed.
    pub(crate) fn discard(&mut self, name: &[u8]) -> bool {
        let Some(fields) = self.by_name.remove(name) else { return false };
        self.bytes -= bytes_of(name, &fields);
        true
    }

    /// Removes all fieldsets, and returns their number.
    pub(crate) fn discard_all(&mut self) -> usize {
        std::mem::take(self).by_name.len()
    }
}

fn bytes_of(name: &[u8], fields: &[impl AsRef<[u8]>]) -> usize {
    fields.iter().map(AsRef::as_ref).chain([name]).map(|name| name.len() + NAME_OVERHEAD_BYTES).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_covers_all_fieldsets_and_a_replaced_one_counts_once() {
        let (mut fieldsets, half) = (Fieldsets::default(), vec![b'x'; FIELDSETS_BYTES_MAX / 2]);
        for _ in 0..2 {
            assert_eq!(fieldsets.prepare(b"first", &[&half]), Ok(()));
        }
        assert!(fieldsets.prepare(b"second", &[&half]).unwrap_err().to_string().contains("16 MiB"));
        assert!(fieldsets.discard(b"first"));
        assert_eq!(fieldsets.bytes(), 0);
        assert_eq!(fieldsets.prepare(b"second", &[&half]), Ok(()));
    }
}
