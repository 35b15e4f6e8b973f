//! Finds nodes by a host name that they do not announce: the name is resolved here, and compared with their
//! IP addresses.
//!
//! The lookup blocks. A subcommand does it only for an argument that matches nothing else, before it changes
//! anything.

use super::view::View;
use capstan_proto::topology::NodeRow;
use std::net::{IpAddr, ToSocketAddrs};

/// Returns the nodes at `text`, which has the form `NAME:PORT`.
pub(super) fn nodes_at<'a>(view: &'a View, text: &str) -> Vec<&'a NodeRow> {
    let Some((name, port)) = text.rsplit_once(':') else { return Vec::new() };
    with_address_of(name, view.topology.nodes.values().filter(|node| port.parse() == Ok(node.addresses.port)))
}

/// Returns the nodes on the host `name`.
pub(super) fn nodes_on<'a>(view: &'a View, name: &str) -> Vec<&'a NodeRow> {
    with_address_of(name, view.topology.nodes.values())
}

fn with_address_of<'a>(name: &str, nodes: impl Iterator<Item = &'a NodeRow>) -> Vec<&'a NodeRow> {
    let mut nodes: Vec<&NodeRow> = nodes.collect();
    // The resolver reads a number as an IP address, but here it is a shard or the start of an id.
    let is_name = name.bytes().any(|byte| byte.is_ascii_alphabetic()) && !name.contains(':');
    if nodes.is_empty() || !is_name {
        return Vec::new();
    }
    let ips: Vec<IpAddr> = (name, 0).to_socket_addrs().into_iter().flatten().map(|at| at.ip()).collect();
    nodes.retain(|node| node.addresses.ip.parse().is_ok_and(|ip: IpAddr| ips.contains(&ip)));
    nodes
}
