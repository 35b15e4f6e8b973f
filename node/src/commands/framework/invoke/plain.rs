//! The refusals of a plain group, whose clients know neither redirections nor CLUSTERDOWN.
//!
//! A client of a plain Redis looks for another primary after READONLY or a closed connection, and some
//! clients only after one of the two. So a node that cannot serve its clients gives them both.

use crate::clients::{Clients, departure};
use crate::commands::framework::session::Session;
use capstan_node_engine::view::View;
use capstan_node_engine::view::route::Intent;
use capstan_node_resp::Error;
use capstan_node_store::Access;

/// Decides whether a command may run on a node that does not serve as the primary.
pub(super) fn route(view: &View, access: Access, intent: Intent, is_too_stale: bool) -> Result<(), Error> {
    let is_replica = view.shard().is_some_and(|shard| shard.primary != view.me());
    match intent {
        _ if !is_replica => Err(Error::ClusterDown),
        Intent::Write => Err(Error::ReadOnly),
        // A replica without a complete copy would report existing keys as missing.
        Intent::Read if access != Access::Replica || !view.has_complete_copy() => {
            Err(Error::Custom("LOADING This replica has no complete copy of the data yet".into()))
        }
        Intent::Read if is_too_stale => Err(super::replica::master_down()),
        Intent::Read => Ok(()),
    }
}

/// Returns the error to send in place of `error`. Closes the connection if this node serves no data at all,
/// or if the client probably took this replica for the primary.
#[cold]
pub(crate) fn refuse_as_plain_redis(clients: &Clients, session: &mut Session, error: Error) -> Error {
    if session.link.is_some() {
        return error;
    }
    if let (Error::ReadOnly, Some(client)) = (&error, &session.client) {
        session.closing |= departure::may_have_stale_address(clients, client);
    }
    let reason = match &error {
        Error::ClusterDown | Error::ClusterDownReadsOnly | Error::SlotNotServed | Error::StillPaused => {
            Some("This node does not serve as the primary now")
        }
        Error::Custom(text) => text.strip_prefix("CLUSTERDOWN "),
        _ => None,
    };
    let Some(reason) = reason else { return error };
    session.closing = true;
    Error::Custom(format!("READONLY {reason}: ask for the primary again").into())
}
