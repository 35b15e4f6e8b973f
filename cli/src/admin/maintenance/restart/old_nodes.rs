//! Checks a data node of release 0.6.0 after its restart, because it cannot say beforehand what a restart would change.
//!
//! Only nodes that serve no slots are restarted. So a rolling restart that stops here has evicted no keys.

use crate::admin::client::{Client, Inspector};
use crate::output;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;

const PASSWORD_SETTING: &str = "requirepass";

/// The settings whose loss would let strangers in, or evict keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Safeguards {
    has_password: bool,
    /// `u64::MAX` if there is no limit.
    maxmemory_bytes: u64,
}

impl Safeguards {
    /// Returns `None` if the node does not answer.
    pub(super) async fn ask(inspector: &Inspector, node: NodeId) -> Option<Self> {
        let answer = inspector.ask(node, v1::SettingsQuestion::default()).await.ok()?;
        Some(Self {
            has_password: answer.settings.iter().any(|it| it.name == PASSWORD_SETTING && it.value == "set"),
            maxmemory_bytes: if answer.memory_max_bytes == 0 { u64::MAX } else { answer.memory_max_bytes },
        })
    }
}

/// A node as it was before its restart.
#[derive(Debug, Clone, Copy)]
pub(super) struct OldNode {
    pub(super) id: NodeId,
    safeguards: Safeguards,
    /// `None` if no meta server has a usage report of the node.
    used_bytes: Option<u64>,
}

impl OldNode {
    /// Returns `None` if the node does not report its settings, like those of releases before 0.6.0.
    pub(super) async fn ask(client: &mut Client, members: &v1::MembersReply, id: NodeId) -> Option<Self> {
        let safeguards = Safeguards::ask(&client.inspector_of(members), id).await?;
        let usage = client.usage(members, &[id]).await.remove(&id);
        Some(Self { id, safeguards, used_bytes: usage.and_then(|it| it.current).map(|it| it.memory_bytes) })
    }

    /// Fails if the restarted node has lost its password, or has a limit into which its data does not fit.
    pub(super) fn check(&self, name: &str, restarted: Safeguards) -> Result<(), String> {
        let limit_bytes = restarted.maxmemory_bytes;
        let (loss, setting) = if self.safeguards.has_password && !restarted.has_password {
            ("without its password, and now lets anyone in".to_owned(), PASSWORD_SETTING)
        } else if limit_bytes < self.safeguards.maxmemory_bytes
            && self.used_bytes.is_none_or(|used_bytes| used_bytes > limit_bytes)
        {
            let limit = output::bytes(limit_bytes);
            (format!("with a lower maxmemory of {limit}, which may not hold its keys"), "maxmemory")
        } else {
            return Ok(());
        };
        Err(format!(
            "{name} has restarted {loss}. Send it CONFIG SET {setting} again, and save that setting on all data \
             nodes, with CONFIG REWRITE or in the flag or variable that gives it"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::REPLICA;

    const BEFORE: Safeguards = Safeguards { has_password: true, maxmemory_bytes: 1000 };

    fn check(used_bytes: Option<u64>, restarted: Safeguards) -> Result<(), String> {
        OldNode { id: REPLICA, safeguards: BEFORE, used_bytes }.check("the node", restarted)
    }

    #[test]
    fn lost_password_stops_the_rolling_restart() {
        assert_eq!(check(None, BEFORE), Ok(()));
        let open = Safeguards { has_password: false, ..BEFORE };
        assert!(check(None, open).is_err_and(|why| why.contains("CONFIG SET requirepass")));
    }

    #[test]
    fn lower_limit_stops_the_rolling_restart_unless_the_data_is_known_to_fit() {
        let lower = Safeguards { maxmemory_bytes: 500, ..BEFORE };
        assert_eq!(check(Some(500), lower), Ok(()));
        assert!(check(Some(501), lower).is_err() && check(None, lower).is_err());
        assert_eq!(check(Some(1100), BEFORE), Ok(()), "a full cache");
    }
}
