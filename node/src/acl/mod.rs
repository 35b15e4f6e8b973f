//! ACL users: their credentials and permissions. `commands/framework/acl_check.rs` checks commands against
//! them.
//!
//! A standalone node manages its own users. In a cluster, users come from the cluster state
//! (`control/users.rs`), and are trusted only for a limited time after the meta leader has confirmed them
//! (`lease.rs`). A connection caches its user, and checks for changes once per chunk of pipelined commands.

pub mod catalog;
mod disk;
pub mod file;
mod key_pattern;
mod lease;
pub mod log;
pub mod selector;
pub mod table;
#[cfg(test)]
mod tests;
pub mod throttle;
mod tickets;
pub mod user;

use crate::clients::{Client, ClientKind, Clients};
use crate::pubsub::{Kind, PubSub};
use arc_swap::ArcSwap;
use capstan_node_engine::config::{Key, Mode};
use capstan_node_engine::engine::Engine;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::Version;
use capstan_proto::users::{Stage, Users};
use catalog::Catalog;
use lease::Lease;
use parking_lot::Mutex;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use table::{Table, UserMap};
use tokio::sync::Notify;
use user::{RuleParser, User};

/// After this many 100 ms ticks in which the meta leader has not confirmed the ACL users, the node counts as
/// cut off from the meta group. Ticks are counted instead of time, so that a process that resumes after being
/// suspended first gets to ask the meta leader.
const CUT_OFF_TICKS: u32 = 25;

/// How far a node may rely on its copy of the ACL users.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Trust {
    /// The node's ACL users are current.
    #[default]
    Confirmed,
    /// The cluster has no ACL users as far as the node knows, but the meta leader has not confirmed that
    /// recently.
    Assumed,
    /// The ACL users may be outdated, but a confirmation from the meta leader is expected soon.
    Lapsed,
    /// The ACL users may be outdated, and the meta leader does not respond. Only commands that inspect the
    /// node are allowed.
    CutOff,
    /// The cluster has ACL users that the node has not received.
    Unknown,
}

/// The ACL users of a node, and how far they can be trusted.
#[allow(missing_debug_implementations)]
pub struct Acl {
    /// Incremented by every change of `table`.
    generation: AtomicU64,
    /// The instant from which commands are refused unless the meta leader confirms the ACL users again, or
    /// [`u64::MAX`] for never.
    valid_until: AtomicU64,
    /// The instant until which the meta leader or the witnesses have confirmed the ACL users. Unlike
    /// `valid_until`, it is maintained even while the cluster has no users.
    confirmed_until: AtomicU64,
    unconfirmed_ticks: AtomicU32,
    /// Notified when the ACL users are confirmed for longer, and at every tick.
    trust_may_have_changed: Notify,
    table: ArcSwap<Table>,
    changing: Mutex<()>,
    saving: Mutex<()>,
    lease: Mutex<Lease>,
    /// The ACL users from the node's own configuration, if it has any.
    pub(crate) configured: OnceLock<UserMap>,
    /// The commands that ACL rules can name.
    pub catalog: Catalog,
    /// The entries of ACL LOG.
    pub log: Mutex<log::Log>,
    /// Delays the replies to repeated failed logins.
    pub throttle: Mutex<throttle::Throttle>,
    pub(crate) tickets: Mutex<tickets::Tickets>,
    engine: Arc<Engine>,
    clients: Arc<Clients>,
    pubsub: Arc<PubSub>,
}

impl Acl {
    /// Creates the state with only the default user. [`Self::start`] loads the others.
    #[must_use]
    pub fn new(engine: Arc<Engine>, clients: Arc<Clients>, pubsub: Arc<PubSub>, catalog: Catalog) -> Self {
        let table = Table::new(engine.mode, engine.config.text(Key::Requirepass), &catalog);
        Self {
            generation: AtomicU64::new(0),
            valid_until: AtomicU64::new(u64::MAX),
            confirmed_until: AtomicU64::new(if engine.mode == Mode::Cluster { 0 } else { u64::MAX }),
            unconfirmed_ticks: AtomicU32::new(0),
            trust_may_have_changed: Notify::new(),
            table: ArcSwap::from_pointee(table),
            changing: Mutex::default(),
            saving: Mutex::default(),
            lease: Mutex::default(),
            configured: OnceLock::new(),
            catalog,
            log: Mutex::default(),
            throttle: Mutex::default(),
            tickets: Mutex::default(),
            engine,
            clients,
            pubsub,
        }
    }

    /// Returns whether the table of ACL users with this `generation` is still in force and still confirmed.
    /// `valid_until` is read first: it is extended only after new users are installed, so a newer
    /// `valid_until` cannot be paired with an older generation.
    #[inline]
    #[must_use]
    pub fn is_current(&self, generation: u64, now: BootInstant) -> bool {
        now.0 < self.valid_until.load(Acquire) && self.generation.load(Acquire) == generation
    }

    /// Returns the change counter of the table of ACL users. A later call of [`Self::table`] returns this
    /// generation or a newer one.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    /// Returns how far the ACL users can be relied on. The answer covers the result of a later call of
    /// [`Self::table`].
    #[must_use]
    pub fn trust(&self, now: BootInstant) -> Trust {
        let is_confirmed = now.0 < self.confirmed_until.load(Acquire);
        let table = self.table.load();
        match table.cluster.stage() {
            _ if table.is_unknown => Trust::Unknown,
            _ if is_confirmed => Trust::Confirmed,
            Stage::Unused => Trust::Assumed,
            _ if self.unconfirmed_ticks.load(Relaxed) >= CUT_OFF_TICKS => Trust::CutOff,
            Stage::Announced | Stage::InUse => Trust::Lapsed,
        }
    }

    /// Returns how much longer clients wait for the ACL users to be confirmed, or `None` if they do not wait.
    /// A primary's trust in its users lapses during a gap in the lease, and may return later than the lease.
    /// Its clients wait for both, for as long as they wait through any gap.
    pub(crate) fn remaining_wait(&self, now: BootInstant) -> Option<Duration> {
        match self.trust(now) {
            Trust::Lapsed | Trust::CutOff => self.engine.serving.remaining_wait_of_newest_gap(now),
            Trust::Confirmed | Trust::Assumed | Trust::Unknown => None,
        }
    }

    /// Waits until [`Self::trust`] changes, or clients no longer wait for a confirmation.
    pub(crate) async fn until_trust_changes(&self) {
        let before = self.trust(self.engine.now());
        loop {
            let (changed, now) = (self.trust_may_have_changed.notified(), self.engine.now());
            let Some(remaining) = self.remaining_wait(now).filter(|_| self.trust(now) == before) else {
                return;
            };
            // After a timeout the loop checks the time again.
            let _ = tokio::time::timeout(remaining, changed).await;
        }
    }

    /// Returns the users in force, after applying any change of `requirepass`.
    #[must_use]
    pub fn table(&self) -> Arc<Table> {
        let table = self.table.load_full();
        if Arc::ptr_eq(&table.requirepass, &self.engine.config.text(Key::Requirepass)) {
            return table;
        }
        self.change(Table::clone);
        self.table.load_full()
    }

    /// Returns the context for parsing ACL rules from clients and files.
    #[must_use]
    pub fn reader(&self) -> RuleParser<'_> {
        let all_channels = self.engine.config.shown(Key::AclPubsubDefault) == "allchannels";
        RuleParser { catalog: &self.catalog, all_channels, is_stored: false }
    }

    /// Returns whether `client` may log in as `user` with `password`. If the default user is `nopass`, a
    /// remote client cannot log in as that user at all.
    #[must_use]
    pub fn admits(&self, user: &User, password: Option<user::PasswordHash>, client: Option<&Client>) -> bool {
        let is_remote = |client: &Client| {
            !client.from.ip().to_canonical().is_loopback() && !self.engine.config.listens_on_loopback_only()
        };
        let is_exposed = user.is_nopass() && user.name == capstan_proto::users::DEFAULT_USER;
        user.accepts(password) && !(is_exposed && client.is_some_and(is_remote))
    }

    fn change(&self, next: impl FnOnce(&Table) -> Table) {
        let Ok(()) = self.try_change(|table| Ok::<_, !>((next(table), ())));
    }

    /// Replaces the table of ACL users with the one that `next` returns, and disconnects the clients that the
    /// new one does not allow.
    pub fn try_change<T, E>(&self, next: impl FnOnce(&Table) -> Result<(Table, T), E>) -> Result<T, E> {
        let _alone = self.changing.lock();
        let (mut old, requirepass) = (self.table.load_full(), self.engine.config.text(Key::Requirepass));
        if !Arc::ptr_eq(&old.requirepass, &requirepass) {
            old = Arc::new(old.with_requirepass(requirepass));
        }
        let (new, result) = next(&old)?;
        let new = Arc::new(new);
        self.table.store(Arc::clone(&new));
        self.generation.fetch_add(1, Release);
        let is_kept =
            |(name, user): (&String, &Arc<User>)| new.users.get(name).is_some_and(|it| Arc::ptr_eq(it, user));
        if !old.users.iter().all(is_kept) {
            self.clients.list().iter().for_each(|client| self.review(client, &old, &new));
        }
        Ok(result)
    }

    /// Disconnects `client` if its ACL user was deleted between the tables `old` and `new`, or no longer
    /// permits one of its subscriptions.
    pub(crate) fn review(&self, client: &Client, old: &Table, new: &Table) {
        if client.kind == ClientKind::Link {
            // A link has no user of its own, and its gateway reviews the subscribers.
            return;
        }
        let name = client.names().user;
        if name == capstan_proto::users::TICKET_USER && old.get(name.as_bytes()).is_none() {
            return;
        }
        let is_same = |user: &&Arc<User>| old.get(name.as_bytes()).is_none_or(|old| old.is_same(user));
        let user = new.get(name.as_bytes()).filter(is_same);
        let may_keep = |user: &Arc<User>, kind| {
            self.pubsub.names_of(client, kind).iter().all(|name| user.may_subscribe(kind, name))
        };
        match user {
            // The client may have deleted its own user, so let it receive the reply first.
            None if !client.is_listening() => client.finish(),
            Some(_) if !client.is_subscriber() => {}
            Some(user)
                if [Kind::Channel, Kind::Pattern, Kind::Shard].iter().all(|it| may_keep(user, *it)) => {}
            Some(_) | None => client.kill(),
        }
    }

    /// Disconnects subscribers and monitors, which would otherwise keep receiving data without sending a
    /// command that could be checked. The Sentinel port publishes no data, and a gateway checks its own subscribers.
    fn disconnect_listeners(&self) {
        let receives_data = |client: &&Arc<Client>| {
            client.is_listening()
                && client.kind != ClientKind::Link
                && Some(client.to.port()) != self.engine.config.sentinel_port()
        };
        self.clients.list().iter().filter(receives_data).for_each(|client| client.kill());
    }

    /// Returns whether `users` differ from the cluster's ACL users that are in force here, so that
    /// [`Self::follow`] would have to parse their rules.
    pub(crate) fn differs_from(&self, users: &Users) -> bool {
        self.table.load().cluster != *users
    }

    /// Installs the ACL users of the cluster state at `version`, unless newer ones are in force. Must not be
    /// called concurrently.
    pub(crate) fn follow(&self, users: &Users, version: Version) {
        if version < self.lease.lock().in_force {
            return;
        }
        if self.differs_from(users) {
            // During a gap nobody could subscribe, and no message was delivered, under the outdated users.
            let now = self.engine.now();
            let were_checked = self.trust(now) == Trust::Confirmed || self.remaining_wait(now).is_some();
            self.change(|table| table.with_cluster(users, &self.catalog));
            if !were_checked {
                self.disconnect_listeners();
            }
        }
        self.with_lease(|lease| lease.advance_to(version));
    }

    /// Records the meta leader's confirmation that the ACL users of `version` may be trusted until `until`.
    pub(crate) fn confirm(&self, version: Version, until: BootInstant) {
        self.with_lease(|lease| lease.confirm(version, until));
    }

    /// Records until when the promises of this primary's witnesses confirm the ACL users in force.
    pub(crate) fn confirm_by_promises(&self, until: Option<BootInstant>) {
        self.with_lease(|lease| lease.promised_until = until.unwrap_or_default());
    }

    /// Records whether the cluster has ACL users that this node must wait for. Has no effect once the node
    /// has received them.
    pub(crate) fn expect_users(&self, has_users: bool) {
        let table = self.table.load_full();
        if table.cluster.stage() == Stage::Unused && table.is_unknown != has_users {
            self.change(|table| table.with_unknown(has_users));
        }
    }

    fn with_lease(&self, change: impl FnOnce(&mut Lease)) {
        let mut lease = self.lease.lock();
        change(&mut lease);
        let until = lease.until.max(lease.promised_until).0;
        if self.confirmed_until.swap(until, Release) < until {
            self.unconfirmed_ticks.store(0, Relaxed);
            self.trust_may_have_changed.notify_waiters();
        }
        let has_cluster_users = self.table.load().cluster.stage() != Stage::Unused;
        let valid_until = if has_cluster_users { until } else { u64::MAX };
        if self.valid_until.swap(valid_until, Release) != valid_until {
            self.pubsub.gate.open_until(BootInstant(valid_until));
        }
    }

    /// Counts the time since the meta leader last confirmed the ACL users, and disconnects subscribers and
    /// monitors once the node is `Trust::CutOff` and its clients no longer wait through a gap in the lease.
    /// Must be called every 100 ms.
    pub(crate) fn tick(&self, now: BootInstant) {
        if self.unconfirmed_ticks.load(Relaxed) < CUT_OFF_TICKS {
            self.unconfirmed_ticks.fetch_add(1, Relaxed);
        } else if self.trust(now) == Trust::CutOff && self.remaining_wait(now).is_none() {
            self.disconnect_listeners();
            // Nobody subscribes until the next confirmation, so other nodes' messages need not wait. The lock
            // keeps this from undoing a concurrent confirmation.
            let _lease = self.lease.lock();
            if self.trust(now) == Trust::CutOff {
                self.pubsub.gate.open_until(BootInstant(u64::MAX));
            }
        }
        self.trust_may_have_changed.notify_waiters();
    }

    /// Disconnects the clients that have not logged in within `auth-timeout`, and logs a summary of failed
    /// logins. Called once a second.
    pub(crate) fn sweep(&self, now: BootInstant) {
        let unlogged = {
            let mut throttle = self.throttle.lock();
            throttle.forget(now);
            throttle.take_unlogged(now)
        };
        if let Some(failures) = unlogged {
            tracing::warn!(failures, "more logins have failed: see ACL LOG");
        }
        let limit = Duration::from_secs(self.engine.config.size(Key::AuthTimeout));
        if limit.is_zero()
            || self.table().default.accepts(None) && self.engine.config.listens_on_loopback_only()
        {
            return;
        }
        let config = &self.engine.config;
        let open_port = config.sentinel_port().filter(|_| config.number(Key::SentinelAnonymous) != 0);
        let is_late = |client: &&Arc<Client>| {
            Some(client.to.port()) != open_port
                && client.anonymous_since().is_some_and(|at| now.since(at) > limit)
        };
        self.clients.list().iter().filter(is_late).for_each(|client| client.kill());
    }
}
