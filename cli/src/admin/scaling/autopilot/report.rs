//! What autopilot aims at and is doing, as the CLI and the console show it.

use crate::admin::finding::{Finding, Kind};
use crate::admin::prompt::{DRY_RUN_END, NOTHING_TO_DO};
use crate::admin::stale::{self, Stale};
use crate::admin::view::View;
use crate::output;
use capstan_proto::autopilot::{Autopilot, Mode, Shape};
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use serde::Serialize;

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
        Mode::On => view.autopilot.iter().flat_map(obstacles).collect(),
        Mode::Paused => {
            let finding =
                Finding::new(Kind::AutopilotPaused, "", "autopilot is paused: it replaces no lost server");
            vec![finding.advise(
                "check its shape with `capstan autopilot preview`, and run `capstan autopilot resume`",
            )]
        }
    }
}

fn obstacles(status: &v1::AutopilotStatus) -> impl Iterator<Item = Finding> {
    let finding = |it: &v1::AutopilotObstacle| {
        Finding::new(Kind::AutopilotBlocked, "", format!("autopilot is blocked: {}", it.what))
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
        [("wanted", self.shape().to_string()), ("replaces", replace_after)]
            .into_iter()
            .chain(retiring)
            .collect()
    }

    fn outlook_rows(&self) -> Vec<(&'static str, String)> {
        let mut rows = Vec::from_iter(self.waits.iter().map(|wait| ("waiting", wait.clone())));
        rows.extend(self.obstacles.iter().map(|obstacle| ("problem", obstacle.lines())));
        rows.extend(
            (!self.may_stop.is_empty()).then(|| ("spare", format!("{} may stop", self.may_stop.join(" ")))),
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
        output::lay_out_pairs([rows, self.outlook_rows()].concat()).iter().for_each(output::line);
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
            false => output::lay_out_pairs(self.outlook_rows()).iter().for_each(output::line),
        }
        output::line(DRY_RUN_END);
    }
}
