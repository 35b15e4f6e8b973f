//! The heartbeat stream to the meta leader, and the handling of its responses, which renew the lease.
//!
//! This module decides when to send (periodically, and immediately after a change), and when to switch from
//! an unresponsive server to another, which `leader_search.rs` finds. `view/lease/mod.rs` decides whether a
//! grant is valid. The stream runs on the control path's own thread and waits only for the network, so no
//! lane, script or disk can delay it.

use super::backoff::Backoff;
use super::incarnation::IncarnationContext;
use super::leader_search::{self, Opened, RETRY_DELAY};
use super::on_disk;
use super::watch_lag::Lag;
use bytes::Bytes;
use capstan_node_engine::config::Key;
use capstan_node_engine::engine::addresses;
use capstan_node_engine::engine::slot_handoff::stopped_migrations;
use capstan_node_engine::view::lease::{Grant, GrantOutcome, LeaseSource, PrimaryRole, StreamNumber};
use capstan_node_engine::view::report::ImportProgress;
use capstan_proto::env::BoxFuture;
use capstan_proto::ids::{GroupId, NodeId, Position, ShardEpoch, ShardId, Version};
use capstan_proto::level::Level;
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::{redirect, v1};
use capstan_proto::timing::{
    LEASE_TTL_CEILING_MS, LEASE_TTL_FLOOR_MS, RAFT_HEARTBEAT_MS, SMALL_CLUSTER_NODES_MAX, heartbeat_every_ms,
    replica_heartbeat_every_ms,
};
use capstan_proto::topology::Topology;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tonic::{Status, Streaming};

/// Once heartbeats have been unanswered for this long, the node looks for a new leader among the other
/// servers, and keeps its stream meanwhile. No election ends sooner after a leader's loss.
const SEARCH_AFTER: Duration = Duration::from_millis(4 * RAFT_HEARTBEAT_MS);
/// The node closes a stream whose heartbeats have been unanswered for this many intervals. The interval here
/// is a tenth of the failure timeout, and at most 500 ms.
const UNANSWERED_MAX: u32 = 3;
/// The same in a large cluster, whose leader may be overloaded. New connections from all nodes would add to that.
const UNANSWERED_MAX_IF_LARGE: u32 = 8;

/// Sends heartbeats until the incarnation ends. `seen` gives the newest cluster state that this node has
/// received.
pub(crate) async fn run(
    incarnation: Arc<IncarnationContext>,
    group: GroupId,
    seen: watch::Receiver<Arc<Topology>>,
) {
    let (mut number, mut leader, mut found) = (0, None, None);
    let mut backoff = Backoff::starting_at(RETRY_DELAY);
    loop {
        number += 1;
        let nodes = seen.borrow().nodes.len();
        let opened = match found.take() {
            Some(opened) => opened,
            None => leader_search::find(&incarnation, nodes, None).await,
        };
        let heard = incarnation.last_leader_reply();
        let stream = Stream::new(&incarnation, &seen, group, StreamNumber(number), opened);
        let why = match stream.run(&mut leader).await {
            Ok(opened) => {
                found = Some(opened);
                continue;
            }
            Err(why) => why,
        };
        tracing::debug!(why, "the heartbeat stream has ended: reconnecting");
        *incarnation.heartbeat_error.lock() = format!("no meta leader is reachable ({why})");
        if incarnation.last_leader_reply() != heard {
            backoff.reset();
        }
        tokio::time::sleep(backoff.pause(nodes, incarnation.core.engine.env.random.u64())).await;
    }
}

/// A heartbeat stream to one meta server.
struct Stream<'a> {
    incarnation: &'a Arc<IncarnationContext>,
    seen: &'a watch::Receiver<Arc<Topology>>,
    group: GroupId,
    number: StreamNumber,
    address: String,
    up: mpsc::Sender<v1::HeartbeatRequest>,
    down: Streaming<v1::HeartbeatReply>,
    /// The sum of the intervals after the periodic heartbeats that were sent since the last reply.
    unanswered: Duration,
    lag: Lag,
    /// The number of completed full syncs, and the sequence number of the first heartbeat after the latest
    /// one.
    full_syncs: (u64, u64),
    sent: super::users::SentHeartbeats,
}

impl<'a> Stream<'a> {
    fn new(
        incarnation: &'a Arc<IncarnationContext>,
        seen: &'a watch::Receiver<Arc<Topology>>,
        group: GroupId,
        number: StreamNumber,
        opened: Opened,
    ) -> Self {
        let Opened { address, up, down } = opened;
        let lag = Lag::default();
        Self {
            incarnation,
            seen,
            group,
            number,
            address,
            up,
            down,
            unanswered: Duration::ZERO,
            lag,
            full_syncs: (0, 0),
            sent: Default::default(),
        }
    }

    /// Sends heartbeats and handles responses until another server accepts a stream, which is returned, or
    /// until this stream fails. `leader` is the address of the last server that has answered a heartbeat.
    async fn run(mut self, leader: &mut Option<String>) -> Result<Opened, String> {
        let mut next = Box::pin(tokio::time::sleep(Duration::ZERO));
        let (mut search, mut has_answered) = (None::<BoxFuture<'a, Opened>>, false);
        loop {
            let mut due = false;
            tokio::select! {
                biased;
                () = &mut next => due = true,
                () = self.incarnation.heartbeat_now.notified() => {}
                () = self.incarnation.report.until_urgent() => {}
                reply = self.down.message() => {
                    let reply = self.check_open(reply)?;
                    if !reply.ask {
                        self.handle_reply(reply);
                        search = None;
                        if !std::mem::replace(&mut has_answered, true) {
                            let previous = leader.replace(self.address.clone());
                            self.incarnation.heartbeat_moved.send_replace(previous);
                        }
                        continue;
                    }
                    if let Some(announced) = reply.announced {
                        super::announcements::receive(self.incarnation, announced, reply.version);
                        continue;
                    }
                    // The leader requests this node's status, so send a heartbeat immediately.
                    if reply.renew[..] == self.incarnation.id.token.0 {
                        tracing::info!("restarting for a rolling restart");
                        self.incarnation.core.engine.stopping.request_restart();
                    }
                }
                Some(opened) = async { Some(search.as_mut()?.await) } => return Ok(opened),
            }
            let sent = self.send();
            if !due {
                continue;
            }
            let nodes = self.seen.borrow().nodes.len();
            let intervals =
                if nodes > SMALL_CLUSTER_NODES_MAX { UNANSWERED_MAX_IF_LARGE } else { UNANSWERED_MAX };
            if self.unanswered >= intervals * interval(self.incarnation.failure_timeout()) || !sent {
                self.incarnation.group.mark_unreachable(&self.address);
                return Err(format!("{} does not answer heartbeats", self.address));
            }
            if self.unanswered >= SEARCH_AFTER && search.is_none() {
                search =
                    Some(Box::pin(leader_search::find(self.incarnation, nodes, Some(self.address.clone()))));
            }
            // Add up the intervals instead of reading the clock, so that a suspension of this process does
            // not count against the server.
            let pause = match self.seen.borrow().led_by(self.incarnation.node) {
                Some(_) => interval(self.incarnation.ttl()),
                None => Duration::from_millis(replica_heartbeat_every_ms(
                    self.incarnation.ttl().as_millis() as u64,
                    nodes,
                )),
            };
            self.unanswered += pause;
            next = Box::pin(tokio::time::sleep(pause));
        }
    }

    /// Returns the reply that was read from the stream, or why the stream has ended.
    fn check_open(
        &self,
        read: Result<Option<v1::HeartbeatReply>, Status>,
    ) -> Result<v1::HeartbeatReply, String> {
        match read {
            Ok(Some(reply)) => Ok(reply),
            Ok(None) => {
                self.incarnation.group.mark_unreachable(&self.address);
                Err(format!("{} ended the stream", self.address))
            }
            Err(status) => {
                self.incarnation.group.failed(&self.address, &status);
                Err(format!("{}: {}", self.address, redirect::reason(&status)))
            }
        }
    }

    /// Queues a heartbeat. Returns `false` if the queue is full or closed.
    fn send(&mut self) -> bool {
        let incarnation = self.incarnation;
        let fresh = addresses::announced(&incarnation.core.engine);
        if **incarnation.addresses.load() != fresh {
            incarnation.addresses.store(Arc::new(fresh));
        }
        let Ok(place) = self.up.try_reserve() else { return false };
        incarnation.check_batcher_health();
        // Record the send time before sending: the lease is counted from that time, so it ends here before it
        // ends on the meta leader (rule `leader-counts-longer`).
        let (sequence, reached, confirmed, claim, proposal) = incarnation.with_lease(|lease, now| {
            let sequence = lease.send(self.number, now);
            (sequence, lease.reached(), lease.confirmed(), lease.claim(), lease.proposal())
        });
        self.sent.record(sequence, incarnation.core.engine.now());
        let copies = incarnation.report.full_syncs();
        if copies != self.full_syncs.0 {
            self.full_syncs = (copies, sequence);
        }
        let core = &incarnation.core;
        // Read before the health, so that a heartbeat which reports a new copy also reports its unbuilt indexes.
        let synced_with = incarnation.report.snapshot().synced_with;
        let (health, seen) = (self.health(claim), Arc::clone(&self.seen.borrow()));
        place.send(v1::HeartbeatRequest {
            sequence,
            node: Bytes::copy_from_slice(&incarnation.node.0),
            incarnation: Some((&incarnation.id).into()),
            version: Some((&reached).into()),
            confirmed: Some((&confirmed).into()),
            role: role(incarnation, claim),
            shard: claim
                .map(|primary_role| Bytes::copy_from_slice(&primary_role.shard.0))
                .unwrap_or_default(),
            epoch: claim.map(|primary_role| primary_role.epoch.0).unwrap_or_default(),
            health: Some(health),
            whole_of: synced_with.map(|with| Bytes::copy_from_slice(&with.shard.0)).unwrap_or_default(),
            whole_epoch: synced_with.map(|with| with.epoch.0).unwrap_or_default(),
            addresses: Some((&**incarnation.addresses.load()).into()),
            level: Level::NEWEST.0,
            obeys: Some(core.engine.group_binding.expected_group(self.group, &seen)),
            witnesses: proposal.as_ref().map(Into::into),
            witnessed: super::witness::reports(incarnation, self.seen).iter().map(Into::into).collect(),
            ..status_fields(incarnation, claim)
        });
        true
    }

    /// Returns the figures and conditions that operators and autopilot read.
    fn health(&self, claim: Option<PrimaryRole>) -> v1::Health {
        let (incarnation, core) = (self.incarnation, &self.incarnation.core);
        let busy = core.busy.longest(core.engine.now());
        let (command, lasting) = busy.unwrap_or_default();
        v1::Health {
            busy_command: command.to_owned(),
            busy_ms: lasting.as_millis() as u64,
            memory_bytes: core.engine.lanes.memory() as u64,
            capacity_bytes: core.engine.memory.capacity_bytes(),
            has_maxmemory: core.engine.memory.limit().is_some(),
            refusals: Some(core.refusals().to_wire()),
            operations: core.engine.stats.processed.load(Ordering::Relaxed),
            keys: core.engine.lanes.by_database().iter().map(|held| held.keys).sum(),
            clients: core.clients.count().into(),
            admin_port: core.engine.config.admin_port().map_or(0, u32::from),
            lives_ms: core.engine.now().since(incarnation.program_started).as_millis().max(1) as u64,
            link_down_ms: link_down(incarnation, claim).as_millis() as u64,
            far_behind: claim.is_none() && core.services.replication.is_far_behind(),
            index_build: core.services.replication.unfinished_index(),
            paused_index: core.engine.indexes.paused_build(),
            disk_ms: incarnation.cache_write.elapsed(&*core.engine.env.clock).as_millis() as u64,
            settings: super::settings::differing(&core.engine.config, &self.seen.borrow()),
            unmet_settings: core.engine.config.unmet_settings(),
            adaptability: core.wanted.is_enabled.then(|| v1::Adaptability {
                takes_maxmemory: core.engine.config.takes_wanted_value(Key::Maxmemory),
                takes_appendonly: core.engine.config.takes_wanted_value(Key::Appendonly),
                available_bytes: core.engine.config.available_memory(),
                startup_bytes: core.engine.memory.startup_bytes() as u64,
            }),
            on_promises_ms: core.engine.serving.on_promises_for(core.engine.now()).as_millis() as u64,
            wall_ms: core.engine.wall_time().0,
            lag_ms: core.services.replication.log_lag_ms(core.engine.now()),
            peer_level: core.standby.peer_level(core.engine.topology().pairing.as_deref()),
            password_tag: Some(password_tag(incarnation)),
            certificate_expires_ms: core
                .engine
                .env
                .net
                .tls()
                .and_then(|tls| tls.expires())
                .map_or(0, |at| at.0),
            certificate_error: core.engine.env.net.tls().map(|tls| tls.reload_error()).unwrap_or_default(),
            is_certificate_for_other_host: is_certificate_for_other_host(incarnation),
            ..v1::Health::default()
        }
    }

    fn handle_reply(&mut self, reply: v1::HeartbeatReply) {
        self.unanswered = Duration::ZERO;
        let level = self.seen.borrow().level;
        if let Some(why) = why_ahead(&reply, level) {
            return self.incarnation.stop_obeying(why);
        }
        self.incarnation.resume_obeying();
        self.incarnation.record_leader_reply();
        self.incarnation.report.is_successor_preparing.store(reply.successor_is_preparing, Ordering::SeqCst);
        self.incarnation.core.engine.view().note_offsets(&reply.offsets);
        self.incarnation.group.set_leader(&self.address);
        self.incarnation.group.learn_members(reply.meta_servers);
        self.incarnation.set_ttl(reply.ttl_ms.clamp(LEASE_TTL_FLOOR_MS, LEASE_TTL_CEILING_MS));
        *self.incarnation.heartbeat_error.lock() = match reply.refused_why.as_str() {
            "" => String::new(),
            why => format!("the meta leader refuses a lease: {why}"),
        };
        let newest = reply.version.and_then(|version| Version::try_from(version).ok());
        self.sent.on_reply(self.incarnation, reply.sequence, newest);
        let grant = match reply.grant.map(grant).transpose() {
            Ok(grant) => grant,
            Err(error) => {
                tracing::error!(%error, address = self.address, "cannot decode a lease grant");
                None
            }
        };
        let number = self.number;
        let (worth, heard, now) = self.incarnation.with_lease(|lease, now| {
            if grant.is_some() && lease.source(now) != Some(LeaseSource::Grant) {
                // Only a primary with a grant may propose witnesses.
                self.incarnation.review_witnesses.notify_one();
            }
            (lease.answered(number, reply.sequence, grant, now), lease.last_contact(), now)
        });
        heard.into_iter().for_each(|sent| self.incarnation.core.engine.log.record_grant(sent));
        if matches!(
            worth,
            Some(
                GrantOutcome::Unsolicited
                    | GrantOutcome::NotOurs
                    | GrantOutcome::Expired
                    | GrantOutcome::GivenUp
            )
        ) {
            tracing::debug!(
                sequence = reply.sequence,
                "ignored a lease grant that is stale or not for this role"
            );
        }
        let newest = newest.or(grant.map(|grant| grant.version));
        if newest.is_some_and(|newest| *self.incarnation.in_force.borrow() >= newest) {
            self.record_current_state(reply.sequence);
        }
        let seen = self.seen.borrow().version;
        if self.lag.check(seen, newest.unwrap_or_default(), now) {
            self.incarnation.watch_lagging.send_replace(());
        }
    }

    /// Records that the reply to heartbeat `sequence` knew no newer cluster state than the one in force.
    fn record_current_state(&self, sequence: u64) {
        if sequence >= self.full_syncs.1 {
            self.incarnation.report.set_current_after(self.full_syncs.0);
        }
        // The send time counts, because the reply may have waited while this process was suspended.
        if let Some(sent) = self.sent.time_of(sequence) {
            self.incarnation.core.contact.state_confirmed.record(sent);
        }
    }
}

/// Returns why the sender of `reply` lacks this node's cluster state, which is at feature level `level`, or `None` if
/// the sender has that state (rule `same-lineage`).
fn why_ahead(reply: &v1::HeartbeatReply, level: Level) -> Option<String> {
    match reply.is_node_ahead {
        Some(is_ahead) => is_ahead.then(|| reply.refused_why.clone()),
        None => (level >= Level::LINEAGE).then(|| {
            format!(
                "the meta leader runs a release that cannot have this node's cluster state of feature level {level}: start \
                 the meta servers with the newer release, and run `capstan check`"
            )
        }),
    }
}

/// Returns the heartbeat interval for a lease of `ttl`.
fn interval(ttl: Duration) -> Duration {
    Duration::from_millis(heartbeat_every_ms(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)))
}

/// Returns a digest of the clients' password, keyed by the cluster secret, or 0 if none is set. It lets
/// `capstan check` compare the nodes' passwords without revealing them.
fn password_tag(incarnation: &IncarnationContext) -> u32 {
    if let Some(digest) = incarnation.core.engine.topology().users.password() {
        return incarnation.secret.tag_of(&digest.0);
    }
    let password = incarnation.core.engine.config.text(Key::Requirepass);
    if password.is_empty() { 0 } else { incarnation.secret.tag_of(password.as_bytes()) }
}

/// Returns whether clients that check names would refuse the node's certificate at the addresses that it announces.
fn is_certificate_for_other_host(incarnation: &IncarnationContext) -> bool {
    let (engine, topology) = (&incarnation.core.engine, incarnation.core.engine.topology());
    let (Some(tls), Some(row)) = (engine.env.net.tls(), topology.nodes.get(&incarnation.node)) else {
        return false;
    };
    row.addresses.tls_port != 0 && tls.is_for_other_hosts(&[&row.addresses.ip, &row.addresses.hostname])
}

/// Returns a heartbeat with only its status fields set: log position, disk, handover, migrations and so on.
/// The time at which this primary served its first command is included only if that was in the epoch of
/// `claim`.
fn status_fields(incarnation: &IncarnationContext, claim: Option<PrimaryRole>) -> v1::HeartbeatRequest {
    let report = &incarnation.core.engine.report;
    let (told, disk) = (report.snapshot(), on_disk::disk_log_report(incarnation));
    let position = Some(incarnation.core.engine.log.last()).filter(|last| *last != Position::default());
    let now = incarnation.core.engine.now();
    let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    let first =
        told.first_served.filter(|(epoch, _)| claim.is_some_and(|primary_role| primary_role.epoch == *epoch));
    v1::HeartbeatRequest {
        disk,
        set_aside: capstan_node_engine::persistence::aside::heartbeat_status(&incarnation.core.services.disk),
        position: position.as_ref().map(Into::into),
        handed_over: told
            .handed_over
            .map(|over| v1::HandedOver { attempt: over.attempt.0, position: Some((&over.position).into()) }),
        wants_handover: report.wants_handover(),
        handover_can_wait: report.handover_can_wait.load(Ordering::SeqCst),
        first_served: first
            .map(|(epoch, at)| v1::FirstServed { epoch: epoch.0, ago_us: micros(now.since(at)) }),
        held: told.last_pause.map(|held| v1::Held {
            shard: Bytes::copy_from_slice(&held.shard.0),
            attempt: held.attempt.0,
            hold_us: micros(held.duration),
        }),
        let_go: stopped_migrations(&incarnation.core.engine, claim),
        announced: super::announcements::reports(incarnation, claim),
        taken_in: report.imports(claim).into_iter().map(taken_in).collect(),
        in_sync: super::in_sync::current_proposal(incarnation),
        lag_counter: incarnation.core.engine.log.replica_lag().counter().0,
        unexplained: report.unexplained(claim),
        dir_birth_ns: incarnation.dir.birth_ns(),
        users: Some((&*incarnation.users_persisted.lock()).into()),
        in_force: Some((&*incarnation.in_force.borrow()).into()),
        ..v1::HeartbeatRequest::default()
    }
}

fn taken_in((id, taken): (MigrationId, ImportProgress)) -> v1::TakenIn {
    v1::TakenIn {
        id: Some((&id).into()),
        source_epoch: taken.source.0,
        keys: taken.keys,
        keys_expected: taken.keys_expected,
        bytes: taken.bytes,
        bytes_expected: taken.bytes_expected,
        slots: taken.slots,
        took_ms: taken.took.as_micros().div_ceil(1000) as u64,
        waits: taken.is_queued,
        whole_at: taken.complete_at.as_ref().map(Into::into),
        trouble: taken.trouble,
        // Only the source knows the duration of the pause, and reports it when clients resume.
        hold_us: 0,
    }
}

/// Returns how long a replica's link to its primary has been down. On a primary, this clears the time of the
/// last disconnection, which would be misleading after a later demotion.
fn link_down(incarnation: &IncarnationContext, claim: Option<PrimaryRole>) -> Duration {
    let now = incarnation.core.engine.now();
    incarnation.core.services.replication.with_link(|link| {
        link.down_since = link.down_since.filter(|_| claim.is_none());
        link.down_since.filter(|_| !link.up).map_or(Duration::ZERO, |since| now.since(since))
    })
}

fn role(incarnation: &IncarnationContext, claim: Option<PrimaryRole>) -> u32 {
    let topology = incarnation.core.engine.topology();
    let member = topology.nodes.get(&incarnation.node).is_some_and(|node| node.shard.is_some());
    match claim {
        Some(_) => 1,
        None if member && topology.led_by(incarnation.node).is_none() => 2,
        None => 0,
    }
}

fn grant(grant: v1::Grant) -> Result<Grant, BadMessage> {
    Ok(Grant {
        node: NodeId::from_slice(&grant.node)?,
        incarnation: grant.incarnation.ok_or(BadMessage::Missing("incarnation"))?.try_into()?,
        primary_role: PrimaryRole {
            shard: ShardId::from_slice(&grant.shard)?,
            epoch: ShardEpoch(grant.epoch),
        },
        duration: Duration::from_millis(grant.duration_ms.min(LEASE_TTL_CEILING_MS)),
        version: grant.version.ok_or(BadMessage::Missing("version"))?.try_into()?,
    })
}
