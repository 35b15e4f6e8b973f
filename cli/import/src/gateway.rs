//! Capstan's gateway port as a source or a target.
//!
//! A gateway serves the keys of the whole cluster, but its INFO describes only the node that answers, and behind
//! a load balancer that node changes. The import therefore sends its keys through the gateway, and reads run
//! ids, command counts and memory from the client ports of the primaries.

use crate::client::{Client, Pipeline, check_reply, optional};
use crate::connection::Connection;
use crate::resp::{self, Reply};
use crate::{Endpoint, Error, Result, layout};

/// The kind of port that a connection has reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Port {
    Gateway,
    /// The client port of a sharded Capstan, which counts the keys of pinned databases but refuses SELECT.
    Sharded,
    #[default]
    Other,
}

impl Port {
    /// Reads the kind from `INFO server`.
    pub(crate) fn of(info: &str) -> Self {
        match ["capstan_gateway", "capstan_mode", "redis_mode"].map(|name| resp::field(info, name)) {
            [Some("1"), ..] => Self::Gateway,
            [Some("0"), Some("cluster"), Some("cluster")] => Self::Sharded,
            _ => Self::Other,
        }
    }
}

/// Returns the value of `name` in a reply to CONFIG GET, unless it is unset.
fn setting(settings: &Reply, name: &str) -> Option<String> {
    let pair = settings.items().as_chunks::<2>().0.iter().find(|[key, _]| key.bytes() == name.as_bytes());
    pair.map(|[_, value]| value.text()).filter(|value| !value.is_empty() && value != "0")
}

/// Returns the error for database `db` on a connection to a [`Port::Sharded`].
pub(crate) async fn refuse_pinned(connection: &mut Connection, endpoint: &Endpoint, db: u8) -> Error {
    let settings = optional(connection, &["CONFIG", "GET", "gateway-port"]).await;
    let port = match settings.ok().and_then(|settings| setting(&settings, "gateway-port")) {
        Some(port) => format!("its gateway port, {port}"),
        None => "a gateway port, which a node opens with --gateway-port".to_owned(),
    };
    let remedy = match endpoint.name {
        "source" => {
            "The import copies from there with --once, but cannot follow writes. --db 0 covers only database 0"
        }
        _ => "Or choose one database with --db and --target-db",
    };
    Error::Refused(format!(
        "{} has no database {db} on its client port: give the address of {port}. {remedy}",
        connection.reader.label
    ))
}

/// Returns the addresses that may lead to the client port of the node behind the gateway at `asked`, from its
/// replies to CONFIG GET, and to CLIENT INFO and INFO in `info`. With `uses_tls`, names are tried too, because certificates name hosts.
fn client_addresses(settings: &Reply, info: &str, asked: &str, uses_tls: bool) -> Vec<String> {
    let get = |name: &str| setting(settings, name);
    let host_of = |address: &str| Some(address.rsplit_once(':')?.0.to_owned());
    // A gateway reports its own port as the setting `port`.
    let port =
        if uses_tls { get("tls-port") } else { resp::field(info, "capstan_client_port").map(str::to_owned) };
    let announced = uses_tls.then(|| get("cluster-announce-tls-port")).flatten();
    let announced = announced.or_else(|| get("cluster-announce-port")).or_else(|| port.clone());
    let local = info.split(' ').find_map(|field| field.strip_prefix("laddr="));
    let places = [
        (get("cluster-announce-hostname").filter(|_| uses_tls), &announced),
        (get("cluster-announce-ip"), &announced),
        (local.and_then(host_of), &port),
        (host_of(asked).filter(|_| uses_tls), &port),
    ];
    let address = |(host, port): (Option<String>, &Option<String>)| {
        Some(layout::complete(&format!("{}:{}", host?, port.as_ref()?), asked))
    };
    let mut addresses = Vec::from_iter(places.into_iter().filter_map(address));
    addresses.dedup();
    addresses
}

impl Client {
    pub(crate) fn is_gateway(&self) -> bool {
        self.port == Port::Gateway
    }

    /// Returns the client whose primaries hold the keys: the one behind a gateway if it is known, or else `self`.
    pub(crate) fn direct(&mut self) -> &mut Self {
        match self.behind_gateway {
            Some(ref mut nodes) => nodes,
            None => self,
        }
    }

    /// Connects to the client ports behind a gateway, for [`Self::direct`]. Does nothing for other ports.
    pub(crate) async fn look_behind_gateway(&mut self) -> Result<()> {
        if !self.is_gateway() {
            return Ok(());
        }
        let (run_id, addresses) = self.retry(Self::locate_node).await?;
        let mut failure = Error::Refused("its node does not tell its client port".into());
        for address in addresses {
            let endpoint = Endpoint { address: address.clone(), ..(*self.endpoint).clone() };
            match Self::connect(&endpoint).await {
                Ok(nodes) if !nodes.is_gateway() && nodes.run_id(&address, 0) == run_id => {
                    self.behind_gateway = Some(Box::new(nodes));
                    return Ok(());
                }
                Ok(_) => failure = Error::Refused(format!("{address} is another server")),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Returns the run id of a gateway's node, and the possible addresses of its client port. One pipeline asks
    /// for both, because a load balancer may lead a new connection to another node.
    async fn locate_node(&mut self) -> Result<(String, Vec<String>)> {
        let asked = self.endpoint.address.clone();
        let settings = resp::encode(&["CONFIG", "GET", "tls-port", "cluster-announce-*"]);
        let commands =
            [settings, resp::encode(&["CLIENT", "INFO"]), resp::encode(&["INFO", "server"])].concat();
        let pipeline = Pipeline { address: asked.clone(), db: 0, commands, count: 3 };
        let replies = self.exchange(vec![pipeline]).await.pop().unwrap_or(Ok(Vec::new()))?;
        let (mut replies, label) = (replies.into_iter(), self.label(&asked));
        let mut next = |command| check_reply(replies.next().unwrap_or(Reply::Nil), command, &label);
        let settings = next("CONFIG GET")?;
        let info = [next("CLIENT INFO")?.text(), next("INFO")?.text()].join("\r\n");
        let addresses = client_addresses(&settings, &info, &asked, self.endpoint.tls.is_some());
        Ok((self.run_id(&asked, 0).to_owned(), addresses))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sharded_capstan_with_gateways_has_pinned_databases() {
        for (fields, port) in [
            ("capstan_gateway:1 capstan_mode:cluster redis_mode:standalone", Port::Gateway),
            ("capstan_gateway:0 capstan_mode:cluster redis_mode:cluster", Port::Sharded),
            ("capstan_gateway:0 capstan_mode:cluster redis_mode:standalone", Port::Other),
            ("capstan_gateway:0 capstan_mode:emulated redis_mode:cluster", Port::Other),
            ("redis_mode:cluster", Port::Other),
        ] {
            assert_eq!(Port::of(&format!("{fields} ").replace(' ', "\r\n")), port, "{fields}");
        }
    }

    #[test]
    fn client_port_is_sought_at_the_node_and_not_at_the_load_balancer() {
        let addresses = |settings: &'static str, uses_tls| {
            let settings = Reply::Array(settings.split(' ').map(|word| Reply::Text(word.into())).collect());
            let info = "id=1 addr=10.0.0.9:5 laddr=10.0.0.1:6380 fd=8\r\ncapstan_client_port:7\r\n";
            client_addresses(&settings, info, "lb:1", uses_tls)
        };
        assert_eq!(addresses("cluster-announce-port 0", false), ["10.0.0.1:7"]);
        assert_eq!(
            addresses("cluster-announce-port 8 cluster-announce-ip ::2", false),
            ["[::2]:8", "10.0.0.1:7"]
        );
        assert_eq!(
            addresses("tls-port 7 cluster-announce-hostname one", true),
            ["one:7", "10.0.0.1:7", "lb:7"]
        );
        assert!(addresses("tls-port 0", true).is_empty());
    }
}
