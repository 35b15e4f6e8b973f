//! A new cluster state takes effect on this node, in the one order that is safe (rule `check-under-lane-lock`).
//!
//! First the lease learns of it, and ends if the role does; then what `view/role.rs` says. From then on it is in force: whoever
//! takes a lane goes by it, and grants that waited for it are good (rule `grant-waits-for-version`). Commands that have their lanes since before may go
//! on for long, and neither the lease nor the next state waits for them: [`settle`] does, and then the version is confirmed
//! to the meta group. What may block is done off the control path's own thread, so that no heartbeat waits for it.
//! A state that leaves this node's [`LocalView`] as they were is shown to clients, and that is all.

use super::life::Life;
use crate::clients::blocking::{self, Why};
use crate::control::Control;
use crate::engine::slot_handoff;
use crate::log::Required;
use crate::log::in_sync::Orders;
use crate::migration::Imports;
use crate::replication::{Receiver, replaced};
use crate::store::NodeWide;
use crate::view::hold::Until;
use crate::view::local_view::LocalView;
use crate::view::role::{self, Data, Duty, Step};
use crate::view::{View, ViewSource};
use capstan_proto::ids::{Position, Version};
use capstan_proto::settings::{HOLD_LIMIT, MIN_REPLICAS_MAX_LAG, MIN_REPLICAS_TO_WRITE};
use capstan_proto::topology::Topology;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::sync::watch;

/// Clients wait no longer than this for a new primary's first lease, which one heartbeat brings where all is well.
const FIRST_LEASE_LIMIT: Duration = Duration::from_millis(500);

/// Shows a cluster state to clients and lanes. Waits for none of them.
pub(crate) fn show(core: &Control, view: View) {
    follow_settings(core, view.topology());
    core.engine.install(view);
}

fn follow_settings(core: &Control, topology: &Topology) {
    core.engine.config.follow_cluster(&topology.settings);
    core.engine.log.set_required(Required {
        replicas: topology.setting_number(MIN_REPLICAS_TO_WRITE),
        lag_max: Duration::from_secs(topology.setting_number(MIN_REPLICAS_MAX_LAG)),
    });
}

/// Installs what the watch brings, one state after the other, the newest only. Ends when the watch does.
pub(crate) async fn run(life: Arc<Life>, mut states: watch::Receiver<Arc<Topology>>) {
    let mut installer = Installer { life: Arc::clone(&life), receiver: None, log: None, local_view: None };
    let mut loaded_of = life.core.services.disk.recovered().and_then(|recovered| recovered.shard);
    while states.changed().await.is_ok() {
        let topology = super::settings::next_state(&life, &mut states).await;
        // It may have left its shard while it was down. A state that does not know this life yet may be older than the disk.
        let own = topology.nodes.get(&life.node).filter(|row| row.incarnation == life.incarnation);
        if own.is_some_and(|row| loaded_of.take().is_some_and(|shard| row.shard != Some(shard))) {
            installer.take(&topology, Step::Leave(Data::Dropped)).await;
        }
        let version = topology.version;
        // Before a heartbeat reports the version: FUNCTION LOAD answers on that report.
        life.core.engine.libraries.follow(&topology, life.node);
        let duty = Duty::of(&topology, life.node, life.incarnation);
        let before = *life.duty.borrow();
        let lead = duty.lead();
        let is_new_lead = life.with_lease(|lease, _| {
            let before = lease.lead();
            lease.attempt_is(duty.attempt().map(|attempt| attempt.id));
            lease.reach(version, lead);
            before != lead
        });
        log_role(&topology, &before, &duty);
        if is_new_lead {
            lead.iter().for_each(|lead| {
                life.report.epoch_begins(lead.epoch);
                life.core.engine.log_is_of(lead.shard);
            });
        }
        slot_handoff::begin(&life.core.engine, &topology, life.node);
        life.core.promoting.store(is_new_lead && lead.is_some(), SeqCst);
        let is_installed = installer.take_all(&topology, &role::steps(&before, &duty)).await;
        life.core.promoting.store(false, SeqCst);
        if !is_installed {
            // Not all of it is in force, so nothing is: the lease runs out by itself.
            tracing::error!(%version, "cannot install the cluster state");
            continue;
        }
        life.core.engine.lanes.tagging().raise_level(topology.level);
        life.with_lease(|lease, _| lease.in_force(version));
        life.duty.send_replace(duty);
        slot_handoff::end(&life.core.engine, &topology);
        life.core.engine.moves().follow(&life.core.engine.view());
        life.unrecorded.lock().follow(&topology, topology.nodes.get(&life.node).and_then(|node| node.shard));
        let over = before.attempt().filter(|_| duty.attempt() != before.attempt());
        let unseen = over.filter(|attempt| attempt.id.0 != life.handing_over.load(SeqCst));
        if let Some(attempt) = unseen {
            // It ended before its hand-over began: nobody else releases its clients.
            life.core.engine.hold.end(Until::HandedOver(attempt.id));
        }
        life.in_force.send_replace(version);
        if is_new_lead {
            life.urge.notify_one();
        }
    }
}

/// Logs a change of role, or of the primary that a replica follows.
fn log_role(topology: &Topology, before: &Duty, duty: &Duty) {
    let is_same = before.lead() == duty.lead() && (duty.lead().is_some() || before == duty);
    match duty {
        _ if is_same => {}
        Duty::Primary { lead, .. } => {
            tracing::info!(epoch = %lead.epoch, "this node is now the primary of shard {}", topology.shard_name(lead.shard));
        }
        Duty::Replica(source) => {
            let (shard, primary) = (topology.shard_name(source.shard), topology.node_name(source.primary));
            tracing::info!(epoch = %source.epoch, %primary, "this node is now a replica of shard {shard}");
        }
        Duty::Nothing => tracing::info!("this node is now neither a primary nor a replica"),
    }
}

/// Confirms versions to the meta group, once nothing runs any more that was let in before them (rule `check-under-lane-lock`). Those who wait for
/// elements of slots that have left are told only then: nobody can join them any more.
pub(crate) async fn settle(life: Arc<Life>) {
    let mut in_force = life.in_force.subscribe();
    let mut taken = Version::default();
    while in_force.changed().await.is_ok() {
        let version = *in_force.borrow_and_update();
        if *life.affected.lock() <= taken {
            life.with_lease(|lease, _| lease.settled(version));
            continue;
        }
        let core = Arc::clone(&life.core);
        let settled = life.offload.run(move || {
            slot_handoff::settle(&core.engine);
            blocking::release_all(&core.engine, &core.blocking, Why::SlotsLeft);
        });
        if settled.await.is_some() {
            taken = version;
            life.with_lease(|lease, _| lease.settled(version));
            life.urge.notify_one();
        }
    }
}

/// This node has left its shard: its log is nobody's, and neither is a copy that it held. Blocks.
fn leave(core: &Control, data: Data) {
    if data == Data::Dropped {
        tracing::info!("this node has left its shard: dropping its copy of the shard's data");
        // No checkpoint may take what is left for the shard's data.
        core.engine.log.start_over(Position::default(), Vec::new());
        core.engine.lanes.apply_node_wide(NodeWide::FlushAll);
    }
    core.engine.log.start_over(Position::default(), Vec::new());
    core.engine.report.set_whole_of(None);
}

/// What a change of roles leaves running.
struct Installer {
    life: Arc<Life>,
    receiver: Option<Receiver>,
    /// The log begins or ends while this node goes on serving.
    log: Option<tokio::task::JoinHandle<()>>,
    /// What the lanes go by.
    local_view: Option<LocalView>,
}

impl Installer {
    /// Takes the steps one after the other; false if one could not be taken: then none after it is.
    async fn take_all(&mut self, topology: &Arc<Topology>, steps: &[Step]) -> bool {
        for step in steps {
            if !self.take(topology, *step).await {
                return false;
            }
        }
        true
    }

    /// Takes one step of a change of roles; false if it could not be taken.
    async fn take(&mut self, topology: &Arc<Topology>, step: Step) -> bool {
        let life = Arc::clone(&self.life);
        let core = Arc::clone(&life.core);
        let done = match step {
            Step::StopReceiver => {
                if let Some(receiver) = self.receiver.take() {
                    receiver.stop_and_join().await;
                }
                Some(())
            }
            Step::Receive(source) => {
                let started =
                    Receiver::start(&core.services.replication, source.shard, source.primary, source.epoch);
                self.receiver = Some(started);
                Some(())
            }
            Step::OpenEpoch(epoch) => {
                self.log_rests().await;
                if let Some(shard) = topology.led_by(life.node) {
                    core.engine.log.journal().belongs_to(shard.id);
                    core.services.disk.aside.leads(shard.id, epoch);
                }
                life.offload.run(move || core.engine.log.open_epoch(epoch)).await
            }
            Step::Want(wanted) => {
                self.log_rests().await;
                life.offload.run(move || core.engine.log.begin(wanted)).await
            }
            Step::WantMeanwhile(wanted) => {
                let before = self.log.take();
                self.log = life.offload.start(before, move || core.engine.log.set_wanted(wanted));
                Some(())
            }
            Step::Hold(attempt) => {
                let limit = Duration::from_millis(topology.setting_number(HOLD_LIMIT));
                core.engine.hold.begin(core.engine.now(), limit, Until::HandedOver(attempt));
                Some(())
            }
            Step::AwaitLease => {
                core.engine.hold.begin(core.engine.now(), FIRST_LEASE_LIMIT, Until::FirstLease);
                Some(())
            }
            Step::Lanes => self.show(topology).await,
            Step::StepDown => {
                self.log_rests().await;
                let closed = life.offload.run(move || {
                    // What the log ends with is all that was executed.
                    core.engine.lanes.settle_access();
                    core.engine.log.step_down();
                    core.engine.releases.sweep(&core.engine);
                });
                closed.await
            }
            Step::Leave(data) => {
                replaced::before_leaving(&core.services.replication, topology, data).await;
                life.offload.run(move || leave(&core, data)).await
            }
        };
        done.is_some()
    }

    /// Clients are answered by this state from now on, and lanes go by it.
    async fn show(&mut self, topology: &Arc<Topology>) -> Option<()> {
        let (life, core) = (&self.life, Arc::clone(&self.life.core));
        let (incarnation, now) = (Some(life.incarnation), core.engine.wall_time());
        let shown = core.engine.view_snapshot();
        let view = shown.next(Arc::clone(topology), life.node, incarnation, ViewSource::Live, now);
        core.engine.log.set_heirs(role::heirs(topology, life.node));
        core.engine
            .log
            .in_sync()
            .set_of_strict_shard(view.shard().is_some_and(|shard| topology.is_strict(shard)));
        core.engine.log.follow_in_sync(Orders::of(topology, life.node, life.incarnation));
        let (before, local_view) = (self.local_view.take(), LocalView::of(&view));
        if local_view.is_some() && local_view == before {
            if shown.topology().settings != topology.settings {
                follow_settings(&core, topology);
            }
            core.engine.tell_clients(view);
        } else {
            *life.affected.lock() = topology.version;
            life.offload.run(move || show(&core, view)).await?;
        }
        life.core.notices.send_if_modified(|board| board.follow(&shown, &life.core.engine.view()));
        self.local_view = local_view;
        Some(())
    }

    /// Returns when nothing changes whether the log is wanted.
    async fn log_rests(&mut self) {
        if let Some(changing) = self.log.take() {
            // An error means that the runtime is ending, and the node with it.
            let _ = changing.await;
        }
    }
}

/// Imports what this node is to own, for as long as the cluster state says so. Runs until the life ends.
pub(crate) async fn import_slots(life: Arc<Life>) {
    let mut in_force = life.in_force.subscribe();
    let mut imports = Imports::default();
    loop {
        imports.follow(&life.core.services.migrations, life.duty.borrow().lead());
        if in_force.changed().await.is_err() {
            return;
        }
    }
}
