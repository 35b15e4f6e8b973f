//! Validates an operator's changes to autopilot. [`steps`] validates autopilot's own commands, and
//! [`overrides`] pauses it when an operator does something that it would undo.

mod message;
pub(super) mod overrides;
pub(super) mod steps;

pub use steps::{Action, AutopilotStep};

use super::State;
use super::change::{Change, EventText};
use super::outcome::Done;
use super::rejection::Rejection;
use capstan_proto::autopilot::{self, Autopilot, Mode};
use capstan_proto::balance::Balance;
use capstan_proto::event::{Kind, Subject};
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::autopilot_change::Switch;
use capstan_proto::topology::{Row, Topology};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// An operator's change to autopilot. Fields that are `None` stay as they are.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AutopilotChange {
    pub switch: Switch,
    pub shards: Option<u32>,
    pub replicas: Option<u32>,
    pub meta_servers: Option<u32>,
    pub replace_after: Option<Duration>,
    pub retiring: Option<BTreeSet<NodeId>>,
    pub balance: Option<Balance>,
}

fn refusal(text: impl Into<String>) -> Rejection {
    Rejection::InWords { code: "AUTOPILOT".to_owned(), text: text.into(), redis: None }
}

fn check_range<T>(field: &str, value: Option<T>, range: RangeInclusive<T>) -> Result<Option<T>, Rejection>
where
    T: PartialOrd + std::fmt::Display,
{
    match value {
        Some(value) if !range.contains(&value) => Err(Rejection::BadField {
            field: field.to_owned(),
            value: value.to_string(),
            want: format!("a number from {} to {}", range.start(), range.end()),
        }),
        Some(_) | None => Ok(value),
    }
}

impl AutopilotChange {
    /// Returns the feature level that this change needs.
    pub(super) const fn level(&self) -> Level {
        if self.balance.is_some() { Level::AUTOPILOT_BALANCE } else { Level::AUTOPILOT }
    }

    /// Returns autopilot's row in `topology` after this change.
    pub fn applied_to(&self, topology: &Topology) -> Result<Autopilot, Rejection> {
        let before = &*topology.autopilot;
        let mut after = Autopilot { mode: self.mode_after(before.mode)?, ..before.clone() };
        let shape = &mut after.shape;
        shape.shards = check_range("shards", self.shards, autopilot::SHARDS)?.unwrap_or(shape.shards);
        shape.replicas =
            check_range("replicas", self.replicas, autopilot::REPLICAS)?.unwrap_or(shape.replicas);
        shape.meta_servers = check_range("meta servers", self.meta_servers, autopilot::META_SERVERS)?
            .unwrap_or(shape.meta_servers);
        if after.mode != Mode::Off && (shape.shards == 0 || shape.meta_servers == 0) {
            return Err(refusal("autopilot needs the numbers of shards and of meta servers"));
        }
        let seconds = self.replace_after.map(|after| after.as_secs());
        check_range("replace-after, in seconds,", seconds, autopilot::REPLACE_AFTER_SECONDS)?;
        after.replace_after = self.replace_after.unwrap_or(before.replace_after);
        if let Some(retiring) = &self.retiring {
            if let Some(&node) = retiring.iter().find(|node| !topology.nodes.contains_key(node)) {
                return Err(Rejection::UnknownNode { node });
            }
            after.retiring.clone_from(retiring);
        }
        let shard_count_changed = before.shape.shards != 0 && after.shape.shards != before.shape.shards;
        // Turning autopilot on starts no rebalancing, so slots that were placed by hand stay.
        after.is_rebalancing = before.mode != Mode::Off
            && after.mode != Mode::Off
            && (before.is_rebalancing || shard_count_changed);
        if let Some(balance) = &self.balance {
            after.balance.clone_from(balance);
            after.balance.weights.retain(|shard, _| topology.shards.contains_key(shard));
        }
        if self.balance.is_some() || !after.is_rebalancing {
            after.slots_before.clear();
        }
        after.revision = before.revision.saturating_add(u64::from(after != *before));
        Ok(after)
    }

    fn mode_after(&self, before: Mode) -> Result<Mode, Rejection> {
        match (self.switch, before) {
            (Switch::Keep, _) | (Switch::TurnOn, Mode::Paused) => Ok(before),
            (Switch::Pause | Switch::Resume, Mode::Off) => {
                Err(refusal("autopilot is off: `capstan autopilot set` turns it on"))
            }
            (Switch::TurnOn | Switch::Resume, _) => Ok(Mode::On),
            (Switch::Pause, _) => Ok(Mode::Paused),
            (Switch::TurnOff, _) => Ok(Mode::Off),
        }
    }
}

pub(super) fn judge(state: &State, change: &AutopilotChange) -> Result<Change, Rejection> {
    let (before, after) = (&*state.topology.autopilot, change.applied_to(&state.topology)?);
    if after == *before {
        return Ok(Change::nothing(Done::Updated));
    }
    let aim = || {
        let retiring = match after.retiring.len() {
            0 => String::new(),
            count => format!("; nodes to retire: {count}"),
        };
        format!("{}; it replaces a server after {} s{retiring}", after.shape, after.replace_after.as_secs())
    };
    let what = match (before.mode, after.mode) {
        (old, new) if old == new && change.balance.is_some() => {
            format!("set autopilot to keep {}", after.balance.describe(&state.topology))
        }
        (Mode::Off, Mode::On) => format!("turned autopilot on, for {}", aim()),
        (Mode::On | Mode::Paused, Mode::Off) => "turned autopilot off".to_owned(),
        (Mode::On, Mode::Paused) => "paused autopilot".to_owned(),
        (Mode::Paused, Mode::On) => format!("resumed autopilot, for {}", aim()),
        (Mode::Off, Mode::Off | Mode::Paused) | (Mode::On, Mode::On) | (Mode::Paused, Mode::Paused) => {
            format!("set autopilot, which is {}, to {}", after.mode.name(), aim())
        }
    };
    let event = EventText::plain(Kind::AutopilotChanged, what, Subject::default());
    Ok(Change::with_event(Done::Updated, vec![Row::Autopilot(Arc::new(after))], event))
}

/// Returns the row that pauses autopilot, or `None` if it is not on.
pub(super) fn pausing_row(autopilot: &Autopilot) -> Option<Row> {
    let revision = autopilot.revision.saturating_add(1);
    let paused = || Autopilot { revision, mode: Mode::Paused, ..autopilot.clone() };
    (autopilot.mode == Mode::On).then(|| Row::Autopilot(Arc::new(paused())))
}
