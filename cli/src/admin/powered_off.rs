//! Checks an operator's statement that a node is powered off, as far as that is possible from here.
//!
//! A false statement can give a shard two primaries. An answer from the node disproves it. Silence proves
//! nothing, so the operator stays responsible.

use super::client_port::{ClientPort, NodeCredentials, NodeError};
use super::peer::Peer;
use super::view::View;
use crate::args::options::AdminOptions;
use crate::output::Ended;
use capstan_proto::ids::NodeId;
use std::time::Duration;

/// How long to wait for an answer on each port.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Fails if `node` answers on its peer port or its client port, or if a server at its address cannot be told
/// apart from it.
pub(super) async fn require_silence(
    ask: &AdminOptions,
    credentials: &NodeCredentials,
    view: &View,
    node: NodeId,
) -> Result<(), Ended> {
    let Some(row) = view.topology.nodes.get(&node) else { return Ok(()) };
    let (port, myid): (_, [&[u8]; 2]) = (ClientPort::of(view, node), [b"CLUSTER", b"MYID"]);
    let (peer, client) = tokio::join!(
        tokio::time::timeout(ANSWER_TIMEOUT, Peer::at(ask, &row.addresses)),
        credentials.ask(&port, &myid, ANSWER_TIMEOUT),
    );
    let on_peer_port = peer.ok().and_then(Result::ok).map(|peer| peer.greeting.node);
    let objection = objection(node, on_peer_port, &client);
    objection.map_or(Ok(()), |why| Err(Ended::refused(format!("refused: {} {why}", port.name))))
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
    }
}
