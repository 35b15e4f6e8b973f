//! The metrics ports of a dev cluster. Metrics are on by default.

use super::layout::Layout;
use super::{HOST, ports};
use crate::keeper::MetricsPorts;
use crate::output::{self, Ended};
use std::net::IpAddr;

/// The default distance from a server's port to its metrics port.
const OFFSET: u16 = 20_000;

/// Chooses the metrics ports: those starting at `asked`, or else the default ones. An unavailable port is an
/// error if it was asked for; if it is a default, metrics are disabled instead.
pub(super) fn choose(layout: &Layout, address: IpAddr, asked: Option<u16>) -> Result<MetricsPorts, Ended> {
    let base = layout.port;
    let servers: Vec<u16> = layout.node_ports().chain(layout.meta_servers().map(|(_, port)| port)).collect();
    let (first, bind) = match asked {
        Some(first) => (first, address.to_string()),
        None => (base.checked_add(OFFSET).unwrap_or(0), format!("-{address}")),
    };
    let wanted = MetricsPorts { base, first, bind };
    let taken = |port: u16| {
        let why = std::net::TcpListener::bind((address, port)).err()?;
        Some(format!(
            "port {port} (metrics): {why}. Stop what listens there, or choose another --metrics-port"
        ))
    };
    let usable = wanted.check(&servers).map_err(Ended::usage).and_then(|()| {
        servers
            .iter()
            .map(|port| wanted.of(*port))
            .find_map(taken)
            .map_or(Ok(()), |why| Err(Ended::refused(why)))
    });
    match usable {
        Ok(()) => Ok(wanted),
        Err(_) if asked.is_none() => Ok(MetricsPorts { first: 0, ..wanted }),
        Err(ended) => Err(ended),
    }
}

/// Prints the metrics URL and ports.
pub(super) fn print_ports(layout: &Layout, metrics: &MetricsPorts) {
    output::verbatim(match metrics.first {
        0 => "  metrics: off; choose free ports with --metrics-port".to_owned(),
        first => format!(
            "  metrics: http://{HOST}:{first}/metrics (data nodes {}, meta servers {})",
            ports(layout.node_ports().map(|port| metrics.of(port))),
            ports(layout.meta_servers().map(|(_, port)| metrics.of(port))),
        ),
    });
}
