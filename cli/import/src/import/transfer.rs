//! Chooses between replication and SCAN, and drives the import to its end, through the attempts of a cutover.

use super::copier::Copier;
use super::follow::Follower;
use super::link::LinkError;
use super::{Event, Method, Outcome, Shared, Until, unconfirmed, users, watch};
use crate::client::Client;
use crate::{Error, Result, now, resp};
use std::sync::Arc;
use std::time::Duration;

const CUTOVER_ATTEMPTS: usize = 10;
/// How long writers run between two cutover attempts.
const CUTOVER_RETRY: Duration = Duration::from_secs(1);
const SCAN_MISSES: &str = "copying with SCAN and DUMP, in one pass: a key that is written, deleted or moved to another shard \
                           meanwhile may be missed; stop the writers, run the import again, and check with `capstan compare`";
const SENTINEL_WARNING: &str = "warning: Sentinel watches the source. After a cutover it takes the paused primary for dead, and \
                                promotes a replica that accepts writes; unless you have done so, run SENTINEL SET NAME quorum 1000 on every Sentinel";

/// Runs the import as a replica of the source, or with SCAN if the options ask for that or the source forbids
/// replication.
pub(super) async fn run(
    shared: &Arc<Shared>,
    follower: &mut Follower,
    stop: &mut (impl Future<Output = ()> + Unpin),
) -> Result<Outcome> {
    let begin = async {
        follower.copier.upgrade_state().await?;
        let Copier { source, target, .. } = &mut follower.copier;
        unconfirmed::review(shared, target).await?;
        if shared.options.copies_users { users::copy(shared, source, target).await } else { Ok(()) }
    };
    tokio::select! {
        begun = begin => begun?,
        () = &mut *stop => return Ok(Outcome::Interrupted),
    }
    if shared.options.method != Method::Scan && !is_dragonfly(shared, &mut follower.copier.source).await? {
        match replicate(shared, follower, stop).await {
            Ok(Outcome::Interrupted) => return follower.end().await.map(|()| Outcome::Interrupted),
            Ok(outcome) => return Ok(outcome),
            Err(LinkError::Failed(error)) => return Err(error),
            Err(LinkError::Forbidden(why)) => match (shared.options.method, shared.options.until) {
                (_, Until::Cutover(_)) => {
                    return Err(Error::Refused(format!("{why}; a cutover needs PSYNC and REPLCONF")));
                }
                (Method::Psync, _) => {
                    return Err(Error::Refused(format!("{why}; allow PSYNC and REPLCONF")));
                }
                (Method::Auto | Method::Scan, _) => shared.notice(why),
            },
        }
    }
    shared.notice(SCAN_MISSES.into());
    tokio::select! {
        done = follower.scan() => done.map(|()| Outcome::Scanned),
        () = stop => Ok(Outcome::Interrupted),
    }
}

/// Returns whether the source is Dragonfly, which has no PSYNC. Fails if it is, and the options need PSYNC.
async fn is_dragonfly(shared: &Shared, source: &mut Client) -> Result<bool> {
    let address = &shared.options.source.address;
    let info = source.retry(async |source| source.ask(address, 0, &["INFO", "server"]).await).await?.text();
    if resp::field(&info, "dragonfly_version").is_none() {
        return Ok(false);
    }
    let fact = format!(
        "the source {address} is Dragonfly, which has no PSYNC, so the import cannot follow its writes"
    );
    if shared.options.method == Method::Psync || matches!(shared.options.until, Until::Cutover(_)) {
        return Err(Error::Refused(format!(
            "{fact}; stop the writers, then import with --method scan and without --cutover, or load its snapshot"
        )));
    }
    shared.notice(fact);
    Ok(true)
}

/// Imports as a replica.
async fn replicate(
    shared: &Arc<Shared>,
    follower: &mut Follower,
    stop: &mut (impl Future<Output = ()> + Unpin),
) -> std::result::Result<Outcome, LinkError> {
    let mut source = Client::connect(&shared.options.source).await?;
    let numsub =
        source.ask(&shared.options.source.address, 0, &["PUBSUB", "NUMSUB", "__sentinel__:hello"]).await;
    if numsub.is_ok_and(|reply| matches!(reply.items(), [_, resp::Reply::Integer(1..)])) {
        shared.notice(SENTINEL_WARNING.into());
    }
    let mut links = watch::Task(tokio::spawn(watch::run(shared.clone(), source)));
    let mut advice = "; raise --max-pause".to_owned();
    for attempt in 0..CUTOVER_ATTEMPTS {
        let rounds = async {
            match shared.options.until {
                Until::Interrupted => loop {
                    follower.catch_up().await?;
                },
                Until::CaughtUp => follower.finish().await,
                Until::Cutover(_) => {
                    tokio::time::sleep(if attempt == 0 { Duration::ZERO } else { CUTOVER_RETRY }).await;
                    follower.approach().await
                }
            }
        };
        tokio::select! {
            done = rounds => done?,
            ended = &mut links.0 => {
                return Err(ended.unwrap_or_else(|why| Error::Refused(format!("the links have failed: {why}")).into()));
            }
            () = &mut *stop => return Ok(Outcome::Interrupted),
        }
        let Until::Cutover(cutover) = shared.options.until else { return Ok(Outcome::CaughtUp) };
        let began = now();
        if let Some(paused) = follower.cut_over(cutover).await? {
            announce_omissions(&mut follower.copier).await;
            return Ok(Outcome::CutOver(paused));
        }
        let slowest = follower.copier.slowest.as_ref();
        let cause = slowest.and_then(|key| key.explain(now().since(began), cutover.max_pause));
        let cause = cause.map(|cause| format!(". {cause}"));
        shared.notice(format!(
            "the cutover did not finish within {} ms; writers resume{}",
            cutover.max_pause.as_millis(),
            cause.as_deref().unwrap_or_default()
        ));
        advice = cause.unwrap_or(advice);
    }
    let message =
        format!("none of {CUTOVER_ATTEMPTS} cutovers finished in time, and writers have resumed{advice}");
    Err(Error::Refused(message).into())
}

async fn announce_omissions(copier: &mut Copier) {
    let of_series = copier.series_omissions().await;
    let omissions =
        [copier.target.state.skipped.omissions(), of_series, copier.indexes.omissions.clone()].concat();
    if !omissions.is_empty() {
        (copier.shared.on_event)(Event::LeftOut(omissions));
    }
}
