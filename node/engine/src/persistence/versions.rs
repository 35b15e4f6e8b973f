//! Stores each slot's `SlotVersion` in a header field of a dump, which Redis ignores. The versions record
//! when a slot left or joined the shard, and decide whether its keys may be freed (rule `free-on-release`).
//!
//! The field is a shard id followed by `FIRST-LAST:RELEASED:ACQUIRED` for each range of slots that has moved.
//! It is `none` in a dump that does not belong to a shard. A node of another shard ignores the versions, and
//! treats the keys as imported.

use super::import::sources::{Source, long_aux_field};
use crate::config::Mode;
use crate::engine::Engine;
use capstan_node_store::Lane;
use capstan_proto::ids::ShardId;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{ShardVersions, SlotVersion};
use std::ops::Deref;

/// The name of the dump's header field that holds the slot versions.
pub(super) const FIELD: &str = "capstan-slots";
/// The value of the header field `FIELD` in a dump that does not belong to a shard.
pub(super) const NONE: &str = "none";

/// Returns this node's shard according to its newest cluster state.
pub(super) fn shard(core: &Engine) -> Option<ShardId> {
    core.topology().nodes.get(core.id()?)?.shard.filter(|_| core.mode == Mode::Cluster)
}

/// Formats the slot versions of `shard` for the header of a dump.
pub(super) fn write(shard: ShardId, versions: &ShardVersions) -> String {
    let runs =
        versions.runs().iter().map(|(SlotRange { first, last }, SlotVersion { released, acquired })| {
            format!(" {first}-{last}:{released}:{acquired}")
        });
    shard.to_string() + &runs.collect::<String>()
}

/// Parses the slot versions from a dump's header field. Returns `None` if the field is malformed or does not
/// belong to `shard`.
fn read(field: &[u8], shard: Option<ShardId>) -> Option<ShardVersions> {
    let mut words = std::str::from_utf8(field).ok()?.split(' ');
    // Accept any shard if `shard` is `None`: a node that has lost its copy of the cluster state is still in
    // the same shard.
    words.next().filter(|of| *of != NONE && shard.is_none_or(|shard| shard.to_string() == *of))?;
    let run = |word: &str| {
        let mut numbers = word.split(['-', ':']).map(|number| number.parse::<u32>().ok());
        let mut slot = || Slot::new(numbers.next()??.try_into().ok()?);
        let slots = SlotRange { first: slot()?, last: slot()? };
        Some((slots, SlotVersion { released: numbers.next()??, acquired: numbers.next()?? }))
    };
    words.map(run).collect()
}

/// Sets the slot versions of the keys that were just loaded from `source`. Blocking.
pub fn assign(core: &Engine, source: &Source) {
    let versions = match source {
        // A dump without the field is from an older software version, and predates any release of a slot.
        Source::OurDump(path) => long_aux_field(path, FIELD)
            .map_or(Some(ShardVersions::default()), |field| read(&field, shard(core))),
        Source::AppendOnly(_) | Source::Dump(_) => None,
    };
    // A `SlotVersion` records when a slot left or joined a shard. A standalone node takes them from a shard's
    // dump, in case it returns to that shard. If the loaded file has none, it changes no slot's version.
    if core.mode != Mode::Cluster && versions.is_none() {
        return;
    }
    for slot in Slot::all() {
        let mut lane = core.lanes.lock(core.lanes.of(slot));
        let imported =
            if lane.slot(slot).is_empty() { lane.slot(slot).version } else { SlotVersion::IMPORTED };
        let version = versions.as_ref().map_or(imported, |versions| versions.of(slot));
        if lane.slot(slot).version != version {
            lane.set_version(slot, version);
        }
    }
}

/// Returns the slot versions currently stored in `lanes`. Blocking.
pub(crate) fn stored(lanes: &capstan_node_store::Lanes) -> ShardVersions {
    stored_in((0..lanes.count()).map(|lane| lanes.lock(lane)))
}

/// Returns the slot versions stored in `lanes`, which yields every lane.
pub(super) fn stored_in(lanes: impl Iterator<Item = impl Deref<Target = Lane>>) -> ShardVersions {
    let mut all = Vec::new();
    for lane in lanes {
        let moved = lane.slots().filter(|(_, table)| table.version != SlotVersion::default());
        all.extend(moved.map(|(slot, table)| (SlotRange { first: slot, last: slot }, table.version)));
    }
    all.sort_unstable_by_key(|(slots, _)| *slots);
    all.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_shard_uses_the_versions_in_a_dump() {
        let (ours, slot) = (ShardId([1; 20]), Slot::of_key(b"k"));
        let run = (SlotRange { first: slot, last: slot }, SlotVersion { released: 2, acquired: 3 });
        let versions: ShardVersions = [run].into_iter().collect();
        let field = write(ours, &versions);
        assert_eq!(read(field.as_bytes(), Some(ours)), Some(versions));
        assert_eq!(read(field.as_bytes(), Some(ShardId([2; 20]))), None);
        for other in [NONE.to_owned(), format!("{ours} 1-16384:1:1"), format!("{ours} 1-2:1")] {
            assert_eq!(read(other.as_bytes(), None), None, "{other}");
        }
    }
}
