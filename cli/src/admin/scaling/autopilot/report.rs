//! What autopilot aims at and is doing, as the CLI and the console show it.

use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::prompt::{DRY_RUN_END, NOTHING_TO_DO};
use crate::admin::stale::{self, Stale};
use crate::admin::view::View;
use crate::output;
use capstan_proto::autopilot::{Autopilot, Mode, Shape};
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// A wait counts as long after twice `--replace-after`, within these bounds. The alert uses the upper one.
const LONG_WAIT_MIN: Duration = Duration::from_secs(60);
const LONG_WAIT_MAX: Duration = Duration::from_secs(15 * 60);

#[derive(Serialize)]
struct PlannedStep {
    what: String,
    why: String,
}

/// The state of autopilot. `--json` prints this struct.
#[derive(Serialize)]
pub(in crate::admin) struct Report {
    /// `on`, `paused` or `off`.
    pub(in crate::admin) mode: &'static str,
    shards: u32,
    replicas: u32,
    meta_servers: u32,
    replace_after_ms: u64,
    retiring: Vec<String>,
    /// What the shards were last balanced by: `slots`, `keys`, `bytes` or `load`.
    balanced_by: &'static str,
    /// The weights other than 1, by shard number.
    weights: BTreeMap<u32, f64>,
    /// A description of the balance, unless it is equal numbers of slots.
    #[serde(skip)]
    pub(in crate::admin) chosen_balance: Option<String>,
    /// Whether the cluster has the wanted shape. In a preview: after `steps`.
    pub(in crate::admin) has_shape: bool,
    steps: Vec<PlannedStep>,
    /// Whether a preview has more steps than it lists.
    more_steps: bool,
    waits: Vec<String>,
    obstacles: Vec<Finding>,
    /// The running nodes without a shard that the wanted shape does not need.
    may_stop: Vec<String>,
    #[serde(skip)]
    stale: Option<Stale>,
}

/// Returns the warnings of `capstan check` about autopilot.
pub(in crate::admin) fn warnings(view: &View) -> Vec<Finding> {
    match view.topology.autopilot.mode {
        Mode::Off => Vec::new(),
        Mode::On => {
            let replace_after = view.topology.autopilot.replace_after;
            view.autopilot.iter().flat_map(|it| obstacles(it).chain(long_wait(it, replace_after))).collect()
        }
        Mode::Paused => {
            let finding = Finding::new(
                Kind::AutopilotPaused,
                Subject::Cluster,
                "autopilot is paused: it replaces no lost server",
            );
            vec![finding.advise(
                "check its shape with `capstan autopilot preview`, and run `capstan autopilot resume`",
            )]
        }
    }
}

/// Returns a finding if autopilot has had work left for long, without taking a step.
fn long_wait(status: &v1::AutopilotStatus, replace_after: Duration) -> Option<Finding> {
    let limit = replace_after.saturating_mul(2).clamp(LONG_WAIT_MIN, LONG_WAIT_MAX);
    let step = || Some(format!("it cannot {} yet", status.steps.first()?.what));
    let cause = status.waits.first().cloned().or_else(step)?;
    let what = format!("autopilot has taken no step for {}: {cause}", output::duration(status.waiting_ms));
    let finding = Finding::new(Kind::AutopilotWaiting, Subject::Cluster, what)
        .advise("`capstan autopilot` shows all that it waits for; check that each makes progress");
    (Duration::from_millis(status.waiting_ms) >= limit).then_some(finding)
}

fn obstacles(status: &v1::AutopilotStatus) -> impl Iterator<Item = Finding> {
    let finding = |it: &v1::AutopilotObstacle| {
        Finding::new(Kind::AutopilotBlocked, Subject::Cluster, format!("autopilot is blocked: {}", it.what))
            .advise(&it.remedy)
    };
    status.obstacles.iter().map(finding)
}

impl Report {
    /// Builds the report for the aim `autopilot`, and the leader's plan `status` if there is one.
    pub(in crate::admin) fn of(
        view: &View,
        autopilot: &Autopilot,
        status: Option<&v1::AutopilotStatus>,
    ) -> Self {
        let (Shape { shards, replicas, meta_servers }, status) =
            (autopilot.shape, status.cloned().unwrap_or_default());
        let retiring = autopilot.retiring.iter().filter(|node| view.topology.nodes.contains_key(node));
        let unused = status.unused.iter().filter_map(|node| NodeId::from_slice(node).ok());
        Self {
            mode: autopilot.mode.name(),
            shards,
            replicas,
            meta_servers,
            replace_after_ms: autopilot.replace_after.as_millis() as u64,
            retiring: retiring.map(|node| view.address(*node)).collect(),
            balanced_by: autopilot.balance.by.name(),
            weights: autopilot.balance.numbered_weights(&view.topology),
            chosen_balance: autopilot.balance.is_chosen().then(|| autopilot.balance.describe(&view.topology)),
            has_shape: status.has_shape,
            more_steps: status.has_more_steps,
            obstacles: obstacles(&status).collect(),
            may_stop: unused.map(|node| view.address(node)).collect(),
            steps: status
                .steps
                .into_iter()
                .map(|step| PlannedStep { what: step.what, why: step.why })
                .collect(),
            waits: status.waits,
            stale: view.stale,
        }
    }

    pub(in crate::admin) const fn shape(&self) -> Shape {
        Shape { shards: self.shards, replicas: self.replicas, meta_servers: self.meta_servers }
    }

    /// Describes the most important thing that autopilot does or waits for, in one clause.
    pub(in crate::admin) fn activity(&self) -> String {
        let step = self.steps.first().map(|step| format!("the next step is to {}", step.what));
        let activity =
            self.obstacles.first().map(Finding::line).or(step).or_else(|| self.waits.first().cloned());
        activity.unwrap_or_else(|| match self.has_shape {
            true => "the cluster has the wanted shape".to_owned(),
            false => "waiting for the meta leader's plan".to_owned(),
        })
    }

    fn aim_rows(&self) -> Vec<(&'static str, String)> {
        let replace_after =
            format!("a server that has been down for {}", output::duration(self.replace_after_ms));
        let retiring = (!self.retiring.is_empty()).then(|| ("retiring", self.retiring.join(" ")));
        let keeps = |balance: &String| {
            ("keeps", format!("{balance}; run `capstan rebalance` without options for equal shares"))
        };
        [("wanted", self.shape().to_string()), ("replaces", replace_after)]
            .into_iter()
            .chain(self.chosen_balance.as_ref().map(keeps))
            .chain(retiring)
            .collect()
    }

    /// Returns the waits, the obstacles and the spares. `stop` is the text after the spares.
    fn outlook_rows(&self, stop: &str) -> Vec<(&'static str, String)> {
        let mut rows = Vec::from_iter(self.waits.iter().map(|wait| ("waiting", wait.clone())));
        rows.extend(self.obstacles.iter().map(|obstacle| ("problem", obstacle.lines())));
        rows.extend(
            (!self.may_stop.is_empty()).then(|| ("spare", format!("{} {stop}", self.may_stop.join(" ")))),
        );
        rows
    }

    pub(super) fn print(&self, json: bool) {
        if json {
            return stale::json(self, self.stale);
        }
        if self.mode == Mode::Off.name() {
            return output::line(
                "autopilot is off: `capstan autopilot set` turns it on, for the cluster's present shape",
            );
        }
        let state = if self.has_shape { ", and the cluster has the wanted shape" } else { "" };
        let mut rows = [vec![("autopilot", format!("{}{state}", self.mode))], self.aim_rows()].concat();
        rows.extend(self.steps.iter().map(|step| ("next", format!("{}: {}", step.what, step.why))));
        output::lay_out_pairs([rows, self.outlook_rows("may stop")].concat()).iter().for_each(output::line);
    }

    pub(super) fn print_preview(&self, json: bool) {
        if json {
            return output::json(self);
        }
        output::lay_out_pairs(self.aim_rows()).iter().for_each(output::line);
        let cells = |(number, step): (u32, &PlannedStep)| {
            vec![number.to_string(), step.what.clone(), step.why.clone()]
        };
        match self.steps.is_empty() {
            true if self.has_shape => output::line(format!("{NOTHING_TO_DO}: the cluster has this shape")),
            true => output::line("no step is possible now"),
            false => output::table(&["STEP", "WHAT", "WHY"], (1..).zip(&self.steps).map(cells)),
        }
        match self.more_steps {
            true => output::line("more steps follow"),
            false => {
                output::lay_out_pairs(self.outlook_rows("would then be unused")).iter().for_each(output::line)
            }
        }
        output::line(DRY_RUN_END);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_is_a_finding_once_it_is_long() {
        let found = |waiting_s: u64, replace_after_s| {
            let waits = vec!["a restore has not finished".to_owned()];
            let status = v1::AutopilotStatus { waits, waiting_ms: waiting_s * 1000, ..Default::default() };
            long_wait(&status, Duration::from_secs(replace_after_s)).is_some()
        };
        assert_eq!([found(59, 5), found(601, 600)], [false; 2]);
        assert_eq!([found(60, 5), found(900, 600), found(900, 86_400)], [true; 3]);
    }
}
