//! Checks an operator's statement that a node is powered off, or that a process is gone, as far as that is
//! possible from here.
//!
//! A false statement can give a shard two primaries. An answer from the node disproves it. Silence proves
//! nothing, so the operator stays responsible.

use super::client_port::{ClientPort, NodeCredentials, NodeError};
use super::peer::Peer;
use super::view::{View, address};
use crate::args::options::AdminOptions;
use crate::output::Ended;
use capstan_meta::monitor::promises;
use capstan_meta::planner::witnesses::listed;
use capstan_meta::state::witnesses::{is_covered_by_power_off, served_by};
use capstan_proto::ids::NodeId;
use capstan_proto::topology::{Addresses, ShardRow};
use capstan_proto::witness::Witness;
use std::time::Duration;

/// How long to wait for an answer on each port.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Fails if `node` answers on its peer port or its client port, or if a server at its address cannot be told
/// apart from it.
pub(super) async fn require_silence(
    options: &AdminOptions,
    credentials: &NodeCredentials,
    view: &View,
    node: NodeId,
) -> Result<(), Ended> {
    let Some(row) = view.topology.nodes.get(&node) else { return Ok(()) };
    let (port, myid): (_, [&[u8]; 2]) = (ClientPort::of(view, node), [b"CLUSTER", b"MYID"]);
    let (on_peer_port, client) =
        tokio::join!(node_at(options, &row.addresses), credentials.ask(&port, &myid, ANSWER_TIMEOUT));
    let objection = objection(node, on_peer_port, &client);
    objection.map_or(Ok(()), |why| Err(Ended::refused(format!("refused: {} {why}", port.name))))
}

/// Fails if one of the processes that `shard` lists still answers. A process that has taken over the address,
/// and is registered or waits to register, is not the listed one.
pub(super) async fn require_listed_silence(
    options: &AdminOptions,
    credentials: &NodeCredentials,
    view: &View,
    shard: &ShardRow,
) -> Result<(), Ended> {
    for process in listed(shard) {
        let row = view.topology.nodes.get(&process.node).filter(|row| row.incarnation == process.incarnation);
        let successor = view.waiting.get(&process.node).map(|successor| address(&successor.addresses));
        if row.is_some_and(|row| successor != Some(address(&row.addresses))) {
            require_silence(options, credentials, view, process.node).await?;
        }
    }
    Ok(())
}

/// Fails if `capstan lost --powered-off` would give up the disk of `node` where `capstan confirm-stopped` is
/// needed: the node is a primary that is back, or a witness whose listed process the statement does not
/// cover.
pub(super) async fn refuse_needless_loss(
    options: &AdminOptions,
    view: &View,
    node: NodeId,
) -> Result<(), Ended> {
    let (topology, name) = (&view.topology, view.address(node));
    let Some(row) = topology.nodes.get(&node) else { return Ok(()) };
    let (shard, why) = match (served_by(topology, row), view.waiting.get(&node)) {
        (Some(shard), Some(process)) if node_at(options, &process.addresses).await == Some(node) => {
            (shard, format!("is not powered off: it has restarted at {}", address(&process.addresses)))
        }
        (Some(_), _) => return Ok(()),
        (None, _) => {
            let is_uncovered = |it: &Witness| it.node == node && !is_covered_by_power_off(row, it);
            let mut waiting =
                topology.shards.values().filter(|shard| promises::awaits_witness(topology, shard));
            let Some(shard) = waiting.find(|shard| shard.witness_set.listed().iter().any(is_uncovered))
            else {
                return Ok(());
            };
            (
                shard,
                "was a witness in another directory, so the statement would not cover that process"
                    .to_owned(),
            )
        }
    };
    Err(Ended::refused(format!(
        "refused: {name} {why}. If the old processes of shard {0} are gone, run `capstan confirm-stopped {0}`, which \
         gives up no disk",
        shard.number
    )))
}

/// Returns the node that answers on the peer port in `addresses`, if any.
async fn node_at(options: &AdminOptions, addresses: &Addresses) -> Option<NodeId> {
    Some(tokio::time::timeout(ANSWER_TIMEOUT, Peer::at(options, addresses)).await.ok()?.ok()?.greeting.node)
}

/// Returns why the statement is not accepted, given the node that has answered on the peer port, if any, and
/// the client port's reply to CLUSTER MYID.
fn objection(
    node: NodeId,
    on_peer_port: Option<NodeId>,
    myid: &Result<String, NodeError>,
) -> Option<&'static str> {
    if on_peer_port == Some(node) || myid.as_ref().is_ok_and(|id| *id == node.to_string()) {
        return Some("is not powered off: it still answers. Stop it first");
    }
    if on_peer_port.is_none() && myid.as_ref().is_err_and(NodeError::is_from_plain_node) {
        return Some("may not be powered off: a plain node answers on its client port. Stop it first");
    }
    if on_peer_port.is_none() && myid.as_ref().is_err_and(NodeError::is_unknown_command) {
        return Some(
            "may not be powered off: a server without the command CLUSTER answers there. Stop it first",
        );
    }
    (on_peer_port.is_none() && matches!(myid, Err(NodeError::Password { .. }))).then_some(
        "may not be powered off: a server answers there, and needs a password to say which node it is. Stop \
         it, or set CAPSTAN_REQUIREPASS",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA};

    #[test]
    fn statement_is_refused_if_the_node_or_an_unidentified_server_answers() {
        let refuses = |on_peer_port, myid| objection(PRIMARY, on_peer_port, &myid).is_some();
        let silent = || Err(NodeError::Failed { at: String::new(), why: String::new() });
        let locked = || Err(NodeError::Password { at: String::new() });
        assert!(!refuses(None, silent()));
        assert!(refuses(Some(PRIMARY), silent()));
        assert!(refuses(None, Ok(PRIMARY.to_string())));
        assert!(refuses(None, locked()));
        assert!(!refuses(Some(REPLICA), locked()), "another node has taken over the address");
        assert!(!refuses(None, Ok(REPLICA.to_string())));
        for why in ["ERR This instance has cluster support disabled", "ERR unknown command 'CLUSTER'"] {
            assert!(
                refuses(None, Err(NodeError::Failed { at: String::new(), why: why.to_owned() })),
                "{why}"
            );
        }
    }
}
