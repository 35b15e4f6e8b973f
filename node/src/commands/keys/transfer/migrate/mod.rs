//! MIGRATE: restores keys on another server, and then deletes them here.
//!
//! The keys' lanes are locked while the keys are read, and again while they are deleted, but never while
//! waiting for the target. In between, reads proceed, and writes to the keys wait ([`capstan_node_store::moving`]).
//!
//! If the target is another shard of this cluster, the two shards agree on one copy of each key that was sent, also after a failure
//! (`within_cluster.rs`). With any other target, writes wait for at most the command's timeout, and these cases can
//! arise:
//!
//! * A key is changed anyway (by a writer whose wait timed out, by FLUSHALL or SWAPDB, or by a blocked BLMOVE
//!   that pushes to it). The key stays, and the client gets an error that the target has the old value.
//! * A key expires. It disappears here, and shortly afterwards on the target.
//! * This node's lease ends, or another node becomes the primary. Nothing is deleted, so both the next
//!   primary and the target have the keys.
//! * The lease is regained. Keys that have not changed meanwhile are deleted, and all others stay.
//! * The target is slow or unresponsive. The command continues while each step meets the timeout. Otherwise
//!   the acknowledged keys are deleted (subject to the next item), and the rest stay.
//! * Power fails. To survive this, a node with a WAL deletes keys only after a Capstan target with a WAL has
//!   synced them. If the target cannot be asked to sync, all keys stay.
//! * The target has closed a cached connection. The last request is sent again over a new connection.
//! * The target is this server. It would wait for itself, so the command is rejected before any key is sent.
//! * The client disconnects. The command still runs to completion.
//! * The command is inside EXEC. It is rejected, because lanes must not be held while waiting for another
//!   server.

mod job;
mod key;
mod linked;
mod part;
mod protected;
#[cfg(test)]
mod tests;
mod within_cluster;

use crate::clients::deferred_reply::{DeferredReply, OnDisconnect};
use crate::clients::outgoing::Address;
use crate::commands::{Args, Ctx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use job::MigrateJob;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The index of the key argument, which is empty if KEYS is used.
const KEY: usize = 3;
/// The index of the first option.
const OPTIONS: usize = 6;
/// The timeout for each network operation on the target, used if MIGRATE's timeout is not positive.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(1);
const TIMEOUT_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// The parsed arguments of MIGRATE.
pub(super) struct MigrateArgs {
    to: Arc<Address>,
    /// The timeout for each network operation on the target.
    timeout: Duration,
    /// COPY: keep the keys on this node.
    copy: bool,
    /// REPLACE: overwrite existing keys on the target.
    replace: bool,
}

/// Returns the number of values that follow the option at `at`.
fn values(args: Args<'_>, at: usize) -> usize {
    if args.is(at, "AUTH") {
        1
    } else if args.is(at, "AUTH2") {
        2
    } else {
        0
    }
}

/// Returns the indices of MIGRATE's option keywords. Stops at KEYS, because all arguments after it are keys.
fn options(args: Args<'_>) -> impl Iterator<Item = usize> {
    let next = move |at: &usize| (!args.is(*at, "KEYS")).then(|| at + 1 + values(args, *at));
    std::iter::successors(Some(OPTIONS), next).take_while(move |at| *at < args.len())
}

/// Returns the range of the single key argument. The range is empty if KEYS is used.
pub(super) fn single_key(args: Args<'_>) -> Range<usize> {
    if options(args).any(|at| args.is(at, "KEYS")) { 0..0 } else { KEY..KEY + 1 }
}

/// Returns the range of the arguments after KEYS. The range is empty without KEYS, or if a single key is
/// given too, which is an error.
pub(super) fn listed_keys(args: Args<'_>) -> Range<usize> {
    let word = options(args).find(|at| args.is(*at, "KEYS") && args.at(KEY).is_empty());
    word.map_or(0..0, |at| at + 1..args.len())
}

/// Returns the indices of the credentials, which logs and MONITOR must hide.
pub(super) fn secrets(args: Args<'_>) -> Vec<usize> {
    options(args).flat_map(|at| at + 1..at + 1 + values(args, at)).collect()
}

impl MigrateArgs {
    fn read(args: Args<'_>) -> Result<Self, Error> {
        let (mut copy, mut replace) = (false, false);
        let (mut user, mut password) = (None, None);
        for at in options(args) {
            if at + values(args, at) >= args.len() {
                return Err(Error::Syntax);
            } else if args.is(at, "COPY") {
                copy = true;
            } else if args.is(at, "REPLACE") {
                replace = true;
            } else if args.is(at, "AUTH") {
                password = Some(args.at(at + 1));
            } else if args.is(at, "AUTH2") {
                (user, password) = (Some(args.at(at + 1)), Some(args.at(at + 2)));
            } else if !args.is(at, "KEYS") {
                return Err(Error::Syntax);
            } else if !args.at(KEY).is_empty() {
                let text = "When using MIGRATE KEYS option, the key argument must be set to the empty string";
                return Err(Error::err(text));
            }
        }
        let timeout = match u64::try_from(args.int(5)?) {
            Err(_) | Ok(0) => TIMEOUT_DEFAULT,
            Ok(ms) => Duration::from_millis(ms.min(TIMEOUT_MS_MAX)),
        };
        let to = Address {
            host: String::from_utf8_lossy(args.at(1)).into_owned(),
            // An invalid port becomes 0, which fails like any other port without a listener.
            port: std::str::from_utf8(args.at(2)).ok().and_then(|port| port.parse().ok()).unwrap_or(0),
            db: args.int(4)?,
            login: password.map(|password| user.into_iter().chain([password]).map(Into::into).collect()),
        };
        Ok(Self { to: Arc::new(to), timeout, copy, replace })
    }
}

/// `MIGRATE host port key|"" destination-db timeout [COPY] [REPLACE] [AUTH password | AUTH2 username
/// password] [KEYS key ...]`
pub(super) fn migrate(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let order = MigrateArgs::read(args)?;
    let mut there: Vec<Key<'_>> = args.keys().filter(|key| ctx.data.read(*key).is_some()).collect();
    if there.is_empty() {
        ctx.out.simple("NOKEY");
        return Ok(());
    }
    let core = ctx.core.me.upgrade().filter(|_| ctx.within.may_wait()).ok_or(Error::NotInMulti)?;
    let linked = linked::find(&core, &mut ctx.data, &there);
    if let Some(key) = there.iter().find(|key| linked.contains(key.bytes)) {
        if order.copy || !core.engine.is_sharded {
            return Err(linked::refusal(key.bytes));
        }
        there.retain(|key| !linked.contains(key.bytes));
        there.extend(linked.iter().map(|name| linked::key_named(&ctx.data, name)));
    }
    let mut job = MigrateJob::begin(core, order, &mut ctx.data, &there, &linked);
    // A node that does not own the slot must first ask the target which of its keys are outdated.
    let first = (job.is_owner() || !job.may_move_within_cluster()).then(|| job.next_part(&mut ctx.data));
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, job.run(first)));
    Ok(())
}
