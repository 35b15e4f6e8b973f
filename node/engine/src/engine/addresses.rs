//! The addresses that this node announces: the `cluster-announce-*` settings if set, otherwise the address
//! that it listens on. A node that listens on a wildcard address announces the IP from which it connects to
//! the meta group.
//!
//! The settings are read on every call, so changes take effect immediately.

use crate::config::Key;
use crate::config::PEER_PORT_OFFSET;
use crate::engine::Engine;
use capstan_proto::level::Level;
use capstan_proto::topology::{Addresses, EndpointType, Location};
use parking_lot::Mutex;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::OnceLock;
use std::time::Duration;

/// Time limit for resolving a meta server's name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The local addresses that a node has discovered.
#[derive(Debug, Default)]
pub struct LocalAddresses {
    /// The addresses that the client port is bound to.
    pub bound: OnceLock<Vec<IpAddr>>,
    /// The source address of connections to the meta group.
    route: Mutex<Option<IpAddr>>,
    /// Set once the warning that `route` is a loopback address has been logged.
    warning: OnceLock<()>,
}

/// Returns the addresses that this node currently announces. The IP is empty while it is unknown; clients
/// then keep using the host that they connected to.
#[must_use]
pub fn announced(core: &Engine) -> Addresses {
    let config = &core.config;
    let number = |key| u16::try_from(config.number(key)).unwrap_or_default();
    let bound_port = core.port().unwrap_or_else(|| number(Key::Port));
    let tls_port = config.tls_port().map(|bound| match number(Key::ClusterAnnounceTlsPort) {
        0 => bound,
        announced => announced,
    });
    let port = match (tls_port.filter(|_| !config.has_plaintext_port()), number(Key::ClusterAnnouncePort)) {
        (Some(only), _) => only,
        (None, 0) => bound_port,
        (None, announced) => announced,
    };
    // Announce a TLS port in a cluster only from feature level 6. An older meta group would not store the
    // port, and so would see a change of address in every heartbeat.
    let can_be_stored = !config.in_cluster() || core.topology().level >= Level::TLS_PORT;
    let peer_bound = core.peer_port();
    let peer_port = match number(Key::ClusterAnnounceBusPort) {
        0 => peer_bound.unwrap_or_else(|| bound_port.saturating_add(PEER_PORT_OFFSET)),
        announced => announced,
    };
    let (ip, route) = (config.text(Key::ClusterAnnounceIp), *core.local.route.lock());
    let preferred = match config.shown(Key::ClusterPreferredEndpointType).as_str() {
        "hostname" => EndpointType::Hostname,
        "unknown-endpoint" => EndpointType::UnknownEndpoint,
        _ => EndpointType::Ip,
    };
    Addresses {
        ip: if ip.is_empty() {
            choose(&bound(core), route).map(|ip| ip.to_string()).unwrap_or_default()
        } else {
            ip.as_ref().clone()
        },
        port,
        peer_port,
        tls_port: tls_port.filter(|_| can_be_stored).unwrap_or(0),
        hostname: config.text(Key::ClusterAnnounceHostname).as_ref().clone(),
        preferred,
        is_plain: core.is_in_plain_group(),
        sentinel_port: match (number(Key::SentinelPort), number(Key::SentinelAnnouncePort)) {
            (0, _) => 0,
            (real, 0) => real,
            (_, announced) => announced,
        },
        location: Location {
            zone: config.text(Key::Zone).as_ref().clone(),
            host: config.text(Key::PhysicalHost).as_ref().clone(),
        },
    }
}

/// Returns whether this node knows the IP to announce. It does not while the choice depends on a route to the
/// meta group that [`discover_route`] has not found yet.
#[must_use]
pub fn is_ip_known(core: &Engine) -> bool {
    !core.config.text(Key::ClusterAnnounceIp).is_empty() || can_choose(&bound(core), *core.local.route.lock())
}

fn can_choose(bound: &[IpAddr], route: Option<IpAddr>) -> bool {
    choose(bound, route)
        .is_some_and(|ip| route.is_some() || !ip.is_loopback() || bound.iter().all(IpAddr::is_loopback))
}

/// Returns the addresses that the client port is bound to. If they were not recorded, returns the numeric
/// addresses in `bind`.
pub(crate) fn bound(core: &Engine) -> Vec<IpAddr> {
    let numeric = |(name, _): (String, _)| match name.trim_matches(['[', ']']) {
        "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
        "::*" => Some(Ipv6Addr::UNSPECIFIED.into()),
        name => name.parse().ok(),
    };
    let named = || core.config.bind_addresses().into_iter().filter_map(numeric).collect();
    core.local.bound.get().cloned().unwrap_or_else(named)
}

/// Chooses the IP to announce, given the `bound` addresses and `route`, the IP from which this node reaches
/// the meta group. If `route` is not loopback, peers are assumed to be on other hosts too, so a non-loopback
/// address is preferred.
fn choose(bound: &[IpAddr], route: Option<IpAddr>) -> Option<IpAddr> {
    let named = || bound.iter().copied().filter(|ip| !ip.is_unspecified());
    let by_wildcard = route.filter(|route| is_in_wildcard(bound, *route));
    let outer = route.filter(|route| !route.is_loopback());
    let outer = outer.and_then(|_| named().find(|ip| !ip.is_loopback()).or(by_wildcard));
    outer.or_else(|| named().next()).or(by_wildcard)
}

fn is_in_wildcard(bound: &[IpAddr], ip: IpAddr) -> bool {
    bound.iter().any(|any| any.is_unspecified() && any.is_ipv4() == ip.is_ipv4())
}

/// Discovers this node's source address towards the meta group, unless it is already known or the node
/// listens on loopback only. The server `meta` is tried first.
///
/// A loopback result is used only until a better address is found: many systems resolve their own host name
/// to loopback, and the names of the other meta servers may not resolve yet.
pub async fn discover_route(core: &Engine, meta: &str) {
    let (net, bound) = (&core.env.net, bound(core));
    let is_known = core.local.route.lock().is_some_and(|route| !route.is_loopback());
    if is_known || bound.iter().all(IpAddr::is_loopback) {
        return;
    }
    let listed = core.config.text(Key::Meta).as_ref().clone();
    let others = listed.split(',').map(str::trim).filter(|other| !other.is_empty() && *other != meta);
    let names: Vec<&str> = [meta].into_iter().chain(others).collect();
    let mut is_all_loopback = true;
    for name in names {
        let servers = tokio::time::timeout(RESOLVE_TIMEOUT, net.resolve(name)).await.unwrap_or_default();
        let sources = servers.into_iter().filter_map(|server| net.source_for(server));
        let usable = sources.filter(|source| choose(&bound, Some(*source)).is_some());
        let Some(route) = usable.min_by_key(IpAddr::is_loopback) else {
            is_all_loopback = false;
            continue;
        };
        *core.local.route.lock() = Some(route);
        if !route.is_loopback() {
            return;
        }
    }
    if is_all_loopback
        && bound.iter().any(IpAddr::is_unspecified)
        && core.config.text(Key::ClusterAnnounceIp).is_empty()
        && core.local.warning.set(()).is_ok()
    {
        tracing::warn!(
            "this node reaches the meta group over loopback, so other hosts cannot reach it: if there are any, set \
             cluster-announce-ip, or name the meta servers by their outer addresses"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ip_is_unknown_while_it_depends_on_a_missing_route() {
        for (bound, is_known) in [
            ("0.0.0.0", false),
            ("0.0.0.0 ::1", false),
            ("127.0.0.1 10.0.0.5", false),
            ("10.0.0.5 127.0.0.1", true),
            ("127.0.0.1 ::1", true),
        ] {
            let ips: Vec<IpAddr> = bound.split(' ').map(|ip| ip.parse().expect("an address")).collect();
            assert_eq!(can_choose(&ips, None), is_known, "{bound}");
            assert!(can_choose(&ips, "10.0.0.5".parse().ok()), "{bound}");
        }
    }

    #[test]
    fn a_wildcard_is_announced_as_the_address_that_reaches_the_meta_group() {
        for (bound, route, announced) in [
            ("0.0.0.0", "10.0.0.5", "10.0.0.5"),
            ("0.0.0.0 ::", "fd00::5", "fd00::5"),
            ("0.0.0.0", "127.0.0.1", "127.0.0.1"),
            ("0.0.0.0", "fd00::5", ""),
            ("0.0.0.0", "", ""),
            ("127.0.0.1 10.0.0.5", "10.0.0.5", "10.0.0.5"),
            ("127.0.0.1 10.0.0.5", "127.0.0.1", "127.0.0.1"),
            ("10.1.0.5 10.0.0.5", "10.0.0.5", "10.1.0.5"),
            ("127.0.0.1 ::1", "10.0.0.5", "127.0.0.1"),
        ] {
            let ips: Vec<IpAddr> = bound.split(' ').map(|ip| ip.parse().expect("an address")).collect();
            assert_eq!(choose(&ips, route.parse().ok()), announced.parse().ok(), "{bound} by {route}");
        }
    }
}
