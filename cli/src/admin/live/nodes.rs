//! One line of figures for each node, and the orders in which such lines are listed.

use super::{Picture, Tone, figures, notices};
use crate::admin::monitoring::nodes::state_of;
use crate::admin::view::{self, Role};
use crate::args::monitoring::NodeOrder;
use crate::output::printable;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use capstan_proto::topology::NodeRow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A node, with texts that are safe to print.
#[derive(Debug, Clone)]
pub(in crate::admin) struct NodeLine {
    pub(in crate::admin) id: NodeId,
    pub(in crate::admin) address: String,
    /// The host that the node fails with, and its name if it announces one beside its IP address.
    pub(in crate::admin) host: String,
    pub(in crate::admin) host_name: String,
    pub(in crate::admin) role: Role,
    pub(in crate::admin) shard: Option<u32>,
    pub(in crate::admin) state: String,
    pub(in crate::admin) tone: Tone,
    /// For a primary, what it serves under: `grant`, `promises` or `none`.
    pub(in crate::admin) lease: &'static str,
    pub(in crate::admin) software: String,
    /// The node's current figures, if it reports any.
    pub(in crate::admin) sample: Option<v1::UsageSample>,
    /// The key that orders nodes by host and port, with IP addresses in numerical order.
    place: (Option<IpAddr>, String, u16),
}

impl NodeLine {
    fn new(picture: &Picture, node: &NodeRow) -> Self {
        let (view, usage) = (&picture.view, picture.usage(node.id));
        let led = view.topology.led_by(node.id);
        let is_silent = view.stale.is_none() && view.unreachable_for(node.id).is_some();
        let state = match led {
            Some(shard) if view.stale.is_some() && view.says_it_serves(shard) => "serving".to_owned(),
            None if view.stale.is_some() && usage.is_some() => "running".to_owned(),
            Some(_) | None if is_silent && !node.dead && !view.reports.contains_key(&node.id) => {
                "unreachable".to_owned()
            }
            Some(_) | None => printable(&state_of(view, node)),
        };
        let tone = match state.as_str() {
            "serving" | "in sync" | "running" => Tone::Good,
            "unassigned" | "unknown" | "may be serving" => Tone::Unknown,
            "no lease" | "unreachable" => Tone::Bad,
            _ if node.dead || is_silent => Tone::Bad,
            _ => Tone::Warning,
        };
        let notice = notices::of_node(picture, node.id).next().filter(|_| tone == Tone::Good);
        let (state, tone) = notice.map_or((state, tone), |(word, _)| (word.to_owned(), Tone::Warning));
        let lease = match led.map(|shard| picture.service(shard)) {
            Some(Tone::Good) if view.holds_lease(node.id) => "grant",
            Some(Tone::Good) => "promises",
            Some(Tone::Bad) => "none",
            Some(Tone::Warning | Tone::Unknown) => "unknown",
            None => figures::UNKNOWN,
        };
        let (host, host_name) = (printable(node.machine()), printable(&node.addresses.hostname));
        Self {
            id: node.id,
            address: printable(&view::address(&node.addresses)),
            place: (host.parse().ok(), host.clone(), node.addresses.port),
            host_name: if host_name == host { String::new() } else { host_name },
            host,
            role: view.role(node),
            shard: view.shard_number(node),
            state,
            tone,
            lease,
            software: printable(&node.software),
            sample: usage.and_then(|usage| usage.current),
        }
    }

    /// Returns the figure in the column `column`, or `None` if it is unknown or the column has text.
    pub(in crate::admin) fn figure(&self, column: NodeOrder) -> Option<u64> {
        let sample = self.sample?;
        match column {
            NodeOrder::Address | NodeOrder::Shard | NodeOrder::State => None,
            NodeOrder::Commands => Some(sample.commands),
            NodeOrder::Latency => Some(sample.p99_ns).filter(|nanos| *nanos > 0),
            NodeOrder::Memory => Some(sample.memory_bytes),
            NodeOrder::Lag => sample.lag_ms,
            NodeOrder::Disk => sample.disk_us,
        }
    }

    /// Returns the text in the column `column`.
    pub(in crate::admin) fn cell(&self, column: NodeOrder) -> String {
        let format = match column {
            NodeOrder::Address => return self.address.clone(),
            NodeOrder::Shard => {
                return self.shard.map_or_else(|| figures::UNKNOWN.to_owned(), |it| it.to_string());
            }
            NodeOrder::State => return self.state.clone(),
            NodeOrder::Commands => figures::count,
            NodeOrder::Latency => figures::nanos,
            NodeOrder::Memory => figures::bytes,
            NodeOrder::Lag => figures::millis,
            NodeOrder::Disk => figures::micros,
        };
        figures::or_unknown(self.figure(column), format)
    }
}

/// Returns the lines of all nodes, by shard and role.
pub(super) fn all(picture: &Picture) -> Vec<NodeLine> {
    let mut lines =
        Vec::from_iter(picture.view.topology.nodes.values().map(|node| NodeLine::new(picture, node)));
    lines.sort_by_cached_key(|line| {
        (line.shard.unwrap_or(u32::MAX), line.role != Role::Primary, line.place.clone())
    });
    lines
}

/// Returns the picture's nodes in `order`: the worst state or the highest figure first.
pub(in crate::admin) fn sorted(picture: &Picture, order: NodeOrder) -> Vec<&NodeLine> {
    let mut lines = Vec::from_iter(&picture.nodes);
    match order {
        NodeOrder::Shard => {}
        NodeOrder::Address => lines.sort_by_key(|line| &line.place),
        NodeOrder::State => lines.sort_by_key(|line| line.tone),
        NodeOrder::Commands | NodeOrder::Latency | NodeOrder::Memory | NodeOrder::Lag | NodeOrder::Disk => {
            lines.sort_by_key(|line| Reverse(line.figure(order)));
        }
    }
    lines
}

/// Returns the nodes of each host, in the order of their addresses.
pub(in crate::admin) fn by_host(picture: &Picture) -> Vec<Vec<&NodeLine>> {
    let mut hosts: BTreeMap<_, Vec<&NodeLine>> = BTreeMap::new();
    for line in sorted(picture, NodeOrder::Address) {
        hosts.entry((line.place.0, &line.host)).or_default().push(line);
    }
    hosts.into_values().collect()
}

/// The sums over a cluster's nodes.
pub(in crate::admin) struct Totals {
    pub(in crate::admin) commands: u64,
    /// The highest 99th percentile of any node, if commands run.
    pub(in crate::admin) p99_ns: Option<u64>,
    /// The keys and the memory of the primaries.
    pub(in crate::admin) keys: u64,
    pub(in crate::admin) memory_bytes: u64,
    pub(in crate::admin) nodes_up: usize,
}

impl Totals {
    pub(in crate::admin) fn of(lines: &[NodeLine]) -> Self {
        let of_primaries =
            || lines.iter().filter(|line| line.role == Role::Primary).filter_map(|line| line.sample);
        Self {
            commands: lines
                .iter()
                .filter_map(|line| line.figure(NodeOrder::Commands))
                .fold(0, u64::saturating_add),
            p99_ns: lines.iter().filter_map(|line| line.figure(NodeOrder::Latency)).max(),
            keys: of_primaries().map(|sample| sample.keys).fold(0, u64::saturating_add),
            memory_bytes: of_primaries().map(|sample| sample.memory_bytes).fold(0, u64::saturating_add),
            nodes_up: lines.iter().filter(|line| line.tone != Tone::Bad).count(),
        }
    }
}
