//! A node's report to `capstan adopt`: the cluster state that it knows and the data that it holds (rule
//! `one-meta-group`).

use super::Refusal;
use super::wire::Reply;
use crate::backup::Backups;
use crate::persistence::versions;
use crate::view::saved;
use capstan_proto::codec;
use capstan_proto::ids::{GroupId, Position, ShardId, Version};
use capstan_proto::lineage::TimelineId;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{SlotVersion, Topology};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

const FORMAT: u8 = 1;
/// The format of an `AdoptionReport` that includes its `versions`: the releases and acquisitions of slots,
/// which exist from feature level 6 on.
const FORMAT_WITH_VERSIONS: u8 = 2;
/// The format that also includes the `timeline`, which exists from feature level 11 on.
const FORMAT_WITH_TIMELINE: u8 = 3;

/// A node's report about itself, for `capstan adopt`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct AdoptionReport {
    /// The meta group that last adopted the node.
    pub adopter: Option<GroupId>,
    /// The meta group from which the node's newest cluster state came.
    pub group: Option<GroupId>,
    /// The version of the newest cluster state that the node knows.
    pub version: Version,
    /// The timeline of that state.
    #[serde(skip)]
    pub timeline: TimelineId,
    /// Whether the current incarnation received the node's newest cluster state from the meta group. A state
    /// loaded from disk may be older than what the previous incarnation acted on.
    #[serde(rename = "has_lived_on")]
    pub is_state_current: bool,
    /// Whether the node has had a grant within the failure timeout. Promises do not count.
    pub has_lease: bool,
    /// How much longer a lease of any node may last, in milliseconds.
    pub leases_ms: u64,
    /// The shard whose log the node has.
    pub shard: Option<ShardId>,
    /// The last position of the node's replication log.
    pub position: Position,
    /// The slots in which the node has keys.
    pub filled: Vec<SlotRange>,
    /// The releases and acquisitions of slots that are recorded in the node's data (rule `free-on-release`).
    #[serde(skip)]
    pub versions: Vec<(SlotRange, SlotVersion)>,
}

impl AdoptionReport {
    /// Decodes the report in `reply`, and the node's cluster state if that was newer than the CLI's. Returns
    /// `None` if the reply is malformed.
    #[must_use]
    pub fn read(reply: &Reply) -> Option<(Self, Option<Topology>)> {
        let payload = &reply.payload;
        let (account, state, versions, timeline): (Self, Option<Vec<u8>>, _, _) = match *payload.first()? {
            FORMAT_WITH_TIMELINE => codec::decode(FORMAT_WITH_TIMELINE, payload).ok()?,
            FORMAT_WITH_VERSIONS => {
                let (account, state, versions) = codec::decode(FORMAT_WITH_VERSIONS, payload).ok()?;
                (account, state, versions, 0)
            }
            _ => {
                let (account, state) = codec::decode(FORMAT, payload).ok()?;
                (account, state, Vec::new(), 0)
            }
        };
        let state = state.map(|state| saved::read(&state)).transpose().ok()?;
        Some((
            Self { versions, timeline: TimelineId(timeline), ..account },
            state.map(|saved| saved.topology),
        ))
    }
}

/// Builds the node's report for `capstan adopt`. It includes the node's cluster state if that is newer than
/// `known`. Blocking.
pub(super) fn report(core: &Backups, known: Version) -> Result<Reply, Refusal> {
    let (view, binding) = (core.engine.view_snapshot(), &core.engine.group_binding);
    let seen = binding.seen.get().map(|seen| Arc::clone(&seen.borrow()));
    let state =
        seen.as_ref().filter(|seen| seen.version > view.topology().version).unwrap_or(view.topology());
    let mut filled = BTreeSet::new();
    for lane in (0..core.engine.lanes.count()).map(|lane| core.engine.lanes.lock(lane)) {
        filled.extend(lane.slots().filter(|(_, table)| !table.is_empty()).map(|(slot, _)| slot));
    }
    let mut versions = versions::stored(&core.engine.lanes).runs().to_vec();
    versions.retain(|(_, version)| *version != SlotVersion::IMPORTED);
    let account = AdoptionReport {
        adopter: binding.adopter(),
        group: state.group,
        version: state.version,
        timeline: state.lineage.current(),
        is_state_current: state
            .nodes
            .get(&view.me())
            .is_some_and(|row| Some(row.incarnation) == view.incarnation()),
        has_lease: binding.was_granted_lately(core.engine.now()),
        leases_ms: binding.leases_end().since(core.engine.now()).as_millis() as u64,
        shard: core.engine.log_shard(),
        position: core.engine.log.last(),
        filled: SlotRange::of(&filled),
        versions,
    };
    let news = (state.version > known).then(|| saved::write(state)).transpose();
    let load = news.and_then(|news| match account.versions.is_empty() {
        _ if account.timeline != TimelineId::default() => {
            codec::encode(FORMAT_WITH_TIMELINE, &(&account, news, &account.versions, account.timeline.0))
        }
        true => codec::encode(FORMAT, &(&account, news)),
        false => codec::encode(FORMAT_WITH_VERSIONS, &(&account, news, &account.versions)),
    });
    Ok(Reply { payload: load.map_err(|_| Refusal::UnexpectedRequest)?, ..Reply::default() })
}
