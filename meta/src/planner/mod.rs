//! What the meta leader should propose next, given the applied state, its lease table and the nodes' reports.
//!
//! Pure: it returns decisions, `controller` stops, looks again and proposes (rule `stop-granting-first`). Level-triggered: each call looks at
//! everything, so that nothing depends on an event having been seen. One file a kind of decision: [`failover`] puts a
//! replica in the place of a primary that has ended, [`restart`] a new life in the place of one of which no copy is
//! left, [`planned`] begins and ends attempts, [`migrations`] ends migrations, [`reports`] is what nodes say of themselves, [`candidates`] who could take
//! over, [`disks`] who is waited for, [`in_sync`] what strict mode adds. It refuses to decide anything twice: what is proposed and not settled is the caller's `busy`.

pub mod candidates;
pub mod disks;
pub mod failover;
pub mod in_sync;
pub(crate) mod layout;
pub mod loss;
pub mod migrations;
pub(crate) mod orphans;
pub mod planned;
pub(crate) mod reach;
pub mod reports;
pub mod restart;
#[cfg(test)]
pub(crate) mod scene;
pub mod validity;

use crate::lease::Holder;
use crate::state::{Body, Consent, End, Fence, Rejection};
use capstan_proto::env::Boot;
use capstan_proto::ids::{AttemptId, Incarnation, NodeId, Position, ShardEpoch, ShardId};
use capstan_proto::migration::MigrationId;
use capstan_proto::rules::Rules;
use capstan_proto::topology::{Addresses, ShardRow, Topology};
use migrations::TakenIn;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What a node said in its last heartbeat to this leader.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Said {
    /// In which life.
    pub incarnation: Incarnation,
    /// When it came.
    pub received: Boot,
    /// The how manieth heartbeat of all it was: what was asked before one is answered by it.
    pub number: u64,
    /// How it can be reached.
    pub addresses: Addresses,
    /// The shard and epoch that it leads by its own copy of the state.
    pub claim: Option<(ShardId, ShardEpoch)>,
    /// The newest batch in its log.
    pub position: Option<Position>,
    /// It holds its clients under this attempt and executes nothing more; its log ends here (rule `commit-ends-attempt`).
    pub handed_over: Option<(AttemptId, Position)>,
    /// It holds a complete copy, taken from the primary of this epoch (rule `validate-promotion`).
    pub whole_of: Option<(ShardId, ShardEpoch)>,
    /// It is about to stop and asks for a planned failover.
    pub wants_handover: bool,
    /// For how long the longest command has run that it is in.
    pub busy: Duration,
    /// For how long its link to its primary has been down.
    pub link_down: Duration,
    /// It executed the first command of this epoch so long before the heartbeat.
    pub first_served: Option<(ShardEpoch, Duration)>,
    /// Its clients were held under this attempt for so many microseconds.
    pub held: Option<(ShardId, AttemptId, u64)>,
    /// It serves the slots of these migrations no more, and so many keys are in them (rule `owner-stops-first`).
    pub let_go: Vec<(MigrationId, u64)>,
    /// Those of them whose link to the target has ended since.
    pub broken: Vec<MigrationId>,
    /// What it copies for others to own: these migrations.
    pub taken_in: Vec<TakenIn>,
    /// Its log on disk, if it keeps one.
    pub disk: Option<disks::Disk>,
    /// Its writers wait for its disk, and these replicas have synced what they wait for.
    pub outrun_by: Vec<NodeId>,
    /// Its replicas that it has gone on without (rule `wait-for-holders`).
    pub disconnected: Vec<NodeId>,
    /// The in-sync set that it proposes as the primary of this epoch (rule `wait-before-proposing`).
    pub in_sync: Option<(ShardEpoch, capstan_proto::in_sync::InSyncSet)>,
    /// How far it had come when it last led: the one word that outlives a heartbeat, and a life.
    pub reached: Option<disks::Reached>,
}

impl Said {
    /// Whether its disk takes no writes.
    fn is_sick(&self) -> bool {
        self.disk.is_some_and(|disk| disk.sick)
    }
}

/// Candidates were asked where they stand, after granting to the old holder had stopped (rule `stop-granting-first`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Asked {
    /// Whom granting was stopped for.
    pub old: Holder,
    /// When.
    pub at: Boot,
    /// Heartbeats up to this number came before.
    pub after: u64,
}

/// What is decided on.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// The applied state, read after this leader was confirmed.
    pub topology: &'a Topology,
    /// The last heartbeat of each node.
    pub said: &'a BTreeMap<NodeId, Said>,
    /// Shards with a proposal whose outcome is not known, or that are left alone for a moment.
    pub busy: &'a BTreeSet<ShardId>,
    /// Shards whose primary's lease this leader counts as over.
    pub over: &'a BTreeSet<ShardId>,
    /// Shards whose primary was promoted so lately that it may not have asked for its lease yet.
    pub young: &'a BTreeSet<ShardId>,
    /// Shards whose candidates were asked.
    pub asked: &'a BTreeMap<ShardId, Asked>,
    /// Since when this leader knows of the attempt under way.
    pub attempts: &'a BTreeMap<ShardId, (AttemptId, Boot)>,
    /// Since when this leader knows of each migration.
    pub migrations: &'a BTreeMap<MigrationId, migrations::MigrationTimes>,
    /// The leader's clock.
    pub now: Boot,
    /// All of them, but in tests that show what breaks without one.
    pub rules: Rules,
}

impl View<'_> {
    /// The last heartbeat of a node, if its present life sent it.
    #[must_use]
    pub fn present(&self, node: NodeId) -> Option<&Said> {
        let row = self.topology.nodes.get(&node)?;
        self.said.get(&node).filter(|said| said.incarnation == row.incarnation)
    }
}

/// The life that a shard's row makes its primary.
#[must_use]
pub const fn holder(shard: &ShardRow) -> Holder {
    Holder { node: shard.primary, incarnation: shard.incarnation, shard: shard.id, epoch: shard.epoch }
}

/// A promotion to be proposed, once granting to `old` has stopped (rule `stop-granting-first`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Promotion {
    /// The life that served, whose end the fence speaks of.
    pub old: Holder,
    /// Who takes over.
    pub candidate: NodeId,
    /// In which life.
    pub incarnation: Incarnation,
    /// How far its log has come.
    pub position: Position,
    /// How it is known that `old` serves no more.
    pub fence: Fence,
    /// The planned failover that this ends.
    pub attempt: Option<AttemptId>,
    /// What lifts the checks of wholeness.
    pub consent: Consent,
    /// For the history.
    pub why: String,
    /// For the history.
    pub evidence: String,
}

/// Something to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Granting to a holder is to stop, and the candidates are to say where they stand (rule `stop-granting-first`).
    Ask {
        /// The holder.
        old: Holder,
        /// How it is known, or expected, that it serves no more.
        fence: Fence,
        /// Whom to ask.
        candidates: Vec<NodeId>,
    },
    /// Nobody answered, or the holder is back: granting may go on, nothing was proposed.
    GiveUp(Holder),
    /// Granting to a holder is to stop although it is alive: a forced failover waits for its lease's end.
    Stop(Holder),
    /// A shard gets a primary.
    Promote(Box<Promotion>),
    /// A planned failover begins or ends.
    Attempt {
        /// The shard.
        shard: ShardId,
        /// `BeginPlanned` or `EndAttempt`.
        body: Body,
    },
    /// A node says something new of itself.
    News {
        /// The node.
        node: NodeId,
        /// `Update` or `Note`.
        body: Body,
    },
    /// A migration ends.
    Migration {
        /// Which.
        id: MigrationId,
        /// How.
        end: End,
        /// Why it came to nothing, for whoever waits for it.
        why: Option<Rejection>,
    },
}

/// Everything that should be done now.
#[must_use]
pub fn plan(view: &View<'_>) -> Vec<Decision> {
    let mut decisions = Vec::new();
    for shard in view.topology.shards.values().filter(|shard| !view.busy.contains(&shard.id)) {
        let decision = planned::plan(view, shard)
            .or_else(|| failover::plan(view, shard))
            .or_else(|| restart::plan(view, shard));
        decisions.extend(decision);
    }
    decisions.extend(migrations::plan(view));
    decisions.extend(reports::plan(view));
    decisions
}

/// The earliest instant after now at which time alone may change what [`plan`] says; leases aside, the table knows.
#[must_use]
pub fn next_deadline(view: &View<'_>) -> Option<Boot> {
    let asked = view.asked.values().flat_map(|asked| failover::deadlines(view, asked));
    let attempts = view.topology.shards.values().filter_map(|shard| planned::deadline(view, shard));
    let moving = view.topology.migrations.values();
    let moving = moving.filter_map(|migration| migrations::deadline(view, migration));
    asked.chain(attempts).chain(moving).filter(|at| *at > view.now).min()
}

/// How long ago a node's last heartbeat came, for the history.
fn last_heartbeat(view: &View<'_>, old: Holder) -> String {
    match view.said.get(&old.node).filter(|said| said.incarnation == old.incarnation) {
        Some(said) => format!("last heartbeat {} ms before", view.now.since(said.received).as_millis()),
        None => "this leader has had no heartbeat from it".to_owned(),
    }
}
