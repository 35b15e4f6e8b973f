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
use capstan_proto::ids::{GroupId, NodeId, Version};
use capstan_proto::topology::{Addresses, NodeRow, Topology};
use capstan_proto::witness::WitnessSet;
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
    /// The version of the newest cluster state that a node has sent. `newest` may be a later one from a backup.
    received: Version,
}

impl Survey {
    pub(super) fn new(group: GroupId, topology: Topology) -> Self {
        let newest = View { topology, ..View::default() };
        Self {
            group,
            newest,
            reports: BTreeMap::new(),
            reached_at: BTreeMap::new(),
            received: Version::default(),
        }
    }

    pub(super) async fn take(args: &AdoptArgs, group: GroupId, known: Topology) -> Result<Self, Ended> {
        let (mut survey, mut named) = (Self::new(group, known), Vec::new());
        for name in args.nodes.iter().filter(|name| !args.without.contains(name)) {
            let at =
                addresses(name).ok_or_else(|| Ended::usage(format!("'{name}' is not a node's HOST:PORT")))?;
            named.push((name, survey.query(&args.options, &at, None).await?));
        }
        // Key failures by id and address, so that a node is tried again if a newer state has another address
        // for it.
        let mut failed = BTreeMap::new();
        let key = |row: &NodeRow| (row.id, address(&row.addresses));
        let is_wanted = |row: &&NodeRow| !args.without.contains(&key(row).1);
        loop {
            let next = survey.absent().filter(is_wanted).find(|row| !failed.contains_key(&key(row))).cloned();
            let Some(row) = next else { break };
            if let Err(ended) = survey.query(&args.options, &row.addresses, Some(row.id)).await {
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
        options: &AdminOptions,
        at: &Addresses,
        expected: Option<NodeId>,
    ) -> Result<NodeId, Ended> {
        let (mut peer, newest) = (reach(options, at, expected).await?, &self.newest.topology);
        let known = if self.is_restored() { newest.version } else { self.received };
        let reply = peer.call(&Request::Account(known)).await?;
        let name = peer.name.clone();
        let refused = |why| Ended::refused(format!("{name} {why}"));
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
        if is_foreign && self.is_restored() && has_forked(&mut peer, newest).await? {
            return Err(Ended::refused(format!(
                "{} has a cluster state that contradicts the adopted one, because the old meta group was put back from an \
                 older copy. Its data cannot be merged: stop it, move its directory away, and start it on an empty one",
                peer.name
            )));
        }
        if let Some(news) = news {
            self.receive(news);
        }
        self.reports.insert(peer.greeting.node, account);
        self.reached_at.insert(peer.greeting.node, at.clone());
        Ok(peer.greeting.node)
    }

    /// Takes a node's cluster `state` if it is the newest. Otherwise takes only the clients' password, which no backup has.
    fn receive(&mut self, state: Topology) {
        self.received = state.version;
        let newest = &mut self.newest.topology;
        if state.version > newest.version {
            *newest = state;
        } else if state.group == newest.group && state.users.password().is_some() {
            newest.users.copy_password_of(&state.users);
        }
    }

    pub(super) fn is_restored(&self) -> bool {
        self.newest.topology.group == Some(self.group)
    }

    fn absent(&self) -> impl Iterator<Item = &NodeRow> {
        self.newest.topology.nodes.values().filter(|row| !self.reports.contains_key(&row.id))
    }

    /// Returns the nodes that have not responded and may hold data.
    pub(super) fn missing_members(&self) -> impl Iterator<Item = &NodeRow> {
        self.absent().filter(|row| row.shard.is_some() && !self.newest.topology.is_declared_lost(row))
    }

    /// Returns the nodes that have not responded, if they could keep a shard serving on promises without any
    /// adopted node (rule `promises-from-all`). Otherwise returns none.
    pub(super) fn left_out_that_may_serve(&self) -> Vec<NodeId> {
        let topology = &self.newest.topology;
        let sets = || topology.shards.values().map(|shard| (shard.primary, &shard.witness_set));
        // A node that was declared lost while it was only cut off can still give promises.
        let is_witness =
            |row: &NodeRow| sets().any(|(_, set)| set.listed().iter().any(|it| it.node == row.id));
        let is_member = |row: &NodeRow| row.shard.is_some() && !topology.is_declared_lost(row);
        let counts = |row: &&NodeRow| !row.dead || is_member(row) || is_witness(row);
        let left_out = Vec::from_iter(self.absent().filter(counts).map(|row| row.id));
        let is_alone = |(primary, set): (NodeId, &WitnessSet)| {
            left_out.contains(&primary) && set.may_serve() && set.listed().is_empty()
        };
        // The lists may have changed since this state, so any two nodes could be a primary and its witness.
        let uses_witnesses = topology.uses_witnesses() || sets().any(|(_, set)| set.may_serve());
        let is_pair = uses_witnesses && left_out.len() > 1 && self.missing_members().next().is_some();
        if is_pair || sets().any(is_alone) { left_out } else { Vec::new() }
    }

    /// Returns the nodes that have responded but have not yet been switched to the adopting meta group.
    pub(super) fn unbound_nodes(&self) -> Vec<NodeId> {
        let others = self.reports.iter().filter(|(_, it)| it.adopter.or(it.group) != Some(self.group));
        others.map(|(node, _)| *node).collect()
    }

    /// Switches each node that has responded to the adopting meta group, unless it has switched already.
    /// `servers` has the addresses of that group's servers, separated by commas.
    pub(super) async fn bind(&self, options: &AdminOptions, servers: &str) -> Result<(), Ended> {
        let obey = Request::Obey(self.group, servers.to_owned());
        for (node, at) in self.unbound_nodes().iter().filter_map(|node| self.reached_at.get_key_value(node)) {
            reach(options, at, Some(*node)).await?.call(&obey).await?;
        }
        Ok(())
    }
}

/// Returns whether the cluster state of `peer`, a node of the lost meta group, contradicts the state from which
/// `restored` was restored (rule `same-lineage`).
async fn has_forked(peer: &mut Peer, restored: &Topology) -> Result<bool, Ended> {
    let reply = peer.call(&Request::Account(Version::default())).await?;
    let state = AdoptionReport::read(&reply).and_then(|(_, state)| state);
    Ok(state.is_some_and(|state| restored.lineage.contradicts_restored(&state)))
}

async fn reach(options: &AdminOptions, at: &Addresses, expected: Option<NodeId>) -> Result<Peer, Ended> {
    let peer = Peer::at(options, at).await?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, free, well, witness_set, witnessed};
    use capstan_proto::topology::Row;

    const SPARE: NodeId = NodeId([3; 20]);

    fn left_out(mut view: View, answered: &[NodeId]) -> Vec<NodeId> {
        view.topology.set(Row::Node(free(SPARE, "127.0.0.1", 7003)));
        let mut survey = Survey::new(GroupId([2; 16]), view.topology);
        survey.reports.extend(answered.iter().map(|node| (*node, AdoptionReport::default())));
        survey.left_out_that_may_serve()
    }

    #[test]
    fn nodes_that_are_left_out_together_may_be_serving() {
        assert_eq!(left_out(witnessed(), &[SPARE]), [PRIMARY, REPLICA]);
        assert_eq!(left_out(witnessed(), &[REPLICA]), [PRIMARY, SPARE], "it may have borrowed the spare");
        assert_eq!(left_out(witnessed(), &[REPLICA, SPARE]), []);
        assert_eq!(left_out(well(), &[SPARE]), [], "this feature level has no witnesses");
        let mut alone = witnessed();
        witness_set(&mut alone).witnesses = Some(Vec::new());
        assert_eq!(left_out(alone, &[REPLICA, SPARE]), [PRIMARY], "it needs no promise");
    }
}
