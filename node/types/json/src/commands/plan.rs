//! Collects the changes of a write and checks them against the limits, before any of them is applied.

use crate::change::{Action, Change, Event};
use crate::limits::{CHANGES_BYTES_MAX, DEPTH_MAX, DOCUMENT_BYTES_MAX, Exceeded, SHIFTS_MAX};
use crate::location::Location;
use crate::packed::{self, HEADER_GROWTH_MAX};
use crate::path::{Path, Search};
use crate::tree::Document;
use crate::value::Json;
use capstan_node_datatype::command::{Edit, Node};
use std::ops::Range;

/// Growth beyond this is checked against `maxmemory`, since many matches multiply a small argument.
const UNCHECKED_GROWTH_BYTES_MAX: usize = 64 << 10;
/// The memory that is assumed for each packed byte of growth. An indexed object of tiny members needs about this.
const MEMORY_PER_PACKED_BYTE: usize = 4;

/// The matches of a path, with their locations.
#[derive(Debug, Default)]
pub(super) struct Targets<'d> {
    locations: Vec<u8>,
    /// Each match, with the range of its location in `locations`.
    matches: Vec<(Range<usize>, Json<'d>)>,
}

impl<'d> Targets<'d> {
    pub(super) fn find(root: Json<'d>, path: &Path<'_>) -> Result<Self, Exceeded> {
        Self::find_with(Search::new(root), path)
    }

    pub(super) fn find_with(mut search: Search<'d>, path: &Path<'_>) -> Result<Self, Exceeded> {
        let (mut locations, mut matches) = (Vec::with_capacity(64), Vec::new());
        search.for_each(path, |value, trail| {
            let start = locations.len();
            trail.append_to(&mut locations);
            matches.push((start..locations.len(), value));
            if locations.len() > CHANGES_BYTES_MAX { Err(Exceeded::ChangesSize) } else { Ok(()) }
        })?;
        Ok(Self { locations, matches })
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (Location<'_>, Json<'d>)> {
        (0..self.len()).map(|position| self.get(position))
    }

    pub(super) fn get(&self, position: usize) -> (Location<'_>, Json<'d>) {
        let (range, value) = &self.matches[position];
        (Location(&self.locations[range.clone()]), *value)
    }

    pub(super) fn len(&self) -> usize {
        self.matches.len()
    }

    /// Keeps the distinct matches that lie within no other, in the order of their locations' bytes.
    pub(super) fn outermost(mut self) -> Self {
        let location = |(range, _): &(Range<usize>, _)| Location(&self.locations[range.clone()]);
        self.matches.sort_unstable_by_key(location);
        self.matches.dedup_by(|later, kept| location(kept).contains(location(later)));
        self
    }

    /// Returns whether a match that `is_relevant` accepts is repeated, or lies within another such match.
    pub(super) fn has_overlap(&self, is_relevant: impl Fn(Json<'_>) -> bool) -> bool {
        if self.len() < 2 {
            return false;
        }
        let relevant = self.iter().filter(|(_, value)| is_relevant(*value));
        let mut locations: Vec<_> = relevant.map(|(location, _)| location).collect();
        locations.sort_unstable();
        locations.windows(2).any(|pair| pair[0].contains(pair[1]))
    }
}

/// The changes that a command will make to one document.
#[derive(Debug)]
pub(super) struct Plan {
    event: Event,
    /// The encoded changes.
    bytes: Vec<u8>,
    /// The op code of each change, and its range in `bytes`.
    changes: Vec<(u8, Range<usize>)>,
    size_before: usize,
    /// An upper bound on the size of the document after the changes.
    size_after: usize,
    /// The most that `size_after` may be within `maxmemory`.
    size_within_memory: usize,
    /// The index of the last change that added bytes.
    last_grown: Option<usize>,
    sees_stored_document: bool,
    shifts: u64,
}

impl Plan {
    /// Starts a plan for a document of `size` packed bytes, which may grow by `room` bytes.
    pub(super) const fn new(event: Event, size: usize, room: usize) -> Self {
        Self {
            event,
            bytes: Vec::new(),
            changes: Vec::new(),
            size_before: size,
            size_after: size,
            size_within_memory: size.saturating_add(room),
            last_grown: None,
            sees_stored_document: true,
            shifts: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub(super) const fn event(&self) -> Event {
        self.event
    }

    /// Returns the size of the encoded changes.
    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Starts a plan for the document that this plan leaves.
    pub(super) const fn successor(&self, room: usize) -> Self {
        let mut next = Self::new(self.event, self.size_after, room);
        next.sees_stored_document = false;
        next
    }

    /// Returns whether the plan is for the document as it is now, and not for the result of another plan.
    pub(super) const fn sees_stored_document(&self) -> bool {
        self.sees_stored_document
    }

    /// Returns an upper bound on the bytes that the changes add to the document.
    pub(super) const fn growth(&self) -> usize {
        self.size_after.saturating_sub(self.size_before)
    }

    /// Adds a change that replaces `old`, which must be the value at `location` after the earlier changes.
    pub(super) fn replace(
        &mut self,
        location: Location<'_>,
        old: Json<'_>,
        new: &[u8],
    ) -> Result<(), Exceeded> {
        self.add(location, Action::Replace(new), old.size())
    }

    /// Adds a change that deletes `old`, which must be the value at `location` after the earlier changes.
    pub(super) fn delete(&mut self, location: Location<'_>, old: Json<'_>) -> Result<(), Exceeded> {
        self.add(location, Action::Delete, old.size())
    }

    pub(super) fn push(&mut self, location: Location<'_>, action: Action<'_>) -> Result<(), Exceeded> {
        self.add(location, action, 0)
    }

    /// Records that a change gives this many `elements` of an array a new index.
    pub(super) fn count_shifts(&mut self, elements: usize) -> Result<(), Exceeded> {
        self.shifts += elements as u64;
        if self.shifts > SHIFTS_MAX { Err(Exceeded::Shifts) } else { Ok(()) }
    }

    fn add(
        &mut self,
        location: Location<'_>,
        action: Action<'_>,
        freed_bytes: usize,
    ) -> Result<(), Exceeded> {
        let (depth, payload) = (location.depth(), action.payload());
        let (levels_around_values, name_bytes) = match action {
            Action::Replace(_) => (Some(depth), 0),
            Action::Put(_) => (Some(depth), packed::values(location.0).last().map_or(0, <[u8]>::len)),
            Action::Append(_) | Action::Insert { .. } => (Some(depth + 1), 0),
            Action::Delete | Action::Trim { .. } | Action::AppendText(_) => (None, 0),
        };
        if levels_around_values.is_some_and(|levels| levels + packed::depth(payload) > DEPTH_MAX) {
            return Err(Exceeded::Depth);
        }
        let change = Change { event: self.is_empty().then_some(self.event), location, action };
        let grows = payload.len() > freed_bytes;
        if change.new_root().is_some() {
            self.size_after = payload.len();
        } else {
            let headers = if grows { self.growing_headers(location, action) } else { 0 };
            let added_bytes = name_bytes + payload.len() + HEADER_GROWTH_MAX * headers;
            self.size_after = (self.size_after + added_bytes).saturating_sub(freed_bytes);
        }
        if self.size_after > DOCUMENT_BYTES_MAX {
            return Err(Exceeded::DocumentSize);
        }
        if self.size_after > self.size_within_memory {
            return Err(Exceeded::Memory);
        }
        if self.bytes.len() + location.0.len() + payload.len() > CHANGES_BYTES_MAX {
            return Err(Exceeded::ChangesSize);
        }
        let start = self.bytes.len();
        let op = change.encode(&mut self.bytes);
        self.changes.push((op, start..self.bytes.len()));
        if grows {
            self.last_grown = Some(self.changes.len() - 1);
        }
        Ok(())
    }

    /// Returns how many headers `action` may widen. A header widens only once, so those of the containers
    /// around the previous growth do not count again.
    fn growing_headers(&self, location: Location<'_>, action: Action<'_>) -> usize {
        let own_header = usize::from(!matches!(action, Action::Replace(_) | Action::Put(_)));
        let previous = self.last_grown.and_then(|index| self.changes_from(index).next());
        let shared = previous.map_or(0, |Change { location: previous, .. }| {
            let same_steps = previous.steps().zip(location.steps()).take_while(|(left, right)| left == right);
            (same_steps.count() + 1).min(previous.depth()).min(location.depth())
        });
        location.depth() - shared + own_header
    }

    /// Returns the changes from the one with the index `first` on.
    pub(super) fn changes_from(&self, first: usize) -> impl Iterator<Item = Change<'_>> {
        self.changes[first..].iter().filter_map(|(op, range)| Change::decode(*op, &self.bytes[range.clone()]))
    }

    pub(super) fn apply(&self, edit: &mut Edit<'_, Document>) {
        self.changes_from(0).for_each(|change| _ = edit.apply(change));
    }
}

/// Returns by how many packed bytes a command may grow a document that has `size` packed bytes.
pub(super) fn room(node: &dyn Node, size: usize) -> usize {
    (node.room(size) / MEMORY_PER_PACKED_BYTE).max(UNCHECKED_GROWTH_BYTES_MAX)
}
