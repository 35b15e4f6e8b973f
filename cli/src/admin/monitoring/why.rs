//! `capstan why`: explains the current state of a shard, a node or a slot. The facts come from the cluster
//! state, and the decisions behind them from the history. If the history does not reach back far enough, the
//! output says so instead of guessing.

use super::history::{FactsEntry, short_author, who_in_text};
use super::loss::LossEntry;
use crate::admin::stale;
use crate::admin::view::{self, Role, View};
use crate::admin::{health, history_text, in_sync, names};
use crate::args::monitoring::WhyArgs;
use crate::output::{self, Ended};
use crate::time;
use capstan_proto::env::{Clock, RealClock};
use capstan_proto::event::{self, Facts, Kind};
use capstan_proto::ids::{NodeId, ShardEpoch, ShardId};
use capstan_proto::rpc::v1;
use capstan_proto::shell;
use capstan_proto::slot::Slot;
use capstan_proto::topology::{NodeRow, ShardRow};
use serde::Serialize;

/// The object to explain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::admin) enum Subject {
    Shard(ShardId),
    Node(NodeId),
    Slot(Slot),
}

/// A current fact that results from a decision recorded in the history.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Decision {
    /// The shard got its primary for this epoch.
    Primary {
        shard: ShardId,
        epoch: ShardEpoch,
    },
    /// The slot was assigned to the shard with this number.
    SlotOwner {
        shard: u32,
        slot: Slot,
    },
    /// The node became a replica of the shard: it joined as one, was moved, or another node was promoted.
    Replica {
        node: NodeId,
        shard: ShardId,
    },
    /// The node registered this incarnation.
    Registered {
        node: NodeId,
        incarnation: u64,
    },
    Exited {
        node: NodeId,
    },
    Drained {
        node: NodeId,
    },
}

impl Decision {
    fn is_recorded_by(&self, event: &v1::HistoryEvent) -> bool {
        let (facts, subject) = (Facts::of(event), event::Subject::of(event));
        let is_about = |node| subject.nodes.first() == Some(&node);
        match (self, facts.kind) {
            (&Self::Primary { shard, epoch: ShardEpoch(1) }, kind) => {
                kind == Kind::ShardCreated && subject.shard == Some(shard)
            }
            (&Self::Primary { shard, epoch }, Kind::Promoted) => {
                subject.shard == Some(shard) && facts.epoch == Some(epoch)
            }
            (&Self::SlotOwner { shard, slot }, Kind::SlotsAssigned | Kind::MigrationCompleted) => {
                facts.target_shard == Some(shard) && facts.slots.iter().any(|run| run.has(slot))
            }
            (&Self::Replica { node, shard }, Kind::ReplicaAdded | Kind::ReplicaMigrated) => {
                subject.shard == Some(shard) && is_about(node)
            }
            (&Self::Replica { node, shard }, Kind::Promoted) => {
                subject.shard == Some(shard) && !is_about(node)
            }
            (&Self::Registered { node, incarnation }, Kind::NodeRegistered) => {
                is_about(node) && facts.incarnation == Some(incarnation)
            }
            (&Self::Exited { node }, Kind::NodeDied | Kind::NodeStopped | Kind::NodeLost)
            | (&Self::Drained { node }, Kind::NodeDrained) => is_about(node),
            _ => false,
        }
    }
}

#[derive(Serialize)]
pub(in crate::admin) struct Cause {
    version: String,
    time: String,
    who: String,
    #[serde(flatten)]
    facts: FactsEntry,
    what: String,
    why: String,
    evidence: String,
    /// For a promotion, whether acknowledged writes may have been lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    writes: Option<String>,
    /// For a promotion, the possible loss of acknowledged writes as separate JSON fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    loss: Option<LossEntry>,
    /// For a planned or forced failover, who began it and why.
    #[serde(skip)]
    origin: Option<String>,
    /// For a promotion, the statement of the witness that confirmed the fence.
    #[serde(skip)]
    witness: Option<String>,
    /// The stored event, from which the text output is made.
    #[serde(skip)]
    pub(in crate::admin) event: v1::HistoryEvent,
}

#[derive(Serialize)]
pub(in crate::admin) struct Explanation {
    /// A description of the subject's current state.
    pub(in crate::admin) now: String,
    /// The history events that led to the current state, newest first.
    pub(in crate::admin) because: Vec<Cause>,
    /// The number of decisions behind the current state whose events are no longer in the history.
    pub(in crate::admin) forgotten: usize,
}

pub(super) async fn run(args: WhyArgs) -> Result<Ended, Ended> {
    let mut client = stale::connect(&args.options)?;
    let view = stale::view(&mut client).await?;
    let quorum = view.stale.is_none();
    let slot = args.key.as_ref().map(|key| Slot::of_key(key.as_bytes())).or(args.slot.and_then(Slot::new));
    let subject = match (slot, &args.name) {
        (Some(slot), _) => Subject::Slot(slot),
        (None, Some(name)) => resolve_subject(&view, name).map_err(Ended::refused)?,
        (None, None) => return Err(Ended::usage("name a shard, a node or a slot")),
    };
    let (now, decisions, of) = state(&view, subject);
    let mut events = Vec::new();
    if let Some(of) = of {
        let (shard, node) = match of {
            Subject::Shard(shard) => (shard.to_string(), String::new()),
            Subject::Node(node) => (String::new(), node.to_string()),
            Subject::Slot(_) => Default::default(),
        };
        let request =
            v1::HistoryRequest { shard, node, linearizable: quorum, ..v1::HistoryRequest::default() };
        events = client.history(request).await?.events;
    }
    let answer = explain(&view, now, &decisions, &events);
    if args.options.json {
        stale::json(&answer, view.stale);
    } else {
        print(&view, &answer, &args);
        if let (Subject::Node(_), Some(slot)) = (subject, args.name.as_deref().and_then(slot_number)) {
            output::line(format!(
                "\n{slot} was taken as a port; for the slot, run `capstan why --slot {slot}`"
            ));
        }
    }
    Ok(Ended::Success)
}

/// Explains `subject` from `events`, which may be the whole history.
pub(in crate::admin) fn answer(view: &View, subject: Subject, events: &[v1::HistoryEvent]) -> Explanation {
    let (now, decisions, _) = state(view, subject);
    explain(view, now, &decisions, events)
}

fn slot_number(name: &str) -> Option<Slot> {
    name.parse().ok().and_then(Slot::new)
}

/// Resolves `name`. A number is tried as a shard, then as a node's port, then as a slot.
pub(in crate::admin) fn resolve_subject(view: &View, name: &str) -> Result<Subject, String> {
    let slot = slot_number(name);
    let is_port = |port| view.topology.nodes.values().any(|node| node.addresses.has_port(port));
    if name.parse().is_ok_and(|port| port != 0 && is_port(port)) && names::shard(view, name).is_err() {
        return names::node(view, &format!(":{name}")).map(Subject::Node);
    }
    match (names::shard(view, name), names::node(view, name), slot) {
        (Ok(shard), Err(_), _) => Ok(Subject::Shard(shard)),
        (Err(_), Ok(_), Some(slot)) => {
            Err(format!("'{name}' matches a node and a slot: pass --slot {slot}, or more digits of the id"))
        }
        (Err(_), Ok(node), None) => Ok(Subject::Node(node)),
        (Ok(_), Ok(_), _) => Err(format!("'{name}' matches a shard and a node: use more digits of the id")),
        (Err(_), Err(_), Some(slot)) => Ok(Subject::Slot(slot)),
        (Err(_), Err(_), None) if name.parse::<u64>().is_ok() => {
            Err(format!("{name} is not a shard number, and slots range from 0 to 16383"))
        }
        (Err(_), Err(why), None) if why.starts_with("no node ") => Err(format!(
            "no shard or node '{name}' in the cluster; if it is a key, run `capstan why --key {quoted}`",
            quoted = shell::word(name)
        )),
        (Err(_), Err(why), None) => Err(why),
    }
}

/// Returns a description of the subject's current state, the decisions that led to it, and the subject whose
/// history to search for them.
fn state(view: &View, subject: Subject) -> (String, Vec<Decision>, Option<Subject>) {
    match subject {
        Subject::Slot(slot) => {
            let owner = view.topology.owner(slot).and_then(|id| view.topology.shards.get(&id));
            let Some(shard) = owner else {
                return (format!("slot {slot} belongs to no shard"), Vec::new(), None);
            };
            let (of, leads) = describe_shard(view, shard);
            let owns = Decision::SlotOwner { shard: shard.number, slot };
            let is_open = view.topology.open.keys().any(|(open, _)| *open == slot);
            let meanwhile = match view.topology.migration_of(slot) {
                Some(_) => "; it is being migrated (`capstan migrations`)",
                None if is_open => "; it is open, and its keys may be on two shards",
                None => "",
            };
            // A migration is recorded under its source shard, so search the whole history, not only the
            // owner's.
            (format!("slot {slot} belongs to {of}{meanwhile}"), vec![owns, leads], Some(subject))
        }
        Subject::Shard(id) => match view.topology.shards.get(&id) {
            Some(shard) => {
                let (now, leads) = describe_shard(view, shard);
                (now, vec![leads], Some(subject))
            }
            None => ("the shard is gone".to_owned(), Vec::new(), None),
        },
        Subject::Node(id) => match view.topology.nodes.get(&id) {
            Some(node) => {
                let (now, decisions) = describe_node(view, node);
                (now, decisions, Some(subject))
            }
            None => ("the node is gone".to_owned(), Vec::new(), None),
        },
    }
}

/// Formats the disk problems of `nodes`, each preceded by a semicolon.
fn disk_problems<'a>(view: &View, nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    let findings =
        nodes.into_iter().filter_map(|id| health::disk_finding(view, view.topology.nodes.get(id)?));
    findings.map(|finding| format!("; {}", finding.what)).collect()
}

fn describe_shard(view: &View, shard: &ShardRow) -> (String, Decision) {
    let (number, epoch, primary) = (shard.number, shard.epoch.0, view.address(shard.primary));
    let slots = view::runs(&view.topology.runs_of(shard.id));
    let slots = if slots.is_empty() { "no slots".to_owned() } else { format!("slots {slots}") };
    let serves = match view.holds_lease(shard.primary) {
        true => "",
        false if view.may_be_serving(shard) => ", and has no grant, but may be serving on promises",
        false if view.stale.is_some() => ", and cannot renew its lease",
        false => ", but is not serving",
    };
    let refuses =
        in_sync::refusal_now(view, shard).map(|why| format!("; the shard {why}")).unwrap_or_default();
    let now = format!("shard {number} with {slots}: {primary} is primary in epoch {epoch}{serves}{refuses}");
    (
        now + &disk_problems(view, [&shard.primary].into_iter().chain(&shard.replicas)),
        Decision::Primary { shard: shard.id, epoch: shard.epoch },
    )
}

fn describe_node(view: &View, node: &NodeRow) -> (String, Vec<Decision>) {
    let (id, incarnation, at) = (node.id, node.incarnation.counter, view.address(node.id));
    let mut decisions = Vec::new();
    if node.dead {
        decisions.push(Decision::Exited { node: id });
    }
    let drained = view.topology.drained.contains(&id);
    if drained {
        decisions.push(Decision::Drained { node: id });
    }
    let shard = node.shard.and_then(|id| view.topology.shards.get(&id));
    let part = match (view.role(node), shard) {
        (Role::Primary, Some(shard)) => {
            decisions.push(Decision::Primary { shard: shard.id, epoch: shard.epoch });
            format!("primary of shard {}", shard.number)
        }
        (Role::Replica, Some(shard)) => {
            decisions.push(Decision::Replica { node: id, shard: shard.id });
            format!("replica of shard {}", shard.number)
        }
        (Role::Primary | Role::Replica | Role::Unassigned, _) => "member of no shard".to_owned(),
    };
    decisions.push(Decision::Registered { node: id, incarnation });
    let marks = match (node.dead, drained) {
        (true, true) if view.is_lost(node) => ", declared lost",
        (true, true) => ", dead, drained",
        (true, false) => ", dead",
        (false, true) => ", drained",
        (false, false) => "",
    };
    (
        format!("node {at} ({}): {part}, in incarnation {incarnation}{marks}", names::short(id))
            + &disk_problems(view, [&id]),
        decisions,
    )
}

fn explain(view: &View, now: String, decisions: &[Decision], events: &[v1::HistoryEvent]) -> Explanation {
    let newest_event = |decision: &Decision| events.iter().rev().find(|event| decision.is_recorded_by(event));
    let mut found: Vec<&v1::HistoryEvent> = decisions.iter().filter_map(newest_event).collect();
    let forgotten = decisions.len() - found.len();
    found.sort_by_key(|event| std::cmp::Reverse(event.time_ms));
    found.dedup();
    let because = found.into_iter().map(|event| {
        let version = event.version.unwrap_or_default();
        let loss = LossEntry::of(event);
        Cause {
            version: format!("{}.{}", version.generation, version.index),
            time: output::time(event.time_ms),
            who: short_author(view, event),
            facts: FactsEntry::of(event),
            what: names::replace_ids(view, &event.what),
            why: names::replace_ids(view, &event.why),
            origin: origin(view, event, events),
            witness: history_text::confirming_witness(view, event, events),
            evidence: names::replace_ids(view, &event.evidence),
            writes: loss.as_ref().map(|loss| loss.summary.clone()),
            loss,
            event: event.clone(),
        }
    });
    Explanation { now, because: because.collect(), forgotten }
}

/// Describes who began the planned or forced failover that `promotion` completes. Returns `None` for any
/// other event.
fn origin(view: &View, promotion: &v1::HistoryEvent, events: &[v1::HistoryEvent]) -> Option<String> {
    let (facts, shard) = (Facts::of(promotion), event::Subject::of(promotion).shard);
    let attempt = facts.attempt.filter(|_| facts.kind == Kind::Promoted)?;
    let mut of_shard = events.iter().rev().filter(|event| event::Subject::of(event).shard == shard);
    let (kind, start) = of_shard.find_map(|event| match Facts::of(event) {
        facts if facts.is(Kind::PlannedFailoverBegun, attempt) => Some(("planned", event)),
        facts if facts.is(Kind::ForcedFailoverBegun, attempt) => Some(("forced", event)),
        _ => None,
    })?;
    let why = history_text::readable(view, &start.why);
    Some(match why.split(' ').nth(1) {
        Some("by") => format!("a {kind} failover, {why}"),
        Some(_) | None => {
            format!("a {kind} failover, begun by {}: {why}", output::printable(&who_in_text(view, start)))
        }
    })
}

impl Cause {
    /// Returns the named lines that describe this cause, without the empty ones.
    pub(in crate::admin) fn rows(&self, view: &View) -> Vec<(&'static str, String)> {
        let Self { event, origin, witness, .. } = self;
        let age = output::duration(RealClock.wall().0.saturating_sub(event.time_ms));
        let evidence = Vec::from_iter(history_text::evidence(view, event).into_iter().chain(witness.clone()));
        let rows = [
            ("since", format!("{} ({age} ago)", time::date_and_time(event.time_ms))),
            ("what", history_text::what(view, event)),
            ("who", output::printable(&who_in_text(view, event))),
            ("why", origin.clone().unwrap_or_else(|| history_text::readable(view, &event.why))),
            ("writes", history_text::loss(event).unwrap_or_default()),
            ("evidence", evidence.join("\n")),
        ];
        rows.into_iter().filter(|(_, text)| !text.is_empty()).collect()
    }
}

fn print(view: &View, answer: &Explanation, args: &WhyArgs) {
    output::line(&answer.now);
    for cause in &answer.because {
        let rows = cause.rows(view).into_iter().filter(|(name, _)| args.evidence || *name != "evidence");
        output::line("");
        output::lay_out_pairs(rows).iter().for_each(output::line);
    }
    if answer.forgotten > 0 {
        output::line("");
        output::line("earlier decisions are no longer in the history (see the setting `history-length`)");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, SHARD, node, well};
    use capstan_proto::in_sync::WriteSafety;

    fn event(time_ms: u64, what: String) -> v1::HistoryEvent {
        let node = if what.contains(&REPLICA.to_string()) { REPLICA } else { PRIMARY };
        let subject = event::Subject::shard(SHARD, &[node]).to_string();
        v1::HistoryEvent { time_ms, what, subject, who: "planner".into(), ..v1::HistoryEvent::default() }
    }

    fn explanation(view: &View, name: &str, events: &[v1::HistoryEvent]) -> (String, Vec<String>, usize) {
        let (now, decisions, _) = state(view, resolve_subject(view, name).expect("it fits"));
        let answer = explain(view, now, &decisions, events);
        (answer.now, answer.because.into_iter().map(|because| because.what).collect(), answer.forgotten)
    }

    #[test]
    fn only_the_decision_in_force_is_shown() {
        let mut view = well();
        view.topology.shards.get_mut(&SHARD).expect("there").epoch = ShardEpoch(2);
        let events = [
            event(1, format!("node {REPLICA} founded shard 1 ({SHARD})")),
            event(2, "gave 16384 slots to shard 1: 0-16383".to_owned()),
            event(3, format!("promoted node {PRIMARY} to primary of shard 1 in epoch 2")),
            event(4, format!("promoted node {PRIMARY} to primary of shard 1 in epoch 22")),
        ];
        let promoted = "promoted node 127.0.0.1:7001 to primary of shard 1 in epoch 2".to_owned();
        let given = "gave 16384 slots to shard 1: 0-16383".to_owned();
        assert_eq!(explanation(&view, "1", &events).1.concat(), promoted);
        assert_eq!(explanation(&view, "866", &events).1, [promoted.clone(), given]);
        let (now, because, forgotten) = explanation(&view, ":7002", &events[..3]);
        assert!(now.contains("replica of shard 1"), "{now}");
        assert_eq!((because, forgotten), (vec![promoted], 1), "another one took over from it");
    }

    #[test]
    fn planned_failover_is_explained_by_who_requested_it() {
        let with_why = |what: &str, why: &str| v1::HistoryEvent { why: why.into(), ..event(1, what.into()) };
        let began = with_why("began planned failover 15 of shard 1 to node a", "requested by ada");
        let promotion = with_why("promoted node a to primary of shard 1 in epoch 2", "planned failover 15");
        assert_eq!(
            origin(&well(), &promotion, &[began]).as_deref(),
            Some("a planned failover, requested by ada")
        );
    }

    #[test]
    fn exit_and_drain_of_a_node_are_explained() {
        let mut view = well();
        node(&mut view, REPLICA).dead = true;
        let events = [
            event(1, format!("registered node {REPLICA} in life 1/{}", "01".repeat(16))),
            event(2, format!("node {REPLICA} replicates shard 1 instead of shard 2")),
            event(3, format!("node {REPLICA} died in life 1/{}", "01".repeat(16))),
        ];
        let (now, because, forgotten) = explanation(&view, ":7002", &events);
        assert!(now.ends_with("dead") && because.len() == 3 && forgotten == 0, "{now}: {because:?}");
        assert!(because[0].contains("died in incarnation 1"), "{because:?}");
    }

    #[test]
    fn a_strict_shard_and_its_slots_say_that_writes_are_refused() {
        let mut view = well();
        assert!(!explanation(&view, "1", &[]).0.contains("refuses"));
        view.topology.shards.get_mut(&SHARD).expect("there").safety.own = Some(WriteSafety::Strict);
        for name in ["1", "866"] {
            let now = explanation(&view, name, &[]).0;
            assert!(
                now.ends_with("refuses writes: it has 0 replicas in sync, and min-in-sync is 1"),
                "{now}"
            );
        }
    }

    #[test]
    fn a_number_is_a_shard_then_a_port_then_a_slot() {
        let slot = Subject::Slot(Slot::new(7003).expect("a slot"));
        let subjects = ["1", "7001", "7003"].map(|name| resolve_subject(&well(), name));
        assert_eq!(subjects, [Subject::Shard(SHARD), Subject::Node(PRIMARY), slot].map(Ok));
    }

    #[test]
    fn a_number_beyond_the_slots_is_not_called_a_node() {
        assert!(resolve_subject(&well(), "16384").is_err_and(|why| why.contains("0 to 16383")));
    }
}
