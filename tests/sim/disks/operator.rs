//! The operator of the disk scenario. It forms the shard, and sends the requests of `capstan lost`,
//! `capstan confirm-stopped`, `capstan repair` and CLUSTER FORGET.
//!
//! Whether `repair` may give a shard to an empty node is decided by the same function that the real command
//! calls.

use super::judge::Judge;
use super::plan::Setup;
use crate::operator::{at, fetch, send, statement};
use crate::stage::Stage;
use bytes::Bytes;
use capstan_meta::planner::disks;
use capstan_node::control::client::MetaGroup;
use capstan_proto::env::Env;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::{self, asked::Ask, verb::Verb};
use capstan_proto::settings::{NODE_TIMEOUT, RESTART_WAIT};
use capstan_proto::slot::SLOTS;
use capstan_proto::timing::UNREACHABLE_AFTER_MS;
use capstan_proto::topology::{NodeRow, Topology};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

pub(super) const SHARD: ShardId = ShardId([7; 20]);
const PAUSE: Duration = Duration::from_millis(100);
/// Delay between tries of `lost`, which is refused while the node has a recent heartbeat or may hold a lease.
const LOST_PAUSE: Duration = Duration::from_millis(500);
const LOST_TRIES: usize = 30;
/// Maximum number of times that `repair` polls the cluster.
const REPAIR_POLLS_MAX: usize = 8;

#[derive(Debug, Clone, Copy)]
pub(super) enum Command {
    Form,
    Lost(NodeId),
    ConfirmStopped,
    Repair,
    Forget(NodeId),
}

/// State shared by the operator and the driver.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) judge: Judge,
    /// Number of unfinished commands.
    pub(super) busy: usize,
    /// The nodes whose machines have no power, or whose disks are gone.
    pub(super) powered_off: BTreeSet<NodeId>,
    /// Whether `repair` needs a spare node.
    pub(super) wants_spare: bool,
}

pub(super) struct Operator {
    pub(super) stage: Stage,
    pub(super) env: Env,
    pub(super) group: MetaGroup,
    pub(super) setup: Setup,
    pub(super) shared: Arc<Mutex<Shared>>,
}

fn wire(id: [u8; 20]) -> Bytes {
    id.to_vec().into()
}

/// What the present incarnation of a node has said, unless it is silent.
fn last_heartbeat<'a>(reports: &'a [v1::NodeReport], row: &NodeRow) -> Option<&'a v1::HeartbeatRequest> {
    let report =
        reports.iter().find(|it| it.node == row.id.0[..] && it.heartbeat_age_ms < UNREACHABLE_AFTER_MS)?;
    report.last.as_ref().filter(|said| said.incarnation == Some((&row.incarnation).into()))
}

impl Operator {
    pub(super) async fn run(self, mut commands: mpsc::Receiver<Command>) {
        while let Some(command) = commands.recv().await {
            match command {
                Command::Form => self.form().await,
                Command::Lost(node) => self.lost(node).await,
                Command::ConfirmStopped => self.confirm_stopped().await,
                Command::Repair => self.repair().await,
                Command::Forget(node) => self.forget(node).await,
            }
            self.shared.lock().busy -= 1;
        }
    }

    async fn state(&self) -> (Topology, Vec<v1::NodeReport>) {
        loop {
            match fetch(&self.group).await {
                Ok((topology, reply)) => return (topology, reply.reports),
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    /// Sends a request until its outcome is known.
    async fn request(&self, name: &str, verb: Verb) -> v1::ProposeReply {
        let mut id = [0; 16];
        self.env.random.fill(&mut id);
        loop {
            let Ok(reply) = send(&self.group, id, verb.clone()).await else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            let what = format!("operator: {name}: {}", if reply.done { "done" } else { "refused" });
            self.stage.count(&what);
            self.stage.event(&format!("{what} {}", reply.rejected_why));
            return reply;
        }
    }

    async fn form(&self) {
        let members = loop {
            let (state, _) = self.state().await;
            let ids = (0..self.setup.logs.len() - 1).map(|node| Some(at(&state, node)?.id));
            match ids.collect::<Option<Vec<_>>>() {
                Some(ids) if state.level == Level::NEWEST => break ids,
                Some(_) | None => tokio::time::sleep(PAUSE).await,
            }
        };
        for (name, ms) in [(NODE_TIMEOUT, self.setup.lease_ms), (RESTART_WAIT, self.setup.restart_wait_ms)] {
            let setting = v1::Setting { name: name.to_owned(), value: ms.to_string() };
            self.request("form", Verb::SetSetting(setting)).await;
        }
        for (place, node) in members.into_iter().enumerate() {
            let (shard, new_shard) = match place {
                0 => (None, wire(SHARD.0)),
                _ => (Some(wire(SHARD.0)), Bytes::new()),
            };
            self.request("form", Verb::Join(v1::JoinVerb { node: wire(node.0), shard, new_shard })).await;
        }
        let runs = vec![v1::SlotRun { first: 0, last: u32::from(SLOTS) - 1, owner: None }];
        self.request("form", Verb::AddSlots(v1::AddSlotsVerb { shard: wire(SHARD.0), runs })).await;
    }

    /// Sends a request that gives up a node's copy, and tells the judge.
    async fn give_up(&self, node: NodeId, name: &str, verb: Verb) -> v1::ProposeReply {
        self.shared.lock().judge.member(node).in_question = true;
        let mut reply = self.request(name, verb).await;
        // Such a change is committed too.
        reply.done |= reply.rejected_code == "NOTINFORCE";
        let judge = &mut self.shared.lock().judge;
        judge.member(node).in_question = false;
        if reply.done {
            judge.given_up(
                node,
                reply.version.and_then(|version| version.try_into().ok()).unwrap_or_default(),
            );
        }
        reply
    }

    /// Runs `capstan lost`, with `--powered-off` while that is true.
    async fn lost(&self, node: NodeId) {
        for _ in 0..LOST_TRIES {
            // Wait for the meta server first, so that the statement is still true when it arrives.
            self.state().await;
            let powered_off = self.shared.lock().powered_off.contains(&node);
            let verb = Verb::Lost(v1::LostVerb { node: wire(node.0), powered_off });
            if self.give_up(node, "lost", verb).await.done {
                return;
            }
            tokio::time::sleep(LOST_PAUSE).await;
        }
    }

    /// Runs `capstan confirm-stopped`, if the statement is true.
    async fn confirm_stopped(&self) {
        for _ in 0..LOST_TRIES {
            let (state, _) = self.state().await;
            let Some(verb) = state.shards.get(&SHARD).and_then(|shard| statement(&self.stage, shard)) else {
                return;
            };
            if self.request("confirm-stopped", verb).await.rejected_code != "MUSTWAIT" {
                return;
            }
            tokio::time::sleep(LOST_PAUSE).await;
        }
    }

    /// CLUSTER FORGET, which some living node passes on.
    async fn forget(&self, node: NodeId) {
        let (state, _) = self.state().await;
        let Some(living) = state.nodes.values().find(|row| !row.dead) else { return };
        let verb = Verb::Asked(v1::Asked { node: wire(living.id.0), ask: Some(Ask::Forget(wire(node.0))) });
        let was_last = self.shared.lock().judge.has_the_last_copy(node);
        let done = self.give_up(node, "forget", verb).await.done;
        if done && was_last && self.shared.lock().judge.members.values().all(|other| !other.believed) {
            self.stage.broken(format!("lost by FORGET: {node} had the last copy"));
        }
    }

    /// Gives a shard without any copy to an empty node; gives a served shard a replica, and removes its lost
    /// members.
    async fn repair(&self) {
        for _ in 0..REPAIR_POLLS_MAX {
            let (state, reports) = self.state().await;
            let Some(shard) = state.shards.get(&SHARD) else { return };
            let incarnations = |row: &&NodeRow| !row.dead && last_heartbeat(&reports, row).is_some();
            let replicas = || shard.replicas.iter().filter_map(|id| state.nodes.get(id));
            let is_lost = |row: &&NodeRow| state.is_declared_lost(row);
            let primary = state.nodes.get(&shard.primary).filter(incarnations);
            let is_led = primary.is_some_and(|row| row.incarnation == shard.incarnation);
            let no_copy = disks::has_no_copy(&state, shard, self.env.rules, |row| {
                let has_nothing = |disk: &v1::DiskLog| !disk.loading && disk.shard != SHARD.0[..];
                last_heartbeat(&reports, row).is_some_and(|said| said.disk.as_ref().is_none_or(has_nothing))
            });
            if no_copy && let Some(successor) = replicas().find(incarnations) {
                self.shared.lock().judge.repair_candidate = Some(successor.id);
                let forced =
                    v1::FailoverVerb { shard: wire(SHARD.0), candidate: Some(wire(successor.id.0)), kind: 1 };
                if self.request("promote an empty node", Verb::Failover(forced)).await.done {
                    return;
                }
            } else if no_copy || (is_led && replicas().all(|row| is_lost(&row))) {
                match state.nodes.values().filter(incarnations).find(|row| row.shard.is_none()) {
                    Some(free) => {
                        let follow = v1::ReplicateVerb { node: wire(free.id.0), shard: wire(SHARD.0) };
                        self.request("add a replica", Verb::Replicate(follow)).await;
                    }
                    None => self.shared.lock().wants_spare = true,
                }
            } else if is_led && let Some(lost) = replicas().find(is_lost) {
                self.forget(lost.id).await;
            } else {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
