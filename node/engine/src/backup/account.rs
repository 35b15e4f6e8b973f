//! What a node tells `capstan adopt` of itself: what it knows, and what it holds (rule `one-meta-group`).

use super::Refusal;
use super::wire::Reply;
use crate::backup::Backups;
use crate::persistence::versions;
use crate::view::saved;
use capstan_proto::codec;
use capstan_proto::ids::{GroupId, Position, ShardId, Version};
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{SlotVersion, Topology};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

const FORMAT: u8 = 1;
/// With the versions of the slots, which exist from feature level 6 on.
const FORMAT_WITH_VERSIONS: u8 = 2;

/// A node's account of itself.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Account {
    /// Who has adopted it last.
    pub adopter: Option<GroupId>,
    /// Whose the newest cluster state is that it knows.
    pub group: Option<GroupId>,
    /// And which.
    pub version: Version,
    /// That state is from the group itself. One from its disk may be older than what its last life has acted on.
    pub has_lived_on: bool,
    /// Whether it may serve.
    pub has_lease: bool,
    /// For how long anybody's lease may still last.
    pub leases_ms: u64,
    /// Whose log it has.
    pub shard: Option<ShardId>,
    /// Where that ends.
    pub position: Position,
    /// The slots in which it has keys.
    pub filled: Vec<SlotRange>,
    /// The releases and acquisitions of slots that its data has recorded (rule `free-on-release`).
    #[serde(skip)]
    pub versions: Vec<(SlotRange, SlotVersion)>,
}

impl Account {
    /// Out of a reply, with the node's state if that is news.
    #[must_use]
    pub fn read(reply: &Reply) -> Option<(Self, Option<Topology>)> {
        let with_versions = codec::decode::<(Self, Option<Vec<u8>>, _)>(FORMAT_WITH_VERSIONS, &reply.load);
        let with_versions =
            with_versions.map(|(account, state, versions)| (Self { versions, ..account }, state));
        match with_versions.or_else(|_| codec::decode(FORMAT, &reply.load)).ok()? {
            (account, Some(state)) => Some((account, Some(saved::read(&state).ok()?.topology))),
            (account, None) => Some((account, None)),
        }
    }
}

/// For a verb that knows this version. Blocks.
pub(super) fn give(core: &Backups, known: Version) -> Result<Reply, Refusal> {
    let (view, allegiance) = (core.engine.view_snapshot(), &core.engine.allegiance);
    let seen = allegiance.seen.get().map(|seen| Arc::clone(&seen.borrow()));
    let state =
        seen.as_ref().filter(|seen| seen.version > view.topology().version).unwrap_or(view.topology());
    let mut filled = BTreeSet::new();
    for lane in (0..core.engine.lanes.count()).map(|lane| core.engine.lanes.lock(lane)) {
        filled.extend(lane.slots().filter(|(_, table)| !table.is_empty()).map(|(slot, _)| slot));
    }
    let mut versions = versions::stored(&core.engine.lanes).runs().to_vec();
    versions.retain(|(_, version)| *version != SlotVersion::IMPORTED);
    let account = Account {
        adopter: allegiance.adopter(),
        group: state.group,
        version: state.version,
        has_lived_on: state
            .nodes
            .get(&view.me())
            .is_some_and(|row| Some(row.incarnation) == view.incarnation()),
        has_lease: super::has_lease(core),
        leases_ms: allegiance.leases_end().since(core.engine.now()).as_millis() as u64,
        shard: core.engine.log_of(),
        position: core.engine.log.last(),
        filled: SlotRange::of(&filled),
        versions,
    };
    let news = (state.version > known).then(|| saved::write(state)).transpose();
    let load = news.and_then(|news| match account.versions.is_empty() {
        true => codec::encode(FORMAT, &(&account, news)),
        false => codec::encode(FORMAT_WITH_VERSIONS, &(&account, news, &account.versions)),
    });
    Ok(Reply { load: load.map_err(|_| Refusal::OutOfPlace)?, ..Reply::default() })
}
