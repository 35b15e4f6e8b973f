//! `CLUSTER SLOTS` and `CLUSTER SHARDS`: arrays and maps, RESP2 and RESP3.

use crate::view::{LocalEndpoint, View};
use capstan_node_resp::Reply;
use capstan_proto::topology::{EndpointType, NodeRow, SlotRun};

/// Writes `CLUSTER SLOTS`: one entry per range of slots, sorted by first slot. An entry has the first and
/// last slot, the primary, and the replicas that are in sync and have not failed.
pub(crate) fn slots(view: &View, reached: &LocalEndpoint<'_>, out: &mut Reply) {
    let entry = |run: &SlotRun| {
        let shard = view.topology().shards.get(&run.owner?)?;
        Some((*run, view.node(shard.primary)?, shard))
    };
    let entries: Vec<_> = view.runs().iter().filter_map(entry).collect();
    out.array(entries.len());
    for (run, primary, shard) in entries {
        let replicas = shard.replicas.iter().filter_map(|id| view.node(*id));
        let replicas: Vec<_> =
            replicas.filter(|node| node.is_recorded_in_sync() && !view.shows_failed(node)).collect();
        out.array(3 + replicas.len());
        out.int(run.first.number().into());
        out.int(run.last.number().into());
        slots_node(view, primary, reached, out);
        replicas.into_iter().for_each(|node| slots_node(view, node, reached, out));
    }
}

/// Writes one node of a CLUSTER SLOTS entry: `[endpoint, port, id, {other forms of the address, zone}]`.
fn slots_node(view: &View, node: &NodeRow, reached: &LocalEndpoint<'_>, out: &mut Reply) {
    let own_ip = &*reached.ip;
    out.array(4);
    out.bulk_or_null(view.endpoint(node, own_ip).map(str::as_bytes));
    out.int(node.addresses.port_for(reached.is_tls).into());
    out.bulk(node.id.to_string().as_bytes());
    let hostname = &node.addresses.hostname;
    let ip = (view.preferred() != EndpointType::Ip).then(|| ("ip", view.ip(node, own_ip)));
    let hostname = (view.preferred() != EndpointType::Hostname && !hostname.is_empty())
        .then_some(("hostname", hostname.as_str()));
    let others: Vec<_> = ip.into_iter().chain(hostname).chain(zone_field(node)).collect();
    out.map(others.len());
    for (name, value) in others {
        out.bulk(name.as_bytes());
        out.bulk(value.as_bytes());
    }
}

/// Returns the field with the node's zone, under the name that Valkey uses, if the node has a zone.
fn zone_field(node: &NodeRow) -> Option<(&'static str, &str)> {
    let zone = node.addresses.location.zone.as_str();
    (!zone.is_empty()).then_some(("availability-zone", zone))
}

/// Writes `CLUSTER SHARDS`: one map per shard, with its nodes and its slots as a flat list of range bounds.
/// `own_ip` and `own_offset` are this node's address and replication offset.
pub(crate) fn shards(view: &View, own_ip: &str, own_offset: u64, out: &mut Reply) {
    let shards = view.shards();
    if shards.is_empty() {
        return singleton(view, own_ip, own_offset, out);
    }
    out.array(shards.len());
    for shard in shards {
        let runs = view.runs_of(shard.id);
        out.map(2);
        out.bulk(b"slots");
        out.array(2 * runs.len());
        for run in runs {
            out.int(run.first.number().into());
            out.int(run.last.number().into());
        }
        let members = std::iter::once(&shard.primary).chain(&shard.replicas);
        let nodes: Vec<_> = members.filter_map(|id| view.node(*id)).collect();
        out.bulk(b"nodes");
        out.array(nodes.len());
        nodes.into_iter().for_each(|node| shards_node(view, node, own_ip, own_offset, out));
    }
}

/// Writes the reply of a node that has not joined a shard: only itself, with its staged slots.
fn singleton(view: &View, own_ip: &str, own_offset: u64, out: &mut Reply) {
    let Some(me) = view.node(view.me()) else { return out.array(0) };
    out.array(1);
    out.map(2);
    out.bulk(b"slots");
    let staged = view.staged().map(|staged| &staged.slots[..]).unwrap_or_default();
    out.array(2 * staged.len());
    for run in staged {
        out.int(run.first.number().into());
        out.int(run.last.number().into());
    }
    out.bulk(b"nodes");
    out.array(1);
    shards_node(view, me, own_ip, own_offset, out);
}

fn shards_node(view: &View, node: &NodeRow, own_ip: &str, own_offset: u64, out: &mut Reply) {
    let hostname = &node.addresses.hostname;
    let is_replica = view.shown_primary_of(node).is_some();
    let health = match (view.shows_failed(node), is_replica && !node.is_recorded_in_sync()) {
        (true, _) => "fail",
        (false, true) => "loading",
        (false, false) => "online",
    };
    let (port, tls_port) = (node.addresses.port, node.addresses.tls_port);
    let plain = (tls_port == 0 || port != tls_port).then_some(("port", port));
    let ports = [plain, (tls_port != 0).then_some(("tls-port", tls_port))];
    let zone = zone_field(node);
    out.map(6 + ports.iter().flatten().count() + usize::from(!hostname.is_empty()) + zone.iter().len());
    let mut text = |name: &str, value: &str| {
        out.bulk(name.as_bytes());
        out.bulk(value.as_bytes());
    };
    text("id", &node.id.to_string());
    for (name, port) in ports.into_iter().flatten() {
        out.bulk(name.as_bytes());
        out.int(port.into());
    }
    let mut text = |name: &str, value: &str| {
        out.bulk(name.as_bytes());
        out.bulk(value.as_bytes());
    };
    text("ip", view.ip(node, own_ip));
    text("endpoint", view.endpoint(node, own_ip).unwrap_or_default());
    if !hostname.is_empty() {
        text("hostname", hostname);
    }
    text("role", if is_replica { "replica" } else { "master" });
    out.bulk(b"replication-offset");
    let offset = if node.id == view.me() { own_offset } else { view.offset_of(node.id) };
    out.int(offset.try_into().unwrap_or(i64::MAX));
    out.bulk(b"health");
    out.bulk(health.as_bytes());
    if let Some((name, zone)) = zone {
        out.bulk(name.as_bytes());
        out.bulk(zone.as_bytes());
    }
}
