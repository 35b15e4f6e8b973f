//! `capstan failover`: promotes a replica of a shard, waits for the result, and reports how long clients were
//! paused.
//!
//! The meta group carries out the failover whether or not this subcommand keeps waiting. The output only
//! reflects the cluster state.

use crate::admin::change::{
    Change, author, print_dry_run, print_reply, propose, request_id, with_readable_names,
};
use crate::admin::client::Client;
use crate::admin::names;
use crate::admin::standby::side;
use crate::admin::view::View;
use crate::args::maintenance::FailoverArgs;
use crate::output::{self, Code, Ended};
use capstan_proto::env::{BootInstant, Env};
use capstan_proto::event::{Facts, Kind};
use capstan_proto::ids::{AttemptId, NodeId, ShardEpoch, ShardId};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::topology::ShardRow;
use serde::Serialize;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for the old primary to report the length of its client pause, which it does as soon as
/// the pause ends.
const PAUSE_REPORT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long to wait for the attempt to end. It normally ends much sooner: within `hold-limit`, or within a
/// few failure timeouts if forced.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
/// How many of a shard's newest history events are searched for the end of an attempt. The lifting of a fence
/// and new witnesses can follow it.
const RECENT_EVENTS: u32 = 8;

#[derive(Serialize)]
struct FailoverReport {
    shard: u32,
    attempt: u64,
    epoch: u64,
    primary: String,
    primary_address: String,
    old_primary: String,
    /// How long the old primary's clients were paused, or `None` if it did not report that.
    hold_us: Option<u64>,
    /// The time from when the meta group accepted the failover request until this subcommand saw the
    /// promotion.
    took_ms: u64,
}

/// The failover attempt being waited for. `epoch` and `old` are the shard's epoch and primary when it began.
#[derive(Debug, Clone, Copy)]
struct AwaitedAttempt {
    shard: ShardId,
    epoch: ShardEpoch,
    attempt: AttemptId,
    old: NodeId,
}

#[derive(Debug, PartialEq, Eq)]
enum AttemptState {
    Promoted(NodeId, ShardEpoch),
    InProgress,
    Ended,
}

pub(in crate::admin) async fn run(mut client: Client, args: FailoverArgs) -> Result<Ended, Ended> {
    let view = View::fetch(&mut client).await?;
    let id = names::shard(&view, &args.shard).map_err(Ended::refused)?;
    let to = args.to.as_ref().map(|text| names::node(&view, text)).transpose().map_err(Ended::refused)?;
    let Some(before) = view.topology.shards.get(&id).cloned() else {
        return Err(Ended::refused(format!("shard {} is gone", args.shard)));
    };
    if args.end {
        return cancel(&mut client, &before, args).await;
    }
    if args.force && !args.request.options.json {
        let is_candidate = |node: NodeId| to.map_or(node != before.primary, |to| to == node);
        let warning = side::warning_of_loss(&view, &before, is_candidate);
        warning.or_else(|| side::warning_of_open_slot(&view, &before)).iter().for_each(output::line);
    }
    if args.step.dry_run {
        let said = preview(&view, &before, to, &args).map_err(Ended::refused)?;
        return Ok(print_dry_run(&said, args.request.options.json));
    }
    let verb = Verb::Failover(v1::FailoverVerb {
        shard: id.0.to_vec().into(),
        candidate: to.map(|node| node.0.to_vec().into()),
        kind: u32::from(args.force),
    });
    let request = request_id(args.request.request_id);
    let reply = client.propose(request, &author(), verb).await?;
    if reply.rejected_code == "NOTMEMBER" && to == Some(before.primary) {
        let primary = view.address(before.primary);
        return Err(Ended::refused(format!(
            "refused: {primary} is the primary of shard {} already",
            before.number
        )));
    }
    let reply = with_readable_names(&mut client, reply).await;
    if !reply.done || reply.repeated {
        let said = format!("shard {} fails over", args.shard);
        return print_reply(request, &reply, &said, args.request.options.json);
    }
    let attempt = AttemptId(reply.attempt);
    let wanted = AwaitedAttempt { shard: id, epoch: before.epoch, attempt, old: before.primary };
    let began = now();
    let (view, primary, epoch) = wait(&mut client, wanted, before.number).await?;
    let took = now().since(began);
    let hold_us = pause_duration_us(&mut client, wanted).await;
    let done = FailoverReport {
        shard: before.number,
        attempt: attempt.0,
        epoch: epoch.0,
        primary: primary.to_string(),
        primary_address: view.address(primary),
        old_primary: before.primary.to_string(),
        hold_us,
        took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
    };
    if args.request.options.json {
        output::json(&done);
    } else {
        let paused = output::paused(hold_us);
        output::line(format!(
            "shard {}: {} is primary in epoch {} after {}{paused}",
            done.shard,
            done.primary_address,
            done.epoch,
            output::duration(done.took_ms)
        ));
    }
    Ok(Ended::Success)
}

/// Describes, for a dry run, which nodes could be promoted now. It may name several, because only the
/// failover itself finds out which has the most data.
fn preview(view: &View, shard: &ShardRow, to: Option<NodeId>, args: &FailoverArgs) -> Result<String, String> {
    let members = shard.replicas.iter().chain([&shard.primary]).filter_map(|id| view.topology.nodes.get(id));
    let meant = members.filter(|row| match row.id == shard.primary {
        true => args.force && to == Some(row.id) && row.incarnation != shard.incarnation,
        false => to.is_none_or(|to| to == row.id) && (args.force || view.is_eligible(shard, row)),
    });
    let reachable = meant.filter(|row| !row.dead && view.unreachable_for(row.id).is_none());
    let candidates = reachable.map(|row| view.address(row.id)).collect::<Vec<_>>().join(" or ");
    let (number, cost) = (shard.number, if args.force { ", and the writes it lacks are lost" } else { "" });
    match candidates.is_empty() {
        true => {
            let why = view.unready_member(shard).map_or(String::new(), |member| format!(" ({member})"));
            Err(format!(
                "shard {number} has no matching replica that can be promoted{why}: see `capstan nodes`"
            ))
        }
        false => Ok(format!("{candidates} becomes the primary of shard {number}{cost}")),
    }
}

/// Cancels the attempt in progress.
async fn cancel(
    client: &mut Client,
    shard: &ShardRow,
    FailoverArgs { request, step, .. }: FailoverArgs,
) -> Result<Ended, Ended> {
    let Some((attempt, _)) = shard.phase.planned() else {
        return Err(Ended::refused(format!("shard {} has no failover in progress", shard.number)));
    };
    let verb = Verb::EndAttempt(v1::EndAttemptVerb { shard: shard.id.0.to_vec().into(), attempt: attempt.0 });
    let said = format!("failover {attempt} of shard {} is cancelled", shard.number);
    if step.dry_run {
        return Ok(print_dry_run(&said, request.options.json));
    }
    propose(
        client,
        Change { verb, request_id: request.request_id, description: said, json: request.options.json },
    )
    .await
}

fn now() -> BootInstant {
    Env::real().clock.boot()
}

async fn wait(
    client: &mut Client,
    wanted: AwaitedAttempt,
    number: u32,
) -> Result<(View, NodeId, ShardEpoch), Ended> {
    let until = now().after(ATTEMPT_TIMEOUT);
    loop {
        let view = View::fetch(client).await?;
        match attempt_state(&view, wanted) {
            AttemptState::Promoted(primary, epoch) => return Ok((view, primary, epoch)),
            AttemptState::Ended => {
                let why = ending_event(client, &view, wanted).await;
                return Err(Ended::refused(format!("shard {number} was not failed over: {why}")));
            }
            AttemptState::InProgress if now() >= until => {
                let message = format!("failover {} of shard {number} is still in progress", wanted.attempt);
                return Err(Ended::Failure { code: Code::Unknown, message });
            }
            AttemptState::InProgress => tokio::time::sleep(view.poll_delay(POLL_INTERVAL)).await,
        }
    }
}

fn attempt_state(view: &View, wanted: AwaitedAttempt) -> AttemptState {
    match view.topology.shards.get(&wanted.shard) {
        Some(row) if row.epoch > wanted.epoch => AttemptState::Promoted(row.primary, row.epoch),
        Some(row) if row.phase.planned().is_some_and(|(attempt, _)| attempt == wanted.attempt) => {
            AttemptState::InProgress
        }
        Some(_) | None => AttemptState::Ended,
    }
}

/// Describes the history event that records how the attempt ended.
async fn ending_event(client: &mut Client, view: &View, wanted: AwaitedAttempt) -> String {
    let request = v1::HistoryRequest {
        limit: RECENT_EVENTS,
        shard: wanted.shard.to_string(),
        linearizable: true,
        ..v1::HistoryRequest::default()
    };
    let events = client.history(request).await.map(|reply| reply.events).unwrap_or_default();
    let Some(event) = ending_among(&events, wanted.attempt) else {
        return "its attempt has ended".to_owned();
    };
    names::replace_ids(view, &format!("{} ({})", event.what, event.why))
}

/// Returns the event that says that it has ended `attempt`, or else the newest event.
fn ending_among(events: &[v1::HistoryEvent], attempt: AttemptId) -> Option<&v1::HistoryEvent> {
    let ends = |event: &&v1::HistoryEvent| {
        let facts = Facts::of(event);
        facts.is(Kind::FailoverAborted, attempt) || facts.is(Kind::NodeRegistered, attempt)
    };
    events.iter().rfind(ends).or(events.last())
}

async fn pause_duration_us(client: &mut Client, wanted: AwaitedAttempt) -> Option<u64> {
    let until = now().after(PAUSE_REPORT_TIMEOUT);
    loop {
        let view = View::fetch(client).await.ok()?;
        let held = view.reports.get(&wanted.old).and_then(|report| report.last_pause.clone());
        let ours = held.filter(|held| held.attempt == wanted.attempt.0 && held.shard[..] == wanted.shard.0);
        match ours {
            Some(held) => return Some(held.hold_us),
            None if now() >= until => return None,
            None => tokio::time::sleep(view.poll_delay(POLL_INTERVAL)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::{ConfigEpoch, Incarnation, SpawnToken};
    use capstan_proto::topology::{Row, ShardPhase};

    #[test]
    fn end_of_an_attempt_is_found_among_later_events() {
        let events = [
            "began planned failover 2 of shard 1 to node a",
            "ended planned failover 2 of shard 1 without a promotion",
            "lifted the fence of shard 1",
        ]
        .map(|what| v1::HistoryEvent { what: what.to_owned(), ..Default::default() });
        assert_eq!(ending_among(&events, AttemptId(2)), events.get(1));
        assert_eq!(ending_among(&events, AttemptId(3)), events.last());
    }

    #[test]
    fn attempt_is_in_progress_until_the_epoch_or_phase_changes() {
        let (shard, old, new) = (ShardId([9; 20]), NodeId([1; 20]), NodeId([2; 20]));
        let wanted = AwaitedAttempt { shard, epoch: ShardEpoch(4), attempt: AttemptId(2), old };
        let row = |phase, epoch, primary| ShardRow {
            id: shard,
            number: 1,
            primary,
            incarnation: Incarnation { counter: 1, token: SpawnToken([1; 16]) },
            epoch: ShardEpoch(epoch),
            config_epoch: ConfigEpoch(1),
            replicas: vec![new],
            phase,
            last_attempt: AttemptId(2),
            floor: None,
            safety: Default::default(),
            witness_set: Default::default(),
        };
        let mut view = View::default();
        assert_eq!(attempt_state(&view, wanted), AttemptState::Ended);
        let under_way = |attempt| ShardPhase::Planned { attempt: AttemptId(attempt), candidate: new };
        view.topology.set(Row::Shard(row(under_way(2), 4, old)));
        assert_eq!(attempt_state(&view, wanted), AttemptState::InProgress);
        view.topology.set(Row::Shard(row(under_way(3), 4, old)));
        assert_eq!(attempt_state(&view, wanted), AttemptState::Ended);
        view.topology.set(Row::Shard(row(ShardPhase::Steady, 5, new)));
        assert_eq!(attempt_state(&view, wanted), AttemptState::Promoted(new, ShardEpoch(5)));
    }
}
