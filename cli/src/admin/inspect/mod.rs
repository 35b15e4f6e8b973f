//! Gathers what the data nodes know about keys and commands, and merges it for the whole cluster. The
//! subcommands and the console share it, so it prints nothing. Dropping a future stops its work.
//!
//! Names of keys and arguments in the results are already [escaped](text::escaped).

pub(super) mod big_keys;
pub(super) mod commands;
pub(super) mod hot_keys;
pub(super) mod text;

use super::client::{AskError, Inspector, NoAnswer};
use super::view::View;
use capstan_proto::ids::NodeId;
use capstan_proto::inspection::Question;
use capstan_proto::slot::Slot;
use serde::Serialize;

/// A data node, as results name it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct NodeName {
    pub(super) node: String,
    pub(super) address: String,
    pub(super) shard: Option<u32>,
}

impl NodeName {
    fn of(view: &View, id: NodeId) -> Self {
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

impl std::fmt::Display for MissedNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let shard = self.node.shard.map(|number| format!(" of shard {number}")).unwrap_or_default();
        write!(f, "node {}{shard} is missing: {}", self.node.address, self.why)
    }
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
    for (id, answer) in inspector.ask_each(members(view), question).await {
        let node = NodeName::of(view, id);
        match answer {
            Ok(answer) => answers.given.push((node, answer)),
            Err(NoAnswer::Denied(why)) => return Err(AskError::Refused(why)),
            Err(why) => answers.missed.push(MissedNode { node, why: why.to_string() }),
        }
    }
    Ok(answers)
}

fn members(view: &View) -> Vec<NodeId> {
    let rows = view.topology.nodes.values().filter(|row| row.shard.is_some() && !view.is_lost(row));
    let mut rows = Vec::from_iter(rows);
    rows.sort_by_key(|row| view.shard_number(row));
    rows.into_iter().map(|row| row.id).collect()
}

fn slot_numbered(number: u32) -> Option<Slot> {
    Slot::new(u16::try_from(number).ok()?)
}

/// Returns `part` in percent of `whole`, rounded to a tenth.
fn percent(part: u64, whole: u64) -> f64 {
    (1000.0 * part as f64 / whole.max(part).max(1) as f64).round() / 10.0
}
