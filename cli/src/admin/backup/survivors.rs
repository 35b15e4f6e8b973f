//! A backup without a meta group: the newest cluster state that any data node knows, and of each shard the longest log.
//!
//! The nodes are only read, and go on obeying their own group (►20). One that does not answer may know or hold more than all
//! others: only the operator can do without it.

use super::peers::{Peer, owners};
use crate::admin::view::View;
use crate::args::Ask;
use crate::output::Ended;
use capstan_node::cluster::addresses::PEER_PORT_OFFSET;
use capstan_proto::ids::{NodeId, Position};
use capstan_proto::topology::{Addresses, NodeRow, ShardRow};
use std::collections::BTreeMap;

/// The newest state, and every node that has a shard in it.
pub(super) async fn find(
    ask: &Ask,
    first: &str,
    without: &[String],
) -> Result<(View, BTreeMap<NodeId, Peer>), Ended> {
    let first =
        addresses(first).ok_or_else(|| Ended::usage(format!("'{first}' is no HOST:PORT of a node")))?;
    let mut view = View { topology: Peer::at(ask, &first).await?.state().await?, ..View::default() };
    let mut all = BTreeMap::new();
    loop {
        let is_next = |row: &&NodeRow| {
            row.shard.is_some() && !all.contains_key(&row.id) && !without.contains(&view.address(row.id))
        };
        let Some(node) = view.topology.nodes.values().find(is_next).map(|row| row.id) else { break };
        let mut peer = Peer::of(ask, &view, node).await.map_err(|ended| {
            Ended::refused(format!("{}. Start it, or say --without {}", ended.why(), view.address(node)))
        })?;
        if peer.greeting.has_lease {
            return Err(Ended::refused(format!(
                "{} still has a lease: its meta group lives, or did until a moment ago",
                peer.name
            )));
        }
        view.topology = std::cmp::max_by_key(view.topology, peer.state().await?, |state| state.version);
        all.insert(node, peer);
    }
    match owners(&view).is_empty() {
        true => Err(Ended::refused("this node knows of no shard with slots: name another")),
        false => Ok((view, all)),
    }
}

fn addresses(text: &str) -> Option<Addresses> {
    let (host, port) = text.rsplit_once(':')?;
    let (ip, port) = (host.trim_matches(['[', ']']).to_owned(), port.parse::<u16>().ok()?);
    Some(Addresses { ip, port, peer_port: port.checked_add(PEER_PORT_OFFSET)?, ..Addresses::default() })
}

/// For each shard with slots, the member that has most.
pub(super) fn best(view: &View, mut all: BTreeMap<NodeId, Peer>) -> Result<Vec<Peer>, Ended> {
    let best = |shard: &ShardRow| {
        let refused =
            |why| Ended::refused(format!("shard {}: {why}; restore an earlier backup", shard.number));
        // Of equals the last is taken.
        let members = shard.replicas.iter().chain([&shard.primary]).filter_map(|node| all.remove(node));
        let peer = members
            .filter(|peer| {
                peer.greeting.shard == Some(shard.id) && peer.greeting.position != Position::default()
            })
            .filter(|peer| Some(peer.greeting.position) >= shard.floor)
            .max_by_key(|peer| peer.greeting.position)
            .ok_or_else(|| refused("no survivor has a complete copy"))?;
        // Only a primary that has lived on is sure to know of it if it has freed slots.
        let knows = peer.greeting.is_live && peer.greeting.node == shard.primary;
        let gives = view.topology.migrations.keys().any(|id| id.source == shard.id);
        match gives && !knows || view.topology.open.keys().any(|(_, at)| *at == shard.id) {
            true => Err(refused("slots were on their way, and nobody can say where their keys are")),
            false => Ok(peer),
        }
    };
    owners(view).into_iter().map(best).collect()
}
