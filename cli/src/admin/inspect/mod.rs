//! Gathers what the data nodes know about keys and commands, and merges it for the whole cluster. The
//! subcommands and the console share it, so it prints nothing. Dropping a future stops its work.
//!
//! Names of keys and arguments in the results are already [escaped](text::escaped).

pub(super) mod big_keys;
pub(super) mod commands;
pub(super) mod hot_keys;
pub(super) mod text;

use super::client::{AskError, Inspector, NoAnswer};
use super::names;
use super::view::View;
use crate::output::printable;
use capstan_proto::ids::NodeId;
use capstan_proto::inspection::Question;
use capstan_proto::slot::Slot;
use capstan_proto::topology::NodeRow;
use serde::Serialize;

/// The maximum number of entries that [`missed_lines`] names.
const MISSED_LINES_MAX: usize = 20;

/// A data node, as results name it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct NodeName {
    pub(super) node: String,
    pub(super) address: String,
    pub(super) shard: Option<u32>,
}

impl NodeName {
    pub(super) fn of(view: &View, id: NodeId) -> Self {
        let shard = view.topology.nodes.get(&id).and_then(|row| view.shard_number(row));
        Self { node: id.to_string(), address: view.address(id), shard }
    }
}

/// A node whose answer a result lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct MissedNode {
    #[serde(flatten)]
    pub(super) node: NodeName,
    pub(super) why: String,
}

impl MissedNode {
    pub(super) fn new(view: &View, id: NodeId, why: &NoAnswer) -> Self {
        Self { node: NodeName::of(view, id), why: why.to_string() }
    }
}

impl std::fmt::Display for MissedNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let shard = self.node.shard.map(|number| format!(" of shard {number}")).unwrap_or_default();
        write!(f, "no answer from node {}{shard}: {}", self.node.address, self.why)
    }
}

/// Formats one indented line for each of the first nodes or slots. Each line begins with a line break.
pub(super) fn missed_lines(missed: &[impl ToString]) -> String {
    let named = missed.iter().take(MISSED_LINES_MAX);
    let mut lines = String::from_iter(named.map(|it| format!("\n  {}", printable(&it.to_string()))));
    if missed.len() > MISSED_LINES_MAX {
        lines += &format!("\n  and {} more", missed.len() - MISSED_LINES_MAX);
    }
    lines
}

/// The answers of all nodes to one question.
struct Answers<A> {
    given: Vec<(NodeName, A)>,
    missed: Vec<MissedNode>,
}

/// Asks all members of shards, except those that were declared lost. Fails if the user may not ask.
async fn ask_members<Q: Question + Clone>(
    inspector: &Inspector,
    view: &View,
    question: Q,
) -> Result<Answers<Q::Answer>, AskError> {
    let mut answers = Answers { given: Vec::new(), missed: Vec::new() };
    let mut members = nodes_of(view, None).unwrap_or_default();
    members.retain(|id| view.topology.nodes.get(id).is_some_and(|row| row.shard.is_some()));
    for (id, answer) in inspector.ask_each(members, question).await {
        match answer {
            Ok(answer) => answers.given.push((NodeName::of(view, id), answer)),
            Err(NoAnswer::Denied(why)) => return Err(AskError::Refused(why)),
            Err(why) => answers.missed.push(MissedNode::new(view, id, &why)),
        }
    }
    Ok(answers)
}

/// Returns the members of `shard`, or all nodes, in the order of their addresses. Nodes that were declared
/// lost are left out. Fails if there is none.
pub(super) fn nodes_of(view: &View, shard: Option<&str>) -> Result<Vec<NodeId>, String> {
    let shard = shard.map(|shard| names::shard(view, shard)).transpose()?;
    let is_wanted = |node: &&NodeRow| (shard.is_none() || node.shard == shard) && !view.is_lost(node);
    let mut nodes = Vec::from_iter(view.topology.nodes.values().filter(is_wanted).map(|node| node.id));
    nodes.sort_by_cached_key(|node| view.address(*node));
    if nodes.is_empty() { Err("there is no data node to ask: start one first".to_owned()) } else { Ok(nodes) }
}

fn slot_numbered(number: u32) -> Option<Slot> {
    Slot::new(u16::try_from(number).ok()?)
}

/// Returns `part` in percent of `whole`, rounded to a tenth.
fn percent(part: u64, whole: u64) -> f64 {
    (1000.0 * part as f64 / whole.max(part).max(1) as f64).round() / 10.0
}
