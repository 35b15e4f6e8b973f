//! Failure marks: what the cluster state records of a node that the meta leader does not hear, from feature level 6 on.
//!
//! The marks are for clients, which see them in the CLUSTER replies. They prove nothing: no failover and no deletion rests on them.

use crate::rpc::v1;

/// The failure marks of one incarnation of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Reach {
    /// No heartbeat has come from it for a node timeout. Cleared by its next one.
    pub unreachable: bool,
    /// A failover replaced it as the primary without a handover, and it has not been back since.
    pub deposed: bool,
}

impl Reach {
    /// Nothing for the default, so that a row below level 6 has the bytes that older releases write.
    pub(crate) fn to_wire(self) -> Option<v1::Reach> {
        (self != Self::default())
            .then_some(v1::Reach { unreachable: self.unreachable, deposed: self.deposed })
    }

    pub(crate) fn from_wire(wire: Option<v1::Reach>) -> Self {
        let v1::Reach { unreachable, deposed } = wire.unwrap_or_default();
        Self { unreachable, deposed }
    }
}
