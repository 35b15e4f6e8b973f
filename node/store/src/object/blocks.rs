//! Lets compaction count or move the allocations of large collections.

use super::{Object, list};
use crate::compaction::Relocator;
use crate::raw::{Entry, class};

/// A structure whose allocations can be visited in steps. A move changes an address and nothing else, not
/// even a capacity.
pub(super) trait Relocatable {
    /// Returns the number of steps.
    fn steps(&self) -> usize;

    /// Visits a bounded number of allocations. `step` is below [`Self::steps`].
    fn visit_step(&mut self, step: usize, relocator: &mut Relocator);
}

/// Visits the steps from `first` on. Returns the step at which to continue, or `None` after the last.
fn visit_steps(blocks: &mut impl Relocatable, first: usize, relocator: &mut Relocator) -> Option<usize> {
    for step in first..blocks.steps() {
        // Take at least one step, so that the walk advances.
        if step > first && !relocator.has_budget() {
            return Some(step);
        }
        blocks.visit_step(step, relocator);
    }
    None
}

/// Visits the large collection that `entry` points to, if any, beginning with the step `first`. Returns the
/// step at which to continue, or `None` after the last. The contents of streams are not visited.
pub(crate) fn visit_collection(entry: &mut Entry, first: usize, relocator: &mut Relocator) -> Option<usize> {
    let address = std::ptr::from_ref(entry.object()?).addr();
    if first == 0 {
        relocator.visit(address, class(size_of::<Object>()), || {
            let placeholder = Object::List(list::Chunks::default());
            if let Some(object) = entry.object_mut().map(|object| std::mem::replace(object, placeholder)) {
                entry.enlarge(object);
            }
            entry.object().map_or(0, |object| std::ptr::from_ref(object).addr())
        });
    }
    match entry.object_mut()? {
        Object::Hash(large) | Object::Set(large) => visit_steps(large, first, relocator),
        Object::List(chunks) => visit_steps(chunks, first, relocator),
        Object::Zset(zset) => visit_steps(zset, first, relocator),
        Object::Registered(large) => large.relocate_from(first as u64, relocator).map(|next| next as usize),
        Object::Stream(_) => None,
    }
}
