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
use capstan_node_lua::Sha;
use std::time::Duration;

/// A script's first run normally waits for the gate. It goes ahead without the gate once the script that
/// keeps the gate busy has run for this long.
pub(crate) const FIRST_RUN_WAIT_MAX: Duration = Duration::from_millis(100);

/// Returns the declared flags of the script that a command calls, and whether it is expected to use one slot
/// or several. The script's digest is stored in `digest`, so that it is computed or parsed only once.
pub(crate) fn of_call(
    core: &NodeCore,
    spec: &Spec,
    args: Args<'_>,
    digest: &mut Option<Sha>,
) -> (Option<capstan_node_lua::Flags>, Reach) {
    let (flags, script) = if spec.name.starts_with("evalsha") {
        *digest = Sha::parse(args.at(1));
        let script = digest.and_then(|sha| find::by_digest(core, sha));
        (script.as_ref().and_then(|script| script.code.flags()), script)
    } else {
        (find::declared_flags(core, spec, args), None)
    };
    let script = match (flags, spec.name) {
        (Some(declared), _) if declared.contains(capstan_node_lua::Flags::ALLOW_CROSS_SLOT_KEYS) => {
            return (flags, Reach::SeveralSlots);
        }
        (None, "evalsha" | "evalsha_ro") => script,
        // Hashing a long source is too much work for a worker thread. Without the digest, the script's
        // earlier runs cannot be looked up, so assume several slots.
        (None, "eval" | "eval_ro") if args.at(1).len() > find::INLINE_SOURCE_BYTES_MAX => {
            return (flags, Reach::SeveralSlots);
        }
        (None, "eval" | "eval_ro") => find::by_digest(core, *digest.insert(Sha::of(args.at(1)))),
        _ => return (flags, Reach::OneSlot),
    };
    (flags, script.map_or(Reach::Unknown, |script| script.cached.reach()))
}

/// Returns the widest `Reach` (expected number of slots) among the scripts that a transaction has queued.
pub(crate) fn of_transaction(core: &NodeCore, session: &Session) -> Reach {
    let queue = session.multi.iter().flat_map(|multi| &multi.queue);
    let scripts = queue.filter(|(command, _)| command.spec.flags.contains(Flags::SCRIPT));
    let reaches = scripts.map(|(command, args)| of_call(core, command.spec, args.args(), &mut None).1);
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
