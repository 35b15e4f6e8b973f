//! `capstan standby switchover`: checks both clusters, commits the beginning of a switchover, and waits for
//! its outcome. The nodes carry it out, so it does not depend on this process.

mod decide;

use super::{POLL_INTERVAL, UNPAIRED, ask, commit, finish};
use crate::admin::client::{AskError, Client};
use crate::admin::view::View;
use crate::admin::{change, health, history_text, prompt};
use crate::args::standby::StandbyArgs;
use crate::output::{Code, Ended};
use crate::progress::StatusLines;
use capstan_proto::env::Env;
use capstan_proto::event::{Facts, Kind};
use capstan_proto::pairing::{PairGeneration, PairRole, SWITCHOVER_TIMEOUT};
use capstan_proto::rpc::v1::{self, pairing_change::Change, peer_question::Request};
use decide::{Obstacle, Progress};
use std::time::Duration;

/// The delay before the checks are repeated, or the source is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of events in which the reason for an abort is looked for.
const EVENTS_MAX: u32 = 1000;

/// What is left to do.
enum Next {
    /// A switchover may begin from this generation, despite these warnings.
    Begin(PairGeneration, Vec<String>),
    /// A switchover from this generation is under way.
    Await(PairGeneration),
    Nothing,
}

pub(super) async fn run(mut client: Client, args: &StandbyArgs) -> Result<Ended, Ended> {
    let (steps, json) = (args.confirm_options(), args.options.json);
    let timeout = Duration::from_secs(args.options.timeout);
    let (mut view, mut next) = check_with_retries(&mut client, timeout).await?;
    if let Next::Begin(_, warnings) = &next {
        let mut lines = StatusLines::new(json);
        warnings.iter().for_each(|warning| lines.warn(warning));
    }
    if matches!(next, Next::Begin(..)) && !steps.dry_run && !steps.yes {
        prompt::confirm(steps, "Pause the source's writes, and make this cluster the source?").await?;
        (view, next) = check_with_retries(&mut client, timeout).await?;
    }
    let from = match next {
        Next::Nothing => {
            let said = "this cluster is already the source; to switch back, run the command on the standby";
            return finish(&mut client, &view, said, json).await;
        }
        Next::Begin(..) | Next::Await(_) if steps.dry_run => {
            return Ok(change::print_dry_run(
                "this cluster becomes the source, and the source its standby",
                json,
            ));
        }
        Next::Begin(from, _) => {
            commit(&mut client, Some(from), Change::BeginSwitchover(true)).await?;
            from
        }
        Next::Await(from) => {
            StatusLines::new(json).print("a switchover is under way");
            from
        }
    };
    let losses_of = |view: &View| view.topology.pairing.as_ref().map(|own| own.losses);
    let losses_before = losses_of(&view);
    // Either cluster may take its whole timeout to give up.
    let view = await_outcome(&mut client, &view, from, 2 * SWITCHOVER_TIMEOUT + timeout).await?;
    if losses_of(&view) != losses_before {
        let message =
            "this cluster is now the source, but has lost the data of some slots meanwhile (see `capstan \
                       history`). The other cluster still has it: run `capstan standby promote --force` there"
                .to_owned();
        return Err(Ended::Failure { code: Code::Unknown, message });
    }
    let said = "this cluster is now the source, and the other one its standby: send the clients here";
    finish(&mut client, &view, said, json).await
}

/// Repeats the checks for up to `timeout` while their obstacle may pass.
async fn check_with_retries(client: &mut Client, timeout: Duration) -> Result<(View, Next), Ended> {
    let clock = Env::real().clock;
    let deadline = clock.boot().after(timeout);
    loop {
        let view = View::fetch(client).await?;
        match check(client, &view).await? {
            Ok(next) => return Ok((view, next)),
            Err(Obstacle::Passing(_)) if clock.boot() < deadline => tokio::time::sleep(RETRY_INTERVAL).await,
            Err(Obstacle::Passing(why) | Obstacle::Lasting(why)) => {
                return Err(Ended::refused(format!("nothing was changed: {why}")));
            }
        }
    }
}

async fn check(client: &mut Client, view: &View) -> Result<Result<Next, Obstacle>, Ended> {
    let lasting = |why: &str| Ok(Err(Obstacle::Lasting(why.to_owned())));
    let Some(own) = view.topology.pairing.as_deref() else { return lasting(UNPAIRED) };
    match own.role {
        // Only a switchover or a promotion leads to a later generation.
        PairRole::Active if own.generation.number > 1 => return Ok(Ok(Next::Nothing)),
        PairRole::Active | PairRole::Demoting => {
            return lasting("this cluster is the source: run `capstan standby switchover` on the standby");
        }
        PairRole::Fenced => {
            return lasting("this cluster is fenced: first make it a standby with `capstan standby follow`");
        }
        PairRole::Standby if own.switchover.is_some() => return Ok(Ok(Next::Await(own.generation))),
        PairRole::Standby => {}
    }
    let mut group = client.group().await?;
    client.confirm_lag(&mut group).await;
    let inspector = client.inspector_of(&group);
    let source = match ask::call(&inspector, view, "", Some(Request::Check(true))).await? {
        Ok(source) if decide::is_decided(own.generation, &source) => {
            return Ok(Ok(Next::Await(own.generation)));
        }
        Ok(source) => source,
        Err(why) => {
            let why = format!("{why}. If the source is gone, see `capstan standby promote`");
            return Ok(Err(Obstacle::Passing(why)));
        }
    };
    let report = ask::report(&inspector, view).await;
    let checked = decide::check_standby(view, own, &health::assess(view, &group).1)
        .and_then(|()| decide::check_source(view, own, &source))
        .and_then(|()| decide::check_links(&report));
    if let Err(obstacle) = checked {
        return Ok(Err(obstacle));
    }
    let concerns = ask::concerns(&inspector, view).await?;
    Ok(match concerns.refusals.into_iter().next() {
        Some(why) => Err(Obstacle::Passing(why)),
        None => Ok(Next::Begin(own.generation, concerns.warnings)),
    })
}

/// Waits until this cluster is the source, and returns its view then. `before` is a view from before the end of
/// the attempt.
async fn await_outcome(
    client: &mut Client,
    before: &View,
    from: PairGeneration,
    limit: Duration,
) -> Result<View, Ended> {
    let clock = Env::real().clock;
    let deadline = clock.boot().after(limit);
    loop {
        let (doubt, pause) = match View::fetch(client).await {
            Err(error) => (error.to_string(), POLL_INTERVAL),
            Ok(view) if view.topology.group != before.topology.group && view.topology.shards.is_empty() => {
                ("a new meta group has not adopted the nodes yet".to_owned(), RETRY_INTERVAL)
            }
            Ok(view) => match decide::progress(from, view.topology.pairing.as_deref()) {
                Progress::Done => return Ok(view),
                Progress::Running => ("it is still running".to_owned(), view.poll_delay(POLL_INTERVAL)),
                Progress::Overtaken => {
                    return Err(Ended::refused(
                        "the pairing has changed during the switchover: see `capstan standby` and `capstan history`",
                    ));
                }
                Progress::GivenUp => match ask_if_aborted(client, &view, from).await {
                    Ok(()) => {
                        let why = abort_reason(client, before).await.ok().flatten();
                        return Err(Ended::refused(format!(
                            "the switchover was aborted, and the other cluster is still the source: {}",
                            why.as_deref().unwrap_or("see `capstan history` on both clusters")
                        )));
                    }
                    Err(doubt) => (doubt, RETRY_INTERVAL),
                },
            },
        };
        if clock.boot() >= deadline {
            let message = format!(
                "the switchover's outcome is unknown: {doubt}. If the source has committed it, this cluster \
                 becomes the source as soon as it hears that. `capstan standby` shows each cluster's role"
            );
            return Err(Ended::Failure { code: Code::Unknown, message });
        }
        tokio::time::sleep(pause).await;
    }
}

/// Succeeds if the source confirms that it accepts writes again. Otherwise returns why that is in doubt.
async fn ask_if_aborted(client: &mut Client, view: &View, from: PairGeneration) -> Result<(), String> {
    let inspector = client.inspector().await.map_err(|error| error.to_string())?;
    // A summary alone could be from before the attempt. The source commits the abort, unless it has decided.
    let abort = view.topology.pairing.as_ref().map(|own| Request::AbortSwitchover(own.attempt));
    let called = ask::call(&inspector, view, "", abort).await.map_err(|ended| ended.why().to_owned())?;
    let source = called.map_err(|why| format!("this cluster has given it up, and {why}"))?;
    if decide::is_still_source(from, &source) {
        return Ok(());
    }
    Err("the other cluster does not accept writes, and this one has not taken over".to_owned())
}

/// Returns the reason of the newest abort since the view `before`, from the history.
async fn abort_reason(client: &mut Client, before: &View) -> Result<Option<String>, AskError> {
    let after_index = before.topology.version.index;
    let request =
        v1::HistoryRequest { after_index, limit: EVENTS_MAX, linearizable: true, ..Default::default() };
    let events = client.history(request).await?.events;
    let abort = events.iter().rfind(|event| Facts::of(event).kind == Kind::SwitchoverAborted);
    Ok(abort.map(|event| history_text::readable(before, &event.why)))
}
