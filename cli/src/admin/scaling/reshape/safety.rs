//! The effect of a plan on strict shards: which of them refuse writes afterwards, and which slots leave
//! strict mode. Also what the plan means for a standby. This module does no I/O.

use super::plan::Plan;
use super::step::{Step, is_running};
use crate::admin::in_sync;
use crate::admin::standby::side;
use crate::output::counted;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::in_sync::WriteSafety;
use capstan_proto::slot::Slot;
use capstan_proto::topology::Row;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the notes to print below the plan. `name` returns a shard's display name.
pub(super) fn notes(plan: &Plan<'_>, name: impl Fn(&ShardId) -> String) -> Vec<String> {
    let (view, before) = (plan.view, &plan.view.topology);
    let living = before.nodes.values().filter(|row| is_running(view, row.id));
    let mut places: BTreeMap<NodeId, ShardId> = living.filter_map(|row| Some((row.id, row.shard?))).collect();
    let mut overrides: BTreeMap<ShardId, Option<WriteSafety>> =
        before.shards.values().map(|row| (row.id, row.safety.own)).collect();
    let mut settings = before.clone();
    for step in &plan.steps {
        if let Step::Set { name, value } = step {
            settings.set(Row::Setting { name: (*name).to_owned(), value: value.clone() });
        } else if let Step::Safety { shard, own } = step {
            overrides.insert(*shard, *own);
        } else if let Step::CreateShard { node, shard }
        | Step::Replicate { node, shard }
        | Step::PromoteEmpty { node, shard } = step
        {
            places.insert(*node, *shard);
        } else if let Step::Leave { node } = step {
            places.remove(node);
        }
    }
    let own = |shard: &ShardId| overrides.get(shard).copied().flatten();
    let owners: BTreeSet<ShardId> = Slot::all().filter_map(|slot| plan.owner(slot)).collect();
    let refusing = owners.iter().filter(|_| !plan.steps.is_empty()).filter_map(|shard| {
        let replicas = places.values().filter(|place| *place == shard).count().saturating_sub(1);
        let why = in_sync::refusal(&settings, own(shard), replicas)?;
        Some(format!("{} refuses writes and new slots until it gets another replica: {why}", name(shard)))
    });
    let is_strict = |shard: &ShardId| in_sync::is_strict(&settings, own(shard));
    let weakened = plan.steps.iter().filter_map(|step| {
        let Step::Move { from: Some(from), to, slots } = step else { return None };
        (is_strict(from) && !is_strict(to)).then(|| {
            let slots = counted(slots.len() as u64, "slot");
            format!("strict mode ends for {slots} of {}: {} is asynchronous", name(from), name(to))
        })
    });
    refusing.chain(weakened).chain(stopped_standby(plan)).collect()
}

/// Returns a note if a step counts as a loss of a source's data.
fn stopped_standby(plan: &Plan<'_>) -> Option<String> {
    let is_loss = |step: &Step| matches!(step, Step::PromoteEmpty { .. } | Step::Move { from: None, .. });
    let consequence = side::consequence_of_loss(plan.view).filter(|_| plan.steps.iter().any(is_loss))?;
    Some(format!("some slots may be served without their data, so {consequence}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{REPLICA, SHARD};
    use crate::admin::standby::fixtures::paired;
    use capstan_proto::pairing::PairRole;

    #[test]
    fn plan_says_that_an_empty_primary_stops_the_standby() {
        let warns = |role, step| {
            let view = paired(role);
            let mut plan = Plan::new(&view);
            plan.steps.push(step);
            notes(&plan, |_| String::new()).iter().any(|note| note.contains("standby stops following"))
        };
        let empty = Step::PromoteEmpty { node: REPLICA, shard: SHARD };
        assert!(warns(PairRole::Active, empty.clone()) && !warns(PairRole::Standby, empty));
        assert!(!warns(PairRole::Active, Step::Promote { node: REPLICA, shard: SHARD }));
    }
}
