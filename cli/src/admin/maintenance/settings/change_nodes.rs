//! `capstan settings set` for a setting that each node has.
//!
//! The first round only validates the change, and one refusal ends the command. The change is then committed as a wanted
//! value, and the second round applies it at once, also on nodes that have it as a flag. A node that is down does not
//! hold up the others, because a limit is often changed during an incident. It gets the value when it returns.
//!
//! Without a quorum, or below feature level 11, nothing is committed. Each node then saves the value in its file, and the
//! command fails if it has missed a node.

use super::survey::{Group, readable};
use super::{wal, wanted};
use crate::admin::client::{Inspector, NoAnswer};
use crate::admin::inspect::{MissedNode, NodeName, missed_lines, nodes_of};
use crate::admin::view::View;
use crate::admin::{change, names, prompt, stale};
use crate::args::options::{AdminOptions, ConfirmOptions};
use crate::logging;
use crate::output::{self, Code, Ended, counted};
use crate::progress::StatusLines;
use capstan_node::config::{Key, Row};
use capstan_proto::ids::{NodeId, RequestId};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::{self, verb::Verb};
use capstan_proto::wanted::write_change;
use serde::Serialize;
use std::collections::BTreeMap;

/// The maximum number of different warnings, and of different effects of a restart, that are printed.
const MESSAGES_MAX: usize = 8;

/// A change of one setting.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) row: &'static Row,
    /// The new value, or `None` to remove the wanted value.
    pub(super) value: Option<&'a str>,
    pub(super) shard: Option<&'a str>,
    pub(super) id: Option<RequestId>,
}

/// The answers of the nodes to one round.
#[derive(Default)]
struct Round {
    answers: BTreeMap<NodeId, v1::SettingChangeAnswer>,
    failures: Vec<(NodeId, NoAnswer)>,
    /// Whether a node that has failed may have applied the change all the same.
    is_in_doubt: bool,
    /// Whether the cluster state holds the change, or is to hold it.
    is_wanted: bool,
}

#[derive(Serialize)]
struct ChangeReport {
    /// Whether every node has the new value, or gets it when it returns.
    done: bool,
    /// Whether the cluster state holds the change.
    wanted: bool,
    said: String,
    name: &'static str,
    /// Whether every node that has answered keeps the value when it restarts.
    survives_restart: bool,
    /// The values of single shards that the change removes.
    removed_shard_values: Vec<wanted::WantedEntry>,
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
    request: Request<'_>,
) -> Result<Ended, Ended> {
    let Request { row, shard, .. } = request;
    row.check_changeable_on_all_nodes().map_err(Ended::refused)?;
    let mut client = stale::connect(options)?;
    let view = stale::view(&mut client).await?;
    let nodes = nodes_of(&view, shard).map_err(Ended::refused)?;
    let shard = shard.map(|shard| names::shard(&view, shard)).transpose().map_err(Ended::refused)?;
    let obstacle = why_not_committed(&view);
    if let Some(why) = obstacle.filter(|_| request.value.is_none()) {
        return Err(Ended::refused(format!("no wanted value can be removed while {why}")));
    }
    // A shard that loses its own value gets the cluster's.
    let value = request.value.or(shard.and(view.topology.wanted.get(None, row.name)).map(String::as_str));
    let mut question = v1::SettingChangeQuestion {
        name: row.name.to_owned(),
        value: value.unwrap_or_default().to_owned(),
        to_own_value: value.is_none(),
        understands_wanted_values: true,
        ..Default::default()
    };
    let (inspector, total) = (client.inspector().await?, nodes.len());

    let mut round = Round { is_wanted: obstacle.is_none(), ..Round::default() };
    round.ask(&inspector, nodes, question.clone()).await;
    round.require_valid(&view, row, &question)?;
    if round.is_wanted {
        // The answers describe a change that is saved in the nodes' files.
        round
            .answers
            .values_mut()
            .for_each(|answer| (answer.wanted, answer.unsaved_why) = Default::default());
    }
    let mut warnings = round.warnings();
    warnings.extend(round.unvalidated_risks(&view, row, &question.value));
    let has_warnings = print_warnings(&view, warnings, total);
    let rows = match request.value {
        Some(value) if round.is_wanted => {
            question.value = round.canonical_value(row, value)?;
            wanted::rows_of(&view.topology, shard, row.name, Some(question.value.clone()))
        }
        Some(_) | None => wanted::rows_of(&view.topology, shard, row.name, None),
    };
    let mut wal_outcome = Ok(());
    if !steps.dry_run {
        if has_warnings {
            prompt::confirm(steps, &format!("Change {} all the same?", row.name)).await?;
        }
        if round.is_wanted {
            question.committed_at =
                change::ask(&mut client, request.id, Verb::Want(write_change(&rows))).await?.version;
        }
        round.apply(&inspector, question).await;
        if row.key == Key::Appendonly {
            let nodes = round.answers.keys().copied().collect();
            wal_outcome = wal::wait(&inspector, &view, nodes, StatusLines::new(options.json)).await;
        }
    }

    let mut report = round.report(&view, row, steps);
    report.done &= wal_outcome.is_ok();
    report.survives_restart &= wal_outcome.is_ok();
    if round.is_wanted && shard.is_none() {
        report.removed_shard_values = wanted::shard_values(&view, row.name);
    }
    if options.json {
        stale::json(&report, view.stale);
    }
    wal_outcome?;
    if !options.json && (!round.answers.is_empty() || round.is_wanted) {
        output::line(format!("{}: {}", if steps.dry_run { "would be done" } else { "done" }, report.said));
        report.removed_shard_values.iter().for_each(|entry| output::line(entry.removal_line(steps)));
        round.restart_lines(&view, total).iter().for_each(output::line);
        obstacle
            .into_iter()
            .for_each(|why| output::line(format!("a node that joins later does not get it, because {why}")));
    }
    if round.is_covered() && !report.missed.is_empty() && !options.json {
        let count = counted(report.missed.len() as u64, "node");
        output::line(format!(
            "{count} will get the change from the meta group later:{}",
            missed_lines(&report.missed)
        ));
    }
    if round.is_covered() {
        return Ok(Ended::Success);
    }
    Err(missed_failure(&round, &report, steps))
}

/// Validates a wanted value of a plan on the nodes that would get it. Returns their warnings.
pub(in crate::admin) async fn validate_wanted(
    inspector: &Inspector,
    view: &View,
    row: &'static Row,
    question: v1::SettingChangeQuestion,
    nodes: Vec<NodeId>,
) -> Result<Vec<String>, Ended> {
    let mut round = Round { is_wanted: true, ..Round::default() };
    round.ask(inspector, nodes, question.clone()).await;
    round.require_valid(view, row, &question)?;
    let mut warnings = [round.warnings(), round.unvalidated_risks(view, row, &question.value)].concat();
    for (node, answer) in round.answers.iter().filter(|(_, answer)| !answer.overridden_by.is_empty()) {
        warnings.push((*node, format!("{} overrides the value of {}", answer.overridden_by, row.name)));
    }
    let policy = if question.planned_policy.is_some() { " and maxmemory-policy" } else { "" };
    let lead = format!("warning about {}{policy} for", row.name);
    Ok(message_lines(&Group::all(view, warnings), usize::MAX, &lead))
}

/// Returns why the cluster state cannot hold a wanted value at present.
fn why_not_committed(view: &View) -> Option<&'static str> {
    // A new cluster reaches the newest level before it applies the change.
    let is_below_level =
        view.topology.level < Level::WANTED_SETTINGS && view.levels.is_upgrading(view.topology.level);
    (view.stale.map(|_| "the meta group has no quorum"))
        .or(is_below_level.then_some("the cluster is below feature level 11"))
}

/// Returns whether there was a warning to print.
fn print_warnings(view: &View, warnings: Vec<(NodeId, String)>, total: usize) -> bool {
    let lines = message_lines(&Group::all(view, warnings), total, "warning for");
    lines.iter().for_each(|line| logging::error(line));
    !lines.is_empty()
}

fn missed_failure(round: &Round, report: &ChangeReport, steps: ConfirmOptions) -> Ended {
    let has_changed = !steps.dry_run && (round.is_wanted || round.is_in_doubt || !round.answers.is_empty());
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
    Ended::Failure { code: if has_changed { Code::Unknown } else { Code::Refused }, message }
}

impl Round {
    async fn ask(&mut self, inspector: &Inspector, nodes: Vec<NodeId>, question: v1::SettingChangeQuestion) {
        let is_applying = question.apply;
        for (node, answer) in inspector.ask_each(nodes, question).await {
            self.note(node, answer, is_applying);
        }
    }

    /// Returns whether each node has the change, or gets it from the cluster state.
    fn is_covered(&self) -> bool {
        let is_absent = |why: &NoAnswer| matches!(why, NoAnswer::NotConnected | NoAnswer::Lost(_));
        self.failures.iter().all(|(_, why)| self.is_wanted && is_absent(why))
    }

    /// Applies the change on the nodes that have validated it.
    async fn apply(&mut self, inspector: &Inspector, question: v1::SettingChangeQuestion) {
        let validated = std::mem::take(&mut self.answers);
        for has_warned in [false, true] {
            let nodes = validated.iter().filter(|(_, answer)| answer.warning.is_empty() != has_warned);
            // Unless the change is committed, a node whose warning arises only now refuses it.
            let accept_warning = has_warned || self.is_wanted;
            let question = v1::SettingChangeQuestion { apply: true, accept_warning, ..question.clone() };
            self.ask(inspector, nodes.map(|(node, _)| *node).collect(), question).await;
        }
        // The nodes have usually taken a wanted value from the cluster state by now.
        for (node, answer) in self.answers.iter_mut().filter(|_| self.is_wanted) {
            if let Some(first) = validated.get(node) {
                (answer.before, answer.warning) = (first.before.clone(), first.warning.clone());
            }
        }
    }

    /// Returns `value` in the form in which the nodes show it.
    fn canonical_value(&self, row: &Row, value: &str) -> Result<String, Ended> {
        match self.answers.values().next() {
            Some(answer) if self.answers.values().all(|other| other.after == answer.after) => {
                Ok(answer.after.clone())
            }
            Some(_) => Err(Ended::refused(format!(
                "nothing was done: the nodes differ in the parts of {} that the value leaves out: give all its parts",
                row.name
            ))),
            None => wanted::canonical(row, value).map_err(Ended::refused),
        }
    }

    /// Returns a warning for each node that would take a risky `value` when it returns, although it has not answered.
    fn unvalidated_risks(&self, view: &View, row: &Row, value: &str) -> Vec<(NodeId, String)> {
        let risk = |node: NodeId| {
            let shard = view.topology.shards.get(&view.topology.nodes.get(&node)?.shard?)?;
            let shows_the_data = |replica: &NodeId| {
                self.answers.contains_key(replica)
                    && view.topology.nodes.get(replica).is_some_and(|row| row.whole)
            };
            let is_unseen = shard.primary == node && !shard.replicas.iter().any(shows_the_data);
            if is_unseen && [Key::Maxmemory, Key::MaxmemoryPolicy].contains(&row.key) {
                return Some(
                    "its shard does not answer, and may start to evict keys or refuse writes when it returns",
                );
            }
            (row.key == Key::Appendonly && !value.eq_ignore_ascii_case("yes"))
                .then_some("it does not answer, and its WAL may stop when it returns")
        };
        let missed = self.failures.iter().filter(|_| self.is_wanted);
        missed.filter_map(|(node, _)| Some((*node, risk(*node)?.to_owned()))).collect()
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
    fn require_valid(
        &self,
        view: &View,
        row: &Row,
        question: &v1::SettingChangeQuestion,
    ) -> Result<(), Ended> {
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
        let change = match question.to_own_value {
            true => "cannot return to the node's own value".to_owned(),
            false => format!("cannot be set to '{}'", output::printable(&question.value)),
        };
        Err(Ended::refused(format!("nothing was done: {} {change} on:{}", row.name, missed_lines(&refusals))))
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
            lines.push(match self.is_wanted {
                true => {
                    format!("the change survives a restart of {nodes}, and nodes that join later get it too")
                }
                false => format!("the change survives a restart, in the configuration of {nodes}"),
            });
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
            Some(first) if nodes.iter().any(|node| node.after != first.after) => {
                format!("{} has each node's own value on {}", row.name, counted(nodes.len() as u64, "node"))
            }
            Some(first) => {
                format!(
                    "{} = {} on {}",
                    row.name,
                    readable(row.name, &first.after),
                    counted(nodes.len() as u64, "node")
                )
            }
            None if self.is_wanted => format!("the wanted value of {} is changed", row.name),
            None => format!("no node has confirmed the change of {}", row.name),
        };
        let unchanged = nodes.iter().filter(|node| node.before == node.after).count();
        if unchanged > 0 {
            said += &format!(", of which {unchanged} had that value already");
        }
        ChangeReport {
            done: !steps.dry_run && self.is_covered(),
            wanted: self.is_wanted,
            said,
            name: row.name,
            survives_restart: (self.is_wanted || !nodes.is_empty())
                && nodes.iter().all(|node| node.lost_at_restart.is_none()),
            removed_shard_values: Vec::new(),
            missed: self.failures.iter().map(missed).collect(),
            nodes,
        }
    }
}

/// Returns why a restart undoes the change on a node, and what to do about it.
fn lost_at_restart(answer: &v1::SettingChangeAnswer) -> Option<String> {
    match (answer.overridden_by.as_str(), answer.unsaved_why.as_str()) {
        ("", _) if answer.wanted.is_some() => Some(
            "the cluster state wants another value. Run this command again when there is a quorum".to_owned(),
        ),
        ("", _) if !answer.own_value_lost_why.is_empty() => Some(answer.own_value_lost_why.clone()),
        ("", "") => None,
        ("", why) => Some(format!("{why}. Put the value into the node's configuration yourself")),
        (flag, _) if flag.starts_with("--") => Some(format!(
            "the flag {flag} overrides it. Remove the flag where `capstan node`, `dev` or `machine` gets it (for `machine` also its \
             --config file, or OPTIONS in /etc/capstan/machine.env), and restart that process"
        )),
        (variable, _) => Some(format!(
            "the variable {variable} overrides it. Remove the variable where it is set (in the Helm chart, under nodeSettings), and \
             restart the process that gets it"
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
            ..Default::default()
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
