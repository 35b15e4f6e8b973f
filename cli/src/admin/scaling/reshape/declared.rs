//! The TOML file of `capstan apply`: parses it, or generates it from a running cluster. It does no I/O.
//!
//! Anything unrecognized is an error, so that a typo is never taken as a request to remove something.

use super::plan::{Plan, members};
use super::tuning::{AutopilotGoal, NODE_SETTINGS, autopilot_lines, node_setting_lines, read_node_settings};
use crate::admin::maintenance::settings;
use crate::admin::names;
use crate::admin::view::{self, View};
use crate::args::scaling::{Measure, WEIGHT_ONE, weight};
use capstan_node::config::{Scope, rows};
use capstan_proto::ids::NodeId;
use capstan_proto::in_sync::WriteSafety;
use capstan_proto::level::Level;
use capstan_proto::settings::{CLUSTER_SETTINGS, WRITE_SAFETY};
use capstan_proto::slot::{SLOTS, Slot, SlotRange};
use capstan_proto::wanted::Values;
use clap::ValueEnum;
use std::collections::{BTreeMap, BTreeSet};
use toml_edit::{Array, DocumentMut, Item, Table, Value};

/// The desired state that a file declares.
#[derive(Debug, Default)]
pub(super) struct Declared {
    /// Every cluster setting with its canonical value, or empty if the file has no `[settings]`.
    pub(super) settings: BTreeMap<&'static str, String>,
    /// The settings that the file lists, as opposed to those that it leaves at their defaults.
    pub(super) listed: Vec<String>,
    /// Every shard, or empty if the file has no `[[shard]]`.
    pub(super) shards: Vec<Shard>,
    /// The wanted settings of all data nodes, if the file has `[node-settings]`.
    pub(super) node_settings: Option<Values>,
    pub(super) autopilot: Option<AutopilotGoal>,
    /// What `[balance]` says that the slots were divided by.
    pub(super) balance_by: Option<Measure>,
    /// Notes on values that do not take effect as written.
    pub(super) notes: Vec<String>,
}

#[derive(Debug, Default)]
pub(super) struct Shard {
    /// The shard's nodes: at least one, and none of them in another shard.
    pub(super) nodes: Vec<NodeId>,
    /// One of `nodes`, or `None` if any of them may be the primary.
    pub(super) primary: Option<NodeId>,
    /// The slots that are explicitly assigned to the shard.
    pub(super) slots: BTreeSet<Slot>,
    /// The shard's relative share of the slots that are not explicitly assigned.
    pub(super) weight: u32,
    pub(super) safety: Safety,
    /// The weight that is recorded with `[balance]`. It moves no slot.
    pub(super) balance_weight: Option<u32>,
    pub(super) node_settings: Option<Values>,
}

/// A shard's `write-safety` override, as declared in the file.
#[derive(Debug, Default, Clone, Copy)]
pub(super) enum Safety {
    /// The file does not mention `write-safety` for this shard. The current override is kept, so that an
    /// older file cannot turn off strict mode.
    #[default]
    Unchanged,
    /// Set the override, or with `None` use the cluster's value.
    Own(Option<WriteSafety>),
}

pub(super) fn read(text: &str, view: &View) -> Result<Declared, String> {
    let document = text.parse::<DocumentMut>().map_err(|why| why.to_string())?;
    let mut declared = Declared::default();
    for (key, item) in document.iter() {
        match (key, item) {
            ("settings", Item::Table(table)) => {
                declared.settings = settings(table, view.topology.level, &mut declared.notes)?;
                declared.listed = table.iter().map(|(name, _)| name.to_ascii_lowercase()).collect();
            }
            ("shard", Item::ArrayOfTables(tables)) => {
                for (table, place) in tables.iter().zip(1..) {
                    declared.shards.push(
                        shard(table, view, &mut declared.notes)
                            .map_err(|why| format!("[[shard]] {place}: {why}"))?,
                    );
                }
            }
            (NODE_SETTINGS, Item::Table(table)) => {
                declared.node_settings =
                    Some(read_node_settings(table).map_err(|why| format!("[{key}]: {why}"))?);
            }
            ("autopilot", Item::Table(table)) => {
                let goal = AutopilotGoal::read(table, &view.topology);
                declared.autopilot = Some(goal.map_err(|why| format!("[{key}]: {why}"))?);
            }
            ("balance", Item::Table(table)) => declared.balance_by = Some(balance_by(table)?),
            _ => {
                return Err(format!(
                    "'{key}' is neither [settings] nor [[shard]], nor one of [{NODE_SETTINGS}], [autopilot] and [balance]"
                ));
            }
        }
    }
    check(&declared, view)?;
    Ok(declared)
}

fn balance_by(table: &Table) -> Result<Measure, String> {
    let by = table.get("by").and_then(Item::as_str).filter(|_| table.len() == 1);
    let measure = by.and_then(|by| Measure::from_str(by, false).ok());
    measure.ok_or_else(|| {
        "[balance] takes only `by`, which is \"slots\", \"keys\", \"bytes\" or \"load\"".to_owned()
    })
}

/// Checks the parts of a file against each other.
fn check(declared: &Declared, view: &View) -> Result<(), String> {
    let has_balance_weight = declared.shards.iter().any(|shard| shard.balance_weight.is_some());
    if declared.balance_by.map_or(has_balance_weight, |_| declared.shards.is_empty()) {
        return Err("[balance] needs the [[shard]] tables, and `balance-weight` needs [balance]".to_owned());
    }
    let is_tuned = declared.node_settings.is_some() || declared.autopilot.is_some();
    let (shards, mut nodes, mut slots) = (&declared.shards, BTreeSet::new(), BTreeSet::new());
    if let Some(node) = shards.iter().flat_map(|shard| &shard.nodes).find(|node| !nodes.insert(**node)) {
        return Err(format!("node {} is named twice", view.address(*node)));
    }
    if let Some(slot) = shards.iter().flat_map(|shard| &shard.slots).find(|slot| !slots.insert(**slot)) {
        return Err(format!("slot {slot} is given to two shards"));
    }
    match (usize::from(SLOTS) - slots.len(), shards.iter().map(|shard| shard.weight).max()) {
        (left @ 1.., Some(0)) => {
            Err(format!("{left} slots are given to no shard: name them, or give one a weight"))
        }
        (0, Some(1..)) => {
            Err("all slots are given by name, so none is left for a shard without `slots`".to_owned())
        }
        (_, None) if declared.settings.is_empty() && !is_tuned => {
            Err("it has neither [settings] nor a [[shard]], nor any other table".to_owned())
        }
        _ => Ok(()),
    }
}

/// Converts a scalar TOML value to the string that would be passed on a command line.
pub(super) fn plain(key: &str, item: &Item) -> Result<String, String> {
    match item.as_value() {
        Some(Value::String(text)) => Ok(text.value().clone()),
        Some(Value::Integer(number)) => Ok(number.value().to_string()),
        Some(Value::Float(number)) => Ok(number.value().to_string()),
        Some(Value::Boolean(on)) => Ok(if *on.value() { "yes" } else { "no" }.to_owned()),
        Some(_) | None => Err(format!("`{key}` takes a string or a number")),
    }
}

fn settings(
    table: &Table,
    level: Level,
    notes: &mut Vec<String>,
) -> Result<BTreeMap<&'static str, String>, String> {
    let mut all: BTreeMap<_, _> =
        CLUSTER_SETTINGS.iter().map(|row| (row.name, row.at_level(level).default.to_owned())).collect();
    for (name, item) in table {
        if rows::find(name)
            .is_some_and(|row| row.scope == Scope::Node && row.check_changeable_on_all_nodes().is_ok())
        {
            return Err(format!("each data node has its own {name}: move it to [{NODE_SETTINGS}]"));
        }
        let (name, value, note) = settings::validate(name, &plain(name, item)?, level)?;
        all.insert(name, value);
        notes.extend(note);
    }
    Ok(all)
}

/// Returns a note if a comma in a list of slots may be meant as a thousands separator.
fn separator_note(slots: &str) -> Option<String> {
    let digits = |text: &mut dyn Iterator<Item = char>| text.take_while(char::is_ascii_digit).count();
    let is_separator = |(at, _): (usize, &str)| {
        (1..=2).contains(&digits(&mut slots[..at].chars().rev())) && digits(&mut slots[at + 1..].chars()) == 3
    };
    slots.match_indices(',').any(is_separator).then(|| {
        format!(
            "in slots = \"{}\", each comma begins a new range: write numbers without a thousands separator",
            crate::output::printable(slots)
        )
    })
}

fn shard(table: &Table, view: &View, notes: &mut Vec<String>) -> Result<Shard, String> {
    const NODES: &str = "`nodes` must be a list like [\"10.0.1.1:6379\", \"10.0.1.2:6379\"]";
    let mut shard =
        Shard { weight: if table.contains_key("slots") { 0 } else { WEIGHT_ONE }, ..Shard::default() };
    for (key, item) in table {
        match key {
            "nodes" => {
                for name in item.as_array().ok_or(NODES)? {
                    shard.nodes.push(names::node(view, name.as_str().ok_or(NODES)?)?);
                }
            }
            "primary" => shard.primary = Some(names::node(view, &plain(key, item)?)?),
            "weight" => shard.weight = weight(&plain(key, item)?)?,
            WRITE_SAFETY => {
                let value = plain(key, item)?;
                let own = WriteSafety::named(&value);
                if own.is_none() && !value.is_empty() {
                    return Err(format!(
                        "`{key}` must be \"async\", \"strict\", or \"\" for the cluster's value"
                    ));
                }
                shard.safety = Safety::Own(own);
            }
            "balance-weight" => shard.balance_weight = Some(weight(&plain(key, item)?)?),
            NODE_SETTINGS => {
                let table = item.clone().into_table().map_err(|_| format!("`{key}` must be a table"))?;
                shard.node_settings = Some(read_node_settings(&table)?);
            }
            "slots" => {
                notes.extend(separator_note(&plain(key, item)?));
                for run in plain(key, item)?.split([' ', ',', '\n']).filter(|run| !run.is_empty()) {
                    let run = names::slots(run)?;
                    shard.slots.extend(SlotRange { first: run.first, last: run.last }.slots());
                }
            }
            _ => {
                return Err(format!(
                    "'{key}' is not one of nodes, primary, weight, slots, {WRITE_SAFETY}, balance-weight, {NODE_SETTINGS}"
                ));
            }
        }
    }
    match shard.primary {
        _ if shard.nodes.is_empty() => Err(NODES.to_owned()),
        Some(node) if !shard.nodes.contains(&node) => {
            Err("its `primary` is not one of its `nodes`".to_owned())
        }
        Some(_) | None => Ok(shard),
    }
}

/// Returns the value of a setting as a TOML number if it is one, and as a string otherwise.
pub(super) fn toml_value(value: &str) -> Value {
    value.parse::<i64>().map_or_else(|_| value.into(), Value::from)
}

/// Generates a file that describes the cluster as it is. It omits primaries, so that it stays valid across
/// failovers. It lists slots only if they are unevenly distributed, so that adding or removing a shard needs
/// no other edit.
pub(super) fn write(view: &View) -> String {
    let mut lines =
        vec!["# For `capstan apply -f`. Settings that are not named have their defaults.".to_owned()];
    lines.push("[settings]".to_owned());
    for (name, value) in view.topology.changed_settings() {
        lines.push(format!("{name} = {}", toml_value(value)));
    }
    let (topology, balance) = (&view.topology, &view.topology.autopilot.balance);
    if topology.level >= Level::WANTED_SETTINGS {
        lines.push(format!("\n[{NODE_SETTINGS}]"));
        lines.extend(node_setting_lines(topology, None));
    }
    if topology.autopilot.shape.shards > 0 {
        lines.extend(autopilot_lines(&topology.autopilot));
    }
    let has_balance = balance.is_chosen() && !topology.shards.is_empty();
    lines.extend(has_balance.then(|| format!("\n[balance]\nby = \"{}\"", balance.by.name())));
    let mut evened = Plan::new(view);
    let equal: Vec<_> = view.shards().iter().map(|shard| (shard.id, WEIGHT_ONE)).collect();
    evened.distribute(&Slot::all().collect::<Vec<_>>(), &equal, 0.0);
    // Fall back to the id if the address is ambiguous: another node may listen where a lost one did.
    let name = |node: NodeId| match names::node(view, &view.address(node)) == Ok(node) {
        true => view.address(node),
        false => names::short(node),
    };
    for shard in view.shards() {
        let nodes: BTreeSet<String> = members(shard).map(name).collect();
        lines.push(format!("\n[[shard]] # {}\nnodes = {}", shard.number, Array::from_iter(nodes)));
        lines.extend(shard.safety.own.map(|own| format!("{WRITE_SAFETY} = \"{}\"", own.name())));
        if !evened.steps.is_empty() {
            lines.push(format!("slots = \"{}\"", view::runs(&view.topology.runs_of(shard.id))));
        }
        let weight = balance.weights.get(&shard.id).map(|weight| f64::from(*weight) / f64::from(WEIGHT_ONE));
        lines.extend(weight.map(|weight| format!("balance-weight = {weight}")));
        let own_settings = node_setting_lines(topology, Some(shard.id));
        if !own_settings.is_empty() {
            lines.push(format!("{NODE_SETTINGS} = {{ {} }}", own_settings.join(", ")));
        }
    }
    lines.join("\n")
}
