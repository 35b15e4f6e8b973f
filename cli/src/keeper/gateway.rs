//! The gateway ports of a keeper's data nodes. They are on by default, unless they could keep a node from starting.
//!
//! A node gets its port in a variable, which a release without a gateway ignores.

use super::{Kind, PEER_OFFSET, Server};
use crate::args::Host;
use crate::output::Ended;
use capstan_node::config::Key;
use std::net::{IpAddr, TcpListener};
use std::ops::RangeInclusive;

/// The default distance from a data node's port to its gateway port. For port 7000, the result lies above the peer
/// and metrics ports, and below [`EPHEMERAL_PORTS`].
const OFFSET: u16 = 22_000;
/// The ports that Linux by default gives to outgoing connections. One of those could take a gateway port while its
/// node restarts, and the node would then stay down.
const EPHEMERAL_PORTS: RangeInclusive<u16> = 32_768..=60_999;

/// The gateway ports of all data nodes of a keeper.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum GatewayPorts {
    /// The node on port `base` has the gateway port `first`, and each further node the next one.
    On { base: u16, first: u16 },
    /// The nodes have no gateway port, for this reason.
    Off(String),
}

impl GatewayPorts {
    /// Returns the ports from `first` on, for nodes from port `base` on. 0 means none.
    pub(crate) fn starting_at(base: u16, first: u16) -> Self {
        match first {
            0 => Self::Off("turn it on with --gateway-port".to_owned()),
            _ => Self::On { base, first },
        }
    }

    /// Chooses ports on `address` for the data nodes among `servers`: those starting at `asked`, or else the default
    /// ones. `reserved` has any further ports that the servers will open. An unavailable port is an error if it was
    /// asked for; if it is a default, the gateway is off instead.
    pub(crate) fn choose(
        servers: &[Server],
        reserved: &[u16],
        address: IpAddr,
        asked: Option<u16>,
    ) -> Result<Self, Ended> {
        let nodes = Vec::from_iter(servers.iter().filter(|it| it.kind == Kind::Node).map(|it| it.port));
        let base = nodes.first().copied().unwrap_or_default();
        let first = asked.map_or(u32::from(base) + u32::from(OFFSET), u32::from);
        if first == 0 {
            return Ok(Self::starting_at(base, 0));
        }
        let is_used = |port: u16| {
            reserved.contains(&port)
                || servers.iter().any(|server| server.port == port)
                || nodes.iter().any(|node| node.checked_add(PEER_OFFSET) == Some(port))
        };
        let advice = "choose other ports with --gateway-port";
        let check = |node: &u16| {
            let Ok(port) = u16::try_from(first + u32::from(node - base)) else {
                return Err(Ended::usage(format!("the gateway ports would pass 65535: {advice}")));
            };
            if is_used(port) {
                Err(Ended::usage(format!("the servers need port {port} for another purpose: {advice}")))
            } else if asked.is_none() && EPHEMERAL_PORTS.contains(&port) {
                Err(Ended::usage(format!("an outgoing connection could take port {port}: {advice}")))
            } else {
                // Print only the error kind: scripts search the output for "ready", and would match "already".
                TcpListener::bind((address, port)).map(|_| port).map_err(|why| {
                    Ended::refused(format!("port {port} cannot be opened ({}): {advice}", why.kind()))
                })
            }
        };
        match nodes.iter().map(check).collect::<Result<Vec<u16>, Ended>>() {
            Ok(ports) => Ok(Self::starting_at(base, ports.first().copied().unwrap_or(0))),
            Err(ended) if asked.is_none() => Ok(Self::Off(ended.why().to_owned())),
            Err(ended) => Err(ended),
        }
    }

    /// Returns the gateway port of the first data node.
    pub(crate) const fn first(&self) -> Option<u16> {
        match self {
            Self::On { first, .. } => Some(*first),
            Self::Off(_) => None,
        }
    }

    /// Returns the gateway port of the data node on `port`.
    pub(crate) fn of(&self, port: u16) -> Option<u16> {
        match self {
            Self::On { base, first } => first.checked_add(port - base),
            Self::Off(_) => None,
        }
    }

    /// Adds the gateway port to the environment of a data node.
    pub(crate) fn assign(&self, mut server: Server) -> Server {
        if server.kind == Kind::Node {
            let port = self.of(server.port).unwrap_or(0);
            server.variables.push((Key::GatewayPort.row().variable(), port.to_string()));
        }
        server
    }

    /// Returns the line with the first gateway's URL, or with the reason why there is none. A password among the
    /// nodes' `settings` appears as a placeholder, because the output often goes to a log.
    pub(crate) fn line(&self, scheme: &str, host: &Host, settings: &[(String, String)]) -> String {
        let login = if super::has_password(settings) { "default:PASSWORD@" } else { "" };
        match self {
            Self::On { first, .. } => format!("  gateway: {scheme}://{login}{}", host.at(*first)),
            Self::Off(why) => format!("  gateway: off; {why}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keeper::{Extent, Keeper};
    use capstan_proto::env::Env;
    use capstan_testkit::ports::{free_ports, local};

    /// Chooses the gateway ports of two data nodes from port `base` on.
    fn choose(base: u16, reserved: &[u16], asked: Option<u16>) -> Result<GatewayPorts, String> {
        let dir = tempfile::tempdir().expect("a directory");
        let keeper = Keeper::open(Env::real(), dir.path(), Extent::Cluster).expect("the directory is free");
        let servers = [(Kind::Meta, base + 50), (Kind::Node, base), (Kind::Node, base + 1)]
            .map(|(kind, port)| keeper.server(kind, port.to_string(), port, Vec::new()));
        GatewayPorts::choose(&servers, reserved, local(0).ip(), asked).map_err(|ended| ended.why().to_owned())
    }

    fn why_off(ports: Result<GatewayPorts, String>) -> String {
        match ports {
            Ok(GatewayPorts::Off(why)) => why,
            other => panic!("{other:?}"),
        }
    }

    /// Returns two free ports that are the default gateway ports of some `--port`.
    fn free_defaults() -> u16 {
        let free = std::iter::repeat_with(|| free_ports(&[0, 1, 99]).expect("ports") + PEER_OFFSET);
        free.take(20).find(|port| *port > OFFSET).expect("a port above the offset")
    }

    #[test]
    fn default_ports_are_at_a_fixed_offset() {
        let first = free_defaults();
        let base = first - OFFSET;
        let ports = choose(base, &[], None).expect("no error");
        assert_eq!((ports.first(), ports.of(base + 1)), (Some(first), Some(first + 1)));
    }

    #[test]
    fn taken_port_is_an_error_only_if_it_was_asked_for() {
        let first = free_defaults();
        let _taken = TcpListener::bind(local(first + 1)).expect("it is free");
        let why = why_off(choose(first - OFFSET, &[], None));
        assert!(why.contains(&format!("port {}", first + 1)) && !why.contains("ready"), "{why}");
        assert_eq!(choose(100, &[], Some(first)), Err(why));
    }

    #[test]
    fn default_is_off_where_it_could_stop_a_node() {
        assert!(why_off(choose(7000, &[29_000], None)).contains("another purpose"));
        assert!(why_off(choose(11_000, &[], None)).contains("outgoing connection"));
        assert!(why_off(choose(50_000, &[], None)).contains("65535"));
    }

    #[test]
    fn ports_of_the_servers_are_refused_and_zero_is_off() {
        for first in [7001, 7050, 17_000] {
            assert!(choose(7000, &[], Some(first)).is_err_and(|why| why.contains("another purpose")));
        }
        assert!(why_off(choose(7000, &[], Some(0))).contains("turn it on"));
    }

    #[test]
    fn url_has_a_placeholder_for_the_password() {
        let settings = [("requirepass".to_owned(), "hunter2".to_owned())];
        let line = GatewayPorts::starting_at(7000, 29_000).line(
            "rediss",
            &"::1".parse().expect("a host"),
            &settings,
        );
        assert_eq!(line, "  gateway: rediss://default:PASSWORD@[::1]:29000");
    }
}
