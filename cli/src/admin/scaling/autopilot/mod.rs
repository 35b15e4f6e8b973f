//! `capstan autopilot`: shows, sets, pauses and previews the meta leader's work towards the wanted shape.

mod goal;
pub(in crate::admin) mod report;
mod retirement;

use crate::admin::change::{self, Change};
use crate::admin::client::{AskError, Client};
use crate::admin::view::View;
use crate::admin::{prompt, stale};
use crate::args::autopilot::{AutopilotArgs, AutopilotCommand, Goal, ShapeArgs};
use crate::output::{self, Code, Ended};
use crate::progress::StatusLines;
use capstan_meta::state::AutopilotChange;
use capstan_proto::autopilot::{Mode, REPLICAS, Shape};
use capstan_proto::env::Env;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::autopilot_change::Switch;
use capstan_proto::rpc::v1::{self, verb::Verb};
use capstan_proto::settings::EXCHANGE_CONSENT;
use report::Report;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// For how many polls the subcommand waits for the leader's first plan after a change or an election.
const PLAN_POLLS_MAX: usize = 8;

pub(in crate::admin) async fn run(mut client: Client, args: AutopilotArgs) -> Result<Ended, Ended> {
    let json = args.options.json;
    let switch = match &args.command {
        None if args.wait.is_some() => return wait(&mut client, &args).await,
        None => return show(&mut client, json).await,
        Some(AutopilotCommand::Preview(shape)) => return preview(&mut client, shape, json).await,
        Some(AutopilotCommand::Set(shape)) if args.confirm_options().dry_run => {
            return preview(&mut client, shape, json).await;
        }
        Some(AutopilotCommand::Set(shape)) => return set(&mut client, shape, &args).await,
        Some(AutopilotCommand::Exchange) => return consent_to_exchanges(&mut client, &args).await,
        Some(AutopilotCommand::Pause) => Switch::Pause,
        Some(AutopilotCommand::Resume) => Switch::Resume,
        Some(AutopilotCommand::Off) => Switch::TurnOff,
    };
    let change = AutopilotChange { switch, ..AutopilotChange::default() };
    let view = View::fetch(&mut client).await?;
    let after = change.applied_to(&view.topology).map_err(Ended::refused)?;
    let description = match after.mode {
        Mode::On => format!("autopilot is on, for {}", after.shape),
        Mode::Off | Mode::Paused => {
            format!(
                "autopilot is {}; a sync, failover or migration that it has begun continues",
                after.mode.name()
            )
        }
    };
    if args.confirm_options().dry_run {
        return Ok(change::print_dry_run(&description, json));
    }
    send(&mut client, Verb::Autopilot((&change).into()), description, &args).await
}

/// Consents to the exchanges of replicas that autopilot needs now.
async fn consent_to_exchanges(client: &mut Client, args: &AutopilotArgs) -> Result<Ended, Ended> {
    let view = View::fetch(client).await?;
    let (autopilot, level) = (&view.topology.autopilot, view.topology.level);
    if autopilot.mode != Mode::On {
        let mode = autopilot.mode.name();
        return Err(Ended::refused(format!(
            "autopilot is {mode}, and exchanges nothing: see `capstan autopilot`"
        )));
    }
    if level < Level::REPLICA_TRADES {
        return Err(Ended::refused(format!(
            "exchanges need feature level {}, and the cluster is at level {level}: upgrade all servers first",
            Level::REPLICA_TRADES
        )));
    }
    let description =
        "autopilot may exchange replicas, until none is left to exchange or you pause or change it";
    if args.confirm_options().dry_run {
        return Ok(change::print_dry_run(description, args.options.json));
    }
    let consent = v1::Setting { name: EXCHANGE_CONSENT.to_owned(), value: autopilot.revision.to_string() };
    send(client, Verb::SetSetting(consent), description.to_owned(), args).await
}

async fn show(client: &mut Client, json: bool) -> Result<Ended, Ended> {
    let mut view = stale::view(client).await?;
    for _ in 0..PLAN_POLLS_MAX {
        if view.stale.is_some() || view.topology.autopilot.mode == Mode::Off || view.autopilot.is_some() {
            break;
        }
        tokio::time::sleep(view.poll_delay(POLL_INTERVAL)).await;
        view = stale::view(client).await?;
    }
    Report::of(&view, &view.topology.autopilot, view.autopilot.as_ref()).print(json);
    Ok(Ended::Success)
}

/// Returns the shape that the cluster has. Its number of replicas is the highest of any shard, so that
/// turning autopilot on removes no copy.
fn present_shape(view: &View, members: &v1::MembersReply) -> Shape {
    let running = |replicas: &[_]| {
        replicas.iter().filter_map(|id| view.topology.nodes.get(id)).filter(|row| !view.is_lost(row)).count()
    };
    let replicas = view.topology.shards.values().map(|shard| running(&shard.replicas)).max();
    Shape {
        shards: view.topology.shards.len() as u32,
        replicas: (replicas.unwrap_or(1) as u32).min(*REPLICAS.end()),
        meta_servers: members.members.iter().filter(|member| member.voter).count() as u32,
    }
}

/// Returns the change that `flags` ask for, and the view and the shape on which it is based.
async fn requested(client: &mut Client, flags: &ShapeArgs) -> Result<(AutopilotChange, View, Shape), Ended> {
    let view = View::fetch(client).await?;
    let is_off = view.topology.autopilot.mode == Mode::Off;
    let before =
        if is_off { present_shape(&view, &client.members().await?) } else { view.topology.autopilot.shape };
    if before.shards == 0 && flags.shards.is_none() {
        return Err(Ended::usage("the cluster has no shard yet: give the wanted number with --shards"));
    }
    let retiring = retirement::chosen(&view, flags).map_err(Ended::refused)?;
    let names_nodes = !flags.retire.is_empty() || !flags.keep.is_empty();
    let sets_retiring = is_off || names_nodes || flags.shards.or(flags.replicas).is_some();
    let change = AutopilotChange {
        switch: Switch::TurnOn,
        shards: flags.shards.or(is_off.then_some(before.shards)),
        replicas: flags.replicas.or(is_off.then_some(before.replicas)),
        meta_servers: flags.meta_servers.or(is_off.then_some(before.meta_servers)),
        replace_after: flags.replace_after.map(Duration::from_secs),
        retiring: sets_retiring.then_some(retiring),
        balance: None,
    };
    Ok((change, view, before))
}

async fn preview(client: &mut Client, flags: &ShapeArgs, json: bool) -> Result<Ended, Ended> {
    let (change, view, _) = requested(client, flags).await?;
    let after = change.applied_to(&view.topology).map_err(Ended::refused)?;
    let status = client.preview_autopilot((&change).into()).await?;
    Report::of(&view, &after, Some(&status)).print_preview(json);
    Ok(Ended::Success)
}

async fn set(client: &mut Client, flags: &ShapeArgs, args: &AutopilotArgs) -> Result<Ended, Ended> {
    let (change, view, before) = requested(client, flags).await?;
    let after = change.applied_to(&view.topology).map_err(Ended::refused)?;
    let Shape { shards, replicas, meta_servers } = after.shape;
    let is_lower = shards < before.shards || replicas < before.replicas || meta_servers < before.meta_servers;
    let reduction = (is_lower && !view.topology.shards.is_empty())
        .then(|| format!("Reduce the cluster from {before} to {}?", after.shape));
    // `--keep` accepts unknown hosts, so a mistyped name retires the host that it was meant to keep.
    let retired = Vec::from_iter(after.retiring.iter().map(|node| view.address(*node)));
    let retirement =
        (!flags.keep.is_empty() && !retired.is_empty()).then(|| format!("Retire {}?", retired.join(", ")));
    let questions = Vec::from_iter(reduction.into_iter().chain(retirement));
    if !questions.is_empty() {
        prompt::confirm(args.confirm_options(), &output::printable(&questions.join(" "))).await?;
    }
    let description = match after.mode {
        Mode::On | Mode::Off => format!("autopilot is on, for {}", after.shape),
        Mode::Paused => {
            format!(
                "the wanted shape is {}, and autopilot stays paused until `capstan autopilot resume`",
                after.shape
            )
        }
    };
    send(client, Verb::Autopilot((&change).into()), description, args).await
}

/// Proposes `verb`, and then waits for the wanted shape if `args` ask for that.
async fn send(
    client: &mut Client,
    verb: Verb,
    description: String,
    args: &AutopilotArgs,
) -> Result<Ended, Ended> {
    let json = args.options.json;
    if args.wait.is_none() {
        return change::propose(client, Change { verb, request_id: None, description, json }).await;
    }
    change::ask(client, None, verb).await?;
    StatusLines::new(json).print(&description);
    wait(client, args).await
}

/// Waits until the cluster has reached the goal of `--until`, also through elections and outages of the meta
/// group.
async fn wait(client: &mut Client, args: &AutopilotArgs) -> Result<Ended, Ended> {
    let (clock, mut progress) = (Env::real().clock, StatusLines::new(args.options.json));
    let deadline = clock.boot().after(Duration::from_secs(args.wait.unwrap_or_default()));
    loop {
        let (activity, pause) = match View::fetch(client).await {
            Err(refusal @ AskError::Refused(_)) => return Err(refusal.into()),
            Err(error) => (error.to_string(), POLL_INTERVAL),
            Ok(view) => {
                let report = Report::of(&view, &view.topology.autopilot, view.autopilot.as_ref());
                let Some(activity) = unmet_goal(client, &view, &report, args).await else {
                    report.print(args.options.json);
                    return Ok(Ended::Success);
                };
                if view.topology.autopilot.mode != Mode::On {
                    return Err(Ended::refused(format!(
                        "autopilot is {}: see `capstan autopilot`",
                        report.mode
                    )));
                }
                (activity, view.poll_delay(POLL_INTERVAL))
            }
        };
        if clock.boot() >= deadline {
            let missing = match args.until {
                Goal::Shape => "the cluster does not have the wanted shape yet",
                Goal::Retired => "the retiring nodes may not stop yet",
            };
            let message = format!("{missing}, and autopilot goes on: {activity}");
            return Err(Ended::Failure { code: Code::Unknown, message });
        }
        progress.print(&output::printable(&activity));
        tokio::time::sleep(pause).await;
    }
}

/// Describes what keeps the cluster from the goal of `--until`, or returns `None` if it has reached it.
async fn unmet_goal(
    client: &mut Client,
    view: &View,
    report: &Report,
    args: &AutopilotArgs,
) -> Option<String> {
    match args.until {
        // The consent ends with the last exchange.
        Goal::Shape if !report.has_shape || view.topology.has_passing_exchange_consent() => {
            Some(report.activity())
        }
        Goal::Shape => match client.members().await {
            Ok(group) => goal::unsettled(view, &group),
            Err(error) => Some(error.to_string()),
        },
        Goal::Retired if !retirement::is_finished(view, args.kept_hosts()) => Some(report.activity()),
        Goal::Retired => retirement::still_needed(view).map(|node| {
            let address = view.address(node);
            format!("{address} has keys, or the meta server of its host may be needed; {}", report.activity())
        }),
    }
}
