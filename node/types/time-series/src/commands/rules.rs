//! TS.CREATERULE and TS.DELETERULE, and the writes that rules make.

use crate::aggregate::Grid;
use crate::change::Change;
use crate::compaction::{ClosedBuckets, Compactor, Derived, Plan, Planner, Written, remember_dropped};
use crate::errors::{tsdb, wrong_arity};
use crate::follower::FollowerPut;
use crate::linked::{self, Live};
use crate::range::{parse_aggregation, parse_time};
use crate::rule::{Links, Rule};
use crate::series::Series;
use capstan_node_datatype::command::{Args, Context, Data, Node, Outcome};
use capstan_node_datatype::resp::Error;
use capstan_node_datatype::resp::key::Key;

/// The maximum number of rules that commands may give one source.
pub(crate) const RULES_MAX: usize = 256;

pub(super) fn create(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if args.len() > 7 || !args.is(3, "AGGREGATION") {
        return Err(wrong_arity(args));
    }
    let aggregation = parse_aggregation(args, 4)?;
    let [aggregator] = aggregation.aggregators[..] else { return Err(tsdb("Unknown aggregation type")) };
    let grid =
        args.get(6).map_or(Some(0), parse_time).and_then(|at| Grid::new(aggregation.grid.duration_ms(), at));
    let grid = grid.ok_or_else(|| tsdb("Couldn't parse alignTimestamp"))?;
    let (source, destination) = (args.key(0), args.key(1));
    if source.bytes == destination.bytes {
        return Err(tsdb("the source key and destination key should be different"));
    }
    let mut links = Live::of(&mut ctx.data, source)?.links;
    if links.source.is_some() {
        return Err(tsdb("the source key already has a source rule"));
    }
    let other = Live::of(&mut ctx.data, destination)?.links;
    if !other.rules.is_empty() {
        return Err(tsdb("the destination key already has a dst rule"));
    }
    if other.source.is_some() {
        return Err(tsdb("the destination key already has a src rule"));
    }
    if links.rules.len() >= RULES_MAX {
        return Err(tsdb(format_args!("a series can have at most {RULES_MAX} rules")));
    }
    links.rules.push(Rule::new(destination.bytes.into(), aggregator, grid));
    linked::store(&mut ctx.data, source, &links)?;
    linked::store(
        &mut ctx.data,
        destination,
        &Links { source: Some(source.bytes.into()), rules: Vec::new() },
    )?;
    ctx.data.notify("ts.createrule:src", source);
    ctx.data.notify("ts.createrule:dest", destination);
    ctx.out.ok();
    Ok(())
}

pub(super) fn delete(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (source, destination) = (args.key(0), args.key(1));
    let mut links = Live::of(&mut ctx.data, source)?.links;
    if links.rules.extract_if(.., |rule| *rule.destination == *destination.bytes).count() == 0 {
        return Err(tsdb("compaction rule does not exist"));
    }
    linked::edit_other_end(&mut ctx.data, source, destination.bytes, |links| links.source = None)?;
    linked::store(&mut ctx.data, source, &links)?;
    ctx.data.notify("ts.deleterule:src", source);
    ctx.data.notify("ts.deleterule:dest", destination);
    ctx.out.ok();
    Ok(())
}

/// Prepares `rules` for `written`, before that is stored in the series at `key`, and returns their plans. Fails if a rule
/// cannot count the sample. The caller must store their states.
pub(super) fn prepare(
    data: &mut Data<'_>,
    node: &dyn Node,
    key: Key<'_>,
    rules: &mut [Rule],
    written: Written,
) -> Result<Vec<Plan>, Error> {
    let mut plans = Vec::with_capacity(rules.len());
    for rule in rules {
        if Planner::new(linked::peek(data, key)?, rule, written).is_ordinary() {
            plans.push(Plan::Ordinary);
            continue;
        }
        let destination = linked::other_end(data, key, &rule.destination)?;
        let closed = destination.map(|(_, series)| ClosedBuckets::of(&series.samples, rule, written));
        let planner = Planner::new(linked::peek(data, key)?, rule, written);
        let plan = match planner.plan(closed.unwrap_or_default()) {
            Err(_) if node.is_replaying() => planner.plan_replayed(),
            plan => plan?,
        };
        plan.prepare(rule, written.sample.time);
        plans.push(plan);
    }
    Ok(plans)
}

/// Applies `change` to the series at `key`, after `rules` have taken note of the samples that it drops. The caller
/// must store their states.
pub(super) fn apply_to_source(
    data: &mut Data<'_>,
    key: Key<'_>,
    rules: &mut [Rule],
    change: Change<'_>,
) -> Outcome {
    let source = linked::peek(data, key)?;
    rules.iter_mut().for_each(|rule| remember_dropped(source, rule, change.trim_before()));
    linked::apply(data, key, change)
}

/// Stores the states of `rules`, which are all those of the series at `key`.
pub(super) fn store_states(data: &mut Data<'_>, key: Key<'_>, rules: &[Rule]) -> Outcome {
    let mut states = Vec::new();
    rules.iter().for_each(|rule| rule.encode_state(&mut states));
    if states.is_empty() { Ok(()) } else { linked::apply(data, key, Change::RuleStates(&states)) }
}

/// Updates the destinations and the rules' states after a change of the source at `key`, whose links are all live.
/// `decide` also gets the index of the rule.
pub(super) fn compact(
    data: &mut Data<'_>,
    key: Key<'_>,
    mut rules: Vec<Rule>,
    decide: impl Fn(Compactor<'_>, usize) -> Vec<Derived>,
) -> Outcome {
    for (index, rule) in rules.iter_mut().enumerate() {
        let Some((destination, _)) = linked::other_end(data, key, &rule.destination)? else { continue };
        linked::apply(data, destination, Change::Touch { is_in_other_slot: destination.slot != key.slot })?;
        let source = linked::peek(data, key)?;
        for derived in decide(Compactor::new(source, rule), index) {
            let Some((destination, series)) = linked::other_end(data, key, &rule.destination)? else { break };
            let Some(change) = change_for(series, derived) else { continue };
            linked::apply(data, destination, change)?;
            if matches!(change, Change::Put { .. }) {
                data.notify("ts.add:dest", destination);
            }
        }
    }
    store_states(data, key, &rules)
}

fn change_for(destination: &Series, derived: Derived) -> Option<Change<'static>> {
    let is_recomputed = !matches!(derived, Derived::Close(_));
    let sample = match derived {
        Derived::Remove(times) => return Some(Change::Remove { from: *times.start(), to: *times.end() }),
        Derived::Close(sample) | Derived::Put(sample) => sample,
        Derived::PutIfPresent(sample) => destination.samples.get(sample.time).map(|_| sample)?,
    };
    let last = destination.samples.last();
    if sample.time < last.map_or(0, |last| destination.settings.oldest_kept(last.time)) {
        return None;
    }
    let mut change = Change::put(destination, sample);
    // When Redis fills in a bucket after the newest one, it does not update the destination's last timestamp. TS.ADD
    // would then store a second sample with the same timestamp.
    if let Change::Put { on_follower, .. } = &mut change
        && is_recomputed
        && last.is_none_or(|last| last.time < sample.time)
    {
        *on_follower = FollowerPut::DeleteFirst;
    }
    Some(change)
}
