//! Tests the primary's side of a planned failover. They install cluster states, and check the paused clients,
//! the lease and the heartbeat report.

mod leftovers;
mod replies;

use super::*;
use crate::commands::framework::session::Session;
use crate::control::client::MetaGroup;
use crate::control::install;
use crate::core::NodeCore;
use crate::dispatch::input::Input;
use crate::dispatch::{self, NextStep, RunSummary, Scratch};
use capstan_node_engine::config::{Config, load};
use capstan_node_engine::log::{Follower, FollowerOut};
use capstan_node_engine::persistence::identity::DataDir;
use capstan_node_engine::view::lease::{Grant, StreamNumber};
use capstan_node_engine::view::samples::{cluster, node};
use capstan_node_resp::Reply;
use capstan_proto::auth::Secret;
use capstan_proto::env::Env;
use capstan_proto::ids::{AttemptId, Incarnation, ShardEpoch, SpawnToken, Version};
use capstan_proto::topology::{Row, ShardPhase, ShardRow, Topology};

const ATTEMPT: AttemptId = AttemptId(6);

fn incarnation_of(byte: u8) -> Incarnation {
    Incarnation { counter: 1, token: SpawnToken([byte; 16]) }
}

/// A shard with node 1 as its primary and node 4 as its replica. The test supplies the later cluster states.
struct Fixture {
    core: Arc<NodeCore>,
    incarnation: Arc<IncarnationContext>,
    states: watch::Sender<Arc<Topology>>,
    topology: Topology,
    tasks: tokio::task::JoinSet<()>,
}

impl Fixture {
    async fn new() -> Self {
        let mut scene = Self::before_hand_overs().await;
        scene.tasks.spawn(run(scene.incarnation.clone()));
        scene
    }

    /// Creates a fixture that installs cluster states, but has not started the hand-over task.
    async fn before_hand_overs() -> Self {
        Self::under(capstan_proto::rules::Rules::ALL).await
    }

    async fn under(rules: capstan_proto::rules::Rules) -> Self {
        let flags = [("meta", "127.0.0.1:1")].map(|(name, value)| (name.into(), value.into()));
        let config: Config = load::load(None, |_| None, flags).expect("valid settings");
        let core = NodeCore::new(Env { rules, ..Env::real() }, config);
        core.engine.set_id(node(1));
        let group = || {
            let group = MetaGroup::new(&core.engine.env, &Secret::default(), "127.0.0.1:1");
            Arc::new(group.expect("an address"))
        };
        let dir = DataDir::open(&core.engine.env, "").expect("no directory");
        let incarnation = Arc::new(IncarnationContext::new(
            core.control.clone(),
            node(1),
            incarnation_of(1),
            group(),
            group(),
            dir,
        ));
        let (states, installed) = watch::channel(Arc::new(Topology::default()));
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(install::run(incarnation.clone(), installed));
        let mut topology = cluster();
        topology.set(Row::Setting { name: HOLD_LIMIT.into(), value: "86400000".into() });
        let mut scene = Self { core, incarnation, states, topology, tasks };
        scene.install().await;
        scene.grant();
        scene
    }

    fn shard(&self) -> ShardRow {
        self.topology.led_by(node(1)).or_else(|| self.topology.led_by(node(4))).expect("led").clone()
    }

    /// Installs the next version of the cluster state, and waits until it is in force.
    async fn install(&mut self) {
        self.topology.version.index += 1;
        let version = self.topology.version;
        self.states.send_replace(Arc::new(self.topology.clone()));
        let mut in_force = self.incarnation.in_force.subscribe();
        let _ = in_force.wait_for(|reached| *reached >= version).await.expect("installed");
    }

    async fn set_phase(&mut self, phase: ShardPhase) {
        let shard = ShardRow { phase, ..self.shard() };
        self.topology.set(Row::Shard(shard));
        self.install().await;
    }

    /// Grants the lease, as a heartbeat response from the meta leader would.
    fn grant(&self) {
        let version: Version = self.topology.version;
        self.incarnation.with_lease(|lease, now| {
            let sequence = lease.send(StreamNumber(1), now);
            let primary_role = lease.primary_role().expect("leads");
            let duration = Duration::from_secs(3600);
            let grant =
                Grant { node: node(1), incarnation: incarnation_of(1), primary_role, duration, version };
            lease.answered(StreamNumber(1), sequence, Some(grant), now);
        });
    }

    fn follow(&self) -> Follower {
        self.incarnation.core.engine.log.follow(
            node(4),
            incarnation_of(4),
            FollowerOut::new(tokio::io::sink()),
        )
    }

    fn serves(&self) -> bool {
        self.incarnation.core.engine.serving.covers(self.incarnation.core.engine.now())
    }
}

/// Runs a client command. Returns its reply, or the step at which it has to wait.
fn run_command(core: &NodeCore, line: &str) -> Result<String, NextStep> {
    let mut session = Session { authenticated: true, ..Session::default() };
    let mut input = Input::default();
    input.free_space()[..line.len()].copy_from_slice(line.as_bytes());
    input.filled(line.len());
    let mut out = Reply::over(Vec::new(), session.resp);
    loop {
        let mut ran = RunSummary::default();
        let step = Scratch::with(|scratch| {
            dispatch::run(core, &mut session, &mut input, &mut out, scratch, &mut ran)
        });
        match step {
            NextStep::Drained => return Ok(String::from_utf8_lossy(out.bytes()).into_owned()),
            // The lane's access has just changed, or the lane is locked. Retry, as a connection would.
            NextStep::Busy(_) => std::thread::yield_now(),
            // After several retries, a connection waits for the lane on a blocking thread.
            NextStep::Long(call) => {
                _ = call.run(core, &mut session, &mut out).map_err(|_| NextStep::Paused)?
            }
            step => return Err(step),
        }
    }
}

/// A key in the slots 101..8191, which node 1 serves.
const KEY: &str = "c";

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), waiting).await.unwrap_or_else(|_| panic!("never: {what}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handover_waits_for_the_candidate_and_redirects_paused_clients() {
    let mut scene = Fixture::new().await;
    let core = scene.core.clone();
    let (follower, log) = (scene.follow(), core.engine.log.clone());
    assert_eq!(run_command(&core, &format!("SET {KEY} 1\n")).expect("served"), "+OK\r\n");
    scene.set_phase(ShardPhase::Planned { attempt: ATTEMPT, candidate: node(4) }).await;
    assert!(matches!(run_command(&core, &format!("SET {KEY} 2\n")), Err(NextStep::Paused)));
    until("what was executed is sealed", || log.is_sent(2)).await;
    let last = log.last();
    follower.acked(last.batch.0 - 1, 0);
    tokio::task::yield_now().await;
    assert!(
        scene.serves() && core.engine.report.snapshot().handed_over.is_none(),
        "the candidate lacks a batch"
    );
    follower.acked(last.batch.0, 0);
    until("handed over", || core.engine.report.snapshot().handed_over.is_some()).await;
    assert_eq!(
        core.engine.report.snapshot().handed_over,
        Some(HandedOver { attempt: ATTEMPT, position: last })
    );
    // The lease is released, and no grant that was in flight restores it (rule `commit-ends-attempt`).
    assert!(!scene.serves());
    scene.grant();
    assert!(!scene.serves());

    let waiting = tokio::spawn({
        let core = core.clone();
        async move { core.engine.pauses.changed(&*core.engine.env.clock).await }
    });
    let promoted = ShardRow {
        primary: node(4),
        incarnation: incarnation_of(4),
        epoch: ShardEpoch(2),
        replicas: vec![node(1)],
        phase: ShardPhase::Steady,
        ..scene.shard()
    };
    scene.topology.set(Row::Shard(promoted));
    scene.install().await;
    // The new primary may not know of its promotion yet, and would redirect clients back.
    assert!(
        !waiting.is_finished()
            && matches!(run_command(&core, &format!("SET {KEY} 2\n")), Err(NextStep::Paused))
    );
    until("released once the new primary has answered", || {
        core.replication.with_link(|link| link.up = true);
        waiting.is_finished()
    })
    .await;
    let moved = run_command(&core, &format!("SET {KEY} 2\n")).expect("an answer");
    assert!(moved.starts_with("-MOVED ") && moved.ends_with(":7004\r\n"), "{moved}");
    until("reported", || core.engine.report.snapshot().last_pause.is_some()).await;
    let told = core.engine.report.snapshot();
    assert_eq!((told.handed_over, told.last_pause.map(|held| held.attempt)), (None, Some(ATTEMPT)));
    assert!(follower.has_ended() && log.last() == last, "nothing was executed since");
    scene.tasks.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aborted_attempt_resumes_clients_once_the_lease_is_back() {
    let mut scene = Fixture::new().await;
    let core = scene.core.clone();
    let follower = scene.follow();
    scene.set_phase(ShardPhase::Planned { attempt: ATTEMPT, candidate: node(4) }).await;
    follower.acked(core.engine.log.last().batch.0, 0);
    until("handed over", || core.engine.report.snapshot().handed_over.is_some()).await;
    scene.set_phase(ShardPhase::Steady).await;
    assert!(
        matches!(run_command(&core, &format!("GET {KEY}\n")), Err(NextStep::Paused)),
        "no lease yet, and no error for it"
    );
    scene.grant();
    until("released", || core.engine.pauses.action(core.engine.now()) == PauseAction::NotPaused).await;
    assert_eq!(run_command(&core, &format!("GET {KEY}\n")).expect("served"), "$-1\r\n");
    assert!(core.engine.report.snapshot().handed_over.is_none() && !follower.has_ended());
    scene.tasks.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attempt_that_ends_before_its_handover_starts_resumes_clients() {
    let mut scene = Fixture::before_hand_overs().await;
    let core = scene.core.clone();
    scene.set_phase(ShardPhase::Planned { attempt: ATTEMPT, candidate: node(4) }).await;
    assert!(matches!(run_command(&core, &format!("GET {KEY}\n")), Err(NextStep::Paused)));
    scene.set_phase(ShardPhase::Steady).await;
    scene.tasks.spawn(run(scene.incarnation.clone()));
    until("released", || core.engine.pauses.action(core.engine.now()) == PauseAction::NotPaused).await;
    assert_eq!(run_command(&core, &format!("GET {KEY}\n")).expect("served"), "$-1\r\n");
    scene.tasks.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_attempt_before_the_lease_is_back_keeps_clients_paused() {
    let mut scene = Fixture::new().await;
    let core = scene.core.clone();
    let follower = scene.follow();
    scene.set_phase(ShardPhase::Planned { attempt: ATTEMPT, candidate: node(4) }).await;
    follower.acked(core.engine.log.last().batch.0, 0);
    until("handed over", || core.engine.report.snapshot().handed_over.is_some()).await;
    scene.set_phase(ShardPhase::Steady).await;
    until("its end is seen", || core.engine.report.snapshot().handed_over.is_none()).await;
    let next = AttemptId(ATTEMPT.0 + 1);
    scene.set_phase(ShardPhase::Planned { attempt: next, candidate: node(4) }).await;
    scene.grant();
    until("the next one is handed over", || {
        core.engine.report.snapshot().handed_over.is_some_and(|over| over.attempt == next)
    })
    .await;
    assert_eq!(core.engine.pauses.action(core.engine.now()), PauseAction::Wait);
    assert!(matches!(run_command(&core, &format!("GET {KEY}\n")), Err(NextStep::Paused)));
    scene.tasks.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_a_new_primary_wait_for_its_first_lease() {
    let mut scene = Fixture::new().await;
    let core = scene.core.clone();
    assert_eq!(run_command(&core, &format!("SET {KEY} 1\n")).expect("served"), "+OK\r\n");
    let again = ShardRow { epoch: ShardEpoch(2), ..scene.shard() };
    scene.topology.set(Row::Shard(again));
    scene.install().await;
    assert!(!scene.serves() && matches!(run_command(&core, &format!("GET {KEY}\n")), Err(NextStep::Paused)));
    scene.grant();
    assert_eq!(run_command(&core, &format!("GET {KEY}\n")).expect("served"), "$1\r\n1\r\n");
    // Clients also wait through a later gap, but not once the lease can no longer return.
    scene.incarnation.with_lease(|lease, _| lease.give_up());
    assert!(matches!(run_command(&core, &format!("GET {KEY}\n")), Err(NextStep::Paused)));
    scene.incarnation.stop();
    let down = run_command(&core, &format!("GET {KEY}\n")).expect("an answer");
    assert_eq!(down, "-CLUSTERDOWN The cluster is down\r\n");
    scene.tasks.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_candidate_leaves_the_lease_held_until_the_abort_is_committed() {
    let mut scene = Fixture::new().await;
    let core = scene.core.clone();
    let _follower = scene.follow();
    assert_eq!(run_command(&core, &format!("SET {KEY} 1\n")).expect("served"), "+OK\r\n");
    scene.topology.set(Row::Setting { name: HOLD_LIMIT.into(), value: "1".into() });
    scene.set_phase(ShardPhase::Planned { attempt: ATTEMPT, candidate: node(4) }).await;
    until("the limit has passed", || {
        core.engine.pauses.action(core.engine.now()) == PauseAction::TimedOut(PauseUntil::HandedOver(ATTEMPT))
    })
    .await;
    let answer = run_command(&core, &format!("SET {KEY} 2\n")).expect("an answer");
    assert!(answer.starts_with("-TRYAGAIN"), "{answer}");
    assert!(scene.serves() && core.engine.report.snapshot().handed_over.is_none());
    // The pause outlasts the limit, because only the committed state ends it (rule `commit-ends-attempt`).
    scene.set_phase(ShardPhase::Steady).await;
    until("released", || core.engine.pauses.action(core.engine.now()) == PauseAction::NotPaused).await;
    assert_eq!(run_command(&core, &format!("GET {KEY}\n")).expect("served"), "$1\r\n1\r\n");
    scene.tasks.shutdown().await;
}
