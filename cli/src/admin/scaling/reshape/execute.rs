//! Shows a plan, asks for confirmation and executes it. Steps run in order, except that slot moves between
//! different shards run concurrently.
//!
//! A step that is refused or rolled back has changed nothing, and is retried with backoff. A failover or an
//! election during a plan therefore only delays it.

use super::keys::{Primaries, Trouble};
use super::plan::Plan;
use super::show::PlanReport;
use super::step::{Next, Step, has_stayed};
use crate::admin::change::{self, author, request_id};
use crate::admin::client::Client;
use crate::admin::view::View;
use crate::admin::{migration, prompt};
use crate::args::scaling::Reshape;
use crate::output::{self, Code, Ended, counted};
use crate::progress::StatusLines;
use capstan_proto::env::{Boot, Env};
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::v1::verb::Verb;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(100);
const SAY_EVERY: Duration = Duration::from_secs(1);
/// The delay before the first retry. It doubles with each retry.
const PAUSE_FIRST: Duration = Duration::from_millis(250);
/// Maximum tries of one action. Their delays add up to 32 s, enough for several leases and elections.
const TRIES_MAX: u32 = 8;

/// A step that is not done yet.
struct Pending<'c> {
    step: &'c Step,
    /// The step's number and description.
    said: String,
    /// The last action tried for this step. `tries` counts its consecutive attempts.
    tried: Option<Next>,
    tries: u32,
    /// Why the last attempt failed, if it turns out to need a retry.
    vain: String,
    not_before: Boot,
    /// The migration last seen moving this step's slots, and the cluster state index at that time.
    under_way: Option<(MigrationId, u64)>,
}

/// The result of polling a step.
enum Look {
    Done,
    /// An action was attempted, so the view of the cluster is stale.
    Asked,
    /// The step is waiting for the given reason, or with `None` for another migration to finish.
    Waits(Option<String>),
}

/// Shows `plan`, asks for confirmation and executes it. `idle` explains to the operator what an empty plan
/// means.
pub(super) async fn run(
    (client, primaries): (&mut Client, &Primaries),
    plan: &Plan<'_>,
    args: &Reshape,
    idle: &str,
) -> Result<Ended, Ended> {
    let (mut shown, clock) = (PlanReport::of(plan), Env::real().clock);
    let all = counted(plan.steps.len() as u64, "step");
    if !args.ask.json {
        shown.print();
    }
    let end = if plan.steps.is_empty() {
        format!("nothing to do: {idle}")
    } else if args.steps.dry_run {
        "nothing was done".to_owned()
    } else {
        prompt::confirm_on(client, plan.view, args.steps, &format!("Run {all}?")).await?;
        let began = clock.boot();
        let mut pending = Pending::all(plan, &shown).peekable();
        let moves = |it: &Pending<'_>| matches!(it.step, Step::Move { .. });
        while let Some(first) = pending.next() {
            let mut together = vec![first];
            while let Some(next) = pending.next_if(|next| moves(&together[0]) && moves(next)) {
                together.push(next);
            }
            side_by_side(client, primaries, together, args).await.map_err(half_way)?;
        }
        format!("done: {all} in {}", output::duration(clock.boot().since(began).as_millis() as u64))
    };
    shown.done = !args.steps.dry_run;
    match args.ask.json {
        true => output::json(&shown),
        false => output::line(end),
    }
    Ok(Ended::Well)
}

fn half_way(mut ended: Ended) -> Ended {
    if let Ended::Badly { message, .. } = &mut ended {
        message.push_str(". Completed steps are kept; run the same command again to resume");
    }
    ended
}

async fn side_by_side(
    client: &mut Client,
    primaries: &Primaries,
    mut pending: Vec<Pending<'_>>,
    args: &Reshape,
) -> Result<(), Ended> {
    let (clock, mut progress) = (Env::real().clock, StatusLines::new(args.ask.json));
    let (mut last, mut changed, mut said) = (Vec::new(), clock.boot(), clock.boot());
    'looks: while !pending.is_empty() {
        let (view, mut awaited) = (View::now(client).await?, Vec::new());
        for at in 0..pending.len() {
            match pending[at].look(client, primaries, &view).await? {
                Look::Done => progress.say(&pending.remove(at).said),
                Look::Asked => {}
                Look::Waits(what) => {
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
            return Err(Ended::Badly { code: Code::Unknown, message });
        }
        if now.since(said) >= SAY_EVERY {
            progress.say(&format!("... {}", last.join("\n  ... ")));
            said = now;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}

impl<'c> Pending<'c> {
    fn all(plan: &'c Plan<'_>, shown: &'c PlanReport) -> impl Iterator<Item = Self> {
        plan.steps.iter().zip(&shown.steps).enumerate().map(|(at, (step, entry))| {
            let said = format!("{}/{} {}", at + 1, shown.steps.len(), entry.said);
            Self {
                step,
                said,
                tried: None,
                tries: 0,
                vain: String::new(),
                not_before: Boot::default(),
                under_way: None,
            }
        })
    }

    async fn look(&mut self, client: &mut Client, primaries: &Primaries, view: &View) -> Result<Look, Ended> {
        let stopped = |why: &str| Ended::refused(format!("stopped at step {}: {why}", self.said));
        let (next, clock) = (self.step.next(view).map_err(|why| stopped(&why))?, Env::real().clock);
        // Do not restart a migration that an operator has cancelled.
        if let Some((id, seen)) = self.under_way.take_if(|(id, _)| !view.topology.migrations.contains_key(id))
            && next != Next::Done
        {
            self.vain =
                migration::why_undone(client, id, seen).await.map_err(|ended| stopped(ended.why()))?;
        }
        if let Step::Move { slots, .. } = self.step
            && let Some(migration) = slots.first().and_then(|slot| view.topology.migration_of(*slot))
        {
            self.under_way = Some((migration.id, view.topology.version.index));
        }
        let tries = if self.tried.as_ref() == Some(&next) { self.tries } else { 0 };
        if tries >= TRIES_MAX {
            return Err(stopped(&self.vain));
        }
        if tries > 0 && clock.boot() < self.not_before {
            return Ok(Look::Waits(Some(format!("waiting to retry: {}", self.vain))));
        }
        self.vain = match &next {
            Next::Done => return Ok(Look::Done),
            Next::Turn => return Ok(Look::Waits(None)),
            Next::Await(what) => return Ok(Look::Waits(Some(what.clone()))),
            Next::Ask(verb) => ask(client, verb).await?,
            Next::Close { slot, empty, verb } => match primaries.count(view, *empty, &[*slot]).await {
                Ok(keys) if keys != [0] => {
                    let at = view.address(*empty);
                    return Err(stopped(&format!(
                        "{at} now has keys in that slot, which clients would not find"
                    )));
                }
                Ok(_) if has_stayed(view, &View::now(client).await?, *empty) => ask(client, verb).await?,
                Ok(_) => "the node that counted the keys has exited or was replaced".to_owned(),
                Err(trouble) => trouble.to_string(),
            },
            Next::Send { slot, from, to, duplicates } => {
                match primaries.send(view, *slot, [*from, *to], *duplicates).await {
                    Ok(()) => {
                        if has_stayed(view, &View::now(client).await?, *from) {
                            return Ok(Look::Done);
                        }
                        "the node that sent the keys has exited or was replaced, and some may be left"
                            .to_owned()
                    }
                    Err(trouble @ (Trouble::Duplicates { .. } | Trouble::Password { .. })) => {
                        return Err(stopped(&trouble.to_string()));
                    }
                    Err(trouble @ Trouble::Failed { .. }) => trouble.to_string(),
                }
            }
        };
        (self.tried, self.tries) = (Some(next), tries + 1);
        self.not_before = clock.boot().after(PAUSE_FIRST * 2u32.pow(tries));
        Ok(Look::Asked)
    }
}

/// Proposes `verb`, and returns the failure reason to show if the step turns out to need a retry.
async fn ask(client: &mut Client, verb: &Verb) -> Result<String, Ended> {
    let reply = client.propose(request_id(None), &author(), verb.clone()).await?;
    Ok(match reply.done {
        true => "it was rolled back: see `capstan history`".to_owned(),
        false => change::in_words(client, reply).await.rejected_why,
    })
}
