//! Lets a command reach the keys to which the values of its keys have links, such as the destinations of a time series'
//! rules.
//!
//! In a sharded cluster a link stays within one slot, whose lane the command holds. Elsewhere the lanes of the linked keys
//! are locked before the command runs. All slots have the same owner there, so the checks of the declared keys suffice.

use super::locks::{self, LaneSet};
use crate::commands::framework::{Flags, level};
use crate::core::NodeCore;
use capstan_node_datatype::erased::AnyValue;
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::object::{Collection, Kind, Value};
use capstan_node_store::registered::Registered;
use capstan_node_store::{Busy, Data, Entry, Locked, StoredEntry, WaitPolicy};

const MAY_HAVE_MOVED: &str = "TRYAGAIN The slot is migrating, and a key of a compaction rule is not on this node: if this lasts, run `capstan repair`";
/// The error for a link whose lane is not held, because the link is newer than the start of the transaction.
const NOT_LOCKED: &str =
    "TRYAGAIN A key with compaction rules cannot be restored and used in one transaction";

/// Returns whether a command with `flags` may need more lanes than those of its keys.
#[inline]
pub(crate) fn may_need_lanes(core: &NodeCore, flags: Flags) -> bool {
    flags.contains(Flags::LINKED) && !core.engine.is_sharded
}

fn registered(entry: &Entry) -> Option<AnyValue<'_>> {
    Registered::of(Value::of(entry))
}

/// Returns the lanes that `locked` lacks for the links of `keys`, if there are any. It looks at all databases, because
/// a transaction can change its database.
pub(crate) fn missing_lanes<'k>(
    core: &NodeCore,
    locked: &Locked<'_>,
    keys: impl Iterator<Item = Key<'k>>,
) -> Option<LaneSet> {
    let (lanes, mut missing) = (core.lanes(), None);
    for key in keys {
        let Some(lane) = locked.lane(lanes.of(key.slot)) else { continue };
        let mut add_links_of = |stored: &StoredEntry| {
            let entry = stored.expanded();
            let Some(value) = registered(&entry) else { return };
            value.links(&mut |name| {
                let number = lanes.of(lanes.slot_of(entry.db(), name));
                if locked.lane(number).is_none() {
                    missing.get_or_insert(LaneSet::NONE).add(number);
                }
            });
        };
        lane.slot(key.slot).table().find(key.hash, |stored| {
            if stored.kind() == Kind::Registered && stored.key() == key.bytes {
                add_links_of(stored);
            }
            false
        });
    }
    missing
}

/// Returns the lanes of `locked` together with those of the links of `keys`. Lanes are locked in ascending order, so all
/// are released in between, and the caller must not have checked or changed anything yet.
pub(crate) fn add_lanes<'c, 'k>(
    core: &'c NodeCore,
    mut locked: Locked<'c>,
    keys: impl Iterator<Item = Key<'k>> + Clone,
    wait_policy: WaitPolicy,
) -> Result<Locked<'c>, Busy> {
    while let Some(mut wanted) = missing_lanes(core, &locked, keys.clone()) {
        locked.all().for_each(|lane| wanted.add(lane.number()));
        drop(locked);
        locked = locks::claim_set(core, &wanted, wait_policy)?;
    }
    Ok(locked)
}

/// See [`capstan_node_datatype::command::Data::linked`].
pub(crate) fn find<'k>(
    core: &NodeCore,
    data: &mut Data<'_>,
    from: Key<'_>,
    name: &'k [u8],
) -> Result<Option<Key<'k>>, Error> {
    let lanes = core.lanes();
    let key = Key { bytes: name, slot: lanes.slot_of(data.db(), name), hash: lanes.hash(name) };
    // An import holds all lanes, and reports the links that still span slots at its end.
    if core.engine.is_sharded && key.slot != from.slot && !level::is_import(data) {
        return Ok(None);
    }
    if !data.holds(key.slot) {
        return Err(Error::Custom(NOT_LOCKED.into()));
    }
    if data.peek(key).is_some() {
        return Ok(Some(key));
    }
    // The missing key may also be on its way from a shard that has the slot open, as during `capstan repair`.
    let is_open_anywhere = data.lane(key.slot).slot(key.slot).access().is_open()
        || core.engine.view().topology().marks_of(key.slot).next().is_some();
    // MIGRATE cannot see the keys of a pinned database.
    let may_have_moved = is_open_anywhere && lanes.home(data.db()).is_none();
    if may_have_moved { Err(Error::Custom(MAY_HAVE_MOVED.into())) } else { Ok(None) }
}

/// Returns the names of the keys to which the value of `key` has links. Some may not link back.
pub(crate) fn names(data: &mut Data<'_>, key: Key<'_>) -> Vec<Box<[u8]>> {
    let mut names = Vec::new();
    if data.peek(key).is_some_and(|entry| entry.kind() == Kind::Registered)
        && let Some(value) = data.peek_value(key).and_then(registered)
    {
        value.links(&mut |name| names.push(name.into()));
    }
    names
}

/// Returns whether the value of `key` has a link to the key `name`.
pub(crate) fn has_link(data: &mut Data<'_>, key: Key<'_>, name: &[u8]) -> bool {
    data.peek_value(key).and_then(registered).is_some_and(|value| value.has_link_to(name))
}
