//! This node's side of a gateway's link: obeys the control messages, and turns each refusal that another attempt may
//! overcome into a marker (`gateway/wire.rs`).
//!
//! No command of a link waits here for a pause or a lease. It waits at its gateway, which alone can see whether the
//! client is still connected (rule `retry-needs-client`).

use super::execute::Runner;
use crate::clients::blocking;
use crate::commands::Flags;
use crate::commands::framework::invoke::call::Call;
use crate::commands::framework::invoke::locks::{Refused, WaitReason};
use crate::commands::framework::login::{self, Login};
use crate::commands::framework::session::Session;
use crate::commands::framework::session::link::LinkRequest;
use crate::core::NodeCore;
use crate::gateway::wire::{Caller, Control, Marker, Stop};
use capstan_node_engine::config::Key;
use capstan_node_lua::Sha;
use capstan_node_resp::{Error, Reply, Resp};
use capstan_proto::ids::{BatchNumber, Position};
use capstan_proto::migration::Mark;

/// A request whose replies have reached this many bytes runs no further command, which bounds the gateway's memory
/// for a pipeline.
const RESPONSE_BYTES_MAX: isize = 1 << 20;
/// The prefixes of transient errors, after which the gateway retries the command.
const TRANSIENT_ERROR_PREFIXES: [&str; 4] = ["CLUSTERDOWN ", "TRYAGAIN ", "LOADING ", "MASTERDOWN "];

/// Obeys a control message, or skips a command that must not run. Returns `false` if `call` is to be run.
#[inline(never)]
pub(super) fn intercept(
    core: &NodeCore,
    session: &mut Session,
    out: &mut Reply,
    call: &Call<'_>,
    runner: &mut Runner<'_>,
) -> bool {
    let control = call.command.is_none().then(|| Control::decode(call.args)).flatten();
    let is_skipped = match control {
        Some(control) => {
            apply_control(core, session, out, control, runner);
            true
        }
        None => must_stop(core, session, out, Some(call), runner),
    };
    runner.skipped += usize::from(is_skipped);
    is_skipped
}

fn apply_control(
    core: &NodeCore,
    session: &mut Session,
    out: &mut Reply,
    control: Control,
    runner: &Runner<'_>,
) {
    let Some(link) = &mut session.link else { return };
    let request = &mut link.request;
    match control {
        Control::Origin(origin) => link.origin = Some(origin),
        Control::Begin(caller) => begin(core, session, out, &caller, runner),
        Control::End => end(core, session, out, runner),
        // The connection has obeyed it while the command was blocked.
        Control::Cancel => {}
        Control::Asking => session.asking = true,
        Control::Multi => {
            if !must_stop(core, session, out, None, runner) {
                session.multi = Some(Box::default());
            }
        }
        Control::ScriptIsUnknown(is_unknown) => request.is_script_unknown = is_unknown,
        Control::Waited(waited) => request.waited = waited,
        Control::Written(position) => session.written = position,
        Control::Scope(scope) => request.scope = Some(scope),
    }
}

fn begin(core: &NodeCore, session: &mut Session, out: &mut Reply, caller: &Caller, runner: &Runner<'_>) {
    let Some(link) = &mut session.link else { return };
    link.request = LinkRequest {
        may_wait: caller.may_wait,
        on_any_node: caller.on_any_node,
        is_tracking: caller.is_tracking,
        is_internal: caller.user.is_none(),
        reply_bytes: -(out.total_len() as isize),
        ..LinkRequest::default()
    };
    let has_gateway_left = link.origin.is_none_or(|origin| origin.has_left(&core.engine.view()));
    (session.multi, session.asking, session.written) = (None, false, Position::default());
    session.fieldsets.discard_all();
    (session.db, session.no_touch) = (caller.db, caller.no_touch);
    // Push messages stay in RESP3, so that the gateway can tell them from replies.
    session.resp = if caller.is_resp3 { Resp::Three } else { Resp::Two };
    out.set_resp(session.resp);
    if !caller.keeps_watch && !session.watched.keys().is_empty() {
        core.lanes().unwatch(&mut session.watched);
    }
    session.client.iter().for_each(|client| client.set_forwarded_for(caller.address));
    if has_gateway_left {
        (session.db, session.login) = (0, Login::default());
        return stop(session, Stop::GatewayHasLeft);
    }
    let may_close = caller.may_wait && !caller.keeps_watch && !caller.on_any_node;
    if may_close && core.clients.is_crowded(core.config().size(Key::Maxclients)) {
        (session.db, session.login) = (0, Login::default());
        return stop(session, Stop::TooManyClients);
    }
    let cause = match &caller.user {
        _ if usize::from(caller.db) >= core.lanes().databases() => "its primary has no such database",
        Some(user) if !login::act_as(core, session, user, runner.now.boot) => {
            "its primary does not know the ACL user"
        }
        Some(_) => return,
        None => return session.login = Login::default(),
    };
    session.db = 0;
    stop(session, Stop::Unavailable(cause.into()));
}

fn end(core: &NodeCore, session: &mut Session, out: &mut Reply, runner: &Runner<'_>) {
    // `session.written` gets the writes of this chunk only after it.
    let position = match runner.written.batch {
        0 => session.written,
        batch => {
            Position { epoch: core.engine.serving.tenure(runner.now.boot).epoch, batch: BatchNumber(batch) }
        }
    };
    let (written, db) = (core.engine.view().shard().map(|shard| (shard.id, position)), session.db);
    session.multi = None;
    if let Some(request) = session.link_request_mut() {
        let (covered, script_keys) = (request.covered.take(), request.script_keys.take());
        let version = request.on_any_node.then(|| core.engine.view().topology().version);
        Marker { stop: request.stop.take(), written, db, covered, script_keys, version }.encode(out);
    }
}

/// Returns whether the request has stopped, or stops before `call`, which is `None` for the start of a transaction.
fn must_stop(
    core: &NodeCore,
    session: &mut Session,
    out: &Reply,
    call: Option<&Call<'_>>,
    runner: &Runner<'_>,
) -> bool {
    let Some(link) = &mut session.link else { return false };
    let request = &mut link.request;
    if request.stop.is_some() || request.on_any_node {
        return request.stop.is_some();
    }
    let spec = call.and_then(|call| call.command).map(|command| command.spec);
    request.is_blocking = spec.is_some_and(|spec| spec.flags.contains(Flags::BLOCKING));
    let missing_script = || {
        spec.filter(|spec| spec.flags.contains(Flags::SCRIPT) && spec.name.starts_with("evalsha"))?;
        let sha =
            Sha::parse(call?.args.at(1)).filter(|_| core.engine.is_sharded && !request.is_script_unknown)?;
        core.engine.scripts.get(&sha.0).is_none().then_some(Stop::NoScript(sha.0))
    };
    request.stop = if link.is_retired {
        Some(Stop::Retired)
    } else if !core.engine.serving.covers(runner.now.boot) {
        Some(not_serving(core))
    } else if session.multi.is_none() && request.reply_bytes + out.total_len() as isize >= RESPONSE_BYTES_MAX
    {
        Some(Stop::ResponseFull)
    } else {
        missing_script()
    };
    request.stop.is_some()
}

fn stop(session: &mut Session, stop: Stop) {
    if let Some(request) = session.link_request_mut() {
        request.stop = Some(stop);
    }
}

fn not_serving(core: &NodeCore) -> Stop {
    let view = core.engine.view();
    match view.shard().filter(|shard| shard.primary != view.me()) {
        Some(shard) => Stop::Moved(shard.primary),
        None => Stop::Unavailable("its primary had no lease".into()),
    }
}

/// Stops the request if the gateway can retry the `refused` command later, on another node or on an exclusive link.
/// Returns whether the request was stopped.
#[cold]
pub(super) fn stops_for(core: &NodeCore, session: &mut Session, refused: &Refused) -> bool {
    let Some(request) = session.link_request_mut() else { return false };
    request.stop = match refused {
        Refused::Wait(WaitReason::Busy(_) | WaitReason::Long) => {
            (!request.may_wait).then_some(Stop::WouldWait)
        }
        Refused::Wait(WaitReason::Paused) => Some(Stop::Unavailable("its primary had paused clients".into())),
        Refused::Wait(WaitReason::Lease) => Some(not_serving(core)),
        Refused::Wait(WaitReason::Moving(_)) => Some(Stop::Unavailable("its keys were migrating".into())),
        Refused::Error(error) => stop_for_error(core, error),
    };
    let has_stopped = request.stop.is_some();
    session.is_paused &= !has_stopped;
    has_stopped
}

/// Stops the request if `error` has ended a blocked command because this node no longer serves it. Returns whether
/// it has.
pub(crate) fn stops_after_blocking(core: &NodeCore, session: &mut Session, error: &Error) -> bool {
    let is_blocking = session.link_request().is_some_and(|request| request.is_blocking);
    let has_left =
        is_blocking && (*error == blocking::role_changed() || stop_for_error(core, error).is_some());
    if has_left {
        stop(session, Stop::Unblocked);
    }
    has_left
}

/// `error` must be the refusal of a command that has had no effect.
fn stop_for_error(core: &NodeCore, error: &Error) -> Option<Stop> {
    let view = core.engine.view();
    let redirected = match error {
        Error::Moved { slot, .. } => {
            view.for_redirects().owner(*slot).map(|shard| Stop::Moved(shard.primary))
        }
        Error::Ask { slot, .. } => {
            match view.shard().and_then(|own| view.topology().open.get(&(*slot, own.id))) {
                Some(Mark::Migrating { to }) => {
                    view.topology().shards.get(to).map(|shard| Stop::Ask(shard.primary))
                }
                Some(Mark::Importing { .. } | Mark::Emptying { .. }) | None => None,
            }
        }
        Error::TryAgain | Error::StillPaused => None,
        // The client of a standby must learn that it cannot write.
        Error::ReadOnly if core.engine.is_following() => return None,
        Error::ReadOnly => Some(not_serving(core)),
        _ => {
            let text = error.to_string();
            let cause = TRANSIENT_ERROR_PREFIXES.iter().find_map(|code| text.strip_prefix(code))?;
            Some(Stop::Unavailable(cause.to_owned()))
        }
    };
    Some(
        redirected
            .unwrap_or_else(|| Stop::Unavailable("its slot was migrating (see `capstan check`)".into())),
    )
}
