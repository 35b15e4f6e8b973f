//! Runs autopilot on the meta leader: observes, asks `planner::autopilot` for a plan, and takes one step of
//! it in each round.
//!
//! A step passes the same checks as an operator's command. Nothing here needs to survive the leader: the next
//! one only starts its timers again.

mod observer;
mod readiness;
mod retries;
mod status;
mod wait_timer;

use super::Controller;
use crate::members::{self, survey};
use crate::planner::autopilot::preview::Forecast;
use crate::planner::autopilot::{self as planner, Facts, Step, Task};
use crate::state::{Action, AutopilotChange, AutopilotStep, Command, MigrationRequest, Operation, Outcome};
use capstan_proto::autopilot::Mode;
use capstan_proto::ids::LeaderId;
use capstan_proto::migration::MigrationKind;
use capstan_proto::rpc::v1::autopilot_change::Switch;
use capstan_proto::rpc::{redirect, v1};
use capstan_proto::settings::EXCHANGE_CONSENT;
use capstan_proto::topology::Row;
use observer::Observer;
use retries::Retries;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tonic::Status;
use wait_timer::WaitTimer;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two rounds after a step, and while slots move.
const BUSY_ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// The author of autopilot's events in the history.
const AUTHOR: &str = "autopilot";

/// The result of the latest round.
pub(super) struct LastRound {
    facts: Facts,
    status: v1::AutopilotStatus,
    /// The time for observing and planning.
    took: Duration,
}

/// What the metrics show of a round.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RoundSummary {
    pub(crate) has_shape: bool,
    pub(crate) obstacles: usize,
    pub(crate) took: Duration,
    pub(crate) waiting: Duration,
}

/// The state of autopilot while it is on or paused, under one leader.
#[derive(Default)]
struct Pilot {
    observer: Observer,
    retries: Retries,
    /// The survey of the meta servers in progress, if any. No round waits for it.
    surveying: JoinSet<survey::Answers>,
    /// The change of the meta servers in progress, if any. It ends with the step's description and its
    /// result.
    changing: JoinSet<(String, Result<(), Status>)>,
    logged_obstacles: Vec<v1::AutopilotObstacle>,
    wait_timer: WaitTimer,
}

impl Controller {
    /// Runs autopilot for as long as this server is the leader under `leader_id`.
    pub(super) async fn run_autopilot(&self, leader_id: LeaderId) {
        let mut pilot = None;
        loop {
            let mut pause = ROUND_INTERVAL;
            if self.raft.state().topology().autopilot.mode == Mode::Off {
                pilot = None;
                self.with_leader(leader_id, |leader, _| leader.autopilot = None);
            } else if self.run_round(leader_id, pilot.get_or_insert_with(Pilot::default)).await {
                pause = BUSY_ROUND_INTERVAL;
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Plans, and takes the first step that is due. Returns whether the next round should follow soon.
    async fn run_round(&self, leader_id: LeaderId, pilot: &mut Pilot) -> bool {
        self.collect_results(pilot);
        let (began, state) = (self.env.clock.boot(), self.raft.state());
        let observed = self
            .with_leader(leader_id, |leader, now| pilot.observer.observe(&self.raft, &state, leader, now));
        let Some(facts) = observed else { return false };
        let (topology, now) = (state.topology(), self.env.clock.boot());
        let (autopilot, mut plan) = (Arc::clone(&topology.autopilot), planner::plan(topology, &facts));
        let is_moving = autopilot.migration.is_some_and(|id| topology.migrations.contains_key(&id));
        drop(state);
        plan.obstacles.extend(plan.steps.iter().filter_map(|step| pilot.retries.obstacle(step)));
        let status = status::message(autopilot.revision, &plan, plan.steps.iter().take(status::ENTRIES_MAX));
        let pending = if autopilot.mode == Mode::On { plan.steps.len() + plan.waits.len() } else { 0 };
        let waiting_ms = pilot.wait_timer.note_round(pending, now).as_millis() as u64;
        let status = v1::AutopilotStatus { waiting_ms, ..status };
        self.publish(leader_id, pilot, LastRound { facts, status, took: self.env.clock.boot().since(began) });
        if self.has_member_ahead() {
            return false;
        }
        let is_due = |step: &&Step| {
            let is_free = match &step.task {
                Task::Cluster(action) => !self.must_delay(leader_id, action),
                Task::AddServer { .. } | Task::RemoveServer { .. } => pilot.changing.is_empty(),
                Task::EndConsent => true,
            };
            autopilot.mode == Mode::On && is_free && pilot.retries.may_try(step, now)
        };
        let Some(step) = plan.steps.iter().find(is_due) else { return is_moving };
        pilot.retries.note_try(step, now);
        match self.take_step(leader_id, autopilot.revision, step, &mut pilot.changing).await {
            Ok(()) => {
                pilot.wait_timer.note_step();
                tracing::info!(why = step.why, "autopilot: {}", step.what);
            }
            Err(why) => note_failure(&mut pilot.retries, &step.what, self.named(why)),
        }
        true
    }

    /// Takes in what the background tasks have finished, and starts the next survey.
    fn collect_results(&self, pilot: &mut Pilot) {
        if let Some(Ok(answers)) = pilot.surveying.try_join_next() {
            pilot.observer.servers.record(answers);
        }
        if pilot.surveying.is_empty() {
            pilot
                .surveying
                .spawn(survey::ask(self.raft.clone(), self.offers.addresses(self.env.clock.boot())));
        }
        if let Some(Ok((what, Err(status)))) = pilot.changing.try_join_next() {
            note_failure(&mut pilot.retries, &what, redirect::reason(&status));
        }
    }

    fn publish(&self, leader_id: LeaderId, pilot: &mut Pilot, round: LastRound) {
        let status = &round.status;
        // The figures in an obstacle's description change often, so compare only its remedy.
        let is_new = |it: &&v1::AutopilotObstacle| {
            pilot.logged_obstacles.iter().all(|logged| logged.remedy != it.remedy)
        };
        for v1::AutopilotObstacle { what, remedy } in status.obstacles.iter().filter(is_new) {
            tracing::warn!("autopilot needs an operator, because {what}: {remedy}");
        }
        pilot.logged_obstacles.clone_from(&status.obstacles);
        self.with_leader(leader_id, |leader, _| leader.autopilot = Some(round));
    }

    /// Returns whether `action` is a failover whose candidate lags, or whose last attempt has just failed.
    fn must_delay(&self, leader_id: LeaderId, action: &Action) -> bool {
        let Action::HandOver { shard, candidate, epoch, last_attempt } = *action else { return false };
        let failover = Operation::BeginPlanned {
            shard,
            candidate,
            expected_epoch: epoch,
            last_attempt,
            why: String::new(),
        };
        let state = self.raft.state();
        self.with_leader(leader_id, |leader, now| {
            leader.must_delay_failover(state.topology(), &failover, now)
        }) != Some(false)
    }

    /// Proposes `step`. A change of the meta servers is first recorded, and then runs as a task of
    /// `changing`.
    async fn take_step(
        &self,
        leader_id: LeaderId,
        revision: u64,
        step: &Step,
        changing: &mut JoinSet<(String, Result<(), Status>)>,
    ) -> Result<(), String> {
        let propose =
            |action| self.propose_step(leader_id, AutopilotStep { revision, action, why: step.why.clone() });
        let change = match step.task.clone() {
            Task::Cluster(action) => return propose(action).await,
            Task::EndConsent => {
                let reset = Operation::SetSetting { name: EXCHANGE_CONSENT.to_owned(), value: String::new() };
                return self.propose_as_autopilot(leader_id, reset).await;
            }
            Task::AddServer { address, old: None } => members::Change::Add { id: None, address },
            Task::AddServer { address, old: Some(old) } => {
                members::Change::Replace { old, id: None, address }
            }
            Task::RemoveServer { id } => members::Change::Remove { id },
        };
        let exclusive = self.raft.try_lock_members().map_err(|status| redirect::reason(&status))?;
        propose(Action::Record { what: format!("began to {}", step.what) }).await?;
        let (raft, what) = (self.raft.clone(), step.what.clone());
        changing.spawn(async move {
            let result = members::change(&raft, &change).await;
            drop(exclusive);
            (what, result)
        });
        Ok(())
    }

    async fn propose_step(&self, leader_id: LeaderId, step: AutopilotStep) -> Result<(), String> {
        if let Action::MoveSlots { source, target, slots } = &step.action {
            let (target, slots, way) = (Some(*target), slots.clone(), MigrationKind::Copied);
            let request = MigrationRequest { source: *source, target, slots, way, forbids_eviction: true };
            let checked =
                self.check_migration_target(&Operation::BeginMigration { request, why: String::new() }).await;
            checked.map_err(|why| why.to_string())?;
        }
        self.propose_as_autopilot(leader_id, Operation::AutopilotStep(step)).await
    }

    async fn propose_as_autopilot(&self, leader_id: LeaderId, operation: Operation) -> Result<(), String> {
        let command = Command { author: AUTHOR.to_owned(), ..self.command(leader_id, operation) };
        match self.raft.propose(command).await {
            Ok(Outcome::Done { .. }) => Ok(()),
            Ok(Outcome::Rejected(why)) => Err(why.to_string()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Pauses autopilot if `author` has just changed the number of meta servers from `voters_before` in a way
    /// that it would undo.
    pub(crate) async fn pause_after_member_change(&self, author: &str, voters_before: usize) {
        let autopilot = Arc::clone(&self.raft.state().topology().autopilot);
        let (voters, wanted) = (self.raft.voters().wanted.len(), autopilot.shape.meta_servers as usize);
        let is_overridden =
            autopilot.mode == Mode::On && voters.abs_diff(wanted) > voters_before.abs_diff(wanted);
        let Some(leader_id) = self.raft.leads().filter(|_| is_overridden) else { return };
        let why = format!("{author} has changed the number of meta servers to {voters}, which it would undo");
        let step = AutopilotStep { revision: autopilot.revision, action: Action::Pause, why };
        if let Err(why) = self.propose_step(leader_id, step).await {
            tracing::warn!(why, "autopilot was not paused, and may undo the change of the meta servers");
        }
    }

    /// Returns autopilot's latest plan, unless it is off or this server is not the leader.
    pub(crate) fn autopilot_status(&self) -> Option<v1::AutopilotStatus> {
        self.with_leader(self.raft.leads()?, |leader, _| Some(leader.autopilot.as_ref()?.status.clone()))?
    }

    /// Returns a summary of the latest round, or the default if there has been none.
    pub(crate) fn last_autopilot_round(&self) -> RoundSummary {
        let summarize = |LastRound { status, took, .. }: &LastRound| RoundSummary {
            has_shape: status.has_shape,
            obstacles: status.obstacles.len(),
            took: *took,
            waiting: Duration::from_millis(status.waiting_ms),
        };
        let latest = |id| self.with_leader(id, |leader, _| leader.autopilot.as_ref().map(summarize))?;
        self.raft.leads().and_then(latest).unwrap_or_default()
    }

    /// Returns the steps that autopilot would take after `change`.
    pub(crate) async fn preview_autopilot(
        &self,
        change: AutopilotChange,
    ) -> Result<v1::AutopilotStatus, Status> {
        let not_leader = || redirect::not_leader(self.raft.leader_address().as_deref());
        let leader_id = self.raft.leads().ok_or_else(not_leader)?;
        let mut observer = Observer::default();
        observer
            .servers
            .record(survey::ask(self.raft.clone(), self.offers.addresses(self.env.clock.boot())).await);
        let state = self.raft.state();
        let facts = self.with_leader(leader_id, |leader, now| {
            let mut facts = observer.observe(&self.raft, &state, leader, now);
            // Only the rounds know for how long a server has been down.
            leader.autopilot.iter().for_each(|last| facts.carry_over(&last.facts));
            facts
        });
        let (mut topology, facts) = (state.topology().clone(), facts.ok_or_else(not_leader)?);
        let row = AutopilotChange { switch: Switch::TurnOn, ..change }.applied_to(&topology);
        topology.set(Row::Autopilot(Arc::new(row.map_err(|why| Status::invalid_argument(why.to_string()))?)));
        let revision = state.topology().autopilot.revision;
        drop(state);
        // Hundreds of rounds must not delay heartbeats.
        let preview = tokio::task::spawn_blocking(move || Forecast { topology, facts }.run()).await;
        let preview = preview.map_err(|why| Status::unavailable(why.to_string()))?;
        let has_more_steps = !preview.end.steps.is_empty();
        Ok(v1::AutopilotStatus {
            has_more_steps,
            ..status::message(revision, &preview.end, preview.steps.iter())
        })
    }
}

fn note_failure(retries: &mut Retries, what: &str, why: String) {
    tracing::warn!(why, "autopilot could not {what}");
    retries.note_failure(what, why);
}
