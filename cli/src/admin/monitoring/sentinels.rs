//! What `capstan status` says about a plain group: the name and the addresses that its clients need.

use capstan_proto::settings::SENTINEL_PRIMARY_NAME;
use capstan_proto::topology::{NodeRow, Topology};
use serde::Serialize;

#[derive(Serialize)]
pub(super) struct PlainGroup {
    primary_name: String,
    /// `HOST:PORT` of each Sentinel port.
    sentinels: Vec<String>,
}

impl PlainGroup {
    /// Returns `None` unless the cluster is a plain group.
    pub(super) fn of(topology: &Topology) -> Option<Self> {
        let primary_name =
            topology.setting(SENTINEL_PRIMARY_NAME).filter(|_| topology.is_plain())?.to_owned();
        let address = |row: &NodeRow| match (row.machine(), row.addresses.sentinel_port) {
            (_, 0) => None,
            (host, port) if host.contains(':') => Some(format!("[{host}]:{port}")),
            (host, port) => Some(format!("{host}:{port}")),
        };
        let mut sentinels = Vec::from_iter(topology.nodes.values().filter_map(address));
        sentinels.sort();
        Some(Self { primary_name, sentinels })
    }

    pub(super) fn line(&self) -> String {
        match self.sentinels.is_empty() {
            true => "a plain group without Sentinel ports".to_owned(),
            false => format!(
                "a plain group, which Sentinel clients find as {} at {}",
                self.primary_name,
                self.sentinels.join(",")
            ),
        }
    }
}
