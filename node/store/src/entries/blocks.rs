//! Lets compaction count or move the allocations of a table.

use super::{Entries, Lines};
use crate::compaction::Relocator;
use crate::object::blocks::visit_collection;
use crate::raw::StoredEntry;

/// Where the visit of a table continues.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TableCursor {
    group: usize,
    /// The bucket in that group, and the step within its large collection, if the visit stopped there.
    collection: Option<(usize, usize)>,
}

impl Entries {
    /// Visits the table's blocks, entries and collections, beginning at `from`. Returns where to continue, or
    /// `None` at the end of the table. No entry changes its bucket.
    pub(crate) fn visit_blocks(
        &mut self,
        from: TableCursor,
        relocator: &mut Relocator,
    ) -> Option<TableCursor> {
        if from == TableCursor::default() && !self.groups.is_empty() {
            relocator.visit_slice(&mut self.groups);
        }
        let mut resumed = from.collection;
        let present = self.present_groups();
        for group in from.group.max(present.start)..present.end {
            // Visit at least one group, so that the walk advances.
            if group > from.group && !relocator.has_budget() {
                return Some(TableCursor { group, collection: None });
            }
            self.prefetch_after(group);
            let Some(boxed) = &mut self.groups[group] else { continue };
            if resumed.is_none() {
                relocator.visit_box(boxed);
                boxed.entries.iter_mut().flatten().for_each(|entry| relocator.visit_entry(entry));
            }
            let (first_bucket, mut first_step) = resumed.take().unwrap_or_default();
            for (bucket, entry) in boxed.entries.iter_mut().enumerate().skip(first_bucket) {
                let first = std::mem::take(&mut first_step);
                if let Some(step) = entry
                    .as_mut()
                    .and_then(StoredEntry::plain_mut)
                    .and_then(|entry| visit_collection(entry, first, relocator))
                {
                    return Some(TableCursor { group, collection: Some((bucket, step)) });
                }
            }
        }
        None
    }

    /// Prefetches the entries of the group after `at`, and the group after that.
    fn prefetch_after(&self, at: usize) {
        if let Some(group) = self.group(at + 2) {
            Lines::at(&raw const *group).fetch();
        }
        if let Some(group) = self.group(at + 1) {
            group.entries.iter().flatten().for_each(|entry| entry.first_line().fetch());
        }
    }
}
