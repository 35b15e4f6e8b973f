//! `capstan adopt`: puts the data nodes of a lost meta group under a new one (rule `one-meta-group`).
//!
//! The lost group may have committed changes that no node saw. No node has acted on those changes, so the
//! nodes' copies of the cluster state are enough to rebuild it.
//!
//! Every node is first bound to the new group, so that its copy of the cluster state can no longer change.
//! All nodes are then queried again ([`survey`]), and the state derived from their reports
//! ([`recovered_state`]) is restored with one command. Each step can be repeated. After the restore only
//! binding remains, for nodes that come back late.
//!
//! Binding comes first, because an old group that returned in between would make the state stale. The new
//! group has a new id, so that the two can be told apart even at the same addresses. Its leader waits out the
//! failure timeout, or any longer lease, before it proposes the restore. Nodes that are left out could still
//! promise each other, so the operator must state that they are off.
//!
//! The CLI collects the states, because meta servers never connect to data nodes, and a missing node needs a
//! human decision. Only the CLI refuses to take nodes from a live group; anyone with the secret could.
//! Forcing a majority from one old meta server would be unsafe, because its log may be behind the nodes. A
//! backup into a new cluster would copy all data twice, and change the ids.

mod recovered_state;
mod survey;

use super::backup::folder::Folder;
use super::backup::stored;
use crate::admin::change::{author, request_id};
use crate::admin::client::{Client, connect_with_secret};
use crate::admin::client_port::NodeCredentials;
use crate::admin::powered_off;
use crate::admin::prompt::confirm;
use crate::admin::view::View;
use crate::args::options::AdminOptions;
use crate::args::recovery::AdoptArgs;
use crate::output::{self, Code, Ended};
use crate::progress::StatusLines;
use capstan_meta::state::Restore;
use capstan_proto::env::{Clock, RealClock};
use capstan_proto::ids::{GroupId, NodeId};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::topology::Topology;
use recovered_state::RecoveredState;
use serde_json::json;
use std::time::Duration;
use survey::Survey;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn run(args: AdoptArgs) -> Result<Ended, Ended> {
    let (options, mut client) = (&args.options, connect_with_secret(&args.options).await?);
    let present =
        poll_until(&mut client, options, |view| view.topology.level >= Level::ADOPTION).await?.topology;
    let group = present.group.filter(|_| present.level >= Level::ADOPTION).ok_or_else(|| {
        Ended::refused("some servers of this meta group are unreachable, or run an earlier release: see `capstan status`")
    })?;
    let level = present.level;
    let is_restored = present.version.generation > 0;
    let known = if is_restored { present } else { initial_state(&args, &present).await? };
    let mut survey = Survey::take(&args, group, known).await?;
    let mut recovered = RecoveredState::of(&survey).map_err(Ended::refused)?;
    require_powered_off(&client, &args, &survey).await?;
    let unbound = survey.unbound_nodes();
    let names = Vec::from_iter(unbound.iter().map(|node| survey.newest.address(*node)));
    if !options.json {
        recovered.notes.iter().for_each(output::line);
        names.iter().for_each(|name| output::line(format!("{name} will join meta group {group}")));
    }
    if !args.steps.dry_run {
        if !is_restored || !unbound.is_empty() {
            confirm(args.steps, "Is their old meta group gone for good?").await?;
            if !args.steps.yes {
                // The confirmation may have taken hours, and the old group may be back by now.
                survey = Survey::take(&args, group, survey.newest.topology).await?;
                RecoveredState::of(&survey).map_err(Ended::refused)?;
                require_powered_off(&client, &args, &survey).await?;
            }
            bind(&mut client, options, &survey).await?;
        }
        if !is_restored {
            survey = Survey::take(&args, group, survey.newest.topology).await?;
            let shown =
                std::mem::replace(&mut recovered, RecoveredState::of(&survey).map_err(Ended::refused)?);
            if shown.last != recovered.last || !survey.unbound_nodes().is_empty() {
                return Err(Ended::refused("the nodes now report a newer state: run the same command again"));
            }
            require_powered_off(&client, &args, &survey).await?;
            if level < Level::SLOT_RELEASES {
                // Meta servers of an earlier software release cannot read slot releases. Without them, nodes
                // keep the keys.
                recovered.last.slot_versions = Default::default();
            }
            restore(&mut client, options, &survey, &recovered).await?;
        }
        wait_for_nodes(&mut client, options, &survey, group).await?;
    }
    if options.json {
        let (done, group) = (!args.steps.dry_run, group.to_string());
        output::json(&json!({ "done": done, "group": group, "adopted": names, "notes": recovered.notes }));
    }
    Ok(Ended::Success)
}

/// Fails if the nodes that are left out could keep a shard serving among themselves, unless the operator
/// states that they are powered off and none of them answers.
async fn require_powered_off(client: &Client, args: &AdoptArgs, survey: &Survey) -> Result<(), Ended> {
    let (view, left_out) = (&survey.newest, survey.left_out_that_may_serve());
    if survey.is_restored() || left_out.is_empty() {
        return Ok(());
    }
    if !args.powered_off {
        let names = Vec::from_iter(left_out.iter().map(|node| view.address(*node))).join(", ");
        return Err(Ended::refused(format!(
            "the nodes that are left out ({names}) may be serving on promises, and would go on beside their \
             successors. Make them reachable, or make sure that they are not running and add --powered-off"
        )));
    }
    let credentials = NodeCredentials::with_password(client, args.password.requirepass.clone());
    for node in left_out {
        powered_off::require_silence(&args.options, &credentials, args.proxied, view, node).await?;
    }
    Ok(())
}

/// Polls until `is_ready` holds or the timeout expires, and returns the last view in either case.
async fn poll_until(
    client: &mut Client,
    options: &AdminOptions,
    is_ready: impl Fn(&View) -> bool,
) -> Result<View, Ended> {
    let until = RealClock.boot().after(Duration::from_secs(options.timeout));
    loop {
        let view = View::fetch(client).await?;
        if is_ready(&view) || RealClock.boot() >= until {
            return Ok(view);
        }
        tokio::time::sleep(view.poll_delay(POLL_INTERVAL)).await;
    }
}

/// Returns the lost meta group's cluster state as known before any node is queried: from `--backup`, or
/// empty. Fails if the new meta group already has a cluster.
async fn initial_state(args: &AdoptArgs, present: &Topology) -> Result<Topology, Ended> {
    if present.config_epoch.0 > 0 {
        return Err(Ended::refused(
            "this meta group is not fresh, it has a cluster: start meta servers on empty directories, and name those with \
             --meta",
        ));
    }
    match &args.backup {
        Some(location) => {
            let folder = Folder::open(location).await?;
            let lacking =
                || Ended::refused(format!("{folder} holds no cluster state: name a data node instead"));
            stored::manifest(&folder).await?.state().ok_or_else(lacking)
        }
        None if args.nodes.is_empty() => Err(Ended::usage("name a data node, or a --backup")),
        None => Ok(Topology::default()),
    }
}

async fn bind(client: &mut Client, options: &AdminOptions, survey: &Survey) -> Result<(), Ended> {
    let servers = Vec::from_iter(client.members().await?.members.into_iter().map(|member| member.address));
    survey.bind(options, &servers.join(",")).await.map_err(|ended| {
        Ended::refused(format!("{}. Other nodes may be adopted already: run the same command again, or exclude it with --without", ended.why()))
    })
}

async fn restore(
    client: &mut Client,
    options: &AdminOptions,
    survey: &Survey,
    recovered: &RecoveredState,
) -> Result<(), Ended> {
    let restore = Restore { last: recovered.last.clone(), evidence: recovered.notes.join("; ") };
    let leases_ms = survey.reports.values().map(|account| account.leases_ms).max().unwrap_or_default();
    let verb = v1::verb::Verb::Restore(v1::Restoration { leases_ms, ..(&restore).into() });
    let (request, mut progress) = (request_id(None), StatusLines::new(options.json));
    loop {
        let reply = client.propose(request, &author(), verb.clone()).await?;
        if reply.rejected_code != "MUSTWAIT" {
            return reply.done.then_some(()).ok_or_else(|| Ended::refused(reply.rejected_why));
        }
        if progress.last().is_empty() {
            progress.print(&reply.rejected_why);
        }
        tokio::time::sleep(survey.newest.poll_delay(POLL_INTERVAL)).await;
    }
}

/// Waits until every surveyed node follows the new group.
async fn wait_for_nodes(
    client: &mut Client,
    options: &AdminOptions,
    survey: &Survey,
    group: GroupId,
) -> Result<(), Ended> {
    let missed = |view: &View| {
        let generation = |node: &NodeId| view.reports.get(node).map(|report| report.version.generation);
        survey.reports.keys().find(|node| generation(node) != Some(view.topology.version.generation))
    };
    let view = poll_until(client, options, |view| missed(view).is_none()).await?;
    if let Some(name) = missed(&view).map(|node| view.address(*node)) {
        let message =
            format!("the cluster is restored, but {name} has not reached its new group yet: see its log");
        return Err(Ended::Failure { code: Code::Unknown, message });
    }
    if !options.json {
        let nodes = output::counted(survey.reports.len() as u64, "data node");
        output::line(format!("meta group {group} manages {nodes}: `capstan check` shows what is left to do"));
    }
    Ok(())
}
