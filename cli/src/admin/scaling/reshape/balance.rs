//! Adds to a plan the requests that make autopilot keep the plan's balance. It does no I/O.
//!
//! The balance is recorded before the first move, so that autopilot refills no shard even if the subcommand
//! is interrupted. But a shard that an earlier balance has emptied gets its weight back only after the moves.
//! Otherwise autopilot would fill that shard at the same time as the plan does.

use super::plan::Plan;
use crate::args::scaling::Measure;
use capstan_meta::state::AutopilotChange;
use capstan_proto::autopilot::Mode;
use capstan_proto::balance::{Balance, Quantity};
use capstan_proto::ids::ShardId;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::autopilot_change::Switch;
use capstan_proto::rpc::v1::verb::Verb;

/// Records that `plan`, which has all its moves, balances `by` in proportion to `weights`.
pub(super) fn record_balance(plan: &mut Plan<'_>, by: Measure, weights: &[(ShardId, u32)]) {
    let view = plan.view;
    let (topology, recorded) = (&view.topology, &view.topology.autopilot.balance);
    let wanted = Balance::new(quantity(by), weights.iter().copied());
    if !wanted.is_chosen() && !recorded.is_chosen() {
        return;
    }
    if topology.level < Level::AUTOPILOT_BALANCE {
        return explain_older_level(plan, weights);
    }
    let (new, old) = (wanted.describe(topology), recorded.describe(topology));
    if new != old {
        plan.notes.push(match view.has_autopilot() {
            true => format!("autopilot will keep {new}. Until now it has kept {old}"),
            false => format!("the cluster will record {new}, which autopilot keeps if you turn it on"),
        });
        plan.new_balance = Some(new);
    }
    let (counts, mut meanwhile) = (topology.slot_counts(), wanted.clone());
    let emptied =
        recorded.weights.iter().filter(|(shard, weight)| **weight == 0 && !counts.contains_key(*shard));
    meanwhile.weights.extend(emptied.map(|(shard, _)| (*shard, 0)));
    let recording =
        |balance| request(&AutopilotChange { balance: Some(balance), ..AutopilotChange::default() });
    plan.request_before = wanted.is_chosen().then(|| recording(meanwhile));
    plan.request_after = Some(recording(wanted));
}

/// Notes that the cluster cannot record a balance yet, and pauses autopilot if it would undo the plan at
/// once.
fn explain_older_level(plan: &mut Plan<'_>, weights: &[(ShardId, u32)]) {
    let empties = !plan.steps.is_empty() && weights.iter().any(|(shard, _)| plan.slot_count(*shard) == 0);
    let effect = match plan.view.topology.autopilot.mode {
        Mode::Off => return,
        Mode::On if empties => {
            plan.request_before =
                Some(request(&AutopilotChange { switch: Switch::Pause, ..AutopilotChange::default() }));
            "this plan pauses it, because it would refill the empty shard"
        }
        Mode::On | Mode::Paused => {
            "it fills any empty shard, and evens out the slots when the number of shards changes"
        }
    };
    plan.notes.push(format!(
        "below feature level {}, autopilot cannot keep this balance: {effect}. Run this command again after the upgrade",
        Level::AUTOPILOT_BALANCE
    ));
}

fn request(change: &AutopilotChange) -> Verb {
    Verb::Autopilot(change.into())
}

const fn quantity(by: Measure) -> Quantity {
    match by {
        Measure::Slots => Quantity::Slots,
        Measure::Keys => Quantity::Keys,
        Measure::Bytes => Quantity::Bytes,
        Measure::Load => Quantity::Load,
    }
}
