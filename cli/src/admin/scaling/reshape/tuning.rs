//! The parts of the file of `capstan apply` that leave the layout alone: the nodes' wanted settings, and autopilot. A file
//! without such a table leaves that part of the cluster as it is. This module does no I/O.

use super::declared::{Declared, plain, toml_value};
use super::step::{Next, Step};
use crate::admin::maintenance::settings::wanted::canonical;
use crate::admin::view::View;
use capstan_meta::state::AutopilotChange;
use capstan_node::config::units::Unit;
use capstan_node::config::{Scope, rows};
use capstan_proto::autopilot::{Autopilot, Mode, Shape};
use capstan_proto::ids::ShardId;
use capstan_proto::rpc::v1::autopilot_change::Switch;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::topology::Topology;
use capstan_proto::wanted::{Values, WantedRow};
use std::time::Duration;
use toml_edit::Table;

pub(super) const NODE_SETTINGS: &str = "node-settings";

/// What the table `[autopilot]` declares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AutopilotGoal {
    pub(super) mode: Mode,
    pub(super) shape: Shape,
    pub(super) replace_after: Duration,
}

impl AutopilotGoal {
    /// Reads the table. What it does not list stays as it is in `topology`.
    pub(super) fn read(table: &Table, topology: &Topology) -> Result<Self, String> {
        let Autopilot { mode, shape, replace_after, .. } = *topology.autopilot;
        let mut goal = Self { mode, shape, replace_after };
        for (key, item) in table {
            let text = plain(key, item)?;
            let number = || text.parse::<u32>().map_err(|_| format!("`{key}` takes a whole number"));
            match key {
                "mode" => {
                    let named =
                        [Mode::On, Mode::Paused, Mode::Off].into_iter().find(|mode| mode.name() == text);
                    goal.mode = named.ok_or("`mode` must be \"on\", \"paused\" or \"off\"")?;
                }
                "shards" => goal.shape.shards = number()?,
                "replicas" => goal.shape.replicas = number()?,
                "meta-servers" => goal.shape.meta_servers = number()?,
                "replace-after" => {
                    let seconds = Unit::Seconds.parse(&text).map_err(|why| format!("`{key}` {why}"))?;
                    goal.replace_after = Duration::from_secs(seconds);
                }
                _ => {
                    return Err(format!(
                        "'{key}' is not one of mode, shards, replicas, meta-servers, replace-after"
                    ));
                }
            }
        }
        goal.change(mode).applied_to(topology).map_err(|why| why.to_string())?;
        Ok(goal)
    }

    /// Returns the change that leads from `present` to this goal. Autopilot that is off is not turned on to be paused.
    fn change(self, present: Mode) -> AutopilotChange {
        let switch = match (self.mode, present) {
            (Mode::Off, _) | (Mode::Paused, Mode::Off) => Switch::TurnOff,
            (Mode::On, Mode::Off) => Switch::TurnOn,
            (Mode::On, Mode::On | Mode::Paused) => Switch::Resume,
            (Mode::Paused, Mode::On | Mode::Paused) => Switch::Pause,
        };
        AutopilotChange {
            switch,
            shards: Some(self.shape.shards).filter(|shards| *shards > 0),
            replicas: Some(self.shape.replicas),
            meta_servers: Some(self.shape.meta_servers).filter(|servers| *servers > 0),
            replace_after: Some(self.replace_after),
            ..AutopilotChange::default()
        }
    }

    pub(super) fn next(self, topology: &Topology) -> Next {
        let change = self.change(topology.autopilot.mode);
        match change.applied_to(topology) {
            Ok(after) if after == *topology.autopilot => Next::Done,
            Ok(_) | Err(_) => Next::Propose(Verb::Autopilot((&change).into())),
        }
    }

    /// Returns whether autopilot would keep the numbers of shards and replicas that `declared` lists.
    pub(super) fn agrees_with(self, declared: &Declared) -> bool {
        declared.shards.len() == self.shape.shards as usize
            && declared.shards.iter().all(|shard| shard.nodes.len() == self.shape.replicas as usize + 1)
    }

    pub(super) fn describe(self) -> String {
        match self.mode {
            Mode::Off => "autopilot is off".to_owned(),
            Mode::Paused => format!("autopilot does not act, and aims at {}", self.shape),
            Mode::On => format!(
                "autopilot keeps {}, and replaces a server after {} s",
                self.shape,
                self.replace_after.as_secs()
            ),
        }
    }
}

/// Formats the table `[autopilot]`.
pub(super) fn autopilot_lines(autopilot: &Autopilot) -> Vec<String> {
    let Shape { shards, replicas, meta_servers } = autopilot.shape;
    vec![
        format!("\n[autopilot]\nmode = \"{}\"", autopilot.mode.name()),
        format!("shards = {shards}\nreplicas = {replicas}\nmeta-servers = {meta_servers}"),
        format!("replace-after = \"{}s\"", autopilot.replace_after.as_secs()),
    ]
}

/// Reads a table of wanted settings, and returns their canonical values.
pub(super) fn read_node_settings(table: &Table) -> Result<Values, String> {
    let mut values = Values::new();
    for (name, item) in table {
        let row = rows::find(name).ok_or_else(|| format!("the data nodes have no setting '{name}'"))?;
        if row.scope == Scope::Cluster {
            return Err(format!("{name} is cluster-wide: move it to [settings]"));
        }
        if values.insert(row.name.to_owned(), canonical(row, &plain(name, item)?)?).is_some() {
            return Err(format!("{} is listed twice", row.name));
        }
    }
    Ok(values)
}

/// Formats the wanted settings of exactly `shard`, or of all data nodes.
pub(super) fn node_setting_lines(topology: &Topology, shard: Option<ShardId>) -> Vec<String> {
    let is_valid =
        |name: &str| rows::find(name).is_some_and(|row| row.check_changeable_on_all_nodes().is_ok());
    let rows = topology.wanted.rows().filter(|row| row.shard == shard && is_valid(&row.name));
    rows.map(|row| format!("{} = {}", row.name, toml_value(&row.value.unwrap_or_default()))).collect()
}

/// Returns the step that makes `scopes` the wanted settings of their shards, unless they are already.
pub(super) fn want_step<'d>(
    view: &View,
    scopes: impl Iterator<Item = (Option<ShardId>, &'d Values)>,
) -> Option<Step> {
    let (wanted, mut rows) = (&view.topology.wanted, Vec::new());
    for (shard, values) in scopes {
        let unlisted = wanted.rows().filter(|row| row.shard == shard && !values.contains_key(&row.name));
        rows.extend(unlisted.map(|row| WantedRow { value: None, ..row }));
        let changed = values.iter().filter(|(name, value)| wanted.get(shard, name) != Some(value));
        rows.extend(changed.map(|(name, value)| WantedRow {
            shard,
            name: name.clone(),
            value: Some(value.clone()),
        }));
    }
    (!rows.is_empty()).then_some(Step::Want(rows))
}
