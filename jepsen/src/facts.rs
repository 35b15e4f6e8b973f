//! Queries servers for their versions and settings, and for whether a primary has an online replica.

use capstan_jepsen::cluster::ClusterClient;
use capstan_jepsen::connection::{CallError, Connection, Options};
use capstan_jepsen::resp::{Value, info_field};
use serde::Serialize;

/// A server's description in the report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Server {
    pub(crate) address: String,
    pub(crate) redis_version: String,
    /// `None` if the server is not Capstan.
    pub(crate) capstan_version: Option<String>,
    pub(crate) node_timeout_ms: String,
}

/// How many replicas follow a primary, by its INFO replication; nothing if it is none.
pub(crate) fn following(info: &str) -> Option<usize> {
    (info_field(info, "role") == Some("master")).then_some(())?;
    let replicas = info.lines().filter(|line| {
        let number = line.strip_prefix("slave").and_then(|rest| rest.split(':').next());
        number.is_some_and(|number| number.bytes().all(|b| b.is_ascii_digit()))
            && line.contains("state=online")
    });
    Some(replicas.count())
}

/// Sends one command to one node, on a connection of its own.
pub(crate) async fn call(node: &str, options: &Options, args: &[&str]) -> Result<Value, CallError> {
    Connection::open(node, options).await?.call(args).await
}

/// Asks every primary that `client` knows to describe itself.
pub(crate) async fn servers(client: &mut ClusterClient) -> Result<Vec<Server>, CallError> {
    let mut servers = Vec::new();
    for address in client.nodes().to_vec() {
        let info = client.call_at(&address, &["INFO", "server"]).await?.text().unwrap_or_default();
        let timeout = client.call_at(&address, &["CONFIG", "GET", "cluster-node-timeout"]).await?;
        let timeout = timeout.items().and_then(|items| items.get(1)?.text()).unwrap_or_default();
        servers.push(Server {
            address,
            redis_version: info_field(&info, "redis_version").unwrap_or("unknown").to_owned(),
            capstan_version: info_field(&info, "capstan_version").map(str::to_owned),
            node_timeout_ms: timeout,
        });
    }
    Ok(servers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replicas_that_are_online_follow_and_only_a_primary_has_any() {
        let info = "# Replication\r\nrole:master\r\nconnected_slaves:2\r\n\
                    slave0:ip=127.0.0.1,port=7003,state=online,offset=14,lag=0\r\n\
                    slave1:ip=127.0.0.1,port=7004,state=wait_bgsave,offset=0,lag=0\r\nslave_x:state=online\r\n";
        assert_eq!(following(info), Some(1));
        assert_eq!(following("role:slave\r\nslave0:state=online\r\n"), None);
        assert_eq!(info_field(info, "connected_slaves"), Some("2"));
        assert_eq!(info_field(info, "connected"), None);
    }
}
