//! Queries every data node that can be found: those on the command line, and all nodes in the newest cluster
//! state seen so far.
//!
//! A shard member that does not respond may have a newer state or more data than all others, so only the
//! operator can exclude it.

use crate::admin::peer::{AdoptionReport, PEER_PORT_OFFSET, Peer, Request};
use crate::admin::view::{View, address};
use crate::args::options::AdminOptions;
use crate::args::recovery::AdoptArgs;
use crate::output::Ended;
use capstan_meta::planner::disks::is_declared_lost;
use capstan_proto::ids::{GroupId, NodeId};
use capstan_proto::topology::{Addresses, NodeRow, Topology};
use std::collections::BTreeMap;

pub(super) struct Survey {
    /// The adopting meta group.
    pub(super) group: GroupId,
    /// The newest cluster state found so far.
    pub(super) newest: View,
    /// The reports of the nodes in `newest` that have responded.
    pub(super) reports: BTreeMap<NodeId, AdoptionReport>,
    /// The addresses at which they responded.
    reached_at: BTreeMap<NodeId, Addresses>,
}

impl Survey {
    pub(super) fn new(group: GroupId, topology: Topology) -> Self {
        let newest = View { topology, ..View::default() };
        Self { group, newest, reports: BTreeMap::new(), reached_at: BTreeMap::new() }
    }

    pub(super) async fn take(args: &AdoptArgs, group: GroupId, known: Topology) -> Result<Self, Ended> {
        let (mut survey, mut named) = (Self::new(group, known), Vec::new());
        for name in args.nodes.iter().filter(|name| !args.without.contains(name)) {
            let at =
                addresses(name).ok_or_else(|| Ended::usage(format!("'{name}' is not a node's HOST:PORT")))?;
            named.push((name, survey.query(&args.ask, &at, None).await?));
        }
        // Key failures by id and address, so that a node is tried again if a newer state has another address
        // for it.
        let mut failed = BTreeMap::new();
        let key = |row: &NodeRow| (row.id, address(&row.addresses));
        let is_wanted = |row: &&NodeRow| !args.without.contains(&key(row).1);
        loop {
            let next = survey.absent().filter(is_wanted).find(|row| !failed.contains_key(&key(row))).cloned();
            let Some(row) = next else { break };
            if let Err(ended) = survey.query(&args.ask, &row.addresses, Some(row.id)).await {
                failed.insert(key(&row), ended);
            }
        }
        let nodes = &survey.newest.topology.nodes;
        if let Some((name, _)) = named.iter().find(|(_, node)| !nodes.contains_key(node)) {
            return Err(Ended::refused(format!(
                "{name} is not a node of the newest cluster state that was found"
            )));
        }
        survey.reports.retain(|node, _| nodes.contains_key(node));
        let missed =
            Vec::from_iter(survey.missing_members().filter_map(|row| failed.get_key_value(&key(row))));
        match missed.first().filter(|_| !survey.is_restored()) {
            None => Ok(survey),
            Some((_, ended)) => {
                let names = Vec::from_iter(missed.iter().map(|((_, name), _)| name.as_str())).join(",");
                Err(Ended::refused(format!(
                    "{}. Start the nodes that are down, or pass --without {names}",
                    ended.why()
                )))
            }
        }
    }

    async fn query(
        &mut self,
        ask: &AdminOptions,
        at: &Addresses,
        expected: Option<NodeId>,
    ) -> Result<NodeId, Ended> {
        let (mut peer, newest) = (reach(ask, at, expected).await?, &self.newest.topology);
        let reply = peer.call(&Request::Account(newest.version)).await?;
        let refused = |why| Ended::refused(format!("{} {why}", peer.name));
        let (account, news) = AdoptionReport::read(&reply).ok_or_else(|| refused("runs another release"))?;
        let (theirs, ours) = (account.version.generation, newest.version.generation);
        let is_foreign = account.group.zip(newest.group).is_some_and(|(theirs, ours)| theirs != ours);
        if is_foreign && (theirs == ours || theirs > ours && self.is_restored()) {
            return Err(refused(
                "belongs to another cluster, or to another group that has restored this one",
            ));
        }
        if account.group == Some(self.group) && !self.is_restored() {
            return Err(refused("knows only the fresh group: name a node of the lost one"));
        }
        if let Some(news) = news {
            self.newest.topology = news;
        }
        self.reports.insert(peer.greeting.node, account);
        self.reached_at.insert(peer.greeting.node, at.clone());
        Ok(peer.greeting.node)
    }

    pub(super) fn is_restored(&self) -> bool {
        self.newest.topology.group == Some(self.group)
    }

    fn absent(&self) -> impl Iterator<Item = &NodeRow> {
        self.newest.topology.nodes.values().filter(|row| !self.reports.contains_key(&row.id))
    }

    /// Returns the nodes that have not responded and may hold data.
    pub(super) fn missing_members(&self) -> impl Iterator<Item = &NodeRow> {
        self.absent().filter(|row| row.shard.is_some() && !is_declared_lost(&self.newest.topology, row))
    }

    /// Returns the nodes that have responded but have not yet been switched to the adopting meta group.
    pub(super) fn unbound_nodes(&self) -> Vec<NodeId> {
        let others = self.reports.iter().filter(|(_, it)| it.adopter.or(it.group) != Some(self.group));
        others.map(|(node, _)| *node).collect()
    }

    /// Switches each node that has responded to the adopting meta group, unless it has switched already.
    /// `servers` has the addresses of that group's servers, separated by commas.
    pub(super) async fn bind(&self, ask: &AdminOptions, servers: &str) -> Result<(), Ended> {
        let obey = Request::Obey(self.group, servers.to_owned());
        for (node, at) in self.unbound_nodes().iter().filter_map(|node| self.reached_at.get_key_value(node)) {
            reach(ask, at, Some(*node)).await?.call(&obey).await?;
        }
        Ok(())
    }
}

async fn reach(ask: &AdminOptions, at: &Addresses, expected: Option<NodeId>) -> Result<Peer, Ended> {
    let peer = Peer::at(ask, at).await?;
    match expected.is_none_or(|node| node == peer.greeting.node) {
        true => Ok(peer),
        false => Err(Ended::refused(format!("{} is now a different node", peer.name))),
    }
}

fn addresses(text: &str) -> Option<Addresses> {
    let (text, peer) = text.split_once('@').map_or((text, None), |(text, peer)| (text, Some(peer)));
    let (host, port) = text.rsplit_once(':')?;
    let (ip, port) = (host.trim_matches(['[', ']']).to_owned(), port.parse::<u16>().ok()?);
    let peer_port = peer.map_or(port.checked_add(PEER_PORT_OFFSET), |peer| peer.parse().ok())?;
    Some(Addresses { ip, port, peer_port, ..Addresses::default() })
}
