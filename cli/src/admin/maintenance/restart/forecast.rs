//! Asks data nodes what a restart would do to their settings, for `capstan check` and `capstan rolling-restart`.

use crate::admin::client::Inspector;
use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::maintenance::settings::survey::{Group, readable};
use crate::admin::view::View;
use crate::output::printable;
use capstan_node::config::rows;
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::timing::PRECAUTION_AFTER_MS;
use std::collections::BTreeMap;

/// The maximum number of findings of one kind.
const FINDINGS_MAX: usize = 8;

/// The answers of the nodes that can tell. Those of releases before 0.7.0 cannot.
pub(in crate::admin) struct Forecast {
    answers: Vec<(NodeId, v1::RestartAnswer)>,
    /// Whether a node that knows the question has not answered it.
    pub(super) is_incomplete: bool,
}

impl Forecast {
    /// Asks those of `nodes` that send heartbeats.
    pub(in crate::admin) async fn ask(inspector: &Inspector, view: &View, mut nodes: Vec<NodeId>) -> Self {
        nodes.retain(|node| {
            view.topology.nodes.get(node).is_some_and(|row| !row.dead)
                && view.reports.get(node).is_some_and(|it| it.heartbeat_age_ms < PRECAUTION_AFTER_MS)
        });
        let answers = inspector.ask_each(nodes, v1::RestartQuestion {}).await;
        let is_incomplete =
            view.topology.level >= Level::ELEVENTH && answers.iter().any(|(_, answer)| answer.is_err());
        let answers = answers.into_iter().filter_map(|(node, answer)| Some((node, answer.ok()?))).collect();
        Self { answers, is_incomplete }
    }

    /// Returns the findings that forbid a restart.
    pub(in crate::admin) fn hazards(&self, view: &View) -> Vec<Finding> {
        let invalid = self.answers.iter().filter(|(_, answer)| !answer.error.is_empty());
        let invalid = Group::all(view, invalid.map(|(node, answer)| (*node, answer.error.clone())));
        let mut findings = Vec::from_iter(invalid.iter().take(FINDINGS_MAX).map(|group| {
            let what = format!("{} would not start again: {}", group.listed(usize::MAX), group.value);
            Finding::new(Kind::InvalidConfiguration, Subject::Cluster, printable(&what))
                .advise("correct that file")
        }));
        let undone = self.answers.iter().filter(|(_, answer)| answer.undoes_password);
        findings.extend(Group::all(view, undone.map(|(node, _)| (*node, String::new()))).iter().map(
            |group| {
                let what = format!(
                    "a restart would undo the password (requirepass) of {}",
                    group.listed(usize::MAX)
                );
                Finding::new(
                    Kind::RestartUndoesPassword,
                    Subject::Setting("requirepass".to_owned()),
                    printable(&what),
                )
                .advise("`capstan access set-password` changes the password for good")
            },
        ));
        findings
    }

    /// Returns a finding for each other change of a setting.
    pub(in crate::admin) fn changes(&self, view: &View) -> Vec<Finding> {
        let mut by_name = BTreeMap::<(&str, bool), Vec<(NodeId, String)>>::new();
        for (node, answer) in &self.answers {
            let is_reported =
                |change: &&v1::SettingAtRestart| answer.undoes_password && change.name == "requirepass";
            for change in answer.changes.iter().filter(|change| !is_reported(change)) {
                by_name
                    .entry((&change.name, change.is_flag_or_variable))
                    .or_default()
                    .push((*node, describe(change)));
            }
        }
        let findings = by_name.into_iter().flat_map(|((name, is_flag_or_variable), nodes)| {
            Group::all(view, nodes)
                .into_iter()
                .map(move |group| change_finding(name, is_flag_or_variable, &group))
        });
        findings.take(FINDINGS_MAX).collect()
    }
}

fn describe(v1::SettingAtRestart { name, running, next, source, .. }: &v1::SettingAtRestart) -> String {
    if running == next {
        // Both are secrets.
        return format!("to the value from {source}");
    }
    format!("from {} to {}, the value from {source}", readable(name, running), readable(name, next))
}

fn change_finding(name: &str, is_flag_or_variable: bool, group: &Group) -> Finding {
    let what = format!("a restart changes {name} on {} {}", group.listed(usize::MAX), group.value);
    let can_be_wanted = rows::find(name).is_some_and(|row| row.check_changeable_on_all_nodes().is_ok());
    let advice = if can_be_wanted && !is_flag_or_variable {
        "unless you intend that, give it its value with `capstan settings set`"
    } else {
        "unless you intend that, correct the configuration"
    };
    Finding::new(Kind::RestartChangesSetting, Subject::Setting(printable(name)), printable(&what))
        .advise(advice)
}
