//! The state of a connection that is a gateway's link. `dispatch/link.rs` sets it for each request.

use super::Session;
use crate::clients::ClientKind;
use crate::core::NodeCore;
use crate::gateway::origin::Origin;
use crate::gateway::tracked::ScriptKeys;
use crate::gateway::wire::{Scope, Stop};
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::slot::Slot;
use std::time::Duration;

/// The state of a link at the node that runs its commands.
#[derive(Debug, Default)]
pub struct LinkState {
    pub(crate) request: LinkRequest,
    /// The gateway, once it has named itself.
    pub(crate) origin: Option<Origin>,
    /// Whether the link refuses all further commands, because its input may have been buffered while this node had no
    /// lease. Only the gateway can tell whether the clients that sent those commands are still connected.
    pub(crate) is_retired: bool,
}

/// What the control messages of a request have said, and what its marker will say.
#[derive(Debug, Default)]
pub(crate) struct LinkRequest {
    pub(crate) may_wait: bool,
    pub(crate) on_any_node: bool,
    pub(crate) is_tracking: bool,
    /// Whether the commands are the gateway's own, which need no ACL user.
    pub(crate) is_internal: bool,
    pub(crate) is_script_unknown: bool,
    /// Whether the last command was one that may block.
    pub(crate) is_blocking: bool,
    pub(crate) waited: Duration,
    pub(crate) scope: Option<Scope>,
    /// Added to the length of the current output buffer, this gives the size of this request's replies in bytes.
    /// It is negative while the buffer starts with the replies to earlier requests.
    pub(crate) reply_bytes: isize,
    /// Once this is set, the rest of the request is skipped.
    pub(crate) stop: Option<Stop>,
    pub(crate) covered: Option<SlotSet>,
    pub(crate) script_keys: Option<Box<ScriptKeys>>,
}

impl Session {
    #[inline]
    pub(crate) fn link_request(&self) -> Option<&LinkRequest> {
        self.link.as_ref().map(|link| &link.request)
    }

    #[inline]
    pub(crate) fn link_request_mut(&mut self) -> Option<&mut LinkRequest> {
        self.link.as_mut().map(|link| &mut link.request)
    }

    /// Returns whether a gateway has restricted the current command to some slots.
    pub(crate) fn has_scope(&self) -> bool {
        self.link_request().is_some_and(|request| request.scope.is_some())
    }

    /// Returns the slot that a link's scripts and transactions lock and check before they begin, even if they name
    /// no key: the home of a pinned database, or any slot of a plain group. Once a script runs, it can no longer be
    /// sent to another node.
    #[inline]
    pub(crate) fn anchor(&self, core: &NodeCore) -> Option<Slot> {
        self.link.as_ref()?;
        if core.engine.is_sharded { core.lanes().home(self.db) } else { Some(Slot::FIRST) }
    }

    /// Returns whether the client takes this node for a standalone primary.
    pub(crate) fn is_behind_gateway(&self) -> bool {
        self.kind != ClientKind::Direct
    }
}
