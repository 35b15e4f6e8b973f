//! Asks data nodes what a restart would do to their settings, for `capstan check` and `capstan rolling-restart`.

use crate::admin::client::Inspector;
use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::maintenance::settings::survey::{Group, as_argument, readable};
use crate::admin::view::View;
use crate::output::{self, printable};
use capstan_node::config::rows;
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::timing::PRECAUTION_AFTER_MS;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of findings of one kind.
const FINDINGS_MAX: usize = 8;
/// The kind of restart that applies an edit of a machine's file.
const MACHINE_RESTART: &str = "a restart of `capstan machine`, but not a rolling restart,";

/// The answers of the nodes that can tell. Those of releases before 0.7.0 cannot.
pub(in crate::admin) struct Forecast {
    answers: Vec<(NodeId, v1::RestartAnswer)>,
    /// Whether a node that knows the question has not answered it.
    pub(super) is_incomplete: bool,
    /// The number of nodes that have not answered.
    unchecked: usize,
}

impl Forecast {
    /// Asks those of `nodes` that send heartbeats.
    pub(in crate::admin) async fn ask(inspector: &Inspector, view: &View, mut nodes: Vec<NodeId>) -> Self {
        nodes.retain(|node| {
            view.topology.nodes.get(node).is_some_and(|row| !row.dead)
                && view.reports.get(node).is_some_and(|it| it.heartbeat_age_ms < PRECAUTION_AFTER_MS)
        });
        let answers = inspector.ask_each(nodes, v1::RestartQuestion {}).await;
        let unchecked = answers.iter().filter(|(_, answer)| answer.is_err()).count();
        let is_incomplete = view.topology.level >= Level::RESTART_FORECAST && unchecked > 0;
        let answers = answers.into_iter().filter_map(|(node, answer)| Some((node, answer.ok()?))).collect();
        Self { answers, is_incomplete, unchecked }
    }

    /// Returns a warning if some nodes may run a release that cannot tell what a restart would change.
    pub(super) fn warning_of_old_nodes(&self) -> Option<String> {
        (self.unchecked > 0 && !self.is_incomplete).then(|| {
            format!(
                "warning: {} could not be checked, which needs release 0.7.0. A restart undoes each CONFIG SET that was \
                 not saved, also of requirepass and maxmemory, so send CONFIG REWRITE first",
                output::counted(self.unchecked as u64, "data node")
            )
        })
    }

    /// Returns the findings that forbid a restart.
    pub(in crate::admin) fn hazards(&self, view: &View) -> Vec<Finding> {
        let invalid = self.answers.iter().filter(|(_, answer)| !answer.error.is_empty());
        let invalid = Group::all(view, invalid.map(|(node, answer)| (*node, answer.error.clone())));
        let mut findings = Vec::from_iter(invalid.iter().take(FINDINGS_MAX).map(|group| {
            let what =
                format!("{} would not work after a restart: {}", group.listed(usize::MAX), group.value);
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
        let excesses =
            self.answers.iter().filter_map(|(node, answer)| Some((*node, answer.excess.as_ref()?)));
        findings.extend(excess_findings(view, "a restart", excesses));
        findings
    }

    /// Returns the findings that do not forbid a rolling restart: the other changes of settings, and what only a
    /// restart of `capstan machine` does.
    pub(in crate::admin) fn changes(&self, view: &View) -> Vec<Finding> {
        let mut by_name = BTreeMap::<(&str, &str, bool), Vec<(NodeId, String)>>::new();
        for (node, answer) in &self.answers {
            let is_reported =
                |change: &&v1::SettingAtRestart| answer.undoes_password && change.name == "requirepass";
            for change in answer.changes.iter().filter(|change| !is_reported(change)) {
                by_name
                    .entry((&change.name, &change.running, change.is_flag_or_variable))
                    .or_default()
                    .push((*node, describe(change, &change.source)));
            }
        }
        let mut findings = Vec::new();
        for ((name, running, is_flag_or_variable), nodes) in by_name {
            let can_be_wanted =
                rows::find(name).is_some_and(|row| row.check_changeable_on_all_nodes().is_ok());
            let advice = match scope_flag(view, &nodes).filter(|_| can_be_wanted && !is_flag_or_variable) {
                Some(scope) => {
                    let value = as_argument(name, running);
                    format!(
                        "unless you intend that, keep the present value with `capstan settings set {name} {value}{scope}`"
                    )
                }
                None => "unless you intend that, correct the configuration".to_owned(),
            };
            findings.extend(
                Group::all(view, nodes).iter().map(|group| change_finding("a restart", name, group, &advice)),
            );
        }
        findings.extend(self.machine_changes(view));
        findings.truncate(FINDINGS_MAX);
        let excesses =
            self.answers.iter().filter_map(|(node, answer)| Some((*node, answer.machine_excess.as_ref()?)));
        findings.extend(excess_findings(view, MACHINE_RESTART, excesses));
        findings
    }

    fn machine_changes(&self, view: &View) -> Vec<Finding> {
        let mut by_name = BTreeMap::<&str, Vec<(NodeId, String)>>::new();
        for (node, answer) in &self.answers {
            for change in &answer.machine_changes {
                let source =
                    if change.is_flag_or_variable { "its --config file" } else { change.source.as_str() };
                by_name.entry(&change.name).or_default().push((*node, describe(change, source)));
            }
        }
        let advice = "unless you intend that, correct the --config file of `capstan machine`";
        let findings = by_name.into_iter().flat_map(|(name, nodes)| {
            Group::all(view, nodes)
                .into_iter()
                .map(move |group| change_finding(MACHINE_RESTART, name, &group, advice))
        });
        findings.collect()
    }
}

fn describe(v1::SettingAtRestart { name, running, next, .. }: &v1::SettingAtRestart, source: &str) -> String {
    if running == next {
        // Both are secrets.
        return format!("to the value from {source}");
    }
    format!("from {} to {}, the value from {source}", readable(name, running), readable(name, next))
}

/// Returns the flag with which `capstan settings set` changes the shards of `nodes`, or `None` if it would also change others.
fn scope_flag(view: &View, nodes: &[(NodeId, String)]) -> Option<String> {
    let topology = &view.topology;
    let number = |node: &NodeId| Some(topology.shards.get(&topology.nodes.get(node)?.shard?)?.number);
    let numbers = BTreeSet::from_iter(nodes.iter().filter_map(|(node, _)| number(node)));
    match numbers.first() {
        _ if numbers.len() == topology.shards.len() => Some(String::new()),
        Some(number) if numbers.len() == 1 => Some(format!(" --shard {number}")),
        Some(_) | None => None,
    }
}

fn change_finding(restart: &str, name: &str, group: &Group, advice: &str) -> Finding {
    let what = format!("{restart} changes {name} on {} {}", group.listed(usize::MAX), group.value);
    Finding::new(Kind::RestartChangesSetting, Subject::Setting(printable(name)), printable(&what))
        .advise(printable(advice))
}

/// Returns a finding for each limit into which the keys of some nodes would not fit after `restart`.
fn excess_findings<'a>(
    view: &View,
    restart: &str,
    excesses: impl Iterator<Item = (NodeId, &'a v1::MemoryExcess)>,
) -> Vec<Finding> {
    let mut by_limit = BTreeMap::<(u64, &str), Vec<(NodeId, u64)>>::new();
    for (node, excess) in excesses {
        by_limit
            .entry((excess.maxmemory_bytes, excess.policy.as_str()))
            .or_default()
            .push((node, excess.used_bytes));
    }
    let findings = by_limit.into_iter().filter_map(|((limit_bytes, policy), nodes)| {
        let used_bytes = nodes.iter().map(|(_, used_bytes)| *used_bytes).max()?;
        let nodes = nodes.into_iter().map(|(node, _)| (node, String::new()));
        let effect = if policy == "noeviction" { "refuse writes" } else { "evict keys" };
        let what = format!(
            "{restart} leaves {} with a maxmemory of {} for up to {} of data: the data would not fit, and with {policy} a \
             primary would {effect}",
            Group::all(view, nodes).first()?.listed(usize::MAX),
            output::bytes(limit_bytes),
            output::bytes(used_bytes),
        );
        let subject = Subject::Setting("maxmemory".to_owned());
        Some(Finding::new(Kind::RestartExceedsMaxmemory, subject, printable(&what)).advise(
            "correct the flag, variable or file that gives maxmemory, maxmemory-policy or value-compression. If you intend the change, make it first with \
             `capstan settings set`, which asks before it evicts keys",
        ))
    });
    findings.take(FINDINGS_MAX).collect()
}
