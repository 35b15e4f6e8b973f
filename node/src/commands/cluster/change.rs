//! Runs the CLUSTER subcommands that change the cluster, either directly or from EXEC.
//!
//! Each subcommand is validated against this node's view, with Redis' error texts and order of checks. Any
//! resulting change is proposed to the meta group, and the client gets its reply once the change is committed
//! and in effect on this node.
//!
//! A transaction that contains only such subcommands runs them in sequence, each against the state left by
//! the previous one. `redis-cli --cluster fix` assigns a slot this way. A DELSLOTS directly followed by an
//! ADDSLOTS of the same slots never leaves them without an owner in between.

use super::super::{Args, Ctx, Outcome};
use super::slots::half_moved;
use super::{epochs, members, slots};
use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::framework::lookup::Command;
use crate::control::admin::{AdminError, Done, MetaRequest};
use crate::control::propose::Proposer;
use crate::core::NodeCore;
use capstan_node_engine::config::Mode;
use capstan_node_engine::engine::gathering::Gathering;
use capstan_node_engine::view::{View, ViewSource};
use capstan_node_resp::args::OwnedArgs;
use capstan_node_resp::{Error, Reply, Resp};
use capstan_node_store::moving;
use capstan_proto::rpc::v1::{self, asked::Ask};
use capstan_proto::slot::SlotRange;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// How long a change waits for this node to register with the meta group. A new node answers PING before it
/// has registered.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The arguments of a subcommand, and the node state to validate them against.
pub(super) struct ChangeRequest<'a> {
    pub(super) core: &'a NodeCore,
    pub(super) view: &'a View,
    pub(super) args: Args<'a>,
}

/// The result of validating a subcommand.
#[derive(Debug, PartialEq)]
pub(super) enum ChangeAction {
    /// No change is needed; reply at once.
    Done(Done),
    /// Propose these admin commands to the meta group in order, and reply with the result of the last.
    Propose(Vec<MetaRequest>),
}

type Validator = fn(&ChangeRequest<'_>) -> Result<ChangeAction, Error>;

/// The subcommands that change the cluster, by the name used in errors and logs.
const VALIDATORS: &[(&str, Validator)] = &[
    ("ADDSLOTS", slots::add),
    ("ADDSLOTSRANGE", slots::add),
    ("BUMPEPOCH", epochs::bump),
    ("DELSLOTS", slots::delete),
    ("DELSLOTSRANGE", slots::delete),
    ("FLUSHSLOTS", slots::flush),
    ("FORGET", members::forget),
    ("MEET", members::meet),
    ("REPLICATE", members::replicate),
    ("RESET", members::reset),
    ("SET-CONFIG-EPOCH", epochs::set),
    ("SETSLOT", slots::set),
];

fn find_validator(args: Args<'_>) -> Option<(&'static str, Validator)> {
    VALIDATORS.iter().copied().find(|(name, _)| args.is(1, name))
}

impl ChangeRequest<'_> {
    /// Builds the request to the meta group that makes the change `ask` for this node.
    pub(super) fn for_this_node(&self, ask: Ask) -> MetaRequest {
        MetaRequest::Ask { node: self.view.me(), ask }
    }
}

/// Runs any subcommand in `VALIDATORS` for a client.
pub(super) fn run(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let Some((name, judge)) = find_validator(args) else { return Err(Error::Syntax) };
    let proposer = ctx.core.control.admin.get().cloned();
    proposer.iter().try_for_each(|proposer| check_no_overdue_change(proposer, name))?;
    may_gather(ctx, args);
    // The validator reports an invalid TIMEOUT.
    let timeout = if args.is(1, "SETSLOT") { slots::timeout(args).ok().flatten() } else { None };
    let timeout = timeout.map(|limit| (limit, proposer));
    if wait_limit(ctx.core, args).is_some()
        && let Some(core) = ctx.core.me.upgrade()
    {
        let answer = once_ready(core, name, judge, args.to_owned());
        ctx.session.later = Some(deferred(name, timeout, answer));
        return Ok(());
    }
    let verbs = match judge(&ChangeRequest { core: ctx.core, view: &ctx.core.engine.view_now(), args })? {
        ChangeAction::Done(done) => {
            ctx.out.simple(&done.text());
            return Ok(());
        }
        ChangeAction::Propose(verbs) => verbs,
    };
    let admin = meta_proposer(ctx.core, name)?;
    ctx.session.later = Some(deferred(name, timeout, async move { propose_all(&admin, name, verbs).await }));
    Ok(())
}

/// Fails while a change has timed out, but may still be committed. A later change would be validated without it, and could
/// succeed and then be undone by it.
fn check_no_overdue_change(proposer: &Proposer, name: &str) -> Result<(), Error> {
    match proposer.overdue_changes.load(SeqCst) {
        0 => Ok(()),
        _ => Err(Error::err(format!(
            "CLUSTER {name} failed: an earlier CLUSTER SETSLOT still waits for the meta group: try again"
        ))),
    }
}

/// Returns the reply that waits for `change`, for at most `timeout` if there is one.
///
/// In Valkey, the TIMEOUT of SETSLOT limits the wait for the replicas, which makes the change survive a failover.
/// Here the commit in the meta group does that.
fn deferred(
    name: &'static str,
    timeout: Option<(Duration, Option<Arc<Proposer>>)>,
    change: impl Future<Output = Result<Done, Error>> + Send + 'static,
) -> DeferredReply {
    DeferredReply::new(OnDisconnect::Continue, async move {
        let Some((limit, proposer)) = timeout else { return to_answer(change.await) };
        // The change goes on after the timeout, because `propose` may have to open the slot again.
        let mut running = tokio::spawn(change);
        let why = match tokio::time::timeout(limit, &mut running).await {
            Ok(Ok(done)) => return to_answer(done),
            Ok(Err(_)) => "this node is stopping".to_owned(),
            Err(_) => {
                if let Some(proposer) = proposer {
                    proposer.overdue_changes.fetch_add(1, SeqCst);
                    tokio::spawn(async move {
                        drop(running.await);
                        proposer.overdue_changes.fetch_sub(1, SeqCst);
                    });
                }
                format!("no answer within {} ms", limit.as_millis())
            }
        };
        to_answer(Err(AdminError::Unknown(why).reply(&format!("CLUSTER {name}"))))
    })
}

fn to_answer(done: Result<Done, Error>) -> Answer {
    Answer::without_data(done.map(|done| Some(format!("+{}\r\n", done.text()).into_bytes())))
}

/// Returns whether this node is in no shard and has not yet received the cluster state from the meta group.
fn is_registering(core: &NodeCore) -> bool {
    let view = core.engine.view_now();
    view.source() == ViewSource::Saved && view.shard().is_none()
}

/// Returns for how long the subcommand may wait, if it cannot run yet.
fn wait_limit(core: &NodeCore, args: Args<'_>) -> Option<Duration> {
    if is_registering(core) {
        // Failing at once would leave slots without an owner, because `redis-cli --cluster create` ignores the error
        // of an early ADDSLOTS.
        return Some(REGISTRATION_TIMEOUT);
    }
    slots::closes_slot_with_keys_in_transit(core, &core.engine.view_now(), args).then_some(moving::WAIT_MAX)
}

/// Waits for at most the subcommand's [`wait_limit`], and then runs it.
async fn once_ready(
    core: Arc<NodeCore>,
    name: &str,
    judge: Validator,
    args: OwnedArgs,
) -> Result<Done, Error> {
    let began = core.now();
    while wait_limit(&core, args.args()).is_some_and(|limit| core.now().since(began) < limit) {
        if let Some(slot) = slots::gathered(&core.engine.view_now(), args.args()) {
            // The tool is only waiting for this reply, so its gathering has not stalled.
            core.engine.gatherings.record_progress(slot);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let action = judge(&ChangeRequest { core: &core, view: &core.engine.view_now(), args: args.args() })?;
    match action {
        ChangeAction::Done(done) => Ok(done),
        ChangeAction::Propose(verbs) => {
            let admin = meta_proposer(&core, name)?;
            propose_all(&admin, name, verbs).await
        }
    }
}

pub(super) fn meta_proposer(core: &NodeCore, name: &str) -> Result<Arc<Proposer>, Error> {
    let why = match core.engine.mode {
        Mode::Emulated => "this node belongs to no cluster",
        Mode::Cluster => "the node has not joined its cluster yet",
    };
    let admin = core.control.admin.get().cloned();
    admin.ok_or_else(|| Error::err(format!("CLUSTER {name} failed: {why}")))
}

async fn propose_all(admin: &Proposer, name: &str, verbs: Vec<MetaRequest>) -> Result<Done, Error> {
    let mut done = Done::Applied;
    for verb in verbs {
        done = propose(admin, verb).await.map_err(|error| {
            tracing::info!(verb = name, %error, "a client asked for a change of the cluster");
            error.reply(&format!("CLUSTER {name}"))
        })?;
    }
    Ok(done)
}

/// Proposes `request`, unless it would close a slot that has to stay open.
async fn propose(admin: &Proposer, request: MetaRequest) -> Result<Done, AdminError> {
    let core = admin.core()?;
    if let Some(slot) = half_moved::slot_to_keep_open(&core, &request).await {
        tracing::warn!(%slot, "the slot stays open, because this shard may have some of its keys: `capstan repair` closes it");
        return Ok(Done::Applied);
    }
    let done = admin.change(request.clone()).await?;
    // A key may have arrived before the commit. The slot must be open again before the client closes it at its owner.
    let Some(slot) = half_moved::slot_to_keep_open(&core, &request).await else { return Ok(done) };
    let ask = Ask::Keep(v1::SlotRuns { runs: vec![(&SlotRange { first: slot, last: slot }).into()] });
    admin.change(MetaRequest::Ask { node: core.engine.view_snapshot().me(), ask }).await
}

/// Pauses a slot, by starting a `Gathering`, if the subcommand suggests that `redis-cli --cluster fix` is
/// about to move that slot's keys to one node. Called before a subcommand runs, or before a transaction that
/// starts with it.
pub(crate) fn may_gather(ctx: &mut Ctx<'_>, args: Args<'_>) {
    let Some(slot) = slots::gathered(&ctx.core.engine.view_now(), args) else { return };
    let registered = ctx.core.control.admin.get().and_then(|admin| admin.core().ok());
    ctx.session.gathering = registered.map(|core| Gathering::begin(&core.engine, slot));
}

/// Runs a transaction that consists only of cluster changes, and returns its deferred reply. Returns `None`
/// for any other transaction, or if the node has not joined a cluster.
pub(crate) fn exec_cluster_changes(
    core: &NodeCore,
    resp: Resp,
    queue: &[(Command, OwnedArgs)],
) -> Option<DeferredReply> {
    let is_change = |(command, args): &(Command, OwnedArgs)| {
        command.spec.container == "cluster" && find_validator(args.args()).is_some()
    };
    let admin =
        core.control.admin.get().filter(|_| !queue.is_empty() && queue.iter().all(is_change)).cloned()?;
    let core = core.me.upgrade()?;
    let queue: Vec<OwnedArgs> = queue.iter().map(|(_, args)| args.clone()).collect();
    Some(DeferredReply::new(OnDisconnect::Continue, async move {
        let is_ready = admin.core().map_err(|error| error.reply("EXEC"));
        let answered = match is_ready.map(drop).and_then(|()| check_no_overdue_change(&admin, "transaction"))
        {
            Ok(()) => Ok(Some(one_by_one(&core, &admin, resp, &queue).await)),
            Err(error) => Err(error),
        };
        Answer::without_data(answered)
    }))
}

async fn one_by_one(core: &NodeCore, admin: &Proposer, resp: Resp, queue: &[OwnedArgs]) -> Vec<u8> {
    let mut out = Reply::over(Vec::new(), resp);
    out.array(queue.len());
    let mut answer = |answer: Result<Done, Error>| match answer {
        Ok(done) => out.simple(&done.text()),
        Err(error) => {
            core.note_error(&error);
            out.error(&error);
        }
    };
    let mut left = queue;
    while let [one, rest @ ..] = left {
        left = rest;
        if let [next, behind @ ..] = rest
            && let Some((given_up, taken)) = swap(core, one.args(), next.args())
        {
            answer(given_up);
            answer(carry_out(admin, "ADDSLOTS", taken).await);
            left = behind;
            continue;
        }
        let Some((name, judge)) = find_validator(one.args()) else { continue };
        let judged = judge(&ChangeRequest { core, view: &core.engine.view_now(), args: one.args() });
        answer(carry_out(admin, name, judged).await);
    }
    out.into_bytes()
}

async fn carry_out(admin: &Proposer, name: &str, judged: Result<ChangeAction, Error>) -> Result<Done, Error> {
    match judged? {
        ChangeAction::Done(done) => Ok(done),
        ChangeAction::Propose(verbs) => propose_all(admin, name, verbs).await,
    }
}

/// Handles a DELSLOTS (`one`) followed by an ADDSLOTS (`next`) of the same slots. Returns the reply to
/// DELSLOTS and the action for ADDSLOTS, or `None` if the two commands are not such a pair.
fn swap(
    core: &NodeCore,
    one: Args<'_>,
    next: Args<'_>,
) -> Option<(Result<Done, Error>, Result<ChangeAction, Error>)> {
    let is = |args: Args<'_>, names: [&str; 2]| names.iter().any(|name| args.is(1, name));
    if !is(one, ["DELSLOTS", "DELSLOTSRANGE"]) || !is(next, ["ADDSLOTS", "ADDSLOTSRANGE"]) {
        return None;
    }
    let view = core.engine.view_now();
    let (one, next) =
        (ChangeRequest { core, view: &view, args: one }, ChangeRequest { core, view: &view, args: next });
    let taken = slots::take(&one, &next)?;
    Some((slots::delete(&one).map(|_| Done::Applied), Ok(taken)))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::commands::table;
    use capstan_node_engine::config::Config;
    use capstan_node_engine::view::samples::seen_by;
    use capstan_node_resp::key::Span;
    use capstan_proto::env::Env;
    use capstan_proto::topology::Topology;

    /// Validates `CLUSTER <line>` on an empty node whose id is built from `byte`. Returns the admin commands
    /// to propose, or as `Err` the immediate reply (an error or a `+` status).
    pub(in crate::commands::cluster) fn validated(
        byte: u8,
        topology: &Topology,
        line: &str,
    ) -> Result<Vec<MetaRequest>, String> {
        let core = NodeCore::new(Env::real(), Config::default());
        on(&core, &seen_by(byte, topology.clone()), line, |asked| {
            let (_, judge) = find_validator(asked.args).expect("a verb that changes something");
            match judge(asked).map_err(|error| error.to_string())? {
                ChangeAction::Done(done) => Err(format!("+{}", done.text())),
                ChangeAction::Propose(verbs) => Ok(verbs),
            }
        })
    }

    /// Calls `judge` with a request built from `CLUSTER <line>`.
    pub(in crate::commands::cluster) fn on<T>(
        core: &NodeCore,
        view: &View,
        line: &str,
        judge: impl FnOnce(&ChangeRequest<'_>) -> T,
    ) -> T {
        let line = format!("CLUSTER {line}");
        let mut spans = Vec::new();
        let mut at = 0;
        for word in line.split(' ') {
            spans.push(Span { at, len: word.len() as u32 });
            at += word.len() as u32 + 1;
        }
        judge(&ChangeRequest { core, view, args: Args::new(line.as_bytes(), &spans, &[]) })
    }

    #[test]
    fn every_validator_has_a_subcommand_row() {
        let cluster = table().command(b"cluster").expect("there");
        for (name, _) in VALIDATORS {
            assert!(table().subcommand(cluster, name.as_bytes()).is_some(), "{name}");
        }
    }
}
