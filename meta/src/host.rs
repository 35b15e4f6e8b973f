//! The part of a meta server that exists before it joins a group: its directory's identity, its address and
//! its list of founders. The Raft service uses it before Raft has started.
//!
//! It checks that a Raft message is meant for this directory, and accepts invitations. A member id is
//! assigned once: only a directory without a log or a vote accepts a different one.

use crate::controller::Controller;
use crate::directory::{Directory, Loaded};
use crate::inspection::QuestionRouter;
use crate::members::reachability::Callers;
use crate::raft::wire::MemberIdentity;
use crate::raft::{Identity, Links, LogStore, Machine, MetaRaft};
use crate::usage::UsageStore;
use capstan_proto::env::{BootInstant, Env};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::topology::Location;
use std::io;
use std::sync::{Arc, OnceLock};
use tokio::sync::{Mutex, watch};
use tonic::Status;

/// The software version that this server announces.
pub(crate) const SOFTWARE: &str = env!("CARGO_PKG_VERSION");

/// The parts of a server that exist once it is a member of a group.
pub(crate) struct GroupMember {
    pub(crate) raft: MetaRaft,
    pub(crate) controller: Arc<Controller>,
}

/// The state shared by the services of a meta server.
pub(crate) struct Host {
    pub(crate) env: Env,
    /// The address at which other servers reach this one.
    pub(crate) address: String,
    /// The founders from `--peers`, as sorted `ID@HOST:PORT` strings.
    pub(crate) peers: Vec<String>,
    /// The addresses of the group that has once replaced this directory's server, if one has.
    pub(crate) former_group: Option<Vec<String>>,
    location: Location,
    pub(crate) log: LogStore,
    pub(crate) machine: Arc<Machine>,
    pub(crate) links: Links,
    /// The data nodes that have recently called this server.
    pub(crate) callers: Arc<Callers>,
    pub(crate) usage: UsageStore,
    pub(crate) inspection: QuestionRouter,
    directory: Directory,
    identity: Mutex<Identity>,
    /// This server's id in the group, once it has one.
    member_id: watch::Sender<Option<u64>>,
    member: OnceLock<GroupMember>,
    /// Becomes `true` when the server stops, which ends all open streams.
    stopping: watch::Sender<bool>,
    /// Becomes `true` when the process must restart by re-executing its binary, which may have been upgraded.
    renewed: watch::Sender<bool>,
    started: BootInstant,
}

impl Host {
    pub(crate) fn new(
        env: Env,
        address: String,
        location: Location,
        peers: Vec<String>,
        directory: Directory,
        Loaded { log, machine, identity, former_group }: Loaded,
        links: Links,
    ) -> Self {
        Self {
            started: env.clock.boot(),
            callers: Callers::new(Arc::clone(&env.clock)),
            usage: UsageStore::default(),
            inspection: QuestionRouter::new(env.clock.wall().0 << 20),
            env,
            address,
            peers,
            former_group,
            location,
            log,
            machine,
            links,
            directory,
            identity: Mutex::new(identity),
            member_id: watch::channel(None).0,
            member: OnceLock::new(),
            stopping: watch::channel(false).0,
            renewed: watch::channel(false).0,
        }
    }

    /// Returns the server's Raft handle and controller, or an error if it is not in a group yet.
    pub(crate) fn member(&self) -> Result<&GroupMember, Status> {
        let waiting = || {
            Status::unavailable("this meta server is not in a group yet: it is waiting for the other servers")
        };
        self.member.get().ok_or_else(waiting)
    }

    /// Like `member`, but also fails until the group's id is known. A command served before that would be
    /// rejected merely for arriving too early, and its retries would get the same stored rejection.
    pub(crate) fn in_group(&self) -> Result<&GroupMember, Status> {
        let member = self.member()?;
        match member.raft.state().group() {
            Some(_) => Ok(member),
            None => Err(Status::unavailable("this meta server does not know the identity of its group yet")),
        }
    }

    /// Marks this server as a running member of its group.
    pub(crate) fn set_member(&self, member: GroupMember) {
        // Called once, by `server::run`.
        let _ = self.member.set(member);
    }

    pub(crate) fn stop(&self) {
        self.stopping.send_replace(true);
    }

    /// Requests that the process restart by re-executing its binary, which may have been upgraded.
    pub(crate) fn request_restart(&self) {
        self.renewed.send_replace(true);
    }

    /// Waits until `request_restart` has been called.
    pub(crate) async fn renewed(&self) {
        let mut renewed = self.renewed.subscribe();
        // This cannot fail, because `self` owns the sender.
        let _ = renewed.wait_for(|renewed| *renewed).await;
    }

    pub(crate) fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    pub(crate) async fn identity(&self) -> Identity {
        *self.identity.lock().await
    }

    /// Starts a new generation of the store. See [`Directory::record_generation`].
    pub(crate) async fn record_generation(&self) -> io::Result<()> {
        self.directory.record_generation(self.identity().await).await
    }

    pub(crate) fn watch_member_id(&self) -> watch::Receiver<Option<u64>> {
        self.member_id.subscribe()
    }

    /// Takes `id` as this server's id in the meta group, and saves it to disk. Fails if this data directory
    /// has already been a member under another id.
    pub(crate) async fn accept_member_id(&self, id: u64) -> io::Result<()> {
        let mut identity = self.identity.lock().await;
        if identity.member_id == Some(id) {
            self.member_id.send_replace(Some(id));
            return Ok(());
        }
        let held =
            identity.member_id.filter(|_| !self.log.is_pristine() || self.member_id.borrow().is_some());
        if let Some(held) = held {
            let text = format!(
                "this directory already belongs to meta server {held}: start again with an empty --dir"
            );
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        let fresh = Identity { member_id: Some(id), ..*identity };
        self.log.save_identity(fresh).await?;
        *identity = fresh;
        self.directory.record_generation(fresh).await?;
        self.member_id.send_replace(Some(id));
        Ok(())
    }

    /// Checks that a Raft message is addressed to this server's id and data directory. If the server was
    /// invited to a group but restarted before the group contacted it, the group's first message makes it
    /// join.
    pub(crate) async fn is_for_me(&self, to: MemberIdentity) -> Result<(), Status> {
        let identity = self.identity().await;
        if identity.store != to.store || identity.member_id != Some(to.id) {
            let text = format!(
                "this is not the directory of meta server {}: if that one is lost, add this server with `capstan \
                 meta members replace`",
                to.id
            );
            return Err(Status::not_found(text));
        }
        if self.member.get().is_none() {
            self.member_id.send_replace(Some(to.id));
            return Err(Status::unavailable("this meta server is starting: try again"));
        }
        Ok(())
    }

    /// Returns the status with which this server identifies itself to other servers.
    pub(crate) async fn status(&self) -> v1::ServerStatus {
        let identity = self.identity().await;
        let mut status = v1::ServerStatus {
            store: identity.store.0.to_vec().into(),
            seat: identity.member_id.unwrap_or(0),
            pristine: self.log.is_pristine(),
            peers: self.peers.clone(),
            address: self.address.clone(),
            applied: self.machine.applied(),
            software: SOFTWARE.to_owned(),
            level: Level::NEWEST.0,
            lives_ms: self.env.clock.boot().since(self.started).as_millis().max(1) as u64,
            certificate_expires_ms: self.env.net.tls().and_then(|tls| tls.expires()).map_or(0, |at| at.0),
            certificate_error: self.env.net.tls().map(|tls| tls.reload_error()).unwrap_or_default(),
            location: self.location.to_wire(),
            calling_nodes: self.callers.count(),
            ..v1::ServerStatus::default()
        };
        if let Some(GroupMember { raft, controller }) = self.member.get() {
            status.leader_lost_ms = crate::maintenance::outages::leader_lost_ms(raft, controller);
            let metrics = raft.metrics();
            let leader = raft.leader_now().0;
            status.group = raft.state().group().map(|group| group.0.to_vec().into()).unwrap_or_default();
            status.last_log = metrics.last_log_index.unwrap_or(0);
            status.leader = leader.map_or(0, |leader| leader.node.0);
            status.term = metrics.current_term;
            status.quorum = raft.leads().is_some();
            status.disk_hangs_ms = raft.disk_stall_ms();
            let member = raft.members().into_iter().map(|row| v1::SeatedServer {
                id: row.id.0,
                address: row.node.address,
                store: row.node.store.0.to_vec().into(),
                voter: row.voter,
            });
            status.members = member.collect();
        }
        status
    }
}
