//! `capstan move-slots`: migrates slots between shards while clients use them.
//!
//! A migration is recorded in the cluster state and continues whether or not this subcommand waits. One that
//! is rolled back has changed nothing, and is retried with backoff for as long as the subcommand runs.
//! Stopping the subcommand ends only the retries, while `capstan migrations --cancel` also cancels the
//! migration in progress.

use super::evictions::EvictionCount;
use crate::admin::change::{author, request_id, with_readable_names};
use crate::admin::client::{Client, connect};
use crate::admin::migration::{MigrationProgress, name, why_undone};
use crate::admin::names;
use crate::admin::unexplained::{self, Unexplained};
use crate::admin::view::View;
use crate::args::scaling::MoveSlotsArgs;
use crate::output::{self, Code, Ended};
use crate::progress::Meter;
use capstan_proto::env::{BootInstant, Env};
use capstan_proto::ids::{AttemptId, RequestId, ShardId};
use capstan_proto::migration::{Migration, MigrationId, MigrationKind};
use capstan_proto::rpc::v1::finished_request::Outcome;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{SlotRun, Topology};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The delay before the first retry of a migration that was rolled back. It doubles with each retry.
const BACKOFF_INITIAL: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// How long to wait for the old owner to report the length of its client pause, which it does as soon as the
/// pause ends.
const PAUSE_REPORT_TIMEOUT: Duration = Duration::from_millis(1500);

struct SlotMove {
    from: ShardId,
    to: ShardId,
    slots: Vec<SlotRange>,
}

#[derive(Serialize)]
struct MoveReport {
    migration: String,
    slots: Vec<[u16; 2]>,
    from: String,
    to: String,
    /// How long clients of these slots were paused, or `None` if the old owner did not report that.
    hold_us: Option<u64>,
    took_ms: u64,
    /// The number of attempts.
    tries: u32,
    /// The keys that the target has evicted meanwhile.
    evicted_keys: u64,
}

pub(super) async fn run(args: MoveSlotsArgs) -> Result<Ended, Ended> {
    let mut client = connect(&args.request.options)?;
    let view = View::fetch(&mut client).await?;
    // Wait for fresh counts of unexplained keys: `repair` may have just moved those keys to their owner.
    let has_keys = Unexplained::all(&view).next().is_some();
    let view = if has_keys { unexplained::wait_for_counts(&mut client, view).await? } else { view };
    let plan = plan(&view, &args)?;
    let count = output::counted(plan.slots.iter().map(SlotRange::count).sum::<u32>().into(), "slot");
    let said = format!("{count} from shard {} to shard {}: {}", args.from, args.to, list(&plan.slots));
    let json = args.request.options.json;
    let slots: Vec<_> = plan.slots.iter().map(|range| [range.first.number(), range.last.number()]).collect();
    if args.step.dry_run {
        if plan.from == plan.to {
            return Err(Ended::refused("FROM and TO are the same shard"));
        }
        let is_foreign = |slot: &Slot| view.topology.owner(*slot) != Some(plan.from);
        if let Some(slot) = plan.slots.iter().flat_map(SlotRange::slots).find(is_foreign) {
            let why = format!("shard {} does not own slot {slot}: see `capstan slots`", args.from);
            return Err(Ended::refused(why));
        }
        match json {
            true => output::json(
                &serde_json::json!({ "done": false, "from": args.from, "to": args.to, "slots": slots }),
            ),
            false => output::line(format!("would move {said}")),
        }
        return Ok(Ended::Success);
    }
    let clock = Env::real().clock;
    let (began, mut pause, mut tries) = (clock.boot(), BACKOFF_INITIAL, 0);
    let mut request = request_id(args.request.request_id);
    let has_limit = |node| view.reports.get(node).is_some_and(|report| report.health.has_maxmemory);
    let limited =
        view.topology.shards.get(&plan.to).filter(|shard| has_limit(&shard.primary) && !args.no_wait);
    let evictions = EvictionCount::begin(&mut client, &view, limited.map(|shard| shard.id).into_iter()).await;
    loop {
        tries += 1;
        let id = begin(&mut client, &plan, request).await?;
        let migration_name = name(&view, id);
        if !json {
            output::line(format!("migration {migration_name}: {said}"));
        } else if args.no_wait {
            output::json(&serde_json::json!({ "migration": migration_name }));
        }
        if args.no_wait {
            return Ok(Ended::Success);
        }
        let after = tokio::select! {
            biased;
            () = crate::admin::interrupt::signalled() => return Err(interrupted(&migration_name)),
            after = wait_for_end(&mut client, id, json) => after?,
        };
        if has_moved(&after.topology, &plan) {
            let hold_us =
                pause_duration_us(&mut client, &after, id, clock.boot().after(PAUSE_REPORT_TIMEOUT)).await?;
            let took_ms = clock.boot().since(began).as_millis() as u64;
            let (from, to, evicted_keys) = (args.from, args.to, evictions.report(json).await);
            print_result(
                &MoveReport {
                    migration: migration_name,
                    slots,
                    from,
                    to,
                    hold_us,
                    took_ms,
                    tries,
                    evicted_keys,
                },
                json,
            );
            return Ok(Ended::Success);
        }
        evictions.report(json).await;
        let why = why_undone(&mut client, id, view.topology.version.index).await?;
        if !json {
            let pause = output::duration(pause.as_millis() as u64);
            output::line(format!("the migration was rolled back: {why}; retrying in {pause}"));
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(BACKOFF_MAX);
        request = request_id(None);
    }
}

fn print_result(done: &MoveReport, json: bool) {
    if json {
        return output::json(done);
    }
    output::line(format!("moved in {}{}", output::duration(done.took_ms), output::paused(done.hold_us)));
}

/// Returns the result for Ctrl-C, which stops this subcommand but not the migration.
fn interrupted(called: &str) -> Ended {
    Ended::Failure {
        code: Code::Interrupted,
        message: format!(
            "migration {called} continues: `capstan migrations` shows it, and `capstan migrations --cancel {called}` \
             cancels it"
        ),
    }
}

fn list(slots: &[SlotRange]) -> String {
    slots.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

/// Resolves the source, the target and the slots to move from `args`.
fn plan(view: &View, args: &MoveSlotsArgs) -> Result<SlotMove, Ended> {
    let from = names::shard(view, &args.from).map_err(Ended::refused)?;
    let to = names::shard(view, &args.to).map_err(Ended::refused)?;
    let slots = match args.count {
        Some(count) => last(&view.topology, from, count).map_err(Ended::refused)?,
        None => {
            let runs: Result<Vec<SlotRun>, String> =
                args.slots.iter().map(|text| names::slots(text)).collect();
            let runs = runs.map_err(Ended::usage)?;
            let ranges = runs.iter().map(|run| SlotRange { first: run.first, last: run.last });
            ranges.flat_map(|range| range.slots()).collect()
        }
    };
    // Refuse if the target has unexplained keys in these slots, because the migration would replace them.
    let is_replaced = |keys: &Unexplained<'_>| {
        keys.shard.id == to && keys.within.iter().flat_map(SlotRange::slots).any(|slot| slots.contains(&slot))
    };
    if let Some(keys) = Unexplained::all(view).find(is_replaced) {
        return Err(Ended::refused(format!("{}: run `capstan repair` first", keys.finding().what)));
    }
    Ok(SlotMove { from, to, slots: SlotRange::of(&slots) })
}

/// Returns the `count` highest slots of `shard`.
fn last(topology: &Topology, shard: ShardId, count: u16) -> Result<BTreeSet<Slot>, String> {
    let owned: Vec<Slot> = Slot::all().filter(|slot| topology.owner(*slot) == Some(shard)).collect();
    match owned.len().checked_sub(usize::from(count)) {
        Some(left) => Ok(owned.into_iter().skip(left).collect()),
        None => Err(format!("that shard has only {} slots", owned.len())),
    }
}

async fn begin(client: &mut Client, plan: &SlotMove, request: RequestId) -> Result<MigrationId, Ended> {
    let id = MigrationId { source: plan.from, attempt: AttemptId(0) };
    let wanted = Migration {
        id,
        target: Some(plan.to),
        slots: plan.slots.clone(),
        way: MigrationKind::Copied,
        forbids_eviction: false,
    };
    let reply = client.propose(request, &author(), Verb::BeginMigration((&wanted).into())).await?;
    let reply = with_readable_names(client, reply).await;
    if !reply.done {
        return Err(Ended::refused(format!("refused: {} ({})", reply.rejected_why, reply.rejected_code)));
    }
    let begun = match reply.finished.and_then(|finished| finished.outcome) {
        Some(Outcome::MigrationBegun(id)) => MigrationId::try_from(id).ok(),
        Some(_) | None => None,
    };
    begun.ok_or_else(|| Ended::refused("the meta group did not report which migration it started"))
}

/// Waits for a migration to end while showing its progress. Returns the first view that no longer lists it.
async fn wait_for_end(client: &mut Client, id: MigrationId, json: bool) -> Result<View, Ended> {
    let mut meter = Meter::new("", 100, json);
    loop {
        let view = View::fetch(client).await?;
        let Some(migration) = view.topology.migrations.get(&id) else { return Ok(view) };
        let progress = MigrationProgress::of(&view, migration);
        meter.show(progress.percent, progress.line());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn has_moved(topology: &Topology, plan: &SlotMove) -> bool {
    plan.slots.iter().flat_map(SlotRange::slots).all(|slot| topology.owner(slot) == Some(plan.to))
}

/// Returns how long the old owner paused its clients, or `None` if it has not reported that by `until`.
async fn pause_duration_us(
    client: &mut Client,
    after: &View,
    id: MigrationId,
    until: BootInstant,
) -> Result<Option<u64>, Ended> {
    let Some(source) = after.topology.shards.get(&id.source).map(|shard| shard.primary) else {
        return Ok(None);
    };
    let reported = |view: &View| {
        let held = view.reports.get(&source)?.last_pause.as_ref()?;
        (held.attempt == id.attempt.0 && held.shard == id.source.0[..]).then_some(held.hold_us)
    };
    loop {
        let view = View::fetch(client).await?;
        if let Some(hold) = reported(&view) {
            return Ok(Some(hold));
        }
        if Env::real().clock.boot() >= until {
            return Ok(None);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::topology::Row;

    #[test]
    fn slot_count_selects_the_highest_slots_of_the_shard() {
        let (mut topology, shard) = (Topology::default(), ShardId([1; 20]));
        for (first, end) in [(10, 19), (100, 109)] {
            let slot = |n| Slot::new(n).expect("a slot");
            topology.set(Row::Slots(SlotRun { first: slot(first), last: slot(end), owner: Some(shard) }));
        }
        let slots = last(&topology, shard, 12).map(|slots| list(&SlotRange::of(&slots)));
        assert_eq!(slots, Ok("18-19 100-109".to_owned()));
        assert!(last(&topology, shard, 21).is_err());
    }
}
