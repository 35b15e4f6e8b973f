//! Shows the allocations of a table to compaction.

use super::{Entries, Lines};
use crate::compaction::Relocator;

impl Entries {
    /// Visits the table's blocks and entries, beginning with group `first`. Returns the group at which to
    /// continue, or `None` at the end of the table. No entry changes its bucket.
    pub(crate) fn visit_blocks(&mut self, first: usize, relocator: &mut Relocator) -> Option<usize> {
        if first == 0 && !self.groups.is_empty() {
            relocator.visit_slice(&mut self.groups);
        }
        for at in first..self.groups.len() {
            // Visit at least one group, so that the walk advances.
            if at > first && !relocator.has_time() {
                return Some(at);
            }
            self.prefetch_after(at);
            relocator.visit_box(&mut self.groups[at]);
            self.groups[at].entries.iter_mut().flatten().for_each(|entry| relocator.visit_entry(entry));
        }
        None
    }

    /// Prefetches the entries of the group after `at`, and the group after that.
    fn prefetch_after(&self, at: usize) {
        if let Some(group) = self.groups.get(at + 2) {
            Lines::at(&raw const **group).fetch();
        }
        if let Some(group) = self.groups.get(at + 1) {
            group.entries.iter().flatten().for_each(|entry| entry.first_line().fetch());
        }
    }
}
