//! Keyspace events about the fields of a hash, which Redis calls subkeys. They name the changed fields on the
//! channels `S`, `T`, `I` and `V`, and are ordinary events of the class `h` on `K` and `E`.

use super::Class;
use crate::observe::{Event, Observers};
use crate::{Data, Lane};
use capstan_node_resp::key::Key;

/// The fields that a command has changed. Their names are kept only if a selected channel shows them.
#[derive(Debug)]
pub struct ChangedFields<'f> {
    count: usize,
    names: Option<Vec<&'f [u8]>>,
}

impl<'f> ChangedFields<'f> {
    /// Records that `field` was changed.
    #[inline]
    pub fn add(&mut self, field: &'f [u8]) {
        self.count += 1;
        if let Some(names) = &mut self.names {
            names.push(field);
        }
    }

    #[must_use]
    pub const fn count(&self) -> usize {
        self.count
    }

    /// Returns the names that were kept, in the order of the changes.
    pub fn into_names(self) -> impl Iterator<Item = &'f [u8]> {
        self.names.into_iter().flatten()
    }
}

impl Observers {
    #[inline]
    fn notify_elements<'f>(
        &self,
        db: u8,
        class: Class,
        name: &'static str,
        key: &[u8],
        fields: impl Iterator<Item = &'f [u8]>,
    ) {
        let channels = self.classes();
        if channels.contains(class) {
            let fields =
                if channels.intersects(Class::FIELD_CHANNELS) { fields.collect() } else { Vec::new() };
            self.with_listener(|listener| listener.event(Event { channels, db, name, key, fields: &fields }));
        }
    }
}

impl Lane {
    /// Raises a keyspace event about `fields` of a hash or members of a set in this lane, if `class` is selected.
    pub(crate) fn notify_elements<'f>(
        &self,
        db: u8,
        class: Class,
        name: &'static str,
        key: &[u8],
        fields: impl Iterator<Item = &'f [u8]>,
    ) {
        self.watchers.observers().notify_elements(db, class, name, key, fields);
    }
}

impl Data<'_> {
    /// Returns an empty list for the fields that a command is about to change.
    #[inline]
    #[must_use]
    pub fn changed_fields<'f>(&self) -> ChangedFields<'f> {
        let shows_names = self.lanes.observers().classes().intersects(Class::FIELD_CHANNELS);
        ChangedFields { count: 0, names: shows_names.then(Vec::new) }
    }

    /// Raises a keyspace event about `fields` of a hash, if the class `h` is selected.
    #[inline]
    pub fn notify_fields<'f>(
        &self,
        name: &'static str,
        key: Key<'_>,
        fields: impl Iterator<Item = &'f [u8]>,
    ) {
        self.notify_elements(Class::HASH, name, key, fields);
    }

    /// Raises a keyspace event about the fields or members `names`, if `class` is selected.
    #[inline]
    pub fn notify_elements<'f>(
        &self,
        class: Class,
        name: &'static str,
        key: Key<'_>,
        names: impl Iterator<Item = &'f [u8]>,
    ) {
        self.lanes.observers().notify_elements(self.db, class, name, key.bytes, names);
    }

    /// Raises the event `name` for the removal of `names`, and then `del` if they were the last elements.
    pub fn notify_elements_removed<'f>(
        &mut self,
        class: Class,
        name: &'static str,
        key: Key<'_>,
        names: impl Iterator<Item = &'f [u8]>,
    ) {
        if self.raises_events() {
            self.notify_elements(class, name, key, names);
            self.notify_if_deleted(key);
        }
    }
}
