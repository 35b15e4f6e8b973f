//! Shows a plan, asks for confirmation and executes it. Steps run in order, except that slot moves between
//! different shards run concurrently.
//!
//! A step that is refused or rolled back has changed nothing, and is retried with backoff. A failover or an
//! election during a plan therefore only delays it.

use super::keys::Eviction;
use super::plan::Plan;
use super::show::PlanReport;
use super::step::{Next, Step, is_same_primary};
use crate::admin::change::{self, author, request_id};
use crate::admin::client::Client;
use crate::admin::client_port::{NodeCredentials, NodeError};
use crate::admin::scaling::evictions::EvictionCount;
use crate::admin::view::View;
use crate::admin::{migration, prompt};
use crate::args::scaling::ReshapeOptions;
use crate::output::{self, Code, Ended, counted};
use crate::progress::StatusLines;
use capstan_proto::env::{BootInstant, Env};
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::v1::{self, verb::Verb};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before the first retry. It doubles with each retry.
const BACKOFF_INITIAL: Duration = Duration::from_millis(250);
/// Maximum tries of one action of a step. The delays between them add up to 32 s, enough for several leases
/// and elections.
const TRIES_MAX: u32 = 8;

/// A step that is not done yet.
struct Pending<'c> {
    step: &'c Step,
    /// The step's number and description.
    label: String,
    /// The last action tried for this step. `tries` counts how often in a row it was tried.
    tried: Option<Next>,
    tries: u32,
    /// The reason to show if the last action turns out to have failed.
    failure: String,
    not_before: BootInstant,
    /// The migration last seen moving this step's slots, and the cluster state index at that time.
    in_progress: Option<(MigrationId, u64)>,
}

/// The result of polling a step.
enum StepPoll {
    Done,
    /// An action was attempted, so the view of the cluster is stale.
    Acted,
    /// The step is waiting for the given reason, or with `None` for another migration to finish.
    Waiting(Option<String>),
}

/// Shows `plan`, asks for confirmation and executes it. `idle` explains to the operator what an empty plan
/// means.
pub(super) async fn run(
    client: &mut Client,
    primaries: &NodeCredentials,
    plan: &Plan<'_>,
    args: &ReshapeOptions,
    idle: &str,
) -> Result<Ended, Ended> {
    let (mut shown, clock) = (PlanReport::of(plan), Env::real().clock);
    let all = counted(plan.steps.len() as u64, "step");
    if !args.options.json {
        shown.print();
    }
    if !args.allow_eviction {
        super::room::require(client, plan).await?;
    }
    let end = if plan.steps.is_empty() {
        end_without_steps(plan, args.steps.dry_run, idle)
    } else if args.steps.dry_run {
        prompt::DRY_RUN_END.to_owned()
    } else {
        prompt::confirm_on(client, plan.view, args.steps, &format!("Run {all}?")).await?;
        if let Some(verb) = &plan.request_before {
            change::ask(client, None, verb.clone()).await?;
        }
        let shards = plan.view.topology.shards.values().map(|row| row.id).filter(|_| args.allow_eviction);
        let (evictions, began) = (EvictionCount::begin(client, plan.view, shards).await, clock.boot());
        let outcome = run_steps(client, primaries, Pending::all(plan, &shown), args).await;
        shown.evicted_keys = evictions.report(args.options.json).await;
        outcome.map_err(with_resume_hint)?;
        format!("done: {all} in {}", output::duration(clock.boot().since(began).as_millis() as u64))
    };
    for verb in plan.request_after.iter().chain(&plan.rechecks).filter(|_| !args.steps.dry_run) {
        change::ask(client, None, verb.clone()).await?;
    }
    if !args.steps.dry_run {
        super::node_settings::await_wals(client, plan, StatusLines::new(args.options.json)).await?;
    }
    shown.done = !args.steps.dry_run;
    match args.options.json {
        true => output::json(&shown),
        false => output::line(end),
    }
    Ok(Ended::Success)
}

async fn run_steps(
    client: &mut Client,
    primaries: &NodeCredentials,
    steps: impl Iterator<Item = Pending<'_>>,
    args: &ReshapeOptions,
) -> Result<(), Ended> {
    let (mut steps, moves) = (steps.peekable(), |it: &Pending<'_>| matches!(it.step, Step::Move { .. }));
    while let Some(first) = steps.next() {
        let mut together = vec![first];
        while let Some(next) = steps.next_if(|next| moves(&together[0]) && moves(next)) {
            together.push(next);
        }
        run_concurrently(client, primaries, together, args).await?;
    }
    Ok(())
}

/// Returns the last line for a plan that has no steps, but may still change the balance.
pub(super) fn end_without_steps(plan: &Plan<'_>, is_dry_run: bool, idle: &str) -> String {
    match &plan.new_balance {
        None => format!("{}: {idle}", prompt::NOTHING_TO_DO),
        Some(_) if is_dry_run => prompt::DRY_RUN_END.to_owned(),
        Some(new) => format!("done: no slot was moved, but the balance was changed to {new}"),
    }
}

fn with_resume_hint(mut ended: Ended) -> Ended {
    if let Ended::Failure { message, .. } = &mut ended {
        message.push_str(". Completed steps are kept; run the same command again to resume");
    }
    ended
}

async fn run_concurrently(
    client: &mut Client,
    primaries: &NodeCredentials,
    mut pending: Vec<Pending<'_>>,
    args: &ReshapeOptions,
) -> Result<(), Ended> {
    let (clock, mut progress) = (Env::real().clock, StatusLines::new(args.options.json));
    let (mut last, mut changed, mut last_printed) = (Vec::new(), clock.boot(), clock.boot());
    'looks: while !pending.is_empty() {
        let (view, mut awaited) = (View::fetch(client).await?, Vec::new());
        for at in 0..pending.len() {
            match pending[at].advance(client, primaries, &view, args).await? {
                StepPoll::Done => progress.print(&pending.remove(at).label),
                StepPoll::Acted => {}
                StepPoll::Waiting(what) => {
                    awaited.extend(what);
                    continue;
                }
            }
            changed = clock.boot();
            continue 'looks;
        }
        if awaited.is_empty() {
            awaited.push("another migration comes first: `capstan migrations` shows it".to_owned());
        }
        let now = clock.boot();
        if awaited != last {
            (last, changed) = (awaited, now);
        } else if now.since(changed) >= Duration::from_secs(args.wait) {
            let message = format!("no progress for {} s: {}", args.wait, last.join("; "));
            return Err(Ended::Failure { code: Code::Unknown, message });
        }
        if now.since(last_printed) >= PROGRESS_INTERVAL {
            progress.print(&format!("... {}", last.join("\n  ... ")));
            last_printed = now;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

impl<'c> Pending<'c> {
    fn all(plan: &'c Plan<'_>, shown: &'c PlanReport) -> impl Iterator<Item = Self> {
        plan.steps.iter().zip(&shown.steps).enumerate().map(|(at, (step, entry))| {
            let said = format!("{}/{} {}", at + 1, shown.steps.len(), entry.said);
            Self {
                step,
                label: said,
                tried: None,
                tries: 0,
                failure: String::new(),
                not_before: BootInstant::default(),
                in_progress: None,
            }
        })
    }

    async fn advance(
        &mut self,
        client: &mut Client,
        primaries: &NodeCredentials,
        view: &View,
        args: &ReshapeOptions,
    ) -> Result<StepPoll, Ended> {
        let stopped = |why: &str| Ended::refused(format!("stopped at step {}: {why}", self.label));
        let (next, clock) = (self.step.next(view).map_err(|why| stopped(&why))?, Env::real().clock);
        // Do not restart a migration that an operator has cancelled.
        if let Some((id, seen)) =
            self.in_progress.take_if(|(id, _)| !view.topology.migrations.contains_key(id))
            && next != Next::Done
        {
            self.failure =
                migration::why_undone(client, id, seen).await.map_err(|ended| stopped(ended.why()))?;
        }
        if let Step::Move { slots, .. } = self.step
            && let Some(migration) = slots.first().and_then(|slot| view.topology.migration_of(*slot))
        {
            if args.allow_eviction && migration.forbids_eviction {
                let name = migration::name(view, migration.id);
                return Err(stopped(&format!(
                    "migration {name} may not evict: first run `capstan migrations --cancel {name}`"
                )));
            }
            self.in_progress = Some((migration.id, view.topology.version.index));
        }
        let tries = if self.tried.as_ref() == Some(&next) { self.tries } else { 0 };
        if tries >= TRIES_MAX {
            return Err(stopped(&self.failure));
        }
        if tries > 0 && clock.boot() < self.not_before {
            return Ok(StepPoll::Waiting(Some(format!("waiting to retry: {}", self.failure))));
        }
        self.failure = match &next {
            Next::Done => return Ok(StepPoll::Done),
            Next::AwaitTurn => return Ok(StepPoll::Waiting(None)),
            Next::Await(what) => return Ok(StepPoll::Waiting(Some(what.clone()))),
            Next::Propose(Verb::BeginMigration(migration)) if args.allow_eviction => {
                let migration = v1::Migration { forbids_eviction: false, ..migration.clone() };
                ask(client, &Verb::BeginMigration(migration)).await?
            }
            Next::Propose(verb) => ask(client, verb).await?,
            Next::Close { slot, empty, verb } => match primaries.count(view, *empty, &[*slot]).await {
                Ok(keys) if keys != [0] => {
                    let at = view.address(*empty);
                    return Err(stopped(&format!(
                        "{at} now has keys in that slot, which clients would not find"
                    )));
                }
                Ok(_) if is_same_primary(view, &View::fetch(client).await?, *empty) => {
                    ask(client, verb).await?
                }
                Ok(_) => "the node that counted the keys has exited or was replaced".to_owned(),
                Err(trouble) => trouble.to_string(),
            },
            Next::Send { slot, from, to, duplicates } => {
                let eviction = if args.allow_eviction { Eviction::Allowed } else { Eviction::Forbidden };
                match primaries.send(view, *slot, [*from, *to], *duplicates, eviction).await {
                    Ok(()) => {
                        if is_same_primary(view, &View::fetch(client).await?, *from) {
                            return Ok(StepPoll::Done);
                        }
                        "the node that sent the keys has exited or was replaced, and some may be left"
                            .to_owned()
                    }
                    Err(
                        trouble @ (NodeError::Duplicates { .. }
                        | NodeError::PinnedKeys { .. }
                        | NodeError::Full { .. }
                        | NodeError::Password { .. }
                        | NodeError::LoginRefused { .. }),
                    ) => {
                        return Err(stopped(&trouble.to_string()));
                    }
                    Err(trouble @ NodeError::Failed { .. }) => trouble.to_string(),
                }
            }
        };
        (self.tried, self.tries) = (Some(next), tries + 1);
        self.not_before = clock.boot().after(BACKOFF_INITIAL * 2u32.pow(tries));
        Ok(StepPoll::Acted)
    }
}

/// Proposes `verb`, and returns the failure reason to show if the step turns out to need a retry.
async fn ask(client: &mut Client, verb: &Verb) -> Result<String, Ended> {
    let reply = client.propose(request_id(None), &author(), verb.clone()).await?;
    if reply.rejected_code == change::NOT_IN_FORCE {
        // The cluster state would show the step as done.
        return Err(change::refused(&reply));
    }
    Ok(match reply.done {
        true => "it was rolled back: see `capstan history`".to_owned(),
        false => change::with_readable_names(client, reply).await.rejected_why,
    })
}
