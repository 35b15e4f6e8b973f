//! One version of the cluster state as `capstan topology` shows it: serialized as JSON, or formatted as
//! tables. It does no I/O.

use crate::admin::names;
use crate::admin::view::{self, Role, View};
use capstan_proto::ids::ShardId;
use capstan_proto::level::Level;
use capstan_proto::migration::{Mark, Migration};
use capstan_proto::settings::CLUSTER_SETTINGS;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{NodeRow, ShardRow, SlotRun};
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Serialize)]
pub(super) struct Snapshot {
    pub(super) level: u32,
    pub(super) shards: Vec<Shard>,
    pub(super) nodes: Vec<Node>,
    pub(super) migrations: Vec<MigrationEntry>,
    pub(super) open_slots: Vec<OpenSlot>,
    /// All settings, including those at their default.
    pub(super) settings: BTreeMap<&'static str, String>,
    #[serde(skip)]
    unowned: Vec<SlotRun>,
}

#[derive(Serialize)]
pub(super) struct Shard {
    pub(super) number: u32,
    pub(super) id: String,
    primary: String,
    replicas: Vec<String>,
    epoch: u64,
    config_epoch: u64,
    slot_count: usize,
    slots: Vec<[u16; 2]>,
    failover_to: Option<String>,
}

#[derive(Serialize)]
pub(super) struct Node {
    pub(super) id: String,
    pub(super) address: String,
    hostname: String,
    shard: Option<u32>,
    role: &'static str,
    incarnation: u64,
    whole: bool,
    dead: bool,
    drained: bool,
    software: String,
    /// The slot ranges assigned to the node while it has no shard. Its shard gets them when it joins.
    brings: Vec<[u16; 2]>,
}

#[derive(Serialize)]
pub(super) struct MigrationEntry {
    /// The source shard's number and the attempt number, as `SHARD.ATTEMPT`.
    pub(super) id: String,
    source: Option<u32>,
    target: Option<u32>,
    slots: Vec<[u16; 2]>,
}

#[derive(Serialize)]
pub(super) struct OpenSlot {
    slot: u16,
    shard: Option<u32>,
    migrating_to: Option<u32>,
    importing_from: Option<u32>,
}

impl Snapshot {
    pub(super) fn of(view: &View) -> Self {
        let (topology, runs) = (&view.topology, view.topology.runs());
        let owned = |owner| runs.iter().filter(|run| run.owner == owner).copied().collect::<Vec<_>>();
        let mut nodes: Vec<Node> = topology.nodes.values().map(|row| Node::of(view, row)).collect();
        nodes.sort_by_cached_key(|node| (node.shard.unwrap_or(u32::MAX), node.role, node.address.clone()));
        let setting = |name| (name, topology.setting(name).unwrap_or_default().to_owned());
        Self {
            level: topology.level.0,
            shards: view.shards().into_iter().map(|row| Shard::of(row, &owned(Some(row.id)))).collect(),
            nodes,
            migrations: topology.migrations.values().map(|row| MigrationEntry::of(view, row)).collect(),
            open_slots: topology.open.iter().map(|(at, mark)| OpenSlot::of(view, *at, *mark)).collect(),
            settings: CLUSTER_SETTINGS.iter().map(|row| setting(row.name)).collect(),
            unowned: owned(None),
        }
    }

    /// Returns the facts that do not fit the tables, as `(label, text)` pairs.
    pub(super) fn remarks(&self) -> Vec<(&'static str, String)> {
        let mut all = vec![("level", format!("{} (feature level)", self.level))];
        for row in CLUSTER_SETTINGS {
            let default = row.at_level(Level(self.level)).default;
            let set = self.settings.get(row.name).filter(|value| *value != default);
            all.extend(set.map(|value| ("setting", format!("{} {value}", row.name))));
        }
        all.extend((!self.unowned.is_empty()).then(|| ("unowned", view::runs(&self.unowned))));
        for Shard { number, failover_to, .. } in &self.shards {
            all.extend(failover_to.iter().map(|node| ("failover", format!("of shard {number} to {node}"))));
        }
        for MigrationEntry { source, target, slots, .. } in &self.migrations {
            all.push((
                "moving",
                format!("{} from {} to {}", format_ranges(slots), owner(*source), owner(*target)),
            ));
        }
        for open in &self.open_slots {
            let way = if open.migrating_to.is_some() { "to" } else { "from" };
            all.push((
                "open",
                format!("{}, {way} {}", open.name(), owner(open.migrating_to.or(open.importing_from))),
            ));
        }
        all
    }
}

impl Shard {
    pub(super) const HEADER: [&str; 6] = ["SHARD", "PRIMARY", "REPLICAS", "EPOCH", "SLOT-COUNT", "SLOTS"];

    fn of(row: &ShardRow, runs: &[SlotRun]) -> Self {
        Self {
            number: row.number,
            id: row.id.to_string(),
            primary: row.primary.to_string(),
            replicas: row.replicas.iter().map(ToString::to_string).collect(),
            epoch: row.epoch.0,
            config_epoch: row.config_epoch.0,
            slot_count: view::count(runs),
            slots: runs.iter().map(|run| [run.first.number(), run.last.number()]).collect(),
            failover_to: row.phase.planned().map(|(_, candidate)| candidate.to_string()),
        }
    }

    pub(super) fn cells(&self, view: &View) -> Vec<String> {
        vec![
            self.number.to_string(),
            names::replace_ids(view, &self.primary),
            self.replicas.len().to_string(),
            self.epoch.to_string(),
            self.slot_count.to_string(),
            format_ranges(&self.slots),
        ]
    }
}

impl Node {
    pub(super) const HEADER: [&str; 7] =
        ["NODE", "ADDRESS", "SHARD", "ROLE", "INCARNATION", "SOFTWARE", "STATE"];

    fn of(view: &View, row: &NodeRow) -> Self {
        Self {
            id: row.id.to_string(),
            address: view::address(&row.addresses),
            hostname: row.addresses.hostname.clone(),
            shard: view.shard_number(row),
            role: view.role(row).name(),
            incarnation: row.incarnation.counter,
            whole: row.is_recorded_in_sync(),
            dead: row.dead,
            drained: view.topology.drained.contains(&row.id),
            software: row.software.clone(),
            brings: view.topology.staged.get(&row.id).map(|staged| pairs(&staged.slots)).unwrap_or_default(),
        }
    }

    pub(super) fn cells(&self) -> Vec<String> {
        let state = match (self.dead, self.whole) {
            (true, _) => "dead".to_owned(),
            (false, true) => "in sync".to_owned(),
            (false, false) if self.role == Role::Replica.name() => "syncing".to_owned(),
            (false, false) if self.brings.is_empty() => "empty".to_owned(),
            (false, false) => format!("brings {}", format_ranges(&self.brings)),
        };
        vec![
            names::short(&self.id),
            self.address.clone(),
            self.shard.map_or_else(|| "-".to_owned(), |number| number.to_string()),
            self.role.to_owned(),
            self.incarnation.to_string(),
            self.software.clone(),
            if self.drained { format!("{state}, drained") } else { state },
        ]
    }
}

impl MigrationEntry {
    fn of(view: &View, row: &Migration) -> Self {
        let (source, target) = (number(view, row.id.source), row.target.and_then(|id| number(view, id)));
        Self {
            id: format!("{}.{}", source.unwrap_or_default(), row.id.attempt),
            source,
            target,
            slots: pairs(&row.slots),
        }
    }
}

impl OpenSlot {
    fn of(view: &View, (slot, shard): (Slot, ShardId), mark: Mark) -> Self {
        let (migrating_to, importing_from) = match mark {
            Mark::Migrating { to } => (number(view, to), None),
            Mark::Importing { from: owner } | Mark::Emptying { to: owner } => (None, number(view, owner)),
        };
        Self { slot: slot.number(), shard: number(view, shard), migrating_to, importing_from }
    }

    pub(super) fn name(&self) -> String {
        format!("{} at {}", self.slot, owner(self.shard))
    }
}

pub(super) fn number(view: &View, shard: ShardId) -> Option<u32> {
    view.topology.shards.get(&shard).map(|row| row.number)
}

fn owner(number: Option<u32>) -> String {
    number.map_or_else(|| "no shard".to_owned(), |number| format!("shard {number}"))
}

fn pairs(ranges: &[SlotRange]) -> Vec<[u16; 2]> {
    ranges.iter().map(|range| [range.first.number(), range.last.number()]).collect()
}

/// Formats slot ranges, as in `0-5460 9000`.
pub(super) fn format_ranges(runs: &[[u16; 2]]) -> String {
    let one =
        |[first, last]: &[u16; 2]| if first == last { first.to_string() } else { format!("{first}-{last}") };
    runs.iter().map(one).collect::<Vec<_>>().join(" ")
}
