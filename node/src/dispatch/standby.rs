//! The checks that a command gets only while its cluster is a standby, is fenced, or is being demoted.
//!
//! [`check`] runs before `refusals.rs`, so that a write gets READONLY instead of another error, and evicts nothing.
//! It does not protect the keys: the check under the lane lock in `invoke/following.rs` does.

use super::execute::Runner;
use super::queue;
use crate::commands::framework::invoke::call::Call;
use crate::commands::framework::invoke::locks::{Now, Refused};
use crate::commands::framework::invoke::{following, replica};
use crate::commands::framework::session::Session;
use crate::commands::server::script::declared_flags;
use crate::commands::{Args, Flags, Spec};
use crate::core::NodeCore;
use capstan_node_resp::Error;

/// Makes the checks of [`check_following`], unless the cluster takes writes.
#[inline(always)]
pub(super) fn check(
    core: &NodeCore,
    session: &Session,
    spec: &'static Spec,
    call: &Call<'_>,
    runner: &Runner<'_>,
) -> Result<(), Refused> {
    if core.engine.is_following() {
        check_following(core, session, spec, call, runner)?;
    }
    Ok(())
}

/// Refuses or delays a write. Also refuses a read of the whole node, unless the node has a complete and recent
/// copy.
#[inline(never)]
fn check_following(
    core: &NodeCore,
    session: &Session,
    spec: &'static Spec,
    call: &Call<'_>,
    runner: &Runner<'_>,
) -> Result<(), Refused> {
    if core.disk.is_loading() || core.engine.view().shard().is_none() {
        return Ok(());
    }
    let writes = |spec: &Spec, args: Args<'_>| match spec.flags.contains(Flags::SCRIPT) {
        true => replica::script_flags(spec.flags, declared_flags(core, spec, args)).contains(Flags::WRITE),
        false => spec.flags.contains(Flags::WRITE),
    };
    if runs_any(session, spec, call.args, writes) {
        // A write that belongs on another node is redirected, as in any cluster.
        let (mut now, wait_policy) = (runner.now, runner.wait_policy);
        if spec.flags.contains(Flags::EXEC) {
            drop(queue::lock(core, session, &mut now, wait_policy)?);
        } else {
            queue::route(core, session, spec, call, now, wait_policy)?;
        }
        following::check_switchover(core, now)?;
        // Look again, because a switchover may just have been aborted.
        return if core.engine.is_following() { Err(Error::ReadOnly.into()) } else { Ok(()) };
    }
    let reads_all = Flags::WHOLE_NODE.union(Flags::READONLY);
    if runs_any(session, spec, call.args, |spec, _| spec.flags.contains(reads_all)) {
        following::check_read(core, None)?;
    }
    // A dump may have an old copy, but no incomplete one.
    if runs_any(session, spec, call.args, |spec, _| spec.dumps_keys) {
        core.engine.view().check_standby_read(None, false)?;
    }
    Ok(())
}

/// Makes a script that may write wait during a switchover, because it cannot wait once it runs. The lanes of its keys
/// must be locked.
#[inline(never)]
pub(super) fn hold_scripts(
    core: &NodeCore,
    session: &Session,
    spec: &Spec,
    args: Args<'_>,
    now: Now,
) -> Result<(), Refused> {
    let may_write = |spec: &Spec, args: Args<'_>| {
        spec.flags.contains(Flags::SCRIPT)
            && !spec.flags.contains(Flags::READONLY)
            && declared_flags(core, spec, args)
                .is_none_or(|flags| !flags.contains(capstan_node_lua::Flags::NO_WRITES))
    };
    if runs_any(session, spec, args, may_write) { following::check_switchover(core, now) } else { Ok(()) }
}

/// Returns whether `test` holds for a command or, if it is EXEC, for any command that it will run.
fn runs_any(session: &Session, spec: &Spec, args: Args<'_>, test: impl Fn(&Spec, Args<'_>) -> bool) -> bool {
    match session.multi.as_ref().filter(|_| spec.flags.contains(Flags::EXEC)) {
        Some(multi) => {
            !multi.aborted && multi.queue.iter().any(|(command, args)| test(command.spec, args.args()))
        }
        None => test(spec, args),
    }
}
