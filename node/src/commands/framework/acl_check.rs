//! Decides whether a user may run a command. [`check`] makes that decision for clients, EXEC, scripts,
//! blocked commands and ACL DRYRUN.
//!
//! A command's row describes its keys and how it accesses them, so a new command needs no code here.

use super::invoke::call::Within;
use super::invoke::locks::{Refused, WaitReason};
use super::login::needs_login;
use super::lookup::Command;
use super::session::Session;
use super::{Args, Ctx, DataCtx, Flags, Outcome, Spec};
use crate::acl::Trust;
use crate::acl::log::{Reason, Refusal};
use crate::acl::selector::{Access, Selector};
use crate::acl::user::User;
use crate::clients::blocking::ServeFn;
use crate::clients::{Client, line};
use crate::core::NodeCore;
use capstan_node_engine::config::Key;
use capstan_node_resp::Error;
use capstan_proto::env::BootInstant;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Why a command is refused. For a key or a channel, `at` is the index of the argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Denial {
    reason: Reason,
    at: usize,
}

impl Denial {
    /// Returns the error text for the client, which reveals nothing that the client did not send.
    fn text(self, user: &User, spec: &Spec) -> String {
        match self.reason {
            Reason::Key => "No permissions to access a key".to_owned(),
            Reason::Channel => "No permissions to access a channel".to_owned(),
            Reason::Command | Reason::Auth | Reason::Certificate => {
                format!("User {} has no permissions to run the '{}' command", user.name, spec.full_name())
            }
        }
    }

    /// Returns the text for ACL DRYRUN, which names the key or channel.
    pub(crate) fn in_detail(self, user: &User, spec: &Spec, args: Args<'_>) -> Vec<u8> {
        if self.reason == Reason::Command {
            return self.text(user, spec).into_bytes();
        }
        let start = format!("User {} has no permissions to access the '", user.name);
        [start.as_bytes(), args.at(self.at), b"' ", self.reason.text().as_bytes()].concat()
    }
}

/// Checks that one of the user's selectors allows the command with all its keys and channels.
pub(crate) fn check(user: &User, command: Command, args: Args<'_>) -> Result<(), Denial> {
    let mut worst = Denial { reason: Reason::Command, at: 0 };
    for selector in user.all_selectors() {
        match check_selector(selector, command, args) {
            Ok(()) => return Ok(()),
            Err(denial) => worst = worst.max(denial),
        }
    }
    Err(worst)
}

fn check_selector(selector: &Selector, Command { spec, id }: Command, args: Args<'_>) -> Result<(), Denial> {
    if !spec.flags.contains(Flags::NO_AUTH) && !selector.allows_command(id, args.get(1)) {
        return Err(Denial { reason: Reason::Command, at: 0 });
    }
    if !selector.allows_all_keys() {
        let refused = spec.keys.first_refused(args, |at, usage| {
            selector.allows_key(args.at(at), Access { read: usage.reads(), write: usage.writes() })
        });
        if let Some(at) = refused {
            return Err(Denial { reason: Reason::Key, at });
        }
    }
    if !spec.flags.contains(Flags::PUBSUB) {
        return Ok(());
    }
    // Unsubscribing needs no permission for the channel.
    let refused = match spec.name {
        "publish" | "spublish" => (!selector.allows_channel(args.at(1))).then_some(1),
        "subscribe" | "ssubscribe" => (1..args.len()).find(|at| !selector.allows_channel(args.at(*at))),
        "psubscribe" => (1..args.len()).find(|at| !selector.allows_pattern(args.at(*at))),
        _ => None,
    };
    refused.map_or(Ok(()), |at| Err(Denial { reason: Reason::Channel, at }))
}

/// The fast path of [`check`], for a command whose keys have been found. Returns `true` if the user's root
/// selector allows the command and full access to its keys. After `false`, the caller must run the full
/// check.
#[inline]
fn is_plainly_allowed(user: &User, command: Command, args: Args<'_>) -> bool {
    user.root.allows_row(command.id)
        && !command.spec.flags.contains(Flags::PUBSUB)
        && args.keys().all(|key| user.root.allows_key(key.bytes, Access::FULL))
}

/// Returns the connection's user and the reason if the command is denied, or `None` if it is allowed.
#[inline]
fn denied<'s>(session: &'s Session, command: Command, args: Args<'_>) -> Option<(&'s User, Denial)> {
    let user = session.login.user.as_deref().filter(|_| session.login.is_checked)?;
    if is_plainly_allowed(user, command, args) {
        return None;
    }
    check(user, command, args).err().map(|denial| (user, denial))
}

/// Checks that a client may run a command. Called if the client has not logged in, or if its commands need an
/// ACL check (`Login::is_checked`).
#[inline]
pub(crate) fn admit(core: &NodeCore, session: &Session, command: Command, args: Args<'_>) -> Outcome {
    let login = &session.login;
    let is_admitted = session.authenticated
        && matches!(login.trust, Trust::Confirmed | Trust::Assumed)
        && login.user.as_deref().is_some_and(|user| is_plainly_allowed(user, command, args));
    if is_admitted { Ok(()) } else { admit_or_refuse(core, session, command, args) }
}

/// Checks authentication, then that this node's ACL users are current, then the user's permissions. Errors
/// take precedence in the same order as in Redis.
#[inline(never)]
fn admit_or_refuse(core: &NodeCore, session: &Session, command: Command, args: Args<'_>) -> Outcome {
    let (flags, trust) = (command.spec.flags, session.login.trust);
    if !flags.contains(Flags::NO_AUTH) && needs_login(core, session) {
        return Err(Error::NoAuth);
    }
    if needs_confirmation(core, trust, command.spec) {
        return Err(untrusted(trust));
    }
    match denied(session, command, args) {
        None => Ok(()),
        Some(_) if flags.contains(Flags::NO_MULTI) && session.multi.is_some() => Err(Error::NotInMulti),
        Some((user, denial)) => {
            let context = context(session, Within::Connection);
            record_denial(core, session.client.as_deref(), user, denial, command, args, context);
            Err(noperm(&denial.text(user, command.spec)))
        }
    }
}

/// Returns whether a command may not run until this node's ACL users are confirmed.
fn needs_confirmation(core: &NodeCore, trust: Trust, spec: &Spec) -> bool {
    // PING and INFO do not wait through a gap in the lease, so that health checks do not fail.
    let is_health_check_in_gap = || {
        matches!((spec.container, spec.name), ("", "ping" | "info"))
            && core.engine.serving.remaining_wait_of_newest_gap(core.now()).is_some()
    };
    match trust {
        Trust::Confirmed | Trust::Assumed => false,
        _ if spec.flags.contains(Flags::NO_AUTH) => false,
        Trust::Lapsed => !is_health_check_in_gap(),
        Trust::CutOff => !is_diagnostic(spec),
        Trust::Unknown => true,
    }
}

/// Returns whether a command is safe to allow while the ACL users may be outdated: it changes nothing outside
/// its connection, and reveals no keys, arguments or passwords.
fn is_diagnostic(spec: &Spec) -> bool {
    matches!(
        (spec.container, spec.name),
        ("", "ping" | "echo" | "info" | "role" | "time" | "lastsave" | "dbsize" | "command" | "select")
            | ("", "readonly" | "readwrite" | "discard" | "unwatch")
            | ("command", _)
            | ("acl", "whoami")
            | ("client", "id" | "info" | "list" | "getname" | "setname" | "setinfo")
            | ("cluster", "info" | "nodes" | "slots" | "shards" | "myid" | "myshardid" | "links" | "keyslot")
            | ("latency", "latest" | "history")
            | ("memory", "stats")
    )
}

/// Returns the error for a node whose ACL users are missing or may be outdated. The code is LOADING or
/// CLUSTERDOWN, both of which clients retry.
#[cold]
pub(crate) fn untrusted(trust: Trust) -> Error {
    Error::Custom(match trust {
        Trust::Unknown => "LOADING This node has not received the cluster's ACL users yet".into(),
        Trust::Confirmed | Trust::Assumed | Trust::Lapsed | Trust::CutOff => {
            "CLUSTERDOWN The meta group has not confirmed this node's ACL users lately".into()
        }
    })
}

/// Decides whether a command that was not admitted fails with `error`, or waits. The confirmation of a
/// primary's ACL users expires during a gap in its lease, so a command that was refused for unconfirmed users
/// waits through that gap like any other, and then for the next confirmation.
#[cold]
pub(crate) fn wait_or_refuse(
    core: &NodeCore,
    session: &Session,
    command: Option<Command>,
    now: BootInstant,
    error: Error,
) -> Refused {
    let trust = session.login.trust;
    let waits = matches!(trust, Trust::Lapsed | Trust::CutOff)
        && command.is_some_and(|it| needs_confirmation(core, trust, it.spec))
        && !needs_login(core, session)
        && (core.acl.remaining_wait(now).is_some() || core.acl.trust(now) == Trust::Confirmed);
    if waits { WaitReason::Lease.into() } else { error.into() }
}

fn noperm(text: &str) -> Error {
    Error::Custom(format!("NOPERM {text}").into())
}

/// Checks a queued command's permissions again at EXEC, because the ACL rules may have changed since it was
/// queued.
#[inline]
pub(crate) fn permit_queued(ctx: &Ctx<'_>, command: Command, args: Args<'_>) -> Outcome {
    let Some((user, denial)) = denied(ctx.session, command, args) else { return Ok(()) };
    record_denial(ctx.core, ctx.session.client.as_deref(), user, denial, command, args, "multi");
    let why = match denial.reason {
        Reason::Command | Reason::Auth | Reason::Certificate => "execute the command or subcommand",
        Reason::Key => "touch the specified keys",
        Reason::Channel => "access one of the channels used as arguments",
    };
    Err(noperm(&format!(
        "ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no \
         longer allowed for the following reason: no permission to {why}"
    )))
}

/// Checks a script's command against the ACL rules that were in force when the script began.
#[inline]
pub(crate) fn permit_scripted(ctx: &Ctx<'_>, command: Command, args: Args<'_>) -> Outcome {
    let Some((user, denial)) = denied(ctx.session, command, args) else { return Ok(()) };
    record_denial(ctx.core, ctx.session.client.as_deref(), user, denial, command, args, "lua");
    Err(Error::err(format!("ACL failure in script: {}", denial.text(user, command.spec))))
}

/// Returns whether the connection's user may run a command, without logging a denial.
pub(crate) fn may_run(session: &Session, command: Command, args: Args<'_>) -> bool {
    let user = session.login.user.as_deref().filter(|_| session.login.is_checked);
    user.is_none_or(|user| check(user, command, args).is_ok())
}

/// Returns whether the connection's user may read any key with the command in `args`, as SORT's patterns
/// require. A single ACL selector must allow both the command and reading all keys.
pub(crate) fn may_read_any_key(ctx: &Ctx<'_>, args: Args<'_>) -> bool {
    let login = &ctx.session.login;
    let Some(user) = login.user.as_deref().filter(|_| login.is_checked) else { return true };
    ctx.table.command(args.at(0)).is_some_and(|command| {
        user.all_selectors()
            .any(|selector| selector.reads_all_keys() && check_selector(selector, command, args).is_ok())
    })
}

/// Returns a test of whether the connection's user may read a key with the command in `args`, or `None` if it may read
/// all keys. A single ACL selector must allow both the command and the key.
pub(crate) fn readable_keys(ctx: &Ctx<'_>, args: Args<'_>) -> Option<impl Fn(&[u8]) -> bool + use<>> {
    let user = Arc::clone(ctx.session.login.user.as_ref().filter(|_| !may_read_any_key(ctx, args))?);
    let command = ctx.table.command(args.at(0));
    let allows = |selector| command.is_some_and(|command| check_selector(selector, command, args).is_ok());
    let allows_command = Vec::from_iter(user.all_selectors().map(allows));
    Some(move |key: &[u8]| {
        let mut selectors = user.all_selectors().zip(&allows_command);
        selectors.any(|(selector, allows_command)| *allows_command && selector.allows_key(key, Access::READ))
    })
}

/// Returns whether the connection's user has key patterns, none of which lets it read all keys.
pub(crate) fn is_limited_to_some_keys(session: &Session) -> bool {
    session.login.user.as_deref().filter(|_| session.login.is_checked).is_some_and(|user| {
        user.all_selectors().any(Selector::has_key_patterns)
            && !user.all_selectors().any(Selector::reads_all_keys)
    })
}

/// Returns whether one selector of the connection's user allows both the command in `args`, and the access
/// `needs` to every key with one of `prefixes`.
pub(crate) fn may_access_prefixes(
    ctx: &Ctx<'_>,
    args: Args<'_>,
    prefixes: &[Vec<u8>],
    needs: Access,
) -> bool {
    let login = &ctx.session.login;
    let Some(user) = login.user.as_deref().filter(|_| login.is_checked) else { return true };
    ctx.table.command(args.at(0)).is_some_and(|command| {
        let mut selectors =
            user.all_selectors().filter(|selector| check_selector(selector, command, args).is_ok());
        selectors.any(|selector| prefixes.iter().all(|prefix| selector.allows_prefix(prefix, needs)))
    })
}

/// Like [`may_access_prefixes`], for the prefixes of a search index. Logs a denial.
pub(crate) fn permit_prefixes(ctx: &Ctx<'_>, args: Args<'_>, prefixes: &[Vec<u8>], needs: Access) -> Outcome {
    let Some(user) =
        ctx.session.login.user.as_deref().filter(|_| !may_access_prefixes(ctx, args, prefixes, needs))
    else {
        return Ok(());
    };
    let context = if ctx.within == Within::Script { "lua" } else { context(ctx.session, ctx.within) };
    let refusal = Refusal::new(Reason::Key, context, &prefixes.join(&b' '), user.name.as_bytes());
    record(ctx.core, ctx.session.client.as_deref(), ctx.table.command(args.at(0)), refusal);
    Err(noperm("No permissions to access all keys that the index covers"))
}

/// Wraps `attempt`, the closure that tries to serve a blocked command, so that it first checks the command's
/// permissions again if the ACL users have changed during the wait.
pub(super) fn guarded(ctx: &DataCtx<'_, '_>, args: Args<'_>, attempt: ServeFn) -> ServeFn {
    let (core, client, args) = (ctx.core.me.clone(), ctx.session.client.clone(), args.to_owned());
    let (user, seen) = (ctx.session.login.user.clone(), ctx.session.login.seen);
    let table = ctx.table;
    Box::new(move |data, out, key| {
        if let Some(core) = core.upgrade().filter(|core| !core.acl.is_current(seen, core.now())) {
            let command = table.command(args.args().at(0));
            permit_blocked(&core, client.as_deref(), user.as_deref(), command, args.args())?;
        }
        attempt(data, out, key)
    })
}

#[cold]
fn permit_blocked(
    core: &NodeCore,
    client: Option<&Client>,
    old: Option<&User>,
    command: Option<Command>,
    args: Args<'_>,
) -> Outcome {
    let (trust, table) = (core.acl.trust(core.now()), core.acl.table());
    if !matches!(trust, Trust::Confirmed | Trust::Assumed) {
        return Err(untrusted(trust));
    }
    let user = match old {
        Some(old) => table.successor_of(old),
        None => Some(&table.default),
    };
    let (user, command) = user.zip(command).ok_or_else(|| noperm("The user was deleted"))?;
    check(user, command, args).map_err(|denial| {
        record_denial(core, client, user, denial, command, args, "toplevel");
        noperm(&denial.text(user, command.spec))
    })
}

/// Checks the client's subscriptions again if the ACL users have changed since the command was admitted. An
/// ACL change checks all subscriptions itself, but may have missed one that was being added.
pub(crate) fn after_subscribing(ctx: &Ctx<'_>, client: &Client) {
    if ctx.core.acl.generation() != ctx.session.login.seen {
        let table = ctx.core.acl.table();
        ctx.core.acl.review(client, &table, &table);
    }
}

/// Returns the `context` field of ACL LOG for a client's command.
pub(crate) fn context(session: &Session, within: Within) -> &'static str {
    if session.multi.is_some() || within == Within::Exec { "multi" } else { "toplevel" }
}

#[cold]
fn record_denial(
    core: &NodeCore,
    client: Option<&Client>,
    user: &User,
    denial: Denial,
    command: Command,
    args: Args<'_>,
    context: &'static str,
) {
    let name = command.spec.full_name();
    let object = if denial.reason == Reason::Command { name.as_bytes() } else { args.at(denial.at) };
    record(core, client, Some(command), Refusal::new(denial.reason, context, object, user.name.as_bytes()));
}

/// Counts a refusal, and adds it to ACL LOG.
pub(crate) fn record(core: &NodeCore, client: Option<&Client>, command: Option<Command>, refusal: Refusal) {
    let counter = match refusal.reason {
        Reason::Auth | Reason::Certificate => &core.gauges.logins_refused,
        Reason::Command => &core.gauges.denied[0],
        Reason::Key => &core.gauges.denied[1],
        Reason::Channel => &core.gauges.denied[2],
    };
    counter.fetch_add(1, Relaxed);
    let name = |_| command.map(|command| command.spec.full_name());
    let shown = client.map(|client| line::of(client, core.now(), name)).unwrap_or_default();
    let most = usize::try_from(core.config().size(Key::AcllogMaxLen)).unwrap_or(usize::MAX);
    core.acl.log.lock().add(refusal, shown, core.engine.wall_time(), most);
}
