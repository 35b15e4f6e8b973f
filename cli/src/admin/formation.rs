//! Plans how `create` and `machine` form a cluster from nodes that may have keys. It does no I/O.
//!
//! Empty nodes follow the [`plan`]. If exactly one node has keys, it becomes the primary of the first shard
//! and takes all slots, so every key is served from the start. Each other shard then gets its slots by an
//! ordinary migration. Until then the setting `unfinished-create` is on. It distinguishes an interrupted
//! `create`, which is resumed, from a cluster whose slots an operator has assigned, which is left alone.

use super::admission;
use super::plan::{self, PlannedShard, Step};
use super::view::{self, Role, View};
use crate::args::options::WithKeys;
use crate::output::counted;
use capstan_meta::planner::balance::equal_share;
use capstan_proto::ids::{AttemptId, NodeId, ShardId};
use capstan_proto::migration::{Migration, MigrationId, MigrationKind};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::settings::UNFINISHED_CREATE;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{NodeRow, SlotRun};

/// The reason that the nodes cannot form a cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The number of nodes does not suit the requested layout.
    Count(String),
    /// A node has keys that prevent it from joining, or it is not known whether it has any.
    Keys(String),
}

/// The planned shards, and what happens to the keys that their nodes have.
#[derive(Debug)]
pub(crate) struct Formation {
    pub(super) parts: Vec<PlannedShard>,
    /// Whether the first shard takes all slots, and the other shards get theirs from it by migration.
    pub(super) spreads: bool,
    /// The nodes that join with keys, each with a description of what happens to those keys.
    pub(super) notes: Vec<(NodeId, String)>,
}

impl Formation {
    pub(crate) fn of(
        view: &View,
        rows: &[&NodeRow],
        replicas: usize,
        flag: WithKeys,
    ) -> Result<Self, Refusal> {
        let mut with_keys = Vec::new();
        for node in admission::unassigned(view, rows.iter().map(|row| row.id)) {
            let keys = admission::own_keys(view, node).map_err(Refusal::Keys)?;
            with_keys.extend((keys > 0).then_some((node, keys)));
        }
        if let ([(source, keys)], true) = (&with_keys[..], view.topology.shards.is_empty()) {
            let parts = plan::plan(&with_first(rows, Some(*source)), replicas).map_err(Refusal::Count)?;
            admission::must_keep_keys(view, *source).map_err(Refusal::Keys)?;
            let then = match parts.len() {
                1 => "",
                _ => ", then the other shards get their slots from it with the keys",
            };
            let (address, keys) = (view.address(*source), counted(*keys, "key"));
            let note =
                format!("{address} has {keys}, and all are kept: it becomes the primary of all slots{then}");
            return Ok(Self { parts, spreads: true, notes: vec![(*source, note)] });
        }
        let spreads = view.topology.setting_on(UNFINISHED_CREATE);
        let parts = resumed_plan(view, rows, replicas, spreads).map_err(Refusal::Count)?;
        let mut notes = Vec::new();
        for (node, _) in with_keys {
            let leads = parts.iter().any(|part| part.nodes.first() == Some(&node));
            let role = if leads { Role::Primary } else { Role::Replica };
            let note = admission::check_join(view, node, role, flag).map_err(Refusal::Keys)?;
            notes.extend(note.map(|note| (node, note)));
        }
        Ok(Self { parts, spreads, notes })
    }

    /// Returns the next step in forming the cluster. Fails if the cluster does not match the plan, or if the
    /// next node to join has keys that the plan shown to the operator did not mention.
    pub(crate) fn next(&self, view: &View, fresh: impl FnOnce() -> ShardId) -> Result<Step, String> {
        let is_marked = view.topology.setting_on(UNFINISHED_CREATE);
        let step = match self.spreads {
            true if is_marked => match plan::next(&widened(&self.parts), view, fresh)? {
                Step::Formed => self.spread(view),
                step @ (Step::Propose { .. } | Step::Await(_)) => step,
            },
            true if view.topology.shards.is_empty() => mark("yes", "the first shard will take all slots"),
            true | false => plan::next(&self.parts, view, fresh)?,
        };
        // A node may have restarted with different data since the plan was shown.
        let Step::Propose { verb: Verb::Join(join), .. } = &step else { return Ok(step) };
        let node = NodeId::from_slice(&join.node).map_err(|bad| bad.to_string())?;
        if self.notes.iter().any(|(noted, _)| *noted == node) {
            return Ok(step);
        }
        match admission::own_keys(view, node) {
            Ok(0) => Ok(step),
            Ok(keys) => Err(admission::not_empty(view, node, keys)),
            Err(why) => Ok(Step::Await(why)),
        }
    }

    /// Returns the step that starts or awaits the next migration from the first shard to another; they run
    /// one at a time. After the last one, returns the step that turns the `unfinished-create` setting off.
    fn spread(&self, view: &View) -> Step {
        let topology = &view.topology;
        if let Some(migration) = topology.migrations.values().next() {
            let number = migration.target.and_then(|id| topology.shards.get(&id)).map_or(0, |row| row.number);
            return Step::Await(format!("keys are being copied to shard {number}: see `capstan migrations`"));
        }
        let shard =
            |part: &PlannedShard| topology.shards.get(&topology.nodes.get(part.nodes.first()?)?.shard?);
        let migration = |part: &PlannedShard| {
            let (source, target) = (shard(self.parts.first()?)?.id, shard(part)?);
            let share = SlotRange { first: part.slots.first, last: part.slots.last };
            let slots =
                SlotRange::of(&share.slots().filter(|it| topology.owner(*it) == Some(source)).collect());
            let runs = slots.iter().map(|run| SlotRun { first: run.first, last: run.last, owner: None });
            let said = format!("slots {} move to shard {}", view::runs(&Vec::from_iter(runs)), target.number);
            let id = MigrationId { source, attempt: AttemptId(0) };
            let wanted = Migration {
                id,
                target: Some(target.id),
                slots,
                way: MigrationKind::Copied,
                forbids_eviction: true,
            };
            (!wanted.slots.is_empty())
                .then(|| Step::Propose { verb: Verb::BeginMigration((&wanted).into()), summary: said })
        };
        let next = self.parts.iter().skip(1).find_map(migration);
        next.unwrap_or_else(|| mark("no", "every shard has its slots and their keys"))
    }
}

fn mark(value: &str, said: &str) -> Step {
    let setting = v1::Setting { name: UNFINISHED_CREATE.to_owned(), value: value.to_owned() };
    Step::Propose { verb: Verb::SetSetting(setting), summary: said.to_owned() }
}

/// Returns `rows` with the node `first` moved to the front, which makes it the primary of the plan's first
/// shard.
fn with_first<'v>(rows: &[&'v NodeRow], first: Option<NodeId>) -> Vec<&'v NodeRow> {
    let mut rows = rows.to_vec();
    rows.sort_by_key(|row| Some(row.id) != first);
    rows
}

/// Returns a copy of `parts` in which the first shard has all slots.
fn widened(parts: &[PlannedShard]) -> Vec<PlannedShard> {
    let mut parts = parts.to_vec();
    if let (Some(first), Some(all)) = (parts.first_mut(), equal_share(0, 1)) {
        first.slots = all;
    }
    parts
}

/// Returns the plan that matches the shards that an earlier `create` has made, or else the plan for `rows` in
/// the order given. The earlier `create` may have moved a node with keys to the front of `rows`, so each
/// member of the first shard is also tried there.
fn resumed_plan(
    view: &View,
    rows: &[&NodeRow],
    replicas: usize,
    spreads: bool,
) -> Result<Vec<PlannedShard>, String> {
    let as_named = plan::plan(rows, replicas)?;
    let first_shard = view.shards().into_iter().take(1);
    let members = first_shard.flat_map(|shard| [&shard.primary].into_iter().chain(&shard.replicas));
    let mut plans: Vec<Vec<PlannedShard>> =
        members.filter_map(|node| plan::plan(&with_first(rows, Some(*node)), replicas).ok()).collect();
    plans.insert(if spreads { plans.len() } else { 0 }, as_named.clone());
    let fits = |parts: &Vec<PlannedShard>| {
        plan::is_compatible(&if spreads { widened(parts) } else { parts.clone() }, view)
    };
    Ok(plans.into_iter().find(fits).unwrap_or(as_named))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::admission::tests::loaded;
    use crate::admin::plan::tests::{apply_request, registered};
    use capstan_proto::ids::ShardEpoch;
    use capstan_proto::level::Level;
    use capstan_proto::topology::Row;

    fn started(keys: &[u64]) -> (View, Vec<NodeId>) {
        let (mut view, ids) = registered(&["a", "a", "b", "b", "c", "c"][..keys.len()]);
        view.topology.level = Level::SIXTH;
        view.reports.extend(ids.iter().copied().zip(keys.iter().copied().map(loaded)));
        (view, ids)
    }

    fn formation(view: &View, ids: &[NodeId], with_keys: bool) -> Result<Formation, Refusal> {
        let rows = Vec::from_iter(ids.iter().map(|id| &view.topology.nodes[id]));
        Formation::of(view, &rows, 1, WithKeys { with_keys })
    }

    /// Applies `verb` to `view` at once, as the meta group and the nodes would.
    fn carry_out(view: &mut View, verb: Verb) {
        match verb {
            Verb::SetSetting(v1::Setting { name, value }) => view.topology.set(Row::Setting { name, value }),
            Verb::BeginMigration(wanted) => {
                let Migration { slots, target: owner, .. } = wanted.try_into().expect("a migration");
                for SlotRange { first, last } in slots {
                    view.topology.set(Row::Slots(SlotRun { first, last, owner }));
                }
            }
            other => apply_request(view, &other),
        }
        for (id, report) in &mut view.reports {
            report.synced_with = view.topology.nodes[id].shard.map(|shard| (shard, ShardEpoch(1)));
            report.lease_left_ms = 1;
        }
    }

    #[test]
    fn node_with_keys_gets_all_slots_first_despite_order_or_interruption() {
        for place in 0..6 {
            let (mut view, ids) = started(&std::array::from_fn::<_, 6, _>(|at| u64::from(at == place) * 9));
            let first = formation(&view, &ids, false).expect("one node may have keys");
            assert!(first.parts[0].nodes[0] == ids[place] && first.notes[0].1.contains("has 9 keys"));
            let mut sent = 0;
            // Plan again before every step, as a new process would.
            loop {
                let again = formation(&view, &ids, false).expect("the same nodes");
                assert_eq!(again.parts, first.parts, "after {sent} steps");
                match again.next(&view, || ShardId([100 + sent; 20])) {
                    Ok(Step::Propose { verb, .. }) => {
                        let gives_slots = matches!(verb, Verb::AddSlots(_));
                        carry_out(&mut view, verb);
                        let source = view.topology.led_by(ids[place]).map(|it| view.topology.runs_of(it.id));
                        assert!(!gives_slots || source.is_some_and(|runs| view::count(&runs) == 16384));
                    }
                    other => break assert_eq!(other, Ok(Step::Formed)),
                }
                sent += 1;
            }
            assert_eq!(sent, 11, "two marks, six joins, all slots, two migrations");
            assert_eq!(plan::next(&first.parts, &view, || ShardId([9; 20])), Ok(Step::Formed));
        }
    }

    #[test]
    fn slots_that_an_operator_has_moved_since_are_not_moved_back() {
        let (mut view, ids) = started(&[0, 9, 0, 0]);
        let (first, mut sent) = (formation(&view, &ids, false).expect("possible"), 0);
        while let Ok(Step::Propose { verb, .. }) = first.next(&view, || ShardId([100 + sent; 20])) {
            carry_out(&mut view, verb);
            sent += 1;
        }
        let owner = view.topology.nodes[&ids[1]].shard;
        view.topology.set(Row::Slots(SlotRun { owner, ..first.parts[1].slots }));
        let again = formation(&view, &ids, false).expect("no node has keys of its own");
        assert!(again.next(&view, || ShardId([9; 20])).is_err());
    }

    #[test]
    fn several_nodes_with_keys_need_the_flag_and_each_gets_a_note() {
        let (mut view, ids) = started(&[5, 7]);
        assert!(
            matches!(formation(&view, &ids, false), Err(Refusal::Keys(why)) if why.contains("--with-keys"))
        );
        let notes = formation(&view, &ids, true).expect("allowed").notes;
        assert!(notes[0].1.contains("capstan repair") && notes[1].1.contains("capstan aside"), "{notes:?}");
        view.topology.level = Level::FIFTH;
        assert!(matches!(formation(&view, &ids, true), Err(Refusal::Keys(why)) if why.contains("level 6")));
    }

    #[test]
    fn a_node_that_gets_keys_after_the_plan_was_shown_does_not_join() {
        let (mut view, ids) = started(&[0, 0]);
        let shown = formation(&view, &ids, false).expect("both are empty");
        view.reports.insert(ids[0], loaded(3));
        assert!(shown.next(&view, || ShardId([9; 20])).is_err_and(|why| why.contains("it has 3 keys")));
    }
}
