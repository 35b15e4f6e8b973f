//! Shows a course, asks, and carries it out: one deed after the other, and moves between different shards side by side.
//!
//! What is refused or undone has changed nothing, and is tried again after a pause that grows: a failover or an election in the
//! middle of a course costs time and nothing else.

use super::course::Course;
use super::deed::{Deed, Next, has_stayed};
use super::keys::{Primaries, Trouble};
use super::show::Shown;
use crate::admin::client::Client;
use crate::admin::steps::{self, Progress};
use crate::admin::view::View;
use crate::admin::{author, change, migrations, request_id};
use crate::args::reshape::Reshape;
use crate::output::{self, Code, Ended, counted};
use capstan_proto::env::{Boot, Env};
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::v1::verb::Verb;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(100);
const SAY_EVERY: Duration = Duration::from_secs(1);
/// Between the first try and the second; doubled each time.
const PAUSE_FIRST: Duration = Duration::from_millis(250);
/// Their pauses add up to 32 s: several leases and elections.
const TRIES_MAX: u32 = 8;

/// A deed that is not done yet.
struct Pending<'c> {
    deed: &'c Deed,
    /// With its number.
    said: String,
    /// What was last tried for it, how often, and why that came to nothing.
    tried: Option<Next>,
    tries: u32,
    vain: String,
    not_before: Boot,
    /// The migration that was last seen to work for it, and at which index.
    under_way: Option<(MigrationId, u64)>,
}

/// What came of a look at a deed.
enum Look {
    Done,
    /// Something was asked for: what was seen of the cluster is old.
    Asked,
    Waits(Option<String>),
}

/// All that is left to do for a verb that has its course. `idle` is what it means that there is no deed in it.
pub(super) async fn out(
    (client, primaries): (&mut Client, &Primaries),
    course: &Course<'_>,
    args: &Reshape,
    idle: &str,
) -> Result<Ended, Ended> {
    let (mut shown, clock) = (Shown::of(course), Env::real().clock);
    let all = counted(course.deeds.len() as u64, "step");
    if !args.ask.json {
        shown.print();
    }
    let end = if course.deeds.is_empty() {
        format!("nothing to do: {idle}")
    } else if args.steps.dry_run {
        "nothing was done".to_owned()
    } else {
        steps::confirm_on(client, course.view, args.steps, &format!("Take {all}?")).await?;
        let began = clock.boot();
        let mut pending = Pending::all(course, &shown).peekable();
        let moves = |it: &Pending<'_>| matches!(it.deed, Deed::Move { .. });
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
        message.push_str(". What is done stays done; the same command goes on from there");
    }
    ended
}

async fn side_by_side(
    client: &mut Client,
    primaries: &Primaries,
    mut pending: Vec<Pending<'_>>,
    args: &Reshape,
) -> Result<(), Ended> {
    let (clock, mut progress) = (Env::real().clock, Progress::new(args.ask.json));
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
            let message = format!("nothing has got on for {} s: {}", args.wait, last.join("; "));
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
    fn all(course: &'c Course<'_>, shown: &'c Shown) -> impl Iterator<Item = Self> {
        course.deeds.iter().zip(&shown.steps).enumerate().map(|(at, (deed, step))| {
            let said = format!("{}/{} {}", at + 1, shown.steps.len(), step.said);
            Self {
                deed,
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
        let (next, clock) = (self.deed.next(view).map_err(|why| stopped(&why))?, Env::real().clock);
        // What an operator has cancelled is not begun again.
        if let Some((id, seen)) = self.under_way.take_if(|(id, _)| !view.topology.migrations.contains_key(id))
            && next != Next::Done
        {
            self.vain =
                migrations::why_undone(client, id, seen).await.map_err(|ended| stopped(ended.why()))?;
        }
        if let Deed::Move { slots, .. } = self.deed
            && let Some(migration) = slots.first().and_then(|slot| view.topology.migration_of(*slot))
        {
            self.under_way = Some((migration.id, view.topology.version.index));
        }
        let tries = if self.tried.as_ref() == Some(&next) { self.tries } else { 0 };
        if tries >= TRIES_MAX {
            return Err(stopped(&self.vain));
        }
        if tries > 0 && clock.boot() < self.not_before {
            return Ok(Look::Waits(Some(format!("to be tried again: {}", self.vain))));
        }
        self.vain = match &next {
            Next::Done => return Ok(Look::Done),
            Next::Turn => return Ok(Look::Waits(None)),
            Next::Await(what) => return Ok(Look::Waits(Some(what.clone()))),
            Next::Ask(verb) => ask(client, verb).await?,
            Next::Close { slot, empty, verb } => match primaries.count(view, *empty, &[*slot]).await {
                Ok(keys) if keys != [0] => {
                    let at = view.address(*empty);
                    return Err(stopped(&format!("{at} has keys of it by now, which nobody would find")));
                }
                Ok(_) if has_stayed(view, &View::now(client).await?, *empty) => ask(client, verb).await?,
                Ok(_) => "who counted the keys has ended or was replaced".to_owned(),
                Err(trouble) => trouble.to_string(),
            },
            Next::Send { slot, from, to, twice } => {
                match primaries.send(view, *slot, [*from, *to], *twice).await {
                    Ok(()) => {
                        if has_stayed(view, &View::now(client).await?, *from) {
                            return Ok(Look::Done);
                        }
                        "who sent the keys has ended or was replaced, and some may be left".to_owned()
                    }
                    Err(trouble @ (Trouble::Twice { .. } | Trouble::Password { .. })) => {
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

/// Asks the meta group, and says why that was in vain: nobody reads it unless it has to be asked for again.
async fn ask(client: &mut Client, verb: &Verb) -> Result<String, Ended> {
    let reply = client.propose(request_id(None), &author(), verb.clone()).await?;
    Ok(match reply.done {
        true => "it was undone, and `capstan history` says why".to_owned(),
        false => change::in_words(client, reply).await.rejected_why,
    })
}
