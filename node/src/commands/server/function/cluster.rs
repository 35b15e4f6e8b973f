//! Changes the function libraries of a cluster. The meta group commits the change, and replies once every
//! live member has it.
//!
//! A node that is in no shard neither lists nor changes libraries, so a spare node cannot alter a live
//! cluster. It does accept libraries that the cluster already has, because `redis-cli --cluster add-node`
//! restores them before the node joins.

use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::{Ctx, Outcome};
use crate::control::admin::MetaRequest;
use crate::core::NodeCore;
use capstan_node_engine::view::ViewSource;
use capstan_node_resp::Error;
use capstan_proto::level::Level;
use capstan_proto::library::{Conflict, Libraries, LibraryChange, Policy, Scope};
use std::time::Duration;

/// How long a FUNCTION command on a node that has just started waits for the node to receive the cluster
/// state.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Proposes `change` to the meta group, and sends `reply` to the client once the change has taken effect.
pub(super) fn change(ctx: &mut Ctx<'_>, change: LibraryChange, reply: Vec<u8>) -> Outcome {
    // Reject a change that exceeds the size limit on its own, because it would not fit in a Raft entry.
    Libraries::default().after(&change, Scope::Cluster).map_err(refused)?;
    if is_noop(ctx.core, &change) {
        ctx.out.raw(&reply);
        return Ok(());
    }
    if !ctx.within.may_wait() {
        return Err(Error::err("the function libraries of a cluster cannot be changed inside a transaction"));
    }
    let core = ctx.core.me.upgrade().ok_or_else(|| Error::err("this node is stopping"))?;
    let answer = async move { Answer::without_data(commit(&core, change).await.map(|()| Some(reply))) };
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, answer));
    Ok(())
}

fn refused(conflict: Conflict) -> Error {
    Error::err(conflict.to_string())
}

/// Returns whether `change` is certain to have no effect, so that it need not be sent to the meta group.
fn is_noop(core: &NodeCore, change: &LibraryChange) -> bool {
    let LibraryChange::Load { libraries, policy } = change else { return false };
    let view = core.engine.view();
    let has_none = view.shard().is_none() || view.topology().level < Level::FUNCTIONS;
    libraries.is_empty() && (*policy != Policy::Flush || has_none)
}

async fn commit(core: &NodeCore, change: LibraryChange) -> Result<(), Error> {
    let began = core.now();
    let is_registering = || core.engine.view().source() == ViewSource::Saved;
    while is_registering() && core.now().since(began) < REGISTRATION_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let view = core.engine.view_snapshot();
    match &change {
        LibraryChange::Delete { name } => {
            if core.engine.libraries.load().get(name).is_none() && !core.engine.libraries.take_deleted(name) {
                return Err(refused(Conflict::NotFound));
            }
        }
        LibraryChange::Load { libraries, .. } if view.shard().is_none() => {
            let known = &view.topology().libraries;
            if libraries.iter().all(|library| known.get(&library.name) == Some(library)) {
                return Ok(());
            }
            let text =
                "this node has not joined a cluster yet: add it first, or load the library on a member";
            return Err(Error::err(text));
        }
        LibraryChange::Load { .. } => {}
    }
    let admin = core.control.admin.get().cloned();
    let admin =
        admin.ok_or_else(|| Error::err("FUNCTION failed: this node has not reached its meta group yet"))?;
    admin.change(MetaRequest::Libraries(change.clone())).await.map_err(|error| error.reply("FUNCTION"))?;
    match change {
        LibraryChange::Delete { name } => _ = core.engine.libraries.take_deleted(&name),
        LibraryChange::Load { policy: Policy::Flush, .. } => core.engine.libraries.forget_deleted(),
        LibraryChange::Load { policy: Policy::Append | Policy::Replace, .. } => {}
    }
    Ok(())
}
