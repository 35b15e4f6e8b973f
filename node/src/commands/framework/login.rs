//! Determines a connection's ACL user: when it connects, when it logs in, and when the ACL users change.
//!
//! A client may log in while the meta leader has not confirmed that this node's ACL users are current. Such a
//! login is checked again after the confirmation.

use super::session::Session;
use super::{Args, Ctx, acl_check};
use crate::acl::Trust;
use crate::acl::log::{Reason, Refusal};
use crate::acl::table::Table;
use crate::acl::user::{PasswordHash, User};
use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::core::NodeCore;
use crate::gateway::wire::UserId;
use capstan_io::tls;
use capstan_node_engine::config::Key;
use capstan_node_resp::Error;
use capstan_proto::env::BootInstant;
use capstan_proto::users::TICKET_USER;
use capstan_proto::users::{DEFAULT_USER, Stage};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// A value for `Login::seen` that matches no generation of the ACL user table. It forces the connection to
/// look up its user again before its next commands.
const UNSEEN: u64 = u64::MAX;

/// A connection's cached ACL user. The default value is right for a node whose ACL users have never changed.
#[derive(Debug, Default)]
pub struct Login {
    /// Whether commands need an ACL check, because the user is restricted or because this node's copy of the
    /// ACL users may be outdated.
    pub is_checked: bool,
    /// The user, or `None` for the unrestricted default user.
    pub(crate) user: Option<Arc<User>>,
    pub(crate) trust: Trust,
    /// The generation (change counter) of the ACL user table from which `user` was taken.
    pub(crate) seen: u64,
    /// The credential of a login made while this node's ACL users may have been outdated. It is checked again
    /// once the meta leader has confirmed them.
    unconfirmed: Option<Credential>,
    /// The end of the ticket with which the client has logged in, if it has used one.
    ticket_until: Option<BootInstant>,
}

/// The credential with which a client logged in.
#[derive(Debug, Clone, Copy)]
enum Credential {
    /// The password's hash, or `None` for a login without a password.
    Password(Option<PasswordHash>),
    /// A certificate that names the user.
    Certificate,
    /// A ticket that an owner has got through the meta group.
    Ticket { until: BootInstant },
}

impl Credential {
    /// Returns whether the cluster's users refuse this credential for `user`. Changing a node's own `requirepass` does
    /// not log clients out.
    fn is_refused_by(self, table: &Table, user: &User) -> bool {
        (table.cluster.stage() == Stage::InUse || table.cluster.password().is_some())
            && !self.is_valid_for(user)
    }

    fn is_valid_for(self, user: &User) -> bool {
        match self {
            Self::Password(password) => user.accepts(password),
            Self::Certificate | Self::Ticket { .. } => user.is_on(),
        }
    }
}

impl Login {
    /// Returns the user's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.user.as_ref().map_or(DEFAULT_USER, |user| &user.name)
    }

    /// Returns what another node needs to find the same user.
    pub(crate) fn user_id(&self) -> UserId {
        UserId { name: self.name().to_owned(), serial: self.user.as_ref().map_or(0, |user| user.serial) }
    }
}

/// The login of a client whose command waits, and may be carried out with newer ACL users.
pub(crate) struct WaitingLogin {
    user: Option<Arc<User>>,
    unconfirmed: Option<Credential>,
}

impl WaitingLogin {
    pub(crate) fn of(login: &Login) -> Self {
        Self { user: login.user.clone(), unconfirmed: login.unconfirmed }
    }

    /// Returns whether the client would still be logged in under `table`.
    pub(crate) fn is_valid_in(&self, table: &Table) -> bool {
        let user = self.user.as_ref().map_or(Some(&table.default), |old| table.successor_of(old));
        user.is_some_and(|user| {
            self.unconfirmed.is_none_or(|credential| !credential.is_refused_by(table, user))
        })
    }
}

/// Updates a connection's cached ACL user if it may be outdated. This runs after commands were read from the
/// socket, so they are subject to every ACL change that was acknowledged before they were sent.
#[inline]
pub(crate) fn refresh(core: &NodeCore, session: &mut Session, now: BootInstant) {
    if !core.acl.is_current(session.login.seen, now) {
        renew(core, session, now);
    }
}

#[cold]
fn renew(core: &NodeCore, session: &mut Session, now: BootInstant) {
    if session.link_request().is_some_and(|request| request.is_internal) {
        return;
    }
    let (trust, generation, table) = (core.acl.trust(now), core.acl.generation(), core.acl.table());
    let login = &mut session.login;
    let present = login.user.as_ref().map_or(Some(&table.default), |old| table.successor_of(old));
    let user = present.cloned().unwrap_or_else(|| {
        // A link goes on for other users.
        session.closing = session.link.is_none();
        Arc::new(User::new(login.name(), &core.acl.reader()))
    });
    if login.ticket_until.is_some_and(|until| until <= now) {
        return reset_to_default_user(core, session);
    }
    if trust == Trust::Confirmed
        && let Some(credential) = login.unconfirmed.take()
        && credential.is_refused_by(&table, &user)
    {
        return reset_to_default_user(core, session);
    }
    let may_run = matches!(trust, Trust::Confirmed | Trust::Assumed);
    login.is_checked = !may_run || !user.is_unrestricted();
    let is_settled = may_run && login.unconfirmed.is_none() && login.ticket_until.is_none();
    login.seen = if is_settled { generation } else { UNSEEN };
    (login.user, login.trust) = (Some(user), trust);
}

/// Makes a link run its next commands as `user`. Returns `false` if this node has no such user.
pub(crate) fn act_as(core: &NodeCore, session: &mut Session, user: &UserId, now: BootInstant) -> bool {
    let is_cached =
        session.login.user.as_ref().is_some_and(|it| it.serial == user.serial && it.name == user.name);
    if is_cached && core.acl.is_current(session.login.seen, now) {
        return true;
    }
    let table = core.acl.table();
    let found =
        table.get(user.name.as_bytes()).or((user.name == TICKET_USER).then_some(&table.ticket_holder));
    let Some(found) = found.filter(|found| found.has_serial(user.serial)) else { return false };
    session.login = Login { user: Some(Arc::clone(found)), ..Login::default() };
    renew(core, session, now);
    true
}

/// Resets a connection to the default user, logged in if that needs no password. Called for a new connection
/// and for RESET.
pub(crate) fn reset_to_default_user(core: &NodeCore, session: &mut Session) {
    let now = core.now();
    let (trust, table) = (core.acl.trust(now), core.acl.table());
    session.authenticated = core.acl.admits(&table.default, None, session.client.as_deref());
    switch_user(core, session, &table.default, trust, Credential::Password(None), now);
}

/// Logs a new connection in as the user that its certificate names, if `tls-auth-clients-user` is `CN`.
///
/// If that user is missing or off, the connection stays the default user, as in Redis.
pub(crate) fn log_in_by_certificate(core: &NodeCore, session: &mut Session, tls: &tls::Session) {
    if core.config().shown(Key::TlsAuthClientsUser) != "CN" {
        return;
    }
    let Some(name) = tls.client_user() else { return };
    let now = core.now();
    let (trust, table, client) = (core.acl.trust(now), core.acl.table(), session.client.clone());
    // A default user without a password still refuses clients that do not connect over loopback.
    let is_admitted = |user: &&Arc<User>| {
        user.is_on() && (!user.is_nopass() || core.acl.admits(user, None, client.as_deref()))
    };
    if let Some(user) = table.get(&name[..]).filter(is_admitted) {
        session.authenticated = true;
        switch_user(core, session, user, trust, Credential::Certificate, now);
    } else {
        let refusal = Refusal::new(Reason::Certificate, "toplevel", b"", &name[..]);
        acl_check::record(core, client.as_deref(), None, refusal);
    }
}

fn switch_user(
    core: &NodeCore,
    session: &mut Session,
    user: &Arc<User>,
    trust: Trust,
    credential: Credential,
    now: BootInstant,
) {
    let unconfirmed = (session.authenticated && trust != Trust::Confirmed).then_some(credential);
    let ticket_until = if let Credential::Ticket { until } = credential { Some(until) } else { None };
    session.login = Login { user: Some(Arc::clone(user)), unconfirmed, ticket_until, ..Login::default() };
    if let Some(client) = &session.client {
        client.rename(|names| {
            names.user.clone_from(&user.name);
            // Keep an existing `anonymous_since`, so that RESET does not extend the deadline for logging in.
            names.anonymous_since = (!session.authenticated).then(|| names.anonymous_since.unwrap_or(now));
        });
    }
    // This must come after the user's name is stored in the `Client` above. If the user is deleted
    // concurrently, either the deletion finds that name and closes the connection, or `renew` sees the
    // deletion.
    renew(core, session, now);
}

/// Returns whether the connection must log in before it may run other commands.
pub(crate) fn needs_login(core: &NodeCore, session: &Session) -> bool {
    !session.authenticated && !core.acl.admits(&core.acl.table().default, None, session.client.as_deref())
}

/// Like [`needs_login`], but respects that `sentinel-anonymous` opens the look-ups of the Sentinel port.
pub(crate) fn needs_login_on_this_port(core: &NodeCore, session: &Session) -> bool {
    needs_login(core, session) && !(session.is_sentinel && core.config().number(Key::SentinelAnonymous) != 0)
}

/// Logs in, for AUTH and for HELLO with AUTH. Returns `Ok(true)` on success, and `Ok(false)` for a failure
/// whose error reply is deferred. A failure leaves the connection's user unchanged.
pub(crate) fn log_in(ctx: &mut Ctx<'_>, args: Args<'_>, name: &[u8], password: &[u8]) -> Result<bool, Error> {
    let (core, now) = (ctx.core, ctx.core.now());
    let client = ctx.session.client.clone();
    let is_slowed =
        || client.as_ref().is_some_and(|client| core.acl.throttle.lock().is_slowed(client.from.ip()));
    if !ctx.within.may_wait() && is_slowed() {
        return Err(Error::err(
            "too many logins from this address have failed: log in outside of a transaction",
        ));
    }
    let (trust, table, hash) = (core.acl.trust(now), core.acl.table(), Some(PasswordHash::of(password)));
    if let Some(user) = table.get(name).filter(|user| core.acl.admits(user, hash, client.as_deref())) {
        ctx.session.authenticated = true;
        switch_user(core, ctx.session, user, trust, Credential::Password(hash), now);
        return Ok(true);
    }
    let ticket = hash.filter(|_| name == TICKET_USER.as_bytes());
    if let Some(until) = ticket.and_then(|hash| core.acl.tickets.lock().valid_until(hash, now)) {
        ctx.session.authenticated = true;
        switch_user(core, ctx.session, &table.ticket_holder, trust, Credential::Ticket { until }, now);
        return Ok(true);
    }
    let error = match trust {
        // The password may be correct, but too new for this node's copy of the ACL users.
        Trust::Lapsed | Trust::Unknown => acl_check::untrusted(trust),
        Trust::Confirmed | Trust::Assumed | Trust::CutOff => Error::WrongPass,
    };
    fail(ctx, args, &table, name, error)
}

fn fail(ctx: &mut Ctx<'_>, args: Args<'_>, table: &Table, name: &[u8], error: Error) -> Result<bool, Error> {
    let (core, now) = (ctx.core, ctx.core.now());
    let command = ctx.table.command(args.at(0));
    let refusal = Refusal::new(Reason::Auth, acl_check::context(ctx.session, ctx.within), args.at(0), name);
    acl_check::record(core, ctx.session.client.as_deref(), command, refusal);
    let Some(from) = ctx.session.client.as_ref().map(|client| client.from) else { return Err(error) };
    let (delay, unlogged) = {
        let mut throttle = core.acl.throttle.lock();
        (throttle.fail(from.ip(), now), throttle.take_unlogged(now))
    };
    if let Some(failures) = unlogged {
        // An unknown user name is not logged, because it may be a misplaced password.
        let user = table.get(name).map_or("(unknown)", |user| user.name.as_str());
        tracing::warn!(%from, user, failures, "a login has failed: see ACL LOG");
    }
    if delay.is_zero() || !ctx.within.may_wait() {
        return Err(error);
    }
    if let Some(command) = command {
        core.engine.stats.command(command.id).failed.fetch_add(1, Relaxed);
    }
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, async move {
        tokio::time::sleep(delay).await;
        Answer::without_data(Err(error))
    }));
    Ok(false)
}
