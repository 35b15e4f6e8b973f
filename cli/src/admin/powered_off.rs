//! Checks an operator's statement that a node is powered off, or that a process is gone, as far as that is
//! possible from here.
//!
//! A false statement can give a shard two primaries. An answer from the node disproves it. Silence proves
//! nothing, so the operator stays responsible.
//!
//! Silence means that no port accepts a TCP connection. It is not derived from the errors of a request, because
//! a running node can fail one in many ways: in the TLS handshake, at the login, or by being suspended.

use super::client_port::{ClientPort, NodeCredentials, NodeError};
use super::peer::Peer;
use super::view::{View, address};
use crate::args::maintenance::Proxied;
use crate::args::options::AdminOptions;
use crate::output::Ended;
use capstan_meta::monitor::promises;
use capstan_meta::planner::witnesses::listed;
use capstan_meta::state::witnesses::{is_covered_by_power_off, served_by};
use capstan_proto::env::{Net, RealNet};
use capstan_proto::ids::NodeId;
use capstan_proto::topology::{Addresses, ShardRow};
use capstan_proto::witness::Witness;
use std::time::Duration;

/// How long to wait for an answer on each port.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// What runs at the addresses of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    /// No port accepts a connection, or a different node has taken over the addresses.
    Gone,
    Running,
    /// This port accepts a connection, but no server has said which node it is.
    Unidentified(u16),
}

impl Presence {
    /// `answers` has the ids that the ports have reported, and `open_port` is a port that accepts connections.
    fn of(node: NodeId, answers: &[String], open_port: Option<u16>) -> Self {
        match open_port {
            _ if answers.contains(&node.to_string()) => Self::Running,
            Some(port) if answers.is_empty() => Self::Unidentified(port),
            Some(_) | None => Self::Gone,
        }
    }
}

/// Fails if `node` answers on one of its ports, or if a server at its address cannot be told apart from it.
pub(super) async fn require_silence(
    options: &AdminOptions,
    credentials: &NodeCredentials,
    proxied: Proxied,
    view: &View,
    node: NodeId,
) -> Result<(), Ended> {
    let Some(row) = view.topology.nodes.get(&node) else { return Ok(()) };
    let (port, myid): (_, [&[u8]; 2]) = (ClientPort::of(view, node), [b"CLUSTER", b"MYID"]);
    let (on_peer_port, on_client_port, open) = tokio::join!(
        id_on_peer_port(options, &row.addresses),
        credentials.ask(&port, &myid, ANSWER_TIMEOUT),
        open_port(&row.addresses)
    );
    // A proxy without a server behind it cannot ask for a login.
    let asks_for_login =
        matches!(on_client_port, Err(NodeError::Password { .. } | NodeError::LoginRefused { .. }));
    let failure = on_client_port.as_ref().err().map(ToString::to_string).unwrap_or_default();
    let answers = Vec::from_iter(on_peer_port.into_iter().chain(on_client_port.ok()));
    let why = match Presence::of(node, &answers, open.filter(|_| !proxied.behind_proxy || asks_for_login)) {
        Presence::Gone => return Ok(()),
        Presence::Running => "is not powered off: it still answers. Stop it first".to_owned(),
        Presence::Unidentified(open) => format!(
            "may not be powered off: a server accepts connections on port {open}, but does not say which node it \
             is (on the client port: {failure}). Stop that server. If it is a different node, give this command the \
             cluster secret, and with TLS a valid certificate. If it is only a proxy, add --behind-proxy"
        ),
    };
    Err(Ended::refused(format!("refused: {} {why}", port.name)))
}

/// Fails if one of the processes that `shard` lists still answers. A process that has taken over the address,
/// and is registered or waits to register, is not the listed one.
pub(super) async fn require_listed_silence(
    options: &AdminOptions,
    credentials: &NodeCredentials,
    proxied: Proxied,
    view: &View,
    shard: &ShardRow,
) -> Result<(), Ended> {
    for process in listed(shard) {
        let row = view.topology.nodes.get(&process.node).filter(|row| row.incarnation == process.incarnation);
        let successor = view.waiting.get(&process.node).map(|successor| address(&successor.addresses));
        if row.is_some_and(|row| successor != Some(address(&row.addresses))) {
            require_silence(options, credentials, proxied, view, process.node).await?;
        }
    }
    Ok(())
}

/// Fails if `capstan lost --powered-off` would give up the disk of `node` where `capstan confirm-stopped` is
/// needed: the node is a primary that is back, or a witness whose listed process the statement does not
/// cover.
pub(super) async fn refuse_needless_loss(
    options: &AdminOptions,
    proxied: Proxied,
    view: &View,
    node: NodeId,
) -> Result<(), Ended> {
    let (topology, name) = (&view.topology, view.address(node));
    let Some(row) = topology.nodes.get(&node) else { return Ok(()) };
    let (shard, why) = match (served_by(topology, row), view.waiting.get(&node)) {
        (Some(shard), Some(process)) if may_run_at(options, proxied, node, &process.addresses).await => {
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

/// Returns whether the server at `addresses` is `node`, or cannot be told apart from it.
async fn may_run_at(options: &AdminOptions, proxied: Proxied, node: NodeId, addresses: &Addresses) -> bool {
    let (answer, open) = tokio::join!(id_on_peer_port(options, addresses), open_port(addresses));
    Presence::of(node, answer.as_slice(), open.filter(|_| !proxied.behind_proxy)) != Presence::Gone
}

/// Returns the id of the node that answers on the peer port in `addresses`, if any.
async fn id_on_peer_port(options: &AdminOptions, addresses: &Addresses) -> Option<String> {
    let peer = tokio::time::timeout(ANSWER_TIMEOUT, Peer::at(options, addresses)).await.ok()?.ok()?;
    Some(peer.greeting.node.to_string())
}

/// Returns one of the ports in `addresses` that accepts a TCP connection, if any.
async fn open_port(addresses: &Addresses) -> Option<u16> {
    let if_open = |port: u16| async move {
        let to = (port != 0).then(|| address(&Addresses { port, ..addresses.clone() }))?;
        tokio::time::timeout(ANSWER_TIMEOUT, RealNet.connect_plain(&to)).await.ok()?.ok().map(|_| port)
    };
    let (client, tls, peer) =
        tokio::join!(if_open(addresses.port), if_open(addresses.tls_port), if_open(addresses.peer_port));
    client.or(tls).or(peer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA};

    #[test]
    fn node_is_gone_only_if_its_ports_are_closed_or_another_node_answers() {
        let [own, other] = [PRIMARY, REPLICA].map(|node| node.to_string());
        assert_eq!(Presence::of(PRIMARY, &[], None), Presence::Gone);
        assert_eq!(Presence::of(PRIMARY, &[], Some(7000)), Presence::Unidentified(7000));
        assert_eq!(Presence::of(PRIMARY, std::slice::from_ref(&other), Some(7000)), Presence::Gone);
        assert_eq!(Presence::of(PRIMARY, &[other, own], None), Presence::Running);
    }

    #[tokio::test]
    async fn each_port_counts_as_open_although_its_server_says_nothing() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let closed = Addresses { ip: "127.0.0.1".to_owned(), ..Addresses::default() };
        assert_eq!(open_port(&closed).await, None);
        for addresses in [
            Addresses { port, ..closed.clone() },
            Addresses { tls_port: port, ..closed.clone() },
            Addresses { peer_port: port, ..closed },
        ] {
            assert_eq!(open_port(&addresses).await, Some(port));
        }
    }
}
