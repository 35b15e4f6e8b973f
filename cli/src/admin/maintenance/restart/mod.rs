//! `capstan rolling-restart`: upgrades a cluster by having each process in turn re-execute the binary now at
//! its path. [`order`] picks the next process. This module requests each restart and waits for it.

pub(in crate::admin) mod forecast;
mod mixed_shards;
mod order;

use crate::admin::change::{self, author};
use crate::admin::client::{AskError, Client, connect};
use crate::admin::finding::Finding;
use crate::admin::view::View;
use crate::admin::{in_sync, prompt};
use crate::args::maintenance::RestartArgs;
use crate::output::{self, Ended};
use crate::progress::StatusLines;
use capstan_proto::copy_state::CopyState;
use capstan_proto::env::{BootInstant, Clock, Env};
use capstan_proto::ids::{Incarnation, NodeId, ShardId};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::renew_request::Process;
use capstan_proto::rpc::v1::verb::Verb;
use forecast::Forecast;
use order::RestartStep;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait before repeating a request that has had no effect, in case it was lost.
const RESEND_INTERVAL: Duration = Duration::from_secs(5);

/// A process that is to be restarted.
#[derive(Serialize)]
struct Planned {
    process: String,
    before: String,
    part: String,
}

/// A process that was restarted.
#[derive(Serialize)]
struct Restarted {
    process: String,
    before: String,
    after: String,
    took_ms: u64,
}

/// The step in progress: the restart of a process, or the failover of a shard.
struct CurrentStep {
    turn: RestartStep,
    name: String,
    /// The software version before the restart.
    before: String,
    /// For a data node, its incarnation before the restart. A different one shows that it has restarted.
    incarnation: Option<Incarnation>,
    began: BootInstant,
    /// When the request was last sent.
    requested_at: Option<BootInstant>,
}

pub(super) async fn run(args: RestartArgs) -> Result<Ended, Ended> {
    let env = Env::real();
    let (begun, wall) = (env.clock.boot(), env.clock.wall());
    let since = args.since.unwrap_or(wall);
    let before = Duration::from_millis(wall.0.saturating_sub(since.0));
    let mut client = connect(&args.options)?;
    client.require_quorum().await?;
    let (view, members) = poll_cluster(&mut client, &*env.clock).await?;
    let elapsed = env.clock.boot().since(begun) + before;
    order::next(&view, &members, elapsed).map_err(Ended::refused)?;
    let planned = planned(&view, &members, elapsed);
    for shard in view.shards() {
        if let Some(why) = in_sync::refusal_without_one(&view, shard) {
            let note =
                format!("shard {} refuses writes while one of its nodes restarts: {why}", shard.number);
            StatusLines::new(args.options.json).print(&note);
        }
    }
    let nodes = view.topology.nodes.values().map(|row| row.id).collect();
    let forecast = Forecast::ask(&client.inspector_of(&members), &view, nodes).await;
    require_no_hazard(&forecast, &view)
        .map_err(|why| Ended::refused(format!("nothing was restarted: {why}")))?;
    if let Some(warning) = forecast.warning_of_old_nodes() {
        StatusLines::new(args.options.json).print(&warning);
    }
    for change in forecast.changes(&view) {
        StatusLines::new(args.options.json).print(&change.what);
    }
    if args.steps.dry_run {
        match args.options.json {
            true => output::json(&planned),
            false => {
                show(planned);
                output::line("nothing was done");
            }
        }
        return Ok(Ended::Success);
    }
    let count = planned.len();
    if !args.steps.yes && !args.options.json {
        show(planned);
    }
    prompt::confirm(args.steps, &format!("Restart {count} processes, one after the other?")).await?;
    let restart = Restart {
        run_id: env.random.u64().max(1),
        clock: env.clock,
        client,
        begun,
        prior_elapsed: before,
        wait: Duration::from_secs(args.wait),
        progress: StatusLines::new(args.options.json),
        current: None,
        done: Vec::new(),
    };
    let resume_hint = format!("resume with `capstan rolling-restart --since {}`", output::time(since.0));
    let done = restart.finish().await.map_err(|why| Ended::refused(format!("{why}; {resume_hint}")))?;
    match args.options.json {
        true => output::json(&done),
        false => output::line(format!("{} processes were restarted", done.len())),
    }
    Ok(Ended::Success)
}

fn require_no_hazard(forecast: &Forecast, view: &View) -> Result<(), String> {
    let hazards = Vec::from_iter(forecast.hazards(view).iter().map(Finding::line));
    if hazards.is_empty() { Ok(()) } else { Err(hazards.join(". ")) }
}

struct Restart {
    /// A random id of this `rolling-restart` invocation. The meta leader grants its restart lock to one id at
    /// a time, so that two rolling restarts cannot overlap.
    run_id: u64,
    clock: Arc<dyn Clock>,
    client: Client,
    begun: BootInstant,
    /// For a rolling restart resumed with `--since`, the time from the `--since` value until this process
    /// started.
    prior_elapsed: Duration,
    wait: Duration,
    progress: StatusLines,
    current: Option<CurrentStep>,
    done: Vec<Restarted>,
}

/// How far each replica's index was at the last poll. A build may take longer than `--wait`, as long as it advances.
#[derive(Default)]
struct IndexBuilds(BTreeMap<NodeId, (Incarnation, u32)>);

impl IndexBuilds {
    /// Only the first incarnation that is seen building counts, because a node may crash in every build.
    fn have_advanced(&mut self, view: &View) -> bool {
        let mut have_advanced = false;
        for row in
            view.topology.nodes.values().filter(|row| view.copy_state(row) == CopyState::BuildingIndexes)
        {
            let build = view.reports.get(&row.id).and_then(|report| report.health.index_build.as_ref());
            let done = build.map_or(0, |build| build.done_millionths);
            let (incarnation, done_before) = self.0.entry(row.id).or_insert((row.incarnation, 0));
            have_advanced |= *incarnation == row.incarnation && std::mem::replace(done_before, done) < done;
        }
        have_advanced
    }
}

impl Restart {
    async fn finish(mut self) -> Result<Vec<Restarted>, String> {
        let (mut last_progress, mut builds) = (self.clock.boot(), IndexBuilds::default());
        loop {
            let now = self.clock.boot();
            if now.since(last_progress) > self.wait {
                let waits =
                    self.current.map_or_else(|| self.progress.last().to_owned(), |current| current.name);
                return Err(format!(
                    "no progress for {} s: {waits}. See `capstan check`",
                    self.wait.as_secs()
                ));
            }
            // Errors are ignored: the meta group is briefly unavailable while its leader restarts.
            if self.acquire_lock().await
                && let Ok((view, members)) = poll_cluster(&mut self.client, &*self.clock).await
            {
                // Read the clock after the replies, which may have been slow. Otherwise a restarted process
                // could report an uptime longer than `elapsed`, and be restarted again.
                let now = self.clock.boot();
                let elapsed = now.since(self.begun) + self.prior_elapsed;
                mixed_shards::check_passwords(&view, elapsed)?;
                let turn = match order::next(&view, &members, elapsed) {
                    // A restarting process is briefly missing, so wait instead of failing.
                    Err(why) if self.current.is_some() => RestartStep::Wait(why),
                    turn => turn?,
                };
                self.current.take_if(|current| current.has_crashed(&view, elapsed));
                if self.current.as_ref().is_some_and(|current| current.is_over(&turn, &view)) {
                    last_progress = now;
                    builds = IndexBuilds::default();
                    self.end_of_turn(&view, &members, now);
                }
                if builds.have_advanced(&view) {
                    last_progress = now;
                }
                match turn {
                    RestartStep::Done if self.current.is_none() => return Ok(self.done),
                    RestartStep::Wait(what) => {
                        let restarting = self.current.as_ref().map(|current| current.name.as_str());
                        self.progress.print(&as_progress(what, restarting));
                    }
                    turn => self.request_turn(turn, &view, &members, now).await?,
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Acquires or renews the meta leader's lock that allows one rolling restart at a time, and returns
    /// whether to proceed. Called before each poll, so that no other rolling restart acts on the same state.
    async fn acquire_lock(&mut self) -> bool {
        match self.renew(None).await {
            Ok(has) => has,
            // A meta leader of an earlier release has no restart lock, so proceed without it. Meta servers
            // are restarted first, so the lock exists before any data node restarts.
            Err(why) => matches!(why, AskError::Refused(_)),
        }
    }

    /// Renews the meta leader's lock that allows one rolling restart at a time, and requests the restart of
    /// `process`, if given. If the meta leader declines, prints its reason and returns `false`.
    async fn renew(&mut self, process: Option<Process>) -> Result<bool, AskError> {
        let reply =
            self.client.renew(v1::RenewRequest { author: author(), run: self.run_id, process }).await?;
        if !reply.not_now.is_empty() {
            self.progress.print(&reply.not_now);
        }
        Ok(reply.not_now.is_empty())
    }

    fn end_of_turn(&mut self, view: &View, members: &v1::MembersReply, now: BootInstant) {
        let Some(restarted) = self.current.take().and_then(|current| current.into_report(view, members, now))
        else {
            return;
        };
        self.progress.print(&restarted.line());
        self.done.push(restarted);
    }

    /// Requests the restart or failover of the step in progress, unless that was done within
    /// `RESEND_INTERVAL`. If no step is in progress, `turn` is started.
    async fn request_turn(
        &mut self,
        turn: RestartStep,
        view: &View,
        members: &v1::MembersReply,
        now: BootInstant,
    ) -> Result<(), String> {
        if let (RestartStep::Node(node), None) = (&turn, &self.current) {
            // The node's files may have changed since the rolling restart began.
            let inspector = self.client.inspector_of(members);
            let forecast = Forecast::ask(&inspector, view, vec![*node]).await;
            require_no_hazard(&forecast, view)?;
            if forecast.is_incomplete {
                self.progress
                    .print(&format!("waiting for {} to check its configuration", view.address(*node)));
                return Ok(());
            }
        }
        if let (RestartStep::HandOver(id), None) = (&turn, &self.current)
            && let Some(shard) = view.topology.shards.get(id)
        {
            mixed_shards::check_room(view, shard)?;
            let comparison =
                mixed_shards::check_settings(&self.client.inspector_of(members), view, shard).await?;
            if comparison == mixed_shards::Comparison::Unanswered {
                self.progress.print(&format!(
                    "waiting for the nodes of shard {} to report their settings",
                    shard.number
                ));
                return Ok(());
            }
        }
        let current = self.current.get_or_insert_with(|| CurrentStep::new(turn, view, members, now));
        if current.requested_at.is_some_and(|told| now.since(told) < RESEND_INTERVAL) {
            return Ok(());
        }
        current.requested_at = Some(now);
        let process = match current.turn {
            RestartStep::Server(id) => Process::Server(id),
            RestartStep::Node(_) => match current.incarnation {
                Some(incarnation) => Process::Life(incarnation.token.0.to_vec().into()),
                None => return Ok(()),
            },
            RestartStep::HandOver(shard) => {
                if let Err(why) = hand_over(&mut self.client, shard).await {
                    self.progress.print(&format!("{}: {}", current.name, why.why()));
                }
                return Ok(());
            }
            RestartStep::Wait(_) | RestartStep::Done => return Ok(()),
        };
        let name = current.name.clone();
        match self.renew(Some(process)).await {
            Err(why @ AskError::Refused(_)) => Err(format!(
                "{name} cannot be told to restart ({why}): restart a server of an earlier release by hand"
            )),
            // The request is repeated after `RESEND_INTERVAL` if it has no effect.
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

/// Fetches the meta group's members and then the cluster state. The time that passed in between is added to
/// each meta server's uptime, so that the uptimes are current on return.
async fn poll_cluster(client: &mut Client, clock: &dyn Clock) -> Result<(View, v1::MembersReply), Ended> {
    let (mut members, answered) = (client.members().await?, clock.boot());
    client.confirm_lag(&mut members).await;
    let view = View::fetch_or_stale(client, members.quorum).await?;
    let since_ms = clock.boot().since(answered).as_millis() as u64;
    for member in members.members.iter_mut().filter(|member| member.lives_ms > 0) {
        member.lives_ms = member.lives_ms.saturating_add(since_ms);
    }
    Ok((view, members))
}

async fn hand_over(client: &mut Client, shard: ShardId) -> Result<(), Ended> {
    let verb = v1::FailoverVerb { shard: shard.0.to_vec().into(), candidate: None, kind: 0 };
    change::ask(client, None, Verb::Failover(verb)).await.map(drop)
}

/// Rewords the reason for a wait if it only says that the `restarting` process is away, as it must be.
fn as_progress(reason: String, restarting: Option<&str>) -> String {
    match restarting {
        Some(name) if reason.strip_prefix(name) == Some(" is unreachable") => format!("{name} is restarting"),
        Some(name) if name.starts_with("meta server ") && reason.ends_with("has no quorum") => {
            format!("the meta group is electing a leader while {name} restarts")
        }
        Some(_) | None => reason,
    }
}

fn name(view: &View, turn: &RestartStep) -> String {
    match turn {
        RestartStep::Server(id) => format!("meta server {id}"),
        RestartStep::Node(node) => format!("data node {}", view.address(*node)),
        RestartStep::HandOver(shard) => {
            let number = view.topology.shards.get(shard).map_or(0, |shard| shard.number);
            format!("the primary of shard {number}")
        }
        RestartStep::Wait(_) | RestartStep::Done => String::new(),
    }
}

/// Returns the software version of the process that `turn` restarts.
fn version(view: &View, members: &v1::MembersReply, turn: &RestartStep) -> String {
    let found = match turn {
        RestartStep::Server(id) => {
            members.members.iter().find(|member| member.id == *id).map(|member| member.software.clone())
        }
        RestartStep::Node(id) => view.topology.nodes.get(id).map(|row| row.software.clone()),
        RestartStep::HandOver(_) | RestartStep::Wait(_) | RestartStep::Done => None,
    };
    found.unwrap_or_default()
}

impl CurrentStep {
    fn new(turn: RestartStep, view: &View, members: &v1::MembersReply, now: BootInstant) -> Self {
        let (name, before) = (name(view, &turn), version(view, members, &turn));
        let incarnation = match turn {
            RestartStep::Node(node) => view.topology.nodes.get(&node).map(|row| row.incarnation),
            RestartStep::Server(_) | RestartStep::HandOver(_) | RestartStep::Wait(_) | RestartStep::Done => {
                None
            }
        };
        Self { turn, name, before, incarnation, began: now, requested_at: None }
    }

    /// Returns whether this step's data node has crashed instead of restarting: it has a new incarnation
    /// under the old supervisor, and so still needs its restart.
    fn has_crashed(&self, view: &View, elapsed: Duration) -> bool {
        let mut to_come = order::nodes(view, elapsed).into_iter();
        to_come.any(|row| self.turn == RestartStep::Node(row.id) && Some(row.incarnation) != self.incarnation)
    }

    /// Returns whether this step is over: `next` is a different step and not a wait, and a restarted data
    /// node is running again.
    fn is_over(&self, next: &RestartStep, view: &View) -> bool {
        let is_back = match self.turn {
            RestartStep::Node(node) => view
                .topology
                .nodes
                .get(&node)
                .is_none_or(|row| !row.dead && Some(row.incarnation) != self.incarnation),
            RestartStep::Server(_) | RestartStep::HandOver(_) | RestartStep::Wait(_) | RestartStep::Done => {
                true
            }
        };
        is_back && self.turn != *next && !matches!(next, RestartStep::Wait(_))
    }

    /// Returns the report of the process that this step restarted, or `None` if the step was a failover.
    fn into_report(self, view: &View, members: &v1::MembersReply, now: BootInstant) -> Option<Restarted> {
        let after = version(view, members, &self.turn);
        let took_ms = u64::try_from(now.since(self.began).as_millis()).unwrap_or(u64::MAX);
        let restarts = !matches!(self.turn, RestartStep::HandOver(_));
        restarts.then_some(Restarted { process: self.name, before: self.before, after, took_ms })
    }
}

impl Restarted {
    fn line(&self) -> String {
        let Self { process, before, after, took_ms } = self;
        format!("{process}: {before} -> {after} in {}", output::duration(*took_ms))
    }
}

/// Returns the processes still to be restarted, in order.
fn planned(view: &View, members: &v1::MembersReply, elapsed: Duration) -> Vec<Planned> {
    let servers = order::servers(members, elapsed).into_iter().map(|member| {
        let role = if member.leader { "leader" } else { "follower" };
        (RestartStep::Server(member.id), format!("{role} at {}", member.address))
    });
    let nodes = order::nodes(view, elapsed).into_iter().map(|node| {
        let shard = view.shard_number(node).map_or_else(String::new, |number| format!(" of shard {number}"));
        (RestartStep::Node(node.id), format!("{}{shard}", view.role(node).name()))
    });
    let planned =
        |(turn, part)| Planned { process: name(view, &turn), before: version(view, members, &turn), part };
    servers.chain(nodes).map(planned).collect()
}

fn show(planned: Vec<Planned>) {
    let rows = planned.into_iter().map(|Planned { process, before, part }| vec![process, before, part]);
    output::table(&["PROCESS", "SOFTWARE", "ROLE"], rows);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{REPLICA, incarnation, node, well};

    #[test]
    fn worker_crash_does_not_count_as_a_restart() {
        let (mut view, elapsed) = (well(), Duration::from_secs(10));
        let current =
            CurrentStep::new(RestartStep::Node(REPLICA), &view, &v1::MembersReply::default(), BootInstant(0));
        assert!(!current.has_crashed(&view, elapsed));
        node(&mut view, REPLICA).incarnation = incarnation(2);
        for (supervisor_uptime_ms, crashed) in [(60_000, true), (1000, false)] {
            let report = view.reports.entry(REPLICA).or_default();
            (report.incarnation, report.health.lives_ms) = (Some(incarnation(2)), supervisor_uptime_ms);
            assert_eq!(current.has_crashed(&view, elapsed), crashed);
        }
    }
}
