//! Validates a declared layout, and proposes the steps that `planner/layout.rs` finds until the cluster
//! matches it.
//!
//! A step passes the same checks as an operator's command. A failed step has changed nothing, and is retried
//! with exponential backoff. If a plan is blocked for long, the reason is recorded in the plan, where clients
//! and the history show it.

use super::Controller;
use super::leader_state::LeaderState;
use crate::planner::layout::{self as planner, LayoutFacts, LayoutStep, NextSteps};
use crate::state::{LayoutChange, Operation, Outcome, Rejection, State, layout};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{LeaderId, NodeId, Version};
use capstan_proto::layout::{Layout, LayoutPlan, Progress};
use capstan_proto::rpc::v1;
use capstan_proto::topology::{NodeRow, Topology};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for newly started nodes to register and report that they are empty.
const NEW_NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// The backoff after the first try of a step in a layout's plan.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The work on a `DFLYCLUSTER CONFIG` request is reported as stalled once it has been blocked for this long.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// The value of `role` in the heartbeat of a node without a shard.
const UNASSIGNED: u32 = 0;

/// The steps of one plan that this leader has tried.
#[derive(Default)]
struct Tries {
    plan: u64,
    /// For each step, identified by its description ([`LayoutStep::what`]), the number of tries and the
    /// earliest time of the next one.
    steps: BTreeMap<String, (u32, BootInstant)>,
    /// The steps whose last try was rejected, with the reason.
    refused: BTreeMap<String, String>,
    troubled_since: Option<BootInstant>,
}

impl Tries {
    fn may_try(&self, step: &LayoutStep, now: BootInstant) -> bool {
        self.steps.get(&step.what).is_none_or(|(_, not_before)| *not_before <= now)
    }

    fn note(&mut self, what: String, refused: Option<String>, now: BootInstant) {
        let (count, not_before) = self.steps.entry(what.clone()).or_default();
        *not_before = now.after(BACKOFF_MIN.saturating_mul(1 << (*count).min(16)).min(BACKOFF_MAX));
        *count = count.saturating_add(1);
        match refused {
            Some(why) => self.refused.insert(what, why),
            None => self.refused.remove(&what),
        };
    }

    fn progress(&mut self, next: &NextSteps, now: BootInstant) -> Progress {
        // A rejection is forgotten shortly after its step is due again, so it does not linger if the step is
        // no longer needed.
        let steps = &self.steps;
        self.refused.retain(|what, _| {
            steps.get(what).is_some_and(|(_, not_before)| now < not_before.after(STALLED_AFTER))
        });
        let refused = self.refused.iter().next().map(|(what, why)| format!("{what} was refused: {why}"));
        let trouble = next.trouble.clone().or(refused);
        self.troubled_since = trouble.as_ref().map(|_| self.troubled_since.unwrap_or(now));
        match trouble.zip(self.troubled_since) {
            _ if !next.is_unfinished => Progress::Done,
            Some((why, since)) if now.since(since) >= STALLED_AFTER => Progress::Stalled(why),
            Some(_) | None => Progress::Running,
        }
    }
}

impl Controller {
    /// Rejects a layout (the shards and nodes declared by `DFLYCLUSTER CONFIG`) that names unusable nodes, or
    /// under which a node's keys would no longer be served. `apply` cannot check for such keys, because only
    /// heartbeats report them.
    pub(crate) async fn check_layout(&self, wanted: &Layout) -> Result<(), Rejection> {
        let until = self.env.clock.boot().after(NEW_NODE_TIMEOUT);
        // A non-leader skips the check, because it cannot propose anyway.
        while let Some(leader_id) = self.raft.leads() {
            let (state, mut unsure) = (self.raft.state(), BTreeSet::new());
            // The same layout may have been declared through another node meanwhile.
            if state.has_layout(wanted) {
                break;
            }
            let judged = layout::check_nodes(state.topology(), wanted).and_then(|()| {
                let nodes = layout::must_be_empty(state.topology(), wanted);
                let judged =
                    self.with_leader(leader_id, |leader, _| all_empty(&state, leader, &nodes, &mut unsure));
                judged.unwrap_or_else(|| {
                    Err(layout::refusal("the meta leader has just changed: send it again"))
                })
            });
            if judged.is_ok() || self.env.clock.boot() >= until {
                return judged;
            }
            self.request_heartbeats(leader_id, &unsure);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Executes the active layout plan for as long as this server is the leader under `leader_id`.
    pub(super) async fn follow_layout(&self, leader_id: LeaderId) {
        let (mut tries, mut changes) = (Tries::default(), self.raft.watch());
        loop {
            let Some(plan) = self.active_plan() else {
                if let Err(RecvError::Closed) = changes.recv().await {
                    return;
                }
                continue;
            };
            if tries.plan != plan.number {
                tries = Tries { plan: plan.number, ..Tries::default() };
            }
            if let Some(next) = self
                .with_leader(leader_id, |leader, now| self.next_steps(leader, &plan, &tries, now))
                .flatten()
            {
                self.take_steps(leader_id, &plan, next, &mut tries).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn active_plan(&self) -> Option<Arc<LayoutPlan>> {
        self.raft.state().topology().layout.clone().filter(|plan| plan.is_active())
    }

    fn next_steps(
        &self,
        leader: &LeaderState,
        plan: &LayoutPlan,
        tries: &Tries,
        now: BootInstant,
    ) -> Option<NextSteps> {
        // Wait during a rolling restart: the nodes that it has stopped will return.
        if !leader.ready || leader.restarts.is_under_way(now) || self.has_member_ahead() {
            return None;
        }
        let state = self.raft.state();
        let moment = leader.snapshot(&state, self.ttl_max(&state), now);
        let is_empty = |row: &NodeRow| own_keys(&state, leader, row) == Ok(0);
        let may_try = |step: &LayoutStep| {
            tries.may_try(step, now) && !leader.must_delay_failover(state.topology(), &step.operation, now)
        };
        let mut next = planner::next(
            &leader.view(&moment),
            plan,
            &LayoutFacts { is_empty: &is_empty, may_try: &may_try },
        );
        next.trouble = next.trouble.or_else(|| stalled_migration(state.topology(), leader, plan));
        Some(next)
    }

    async fn take_steps(&self, leader_id: LeaderId, plan: &LayoutPlan, next: NextSteps, tries: &mut Tries) {
        let progress = match tries.progress(&next, self.env.clock.boot()) {
            Progress::Stalled(why) => layout::stalled(&self.named(why)),
            progress @ (Progress::Running | Progress::Done | Progress::Stopped) => progress,
        };
        if progress != plan.progress {
            if let Progress::Stalled(why) = &progress {
                tracing::warn!(why, "cluster configuration {} is waiting", plan.number);
            }
            let report = Operation::Layout(LayoutChange::Report { number: plan.number, progress });
            // If this is not committed, the next pass reports it again.
            let _ = self.raft.propose(self.command(leader_id, report)).await;
        }
        for LayoutStep { what, operation } in next.steps {
            let judged =
                self.check_migration_target(&operation).await.and(self.check_leaving(&operation).await);
            if self.active_plan().is_none_or(|active| active.number != plan.number) {
                return;
            }
            let refused = match judged {
                Err(why) => Some(why.to_string()),
                Ok(()) => match self.raft.propose(self.command(leader_id, operation)).await {
                    Ok(Outcome::Done { .. }) => None,
                    Ok(Outcome::Rejected(why)) => Some(why.to_string()),
                    Err(error) => Some(error.to_string()),
                },
            };
            let message = self.named(format!("cluster configuration {}: {what}", plan.number));
            match &refused {
                None => tracing::info!("{message}"),
                Some(why) => tracing::warn!(why = self.named(why), "{message} was refused"),
            }
            tries.note(what, refused, self.env.clock.boot());
        }
    }
}

/// Describes a migration whose target reports that it is stalled, if there is one. Data nodes recognise this
/// text by its first words, so those must not change.
fn stalled_migration(topology: &Topology, leader: &LeaderState, plan: &LayoutPlan) -> Option<String> {
    topology.migrations.values().find_map(|migration| {
        let report = leader.reports.get(&topology.shards.get(&migration.target?)?.primary)?;
        let id = Some(v1::MigrationId::from(&migration.id));
        let taken = report.last.taken_in.iter().find(|taken| taken.id == id && !taken.trouble.is_empty())?;
        let subject = format!("migration {} is stalled", topology.migration_name(migration.id));
        // Keep the text that the plan already has: the figures in the target's report change with every
        // retry, and each new text would cost a commit.
        if let Progress::Stalled(why) = &plan.progress
            && why.starts_with(&subject)
        {
            return Some(why.clone());
        }
        Some(format!("{subject} at its target: {}", taken.trouble))
    })
}

/// Returns a rejection for the first of `nodes` that is not known to be empty, and adds all such nodes to
/// `unsure`.
fn all_empty(
    state: &State,
    leader: &LeaderState,
    nodes: &[&NodeRow],
    unsure: &mut BTreeSet<NodeId>,
) -> Result<(), Rejection> {
    let mut first = None;
    for row in nodes {
        let why = match own_keys(state, leader, row) {
            _ if row.is_failed() => "is down: start it first",
            Ok(0) => continue,
            Ok(_) => {
                "is not empty, and its keys would not be served: flush it, or add it with `capstan add-node --with-keys`"
            }
            Err(why) => why,
        };
        unsure.insert(row.id);
        first = first.or_else(|| Some(format!("node {} {why}", state.topology().node_name(row.id))));
    }
    first.map_or(Ok(()), |why| Err(layout::refusal(&why)))
}

/// Returns the key count of a node that has no shard, or is the primary of a shard without slots. The error
/// explains why the count is unknown.
pub(super) fn own_keys(state: &State, leader: &LeaderState, row: &NodeRow) -> Result<u64, &'static str> {
    let last = leader.reports.get(&row.id).map(|report| &report.last);
    let last = last.filter(|last| last.incarnation == Some((&row.incarnation).into()));
    let last = last.ok_or("has sent no heartbeat yet: send the configuration again")?;
    let version = last.version.and_then(|it| Version::try_from(it).ok()).unwrap_or_default();
    // A node gets its first cluster state only after loading its data, so the default version means that it
    // is still loading.
    if version == Version::default() {
        return Err("is still loading its data: send the configuration again");
    }
    let is_current = match row.shard {
        Some(shard) => version >= state.grant_version(shard),
        None => last.role == UNASSIGNED && last.whole_of.is_empty(),
    };
    match is_current {
        true => Ok(last.health.as_ref().map_or(0, |health| health.keys)),
        false => Err("has not caught up with the cluster state: send the configuration again"),
    }
}
