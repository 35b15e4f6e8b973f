//! Collects what `capstan standby switchover` checks about every node of both clusters. The command line judges it.

use super::coordinator::caller::{CALL_TIMEOUT, Caller};
use super::coordinator::peer::{Peer, quote};
use super::questions;
use crate::control::Control;
use capstan_node_engine::config::Key;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::peer_call::Request;
use capstan_proto::settings::WRITE_SAFETY;
use std::sync::Arc;
use tokio::task::JoinSet;

/// The settings of a node that decide which writes it keeps.
const NODE_SETTINGS: [Key; 4] = [Key::Appendonly, Key::Appendfsync, Key::MaxmemoryPolicy, Key::Databases];
/// The most nodes that are called at a time.
const CONCURRENT_CALLS_MAX: usize = 64;

/// Describes this node, without calling the other cluster.
pub(super) fn of_this_node(core: &Control) -> v1::NodeCheck {
    let engine = &core.engine;
    let of_node = NODE_SETTINGS.map(|key| (key.row().name, engine.config.shown(key)));
    let write_safety = engine.topology().setting(WRITE_SAFETY).map(|value| (WRITE_SAFETY, value.to_owned()));
    let settings = of_node.into_iter().chain(write_safety);
    v1::NodeCheck {
        maxmemory: engine.memory.limit().unwrap_or(0) as u64,
        counted_bytes: engine.memory.counted().saturating_sub(engine.memory.acceptable_excess()) as u64,
        settings: settings.map(|(name, value)| v1::CheckedSetting { name: name.to_owned(), value }).collect(),
        call_failure: String::new(),
    }
}

/// Describes this node, after it has tried to call the other cluster.
pub(super) async fn with_call(core: &Arc<Control>) -> v1::NodeCheck {
    let called = tokio::time::timeout(CALL_TIMEOUT, questions::reach(core, "")).await;
    let timed_out = |_| Err(format!("no node has answered within {} s", CALL_TIMEOUT.as_secs()));
    v1::NodeCheck {
        call_failure: called.unwrap_or_else(timed_out).err().unwrap_or_default(),
        ..of_this_node(core)
    }
}

/// Asks every node of the other cluster `peer` to describe itself.
pub(super) async fn of_other_cluster(core: &Arc<Control>, peer: &Peer) -> Vec<v1::PeerNode> {
    let members = peer.summary.shards.iter().flat_map(|shard| shard.addresses.iter().enumerate());
    let mut waiting = Vec::from_iter(members.map(|(index, address)| (address.clone(), index == 0)));
    let (mut calls, mut nodes) = (JoinSet::new(), Vec::new());
    loop {
        while calls.len() < CONCURRENT_CALLS_MAX
            && let Some((address, is_primary)) = waiting.pop()
        {
            calls.spawn(ask(Arc::clone(core), address, is_primary));
        }
        let Some(Ok(node)) = calls.join_next().await else { break };
        nodes.push(node);
    }
    nodes.sort_by(|one, other| one.address.cmp(&other.address));
    nodes
}

async fn ask(core: Arc<Control>, address: String, is_primary: bool) -> v1::PeerNode {
    let calling = async {
        let mut caller = Caller::open(&core, &address).await?;
        // The called node makes a call of its own.
        let reply =
            caller.call(&core, Some(Request::CheckNode(true)), CALL_TIMEOUT + CALL_TIMEOUT / 2).await?;
        reply.refused.map_or(Ok(reply.node), Err)
    };
    let (check, failure) = match calling.await {
        Ok(check) => (check.map(printable), String::new()),
        Err(why) => (None, why),
    };
    v1::PeerNode { address, is_primary, check, failure }
}

/// Limits the texts in `check`, which the other cluster has sent.
fn printable(check: v1::NodeCheck) -> v1::NodeCheck {
    let settings = check.settings.iter().take(2 * NODE_SETTINGS.len());
    let settings = settings.map(|it| v1::CheckedSetting { name: quote(&it.name), value: quote(&it.value) });
    v1::NodeCheck { settings: settings.collect(), call_failure: quote(&check.call_failure), ..check }
}
