//! Decides which scripts take the gate before their first lane on a node of a cluster. The gate
//! (`clients/scripts.rs`) is a node-wide lock that prevents deadlocks: only the script that holds it may wait
//! for a lane while it holds another.
//!
//! A script that takes the gate only when it needs a second lane can meet a holder that waits for its first
//! lane, and then fails after its earlier writes. A script without a `#!` line may use several slots but does
//! not declare that, and most use one. So the node learns from each script's runs, and scripts that stay in
//! one slot run in parallel.
//!
//! A script can still fail after its earlier writes, because it needs the gate too late. This can happen when
//! a script without a `#!` line leaves its slot for the first time, and when a script with one uses a command
//! on the whole node. A first run is affected only if it goes ahead without the gate, after
//! `FIRST_RUN_WAIT_MAX`. A script that has dropped out of the cache has a first run again.

use super::{find, long};
use crate::commands::framework::session::Session;
use crate::commands::{Args, Flags, Spec};
use crate::core::NodeCore;
use capstan_node_engine::scripting::Reach;
use capstan_node_lua::{self as lua, Sha};
use std::time::Duration;

/// A script's first run normally waits for the gate. It goes ahead without the gate once the script that
/// keeps the gate busy has run for this long.
pub(crate) const FIRST_RUN_WAIT_MAX: Duration = Duration::from_millis(100);

/// Returns whether the script that a command calls is expected to use one slot or several. `flags` are the
/// script's declared flags. The digest of an EVAL's source is stored in `digest`, so that it is computed only
/// once.
pub(crate) fn of_call(
    core: &NodeCore,
    (spec, args): (&Spec, Args<'_>),
    flags: Option<lua::Flags>,
    digest: &mut Option<Sha>,
) -> Reach {
    let sha = match (flags, spec.name) {
        (Some(flags), _) if flags.contains(lua::Flags::ALLOW_CROSS_SLOT_KEYS) => {
            return Reach::SeveralSlots;
        }
        (None, "evalsha" | "evalsha_ro") => Sha::parse(args.at(1)),
        // Hashing a long source is too much work for a worker thread. Without the digest, the script's
        // earlier runs cannot be looked up, so assume several slots.
        (None, "eval" | "eval_ro") if args.at(1).len() > find::INLINE_SOURCE_BYTES_MAX => {
            return Reach::SeveralSlots;
        }
        (None, "eval" | "eval_ro") => Some(*digest.insert(Sha::of(args.at(1)))),
        _ => return Reach::OneSlot,
    };
    sha.and_then(|sha| find::by_digest(core, sha)).map_or(Reach::Unknown, |script| script.cached.reach())
}

/// Returns the widest `Reach` (expected number of slots) among the scripts that a transaction has queued.
pub(crate) fn of_transaction(core: &NodeCore, session: &Session) -> Reach {
    let queue = session.multi.iter().flat_map(|multi| &multi.queue);
    let scripts = queue.filter(|(command, _)| command.spec.flags.contains(Flags::SCRIPT));
    let reaches = scripts.map(|(command, args)| {
        let flags = find::declared_flags(core, command.spec, args.args());
        of_call(core, (command.spec, args.args()), flags, &mut None)
    });
    let width = |reach: &Reach| match reach {
        Reach::OneSlot => 0,
        Reach::Unknown => 1,
        Reach::SeveralSlots => 2,
    };
    reaches.max_by_key(width).unwrap_or(Reach::OneSlot)
}

/// Returns whether a script's first run should go ahead without the gate, because a long-running script keeps
/// the gate busy. That script would otherwise block all new scripts, even on other lanes.
pub(crate) fn first_run_skips_gate(core: &NodeCore) -> bool {
    core.running_scripts.gate_blocker().is_some_and(|holder| {
        core.now().since(holder.began) >= FIRST_RUN_WAIT_MAX || long::is_overdue(core, &holder)
    })
}
