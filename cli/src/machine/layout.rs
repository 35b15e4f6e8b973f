//! What runs where on a list of machines, and what one of them still waits for. Pure.
//!
//! Everything follows from the list, in whichever order it was written, so the machines agree without a word to each other.
//! The shards are those that `capstan create` makes of the same nodes: each machine leads one, and has the copy of another.

use crate::admin::formation::{Formation, Refusal};
use crate::admin::plan::Step;
use crate::admin::view::View;
use crate::args::operator::WithKeys;
use crate::keeper::META_OFFSET;
use capstan_proto::ids::ShardId;
use capstan_proto::topology::NodeRow;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Data nodes on each machine, and so copies of each shard.
const COPIES: usize = 2;

/// The machines of a cluster, seen from one of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Layout {
    /// In rising order.
    machines: Vec<IpAddr>,
    pub(super) own: IpAddr,
    port: u16,
}

impl Layout {
    /// `is_own` must say yes to exactly one of the machines.
    pub(super) fn new(named: &[IpAddr], port: u16, is_own: impl Fn(IpAddr) -> bool) -> Result<Self, String> {
        let mut machines = named.to_vec();
        machines.sort_unstable();
        machines.dedup();
        if ![3, 5].contains(&named.len()) || machines.len() < named.len() {
            return Err("name three or five different machines: two of three go on without the third. \
                        `capstan dev` is a cluster on one"
                .to_owned());
        }
        let some_far = machines.iter().any(|host| !host.is_loopback());
        if let Some(host) =
            machines.iter().find(|host| host.is_unspecified() || host.is_loopback() && some_far)
        {
            return Err(format!(
                "the other machines cannot reach {host}: name the address that they know it by"
            ));
        }
        match machines.iter().copied().filter(|host| is_own(*host)).collect::<Vec<_>>()[..] {
            [own] => Ok(Self { machines, own, port }),
            [] => Err("this machine is not in the list: one of its own addresses must be".to_owned()),
            _ => {
                Err("several addresses of the list are this machine's: say which it is with --bind"
                    .to_owned())
            }
        }
    }

    /// The number of this machine and of its meta server, from 1.
    pub(super) fn number(&self) -> usize {
        self.machines.partition_point(|host| *host <= self.own)
    }

    pub(super) const fn meta_port(&self) -> u16 {
        self.port + META_OFFSET
    }

    /// Where the meta servers listen, in the order of their numbers.
    pub(super) fn meta_addresses(&self) -> Vec<String> {
        self.machines.iter().map(|host| SocketAddr::new(*host, self.meta_port()).to_string()).collect()
    }

    /// The data nodes of a machine.
    pub(super) fn nodes_of(&self, host: IpAddr) -> impl Iterator<Item = SocketAddr> + use<> {
        (self.port..).take(COPIES).map(move |port| SocketAddr::new(host, port))
    }

    /// This machine's next step towards a formed cluster. The first machine asks for everything, so that no two requests meet.
    pub(super) fn next(&self, view: &View, fresh: impl FnOnce() -> ShardId) -> Step {
        let all = self.machines.iter().flat_map(|host| self.nodes_of(*host));
        let found =
            all.map(|at| rows_at(view, at).max_by_key(|row| (row.shard.is_some(), !row.dead)).ok_or(at));
        let rows: Vec<&NodeRow> = match found.collect() {
            Ok(rows) => rows,
            Err(at) => return Step::Await(format!("data node {at} has not registered")),
        };
        let step = match Formation::of(view, &rows, COPIES - 1, WithKeys::default()) {
            Ok(formation) => formation.next(view, fresh),
            Err(Refusal::Count(why)) => Err(why),
            Err(Refusal::Keys(why)) => return Step::Await(format!("`capstan create` would refuse: {why}")),
        };
        match step {
            Ok(Step::Propose { .. }) if self.number() > 1 => {
                Step::Await(format!("machine {} forms the cluster", self.machines[0]))
            }
            Ok(step) => step,
            // Somebody has formed it otherwise, and it stays as he wants it.
            Err(_) => Step::Formed,
        }
    }

    /// The nodes of this machine that are in a shard, once all are well; else what is missing. What was heard of them more than
    /// `since` ago may have been said before this start.
    pub(super) fn members(&self, view: &View, since: Duration) -> Result<Vec<SocketAddr>, String> {
        let speaks = |row: &&NodeRow| {
            view.reports.get(&row.id).is_some_and(|report| {
                report.life == Some(row.incarnation) && Duration::from_millis(report.heartbeat_age_ms) < since
            })
        };
        let mut members = Vec::new();
        for at in self.nodes_of(self.own) {
            match rows_at(view, at).find(speaks) {
                None => return Err(format!("data node {at} has not registered")),
                Some(row) if row.shard.is_none() => {}
                Some(row) if view.is_whole(row) => members.push(at),
                Some(_) => return Err(format!("data node {at} holds no complete copy yet")),
            }
        }
        Ok(members)
    }
}

/// The nodes at an address: several, if a folder was lost.
fn rows_at(view: &View, at: SocketAddr) -> impl Iterator<Item = &NodeRow> {
    let there =
        move |row: &&NodeRow| row.addresses.port == at.port() && row.addresses.ip.parse() == Ok(at.ip());
    view.topology.nodes.values().filter(there)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(list: &str, own: &str) -> Result<Layout, String> {
        let machines: Vec<IpAddr> = list.split(',').map(|host| host.parse().expect("an address")).collect();
        Layout::new(&machines, 7000, |host| host.to_string().starts_with(own))
    }

    #[test]
    fn the_order_of_the_list_does_not_matter() {
        let one = layout("fd00::3,fd00::1,fd00::2", "fd00::3").expect("possible");
        assert_eq!((one.number(), one.meta_addresses()[0].as_str()), (3, "[fd00::1]:7050"));
        assert_eq!(layout("fd00::1,fd00::2,fd00::3", "fd00::3"), Ok(one));
    }

    #[test]
    fn a_list_that_cannot_be_a_cluster_is_refused_with_the_reason() {
        for (list, own, why) in [
            ("10.0.0.1,10.0.0.2", "10.0.0.1", "three or five"),
            ("10.0.0.1,10.0.0.2,10.0.0.1", "10.0.0.2", "different"),
            ("127.0.0.1,10.0.0.2,10.0.0.3", "127", "cannot reach 127.0.0.1"),
            ("0.0.0.0,10.0.0.2,10.0.0.3", "0", "cannot reach 0.0.0.0"),
            ("10.0.0.1,10.0.0.2,10.0.0.3", "10.0.0.4", "not in the list"),
            ("127.0.0.1,127.0.0.2,127.0.0.3", "127", "--bind"),
        ] {
            let said = layout(list, own).expect_err(list);
            assert!(said.contains(why), "{list}: {said}");
        }
    }
}
