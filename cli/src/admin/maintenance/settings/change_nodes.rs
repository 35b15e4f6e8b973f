//! `capstan settings set` for a setting that each node has.
//!
//! The first round only validates the change, and one refusal ends the command. The second round applies it.
//! A node that is down does not hold up the others, because a limit is often changed during an incident. The
//! command names such a node and fails, and repeating it changes only the nodes that still differ.

use super::survey::{Group, readable};
use crate::admin::client::{Inspector, NoAnswer};
use crate::admin::inspect::{MissedNode, NodeName, missed_lines, nodes_of};
use crate::admin::view::View;
use crate::admin::{prompt, stale};
use crate::args::options::{AdminOptions, ConfirmOptions};
use crate::logging;
use crate::output::{self, Code, Ended, counted};
use capstan_node::config::Row;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use serde::Serialize;
use std::collections::BTreeMap;

/// The maximum number of different warnings, and of different effects of a restart, that are printed.
const MESSAGES_MAX: usize = 8;

/// The answers of the nodes to one round.
#[derive(Default)]
struct Round {
    answers: BTreeMap<NodeId, v1::SettingChangeAnswer>,
    failures: Vec<(NodeId, NoAnswer)>,
    /// Whether a node that has failed may have applied the change all the same.
    is_in_doubt: bool,
}

#[derive(Serialize)]
struct ChangeReport {
    /// Whether every node has the new value.
    done: bool,
    said: String,
    name: &'static str,
    /// Whether every node that has answered keeps the value when it restarts.
    survives_restart: bool,
    nodes: Vec<NodeChange>,
    missed: Vec<MissedNode>,
}

#[derive(Serialize)]
struct NodeChange {
    #[serde(flatten)]
    node: NodeName,
    before: String,
    after: String,
    warning: Option<String>,
    /// Why a restart undoes the change, and what to do about it.
    lost_at_restart: Option<String>,
}

pub(super) async fn run(
    options: &AdminOptions,
    steps: ConfirmOptions,
    row: &'static Row,
    value: &str,
    shard: Option<&str>,
) -> Result<Ended, Ended> {
    row.check_changeable_on_all_nodes().map_err(Ended::refused)?;
    let value = if value.is_empty() { row.default_in_cluster() } else { value };
    let mut client = stale::connect(options)?;
    let view = stale::view(&mut client).await?;
    let nodes = nodes_of(&view, shard).map_err(Ended::refused)?;
    let (inspector, total) = (client.inspector().await?, nodes.len());
    let question = v1::SettingChangeQuestion {
        name: row.name.to_owned(),
        value: value.to_owned(),
        ..Default::default()
    };

    let mut round = Round::default();
    round.ask(&inspector, nodes, question.clone()).await;
    round.require_valid(&view, row, value)?;
    let warnings = Group::all(&view, round.warnings());
    for line in message_lines(&warnings, total, "warning for") {
        logging::error(&line);
    }
    if !steps.dry_run {
        if !warnings.is_empty() {
            prompt::confirm(steps, &format!("Change {} all the same?", row.name)).await?;
        }
        // A node whose warning arises only now refuses the change.
        let validated = std::mem::take(&mut round.answers);
        for accept_warning in [false, true] {
            let nodes = validated.iter().filter(|(_, answer)| answer.warning.is_empty() != accept_warning);
            let question = v1::SettingChangeQuestion { apply: true, accept_warning, ..question.clone() };
            round.ask(&inspector, nodes.map(|(node, _)| *node).collect(), question).await;
        }
    }

    let report = round.report(&view, row, steps);
    if options.json {
        stale::json(&report, view.stale);
    } else if !round.answers.is_empty() {
        output::line(format!("{}: {}", if steps.dry_run { "would be done" } else { "done" }, report.said));
        round.restart_lines(&view, total).iter().for_each(output::line);
    }
    if report.missed.is_empty() {
        return Ok(Ended::Success);
    }
    let has_changed = !steps.dry_run && (round.is_in_doubt || !round.answers.is_empty());
    let message = format!(
        "{} {} the change; run the same command again when this is resolved:{}",
        counted(report.missed.len() as u64, "node"),
        match (steps.dry_run, round.is_in_doubt) {
            (true, _) => "would miss",
            (false, true) => "did not confirm",
            (false, false) => "missed",
        },
        missed_lines(&report.missed)
    );
    Err(Ended::Failure { code: if has_changed { Code::Unknown } else { Code::Refused }, message })
}

impl Round {
    async fn ask(&mut self, inspector: &Inspector, nodes: Vec<NodeId>, question: v1::SettingChangeQuestion) {
        let is_applying = question.apply;
        for (node, answer) in inspector.ask_each(nodes, question).await {
            self.note(node, answer, is_applying);
        }
    }

    fn note(&mut self, node: NodeId, answer: Result<v1::SettingChangeAnswer, NoAnswer>, is_applying: bool) {
        match answer {
            Ok(answer) => drop(self.answers.insert(node, answer)),
            Err(NoAnswer::Lost(why)) if is_applying => {
                self.is_in_doubt = true;
                self.failures
                    .push((node, NoAnswer::Lost(format!("{why}; the change may have been applied"))));
            }
            Err(why) => self.failures.push((node, why)),
        }
    }

    /// Fails if the user may not change settings, or if a node has refused the value.
    fn require_valid(&self, view: &View, row: &Row, value: &str) -> Result<(), Ended> {
        let mut refusals = Vec::new();
        for (node, failure) in &self.failures {
            match failure {
                NoAnswer::Denied(_) => return Err(Ended::refused(failure)),
                NoAnswer::Refused(why) => refusals.push(format!("{}: {why}", view.address(*node))),
                NoAnswer::NotConnected | NoAnswer::Lost(_) => {}
            }
        }
        if refusals.is_empty() {
            return Ok(());
        }
        let (name, value, lines) = (row.name, output::printable(value), missed_lines(&refusals));
        Err(Ended::refused(format!("nothing was done: {name} cannot be set to '{value}' on:{lines}")))
    }

    /// Returns the warnings that need confirmation. A replica's counts even if its primary has the value
    /// already: the replica may have the shard's only WAL, or less memory.
    fn warnings(&self) -> Vec<(NodeId, String)> {
        let warned = self.answers.iter().filter(|(_, answer)| !answer.warning.is_empty());
        warned.map(|(node, answer)| (*node, answer.warning.clone())).collect()
    }

    /// Says which nodes keep the value when they restart, and what to do about the others.
    fn restart_lines(&self, view: &View, total: usize) -> Vec<String> {
        let lost = self.answers.iter().filter_map(|(node, answer)| Some((*node, lost_at_restart(answer)?)));
        let lost = Group::all(view, lost);
        let kept = self.answers.len() - lost.iter().map(|group| group.nodes.len()).sum::<usize>();
        let mut lines = message_lines(&lost, total, "a restart undoes the change on");
        if kept > 0 {
            let nodes =
                if lost.is_empty() { "each node".to_owned() } else { counted(kept as u64, "other node") };
            lines.push(format!("the change survives a restart, in the configuration of {nodes}"));
        }
        lines
    }

    fn report(&self, view: &View, row: &'static Row, steps: ConfirmOptions) -> ChangeReport {
        let change = |(node, answer): (&NodeId, &v1::SettingChangeAnswer)| NodeChange {
            node: NodeName::of(view, *node),
            before: answer.before.clone(),
            after: answer.after.clone(),
            warning: Some(answer.warning.clone()).filter(|warning| !warning.is_empty()),
            lost_at_restart: lost_at_restart(answer),
        };
        let nodes = Vec::from_iter(self.answers.iter().map(change));
        let missed = |(node, why): &(NodeId, NoAnswer)| MissedNode::new(view, *node, why);
        let mut said = match nodes.first() {
            Some(first) => {
                format!(
                    "{} = {} on {}",
                    row.name,
                    readable(row.name, &first.after),
                    counted(nodes.len() as u64, "node")
                )
            }
            None => format!("no node has confirmed the change of {}", row.name),
        };
        let unchanged = nodes.iter().filter(|node| node.before == node.after).count();
        if unchanged > 0 {
            said += &format!(", of which {unchanged} had that value already");
        }
        ChangeReport {
            done: !steps.dry_run && self.failures.is_empty(),
            said,
            name: row.name,
            survives_restart: !nodes.is_empty() && nodes.iter().all(|node| node.lost_at_restart.is_none()),
            missed: self.failures.iter().map(missed).collect(),
            nodes,
        }
    }
}

/// Returns why a restart undoes the change on a node, and what to do about it.
fn lost_at_restart(answer: &v1::SettingChangeAnswer) -> Option<String> {
    match (answer.overridden_by.as_str(), answer.unsaved_why.as_str()) {
        ("", "") => None,
        ("", why) => Some(format!("{why}. Put the value into the node's configuration yourself")),
        (flag, _) if flag.starts_with("--") => Some(format!(
            "the flag {flag} overrides the node's configuration file. Change the flag where `capstan node`, `dev` or `machine` gets it \
             (for `machine` also its --config file, or OPTIONS in /etc/capstan/machine.env), and restart that process"
        )),
        (variable, _) => Some(format!(
            "the variable {variable} overrides the node's configuration file. Change the variable where it is set (in the Helm chart, \
             under nodeSettings), and restart the process that gets it"
        )),
    }
}

/// Formats a line for each of the first groups: `lead`, the group's nodes out of `total`, and its message.
fn message_lines(groups: &[Group], total: usize, lead: &str) -> Vec<String> {
    let line = |group: &Group| output::printable(&format!("{lead} {}: {}", group.listed(total), group.value));
    let mut lines = Vec::from_iter(groups.iter().take(MESSAGES_MAX).map(line));
    let others: usize = groups.iter().skip(MESSAGES_MAX).map(|group| group.nodes.len()).sum();
    if others > 0 {
        lines.push(format!("{lead} {}, which --json lists", counted(others as u64, "more node")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, well};

    fn answer(before: &str, warning: &str, overridden_by: &str) -> v1::SettingChangeAnswer {
        v1::SettingChangeAnswer {
            before: before.into(),
            after: "1".into(),
            warning: warning.into(),
            overridden_by: overridden_by.into(),
            unsaved_why: String::new(),
        }
    }

    #[test]
    fn replica_needs_confirmation_even_to_match_its_primary() {
        let answers = [(PRIMARY, answer("1", "", "")), (REPLICA, answer("0", "no WAL", ""))];
        let round = Round { answers: answers.into(), ..Round::default() };
        assert_eq!(round.warnings(), [(REPLICA, "no WAL".to_owned())]);
    }

    #[test]
    fn lost_answer_leaves_doubt_only_if_the_change_was_sent() {
        for (is_applying, why) in [(false, "late"), (true, "late; the change may have been applied")] {
            let mut round = Round::default();
            round.note(REPLICA, Err(NoAnswer::Lost("late".to_owned())), is_applying);
            assert_eq!(round.is_in_doubt, is_applying);
            assert_eq!(round.failures[0].1.to_string(), why);
        }
    }

    #[test]
    fn restart_is_described_once_if_the_nodes_agree() {
        let lines = |places: [&str; 2]| {
            let answers = [PRIMARY, REPLICA].into_iter().zip(places.map(|place| answer("0", "", place)));
            Round { answers: answers.collect(), ..Round::default() }.restart_lines(&well(), 2).join("\n")
        };
        assert_eq!(lines(["", ""]), "the change survives a restart, in the configuration of each node");
        let flags = lines(["--timeout"; 2]);
        assert!(
            flags.contains("on all 2 nodes: the flag --timeout") && !flags.contains("survives"),
            "{flags}"
        );
        let mixed = lines(["", "CAPSTAN_TIMEOUT"]);
        assert!(
            mixed.contains("on 127.0.0.1:7002: the variable") && mixed.ends_with("1 other node"),
            "{mixed}"
        );
    }
}
