//! Resolves the target of `REPLICAOF`, a host with a client port or admin port, to a node id.
//!
//! No connection is made to the target. Client ports are in the cluster state, and the meta leader learns
//! admin ports from heartbeats.

use super::admin::AdminError;
use super::client::MetaGroup;
use super::incarnation::IncarnationContext;
use super::meeting::{reports, running_at};
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// How long to wait for the node that REPLICAOF names to register, in case it has just started.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Finds the running node on `host` that has `port` as its client port or, failing that, as its admin port.
pub(super) async fn find(
    incarnation: &IncarnationContext,
    group: &MetaGroup,
    host: &str,
    port: u16,
) -> Result<NodeId, AdminError> {
    let looking = async {
        let ips: Vec<IpAddr> = match host.trim_matches(['[', ']']).parse() {
            Ok(ip) => vec![ip],
            Err(_) => incarnation
                .core
                .engine
                .env
                .net
                .resolve(&format!("{host}:{port}"))
                .await
                .iter()
                .map(SocketAddr::ip)
                .collect(),
        };
        while !ips.is_empty() {
            if let Some(node) = running_at(incarnation, group, &ips, port).await {
                return Some(node);
            }
            for node in with_admin_port(group, port).await.unwrap_or_default() {
                let client_port =
                    incarnation.core.engine.topology().nodes.get(&node).map(|row| row.addresses.port);
                if let Some(client_port) = client_port
                    && running_at(incarnation, group, &ips, client_port).await == Some(node)
                {
                    return Some(node);
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        None
    };
    tokio::time::timeout(LOOKUP_TIMEOUT, looking).await.ok().flatten().ok_or_else(|| AdminError::Rejected {
        why: format!(
            "no running node of this meta group is at {host} port {port}: start it with the same --meta, and see `capstan nodes`"
        ),
        redis: None,
    })
}

async fn with_admin_port(group: &MetaGroup, port: u16) -> Option<Vec<NodeId>> {
    let reports = reports(group).await?;
    let node = |report: v1::NodeReport| {
        let has_port = report.last?.health?.admin_port == u32::from(port);
        NodeId::from_slice(&report.node).ok().filter(|_| has_port)
    };
    Some(reports.into_iter().filter_map(node).collect())
}
