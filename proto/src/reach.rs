//! Failure marks: what the cluster state records about a node whose heartbeats do not reach the meta leader,
//! from feature level 6 on.
//!
//! The marks exist for clients, which see them in CLUSTER replies. They prove nothing, so no failover or
//! deletion depends on them.

use crate::rpc::v1;

/// The flags by which clients see one incarnation of a node as failed or replaced, in CLUSTER replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Reach {
    /// No heartbeat has arrived for the failure timeout. Cleared by the next heartbeat.
    pub unreachable: bool,
    /// The node was replaced as primary by a failover that was neither planned nor forced, such as an
    /// automatic one, and has not synced with its successor since. Not set if the node had already restarted
    /// by then.
    pub deposed: bool,
}

impl Reach {
    /// Converts to the protobuf message. Returns `None` for the default value, so that below feature level 6
    /// a row is encoded exactly as in older releases.
    pub(crate) fn to_wire(self) -> Option<v1::Reach> {
        (self != Self::default())
            .then_some(v1::Reach { unreachable: self.unreachable, deposed: self.deposed })
    }

    pub(crate) fn from_wire(wire: Option<v1::Reach>) -> Self {
        let v1::Reach { unreachable, deposed } = wire.unwrap_or_default();
        Self { unreachable, deposed }
    }
}
