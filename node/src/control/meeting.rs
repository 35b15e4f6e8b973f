//! Resolves the address given to CLUSTER MEET to a node id, using this node's copy of the cluster state.
//!
//! Every node of the meta group is registered there, whether or not it belongs to a shard. A node that has
//! just started may not be in this copy yet, so the lookup waits for it. A node with keys may join a cluster
//! that serves slots only if it brings slots of its own.

use super::admin::AdminError;
use super::client::MetaGroup;
use super::incarnation::IncarnationContext;
use capstan_proto::ids::{NodeId, Version};
use capstan_proto::rpc::v1::{self, admin_client::AdminClient};
use capstan_proto::slot::Slot;
use capstan_proto::topology::{NodeRow, Topology};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// How long CLUSTER MEET waits for a node's registration or heartbeat to become visible. It normally takes
/// far less.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before the meta leader is asked again whether a node has keys.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Finds the node that clients reach at `ip` and `port`.
pub(super) async fn find_node(
    incarnation: &IncarnationContext,
    group: &MetaGroup,
    ip: IpAddr,
    port: u16,
) -> Result<NodeId, AdminError> {
    let mut in_force = incarnation.in_force.subscribe();
    let looking = async {
        loop {
            if let Some(peer) = running_at(incarnation, group, &[ip], port).await {
                return peer;
            }
            // This cannot fail: `incarnation` owns the sender.
            let _ = in_force.changed().await;
        }
    };
    tokio::time::timeout(LOOKUP_TIMEOUT, looking).await.map_err(|_| AdminError::Rejected {
        why: format!(
            "no node of this meta group announces {ip} port {port}: start it with the same --meta, and see `capstan nodes`"
        ),
        redis: None,
    })
}

/// Rejects CLUSTER MEET if this node or `peer` would join with keys but no slots, because none of those keys
/// would be served. A node for which the meta leader has no heartbeat is admitted: it becomes a primary,
/// which erases nothing.
pub(super) async fn reject_if_not_empty(
    incarnation: &IncarnationContext,
    group: &MetaGroup,
    peer: NodeId,
) -> Result<(), AdminError> {
    let topology = incarnation.core.engine.topology_snapshot();
    let joins_without_slots = |row: &&NodeRow| {
        row.shard.is_none() && topology.staged.get(&row.id).is_none_or(|staged| staged.slots.is_empty())
    };
    let both = [incarnation.node, peer].map(|node| topology.nodes.get(&node));
    let Some(row) = both.into_iter().flatten().find(joins_without_slots) else { return Ok(()) };
    if Slot::all().all(|slot| topology.owner(slot).is_none()) {
        return Ok(());
    }
    let mut objection = None;
    let asking = async {
        loop {
            if let Some(last) = last_heartbeat(group, row).await {
                let version = last.version.and_then(|it| Version::try_from(it).ok()).unwrap_or_default();
                // A node applies its first cluster state only after loading, so without a version it is still
                // loading. Keys that are a copy of a shard that it has just left do not count: they are
                // discarded.
                objection = match last.health.unwrap_or_default().keys {
                    _ if version == Version::default() => Some("is still loading its data"),
                    1.. if last.whole_of.is_empty() => Some("is not empty"),
                    _ => None,
                };
                if objection.is_none() || version >= topology.version {
                    return;
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    // On a timeout, the last heartbeat seen decides.
    let _ = tokio::time::timeout(LOOKUP_TIMEOUT, asking).await;
    let Some(objection) = objection else { return Ok(()) };
    let (ip, port) = (&row.addresses.ip, row.addresses.port);
    let why = format!(
        "the node at {ip} port {port} {objection}: a node with keys joins by `capstan add-node --with-keys`"
    );
    Err(AdminError::Rejected { why, redis: None })
}

/// Returns the last heartbeat that the meta leader received from the node in `row`, if it came from the
/// incarnation in `row`.
async fn last_heartbeat(group: &MetaGroup, row: &NodeRow) -> Option<v1::HeartbeatRequest> {
    let reports = reports(group).await?;
    let last = reports.into_iter().find(|report| report.node == row.id.0[..])?.last?;
    (last.incarnation == Some((&row.incarnation).into())).then_some(last)
}

/// Fetches the meta leader's heartbeat reports for all nodes. Returns `None` if the call fails.
pub(super) async fn reports(group: &MetaGroup) -> Option<Vec<v1::NodeReport>> {
    let (address, channel) = group.pick().ok()?;
    let reply = AdminClient::new(channel)
        .max_decoding_message_size(capstan_proto::rpc::transport::MESSAGE_MAX)
        .state(v1::StateRequest { linearizable: true })
        .await;
    Some(reply.inspect_err(|status| group.failed(&address, status)).ok()?.into_inner().reports)
}

/// Finds the running node with client port `port` at one of `ips`.
///
/// Several nodes can match: after a power loss the old node is not reported dead, and a new one may announce
/// the same address. The node with the most recent heartbeat is then chosen.
pub(super) async fn running_at(
    incarnation: &IncarnationContext,
    group: &MetaGroup,
    ips: &[IpAddr],
    port: u16,
) -> Option<NodeId> {
    let topology = incarnation.core.engine.topology_snapshot();
    let mut there: Vec<&NodeRow> =
        ips.iter().flat_map(|ip| announcing(&topology, incarnation.node, *ip, port)).collect();
    if there.is_empty() {
        for row in topology.nodes.values().filter(|row| row.addresses.has_port(port) && !row.dead) {
            for ip in ips {
                if is_also_at(incarnation, row, SocketAddr::new(*ip, port)).await {
                    there.push(row);
                }
            }
        }
    }
    let is_one = there.iter().all(|row| row.id == there[0].id);
    let reports = if is_one { Vec::new() } else { reports(group).await.unwrap_or_default() };
    most_recently_seen(&there, &reports)
}

/// Returns the node in `rows` with the most recent heartbeat. If that does not decide, prefers a node that
/// has not joined a shard yet, which is probably the newer one.
fn most_recently_seen(rows: &[&NodeRow], reports: &[v1::NodeReport]) -> Option<NodeId> {
    let heartbeat_age = |row: &NodeRow| {
        let report =
            reports.iter().find(|report| report.node == row.id.0[..] && report.refused_why.is_empty());
        report.map_or(u64::MAX, |report| report.heartbeat_age_ms)
    };
    rows.iter().min_by_key(|row| (heartbeat_age(row), row.shard.is_some())).map(|row| row.id)
}

/// Returns whether the node in `row`, which announces a different address, is also reachable at `at`. That is
/// the case if it announces a host name that resolves to `at`, or if one of the two addresses is loopback and
/// the other belongs to this host.
async fn is_also_at(incarnation: &IncarnationContext, row: &NodeRow, at: SocketAddr) -> bool {
    let net = &incarnation.core.engine.env.net;
    let is_here = |ip: IpAddr| ip.is_loopback() || net.source_for(SocketAddr::new(ip, at.port())) == Some(ip);
    let is_same_host =
        |ip: IpAddr| ip.is_loopback() != at.ip().is_loopback() && is_here(ip) && is_here(at.ip());
    let announced = match row.addresses.ip.parse::<IpAddr>() {
        Ok(ip) => vec![SocketAddr::new(ip, at.port())],
        Err(_) => net.resolve(&format!("{}:{}", row.addresses.ip, at.port())).await,
    };
    announced.into_iter().any(|known| known == at || is_same_host(known.ip()))
}

/// Returns the nodes that announce `ip` and `port` and are not recorded as dead. A loopback `ip` matches the
/// nodes on the machine of node `me`. Containers of one image share a machine id, so these must also announce
/// no address, a loopback one, or that of `me`.
fn announcing(topology: &Topology, me: NodeId, ip: IpAddr, port: u16) -> Vec<&NodeRow> {
    let own = topology.nodes.get(&me);
    let is_there = |row: &&NodeRow| {
        let known = row.addresses.ip.parse::<IpAddr>().ok();
        let is_local = row.addresses.ip.is_empty() || known.is_some_and(|known| known.is_loopback());
        let is_beside = own.is_some_and(|own| {
            row.place.machine == own.place.machine && (is_local || row.addresses.ip == own.addresses.ip)
        });
        row.addresses.has_port(port) && !row.dead && (known == Some(ip) || ip.is_loopback() && is_beside)
    };
    topology.nodes.values().filter(is_there).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_engine::view::samples::{change, cluster, node};

    fn found(topology: &Topology, ip: &str, port: u16) -> Option<NodeId> {
        most_recently_seen(&announcing(topology, node(1), ip.parse().expect("an address"), port), &[])
    }

    #[test]
    fn node_is_found_by_its_announced_address_or_by_its_port_on_this_host() {
        let mut topology = cluster();
        assert_eq!(found(&topology, "10.0.0.1", 7005), Some(node(5)));
        assert_eq!(found(&topology, "10.0.0.1", 7009), None);
        assert_eq!(found(&topology, "10.0.0.9", 7005), None);
        assert_eq!(found(&topology, "127.0.0.1", 7005), Some(node(5)), "on this machine");
        change(&mut topology, 5, |row| row.place.machine = "another".into());
        assert_eq!(found(&topology, "127.0.0.1", 7005), None);
        assert_eq!(found(&topology, "10.0.0.1", 7005), Some(node(5)));
    }

    #[test]
    fn a_container_with_the_same_machine_id_is_not_found_on_loopback() {
        let mut topology = cluster();
        change(&mut topology, 5, |row| row.addresses.ip = "10.0.0.2".into());
        assert_eq!(found(&topology, "127.0.0.1", 7005), None);
    }

    #[test]
    fn shared_address_resolves_to_the_live_node_without_a_shard() {
        let mut topology = cluster();
        change(&mut topology, 4, |row| row.addresses.port = 7005);
        assert_eq!(found(&topology, "10.0.0.1", 7005), Some(node(5)));
        change(&mut topology, 5, |row| row.dead = true);
        assert_eq!(found(&topology, "10.0.0.1", 7005), Some(node(4)));
    }
}
