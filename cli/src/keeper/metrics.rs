//! The metrics ports of a keeper's servers. They have the same layout as the servers' own ports, from a
//! different base.
//!
//! The ports are passed in environment variables, which a release without metrics ignores.

use super::Server;
use capstan_node::config::Key;

/// The metrics ports of servers whose own ports begin at `base`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MetricsPorts {
    pub(crate) base: u16,
    /// The metrics port of the server on port `base`, or 0 if metrics are disabled.
    pub(crate) first: u16,
    /// The `metrics-bind` value to pass to the servers, or empty to pass none.
    pub(crate) bind: String,
}

impl MetricsPorts {
    /// Returns the metrics port of the server on `port`, or 0 if it has none.
    pub(crate) fn of(&self, port: u16) -> u16 {
        if self.first == 0 { 0 } else { self.first.checked_add(port - self.base).unwrap_or(0) }
    }

    /// Checks that the metrics ports are in range and do not collide with the servers' `ports` or their peer
    /// ports.
    pub(crate) fn check(&self, ports: &[u16]) -> Result<(), String> {
        let is_taken = |wanted: u16| {
            ports.iter().any(|port| *port == wanted || port.checked_add(super::PEER_OFFSET) == Some(wanted))
        };
        let first = self.first;
        match ports.iter().map(|port| self.of(*port)).find(|port| *port == 0 || is_taken(*port)) {
            Some(_) if first == 0 => Ok(()),
            Some(0) => Err(format!("with --metrics-port {first} the metrics ports would pass 65535")),
            Some(port) => Err(format!(
                "with --metrics-port {first} a metrics port would be {port}, which a server uses: choose another"
            )),
            None => Ok(()),
        }
    }

    /// Adds the metrics port and bind address to the server's environment.
    pub(crate) fn assign(&self, mut server: Server) -> Server {
        let port = self.of(server.port);
        server.metrics_port = (port != 0 && self.bind.is_empty()).then_some(port);
        server.variables.push((Key::MetricsPort.row().variable(), port.to_string()));
        if !self.bind.is_empty() {
            server.variables.push((Key::MetricsBind.row().variable(), self.bind.clone()));
        }
        server
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_ports_mirror_the_servers_ports_and_must_not_meet_them() {
        let from = |first| MetricsPorts { base: 7000, first, bind: String::new() };
        let ports = [7000, 7001, 7050];
        assert_eq!(ports.map(|port| from(9100).of(port)), [9100, 9101, 9150]);
        assert_eq!(ports.map(|port| from(0).of(port)), [0; 3]);
        assert_eq!((from(0).check(&ports), from(7002).check(&ports)), (Ok(()), Ok(())));
        for (first, why) in [(7001, "would be 7001"), (16_950, "would be 17000"), (65_500, "65535")] {
            assert!(from(first).check(&ports).unwrap_err().contains(why), "{first}");
        }
    }
}
