//! What `capstan status` and the console say about the gateway: its addresses, and the sums of the nodes' counters.

use super::check::differences::{Reports, current_report};
use crate::admin::names;
use crate::admin::view::{self, View};
use crate::output::{counted, printable};
use capstan_proto::topology::Addresses;
use serde::Serialize;

/// The number of addresses that the line of `capstan status` names.
const LISTED_MAX: usize = 6;

/// The gateways of the running nodes. Each node counts from its start.
#[derive(Debug, Default, Serialize)]
pub(in crate::admin) struct Gateways {
    /// `HOST:PORT` of each gateway port, safe to print.
    pub(in crate::admin) addresses: Vec<String>,
    pub(in crate::admin) clients: u64,
    pub(in crate::admin) commands: u64,
    pub(in crate::admin) retries: u64,
    pub(in crate::admin) timeouts: u64,
    pub(in crate::admin) unknown_outcomes: u64,
    pub(in crate::admin) partial_writes: u64,
    pub(in crate::admin) refusals: u64,
}

impl Gateways {
    /// Returns `None` unless a running node reports a gateway port.
    pub(in crate::admin) fn of(view: &View, reports: &Reports) -> Option<Self> {
        let mut all = Self::default();
        for node in view.topology.nodes.values().filter(|node| node.shard.is_some()) {
            let Some(usage) = current_report(view, reports, node.id).and_then(|it| it.gateway) else {
                continue;
            };
            let Ok(port) = u16::try_from(usage.port) else { continue };
            // A pod's host name lasts, unlike its IP address.
            let ip = names::client_hostname(node).unwrap_or(node.machine()).to_owned();
            all.addresses.push(printable(&view::address(&Addresses { ip, port, ..Addresses::default() })));
            for (sum, count) in [
                (&mut all.clients, usage.clients),
                (&mut all.commands, usage.commands),
                (&mut all.retries, usage.retries),
                (&mut all.timeouts, usage.timeouts),
                (&mut all.unknown_outcomes, usage.unknown_outcomes),
                (&mut all.partial_writes, usage.partial_writes),
                (&mut all.refusals, usage.refusals),
            ] {
                *sum = sum.saturating_add(count);
            }
        }
        all.addresses.sort();
        (!all.addresses.is_empty()).then_some(all)
    }

    /// Lists the kinds of errors that have occurred, with their counts.
    pub(in crate::admin) fn errors(&self) -> String {
        let kinds = [
            (self.timeouts, "timeout"),
            (self.unknown_outcomes, "unknown outcome"),
            (self.partial_writes, "partial write"),
            (self.refusals, "refusal"),
        ];
        let occurred = kinds.into_iter().filter(|(count, _)| *count > 0);
        let list = Vec::from_iter(occurred.map(|(count, what)| counted(count, what)));
        if list.is_empty() { "no errors".to_owned() } else { list.join(", ") }
    }

    pub(super) fn line(&self) -> String {
        let (listed, others) = self.addresses.split_at(self.addresses.len().min(LISTED_MAX));
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        let retries = if self.retries == 1 { "retry" } else { "retries" };
        let (clients, errors) = (counted(self.clients, "client"), self.errors());
        format!("{}{more}: {clients}, {} {retries}, {errors}", listed.join(","), self.retries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, well};
    use capstan_proto::rpc::v1;

    fn report(port: u32, age_ms: u64) -> v1::NodeUsage {
        let gateway = v1::GatewayUsage { port, clients: 2, retries: 3, timeouts: 1, ..Default::default() };
        v1::NodeUsage { gateway: Some(gateway), age_ms, ..Default::default() }
    }

    #[test]
    fn line_sums_the_current_reports() {
        let line = |reports: Reports| Gateways::of(&well(), &reports).map(|all| all.line());
        assert_eq!(
            line([(PRIMARY, report(6001, 0)), (REPLICA, report(6002, 0))].into()).as_deref(),
            Some("127.0.0.1:6001,127.0.0.1:6002: 4 clients, 6 retries, 2 timeouts")
        );
        assert_eq!(line([(PRIMARY, report(6001, 60_000)), (REPLICA, v1::NodeUsage::default())].into()), None);
    }
}
