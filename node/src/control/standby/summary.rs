//! The summary of a cluster's state, which accompanies every call between two clusters and every reply.

use super::coordinator::definitions::Definitions;
use super::coordinator::peer::is_valid_address;
use crate::control::Control;
use bytes::Bytes;
use capstan_node_engine::config::Key;
use capstan_node_engine::engine::offload::Offload;
use capstan_node_engine::view::{View, ViewSource};
use capstan_proto::call_token::{CallToken, TokenDigest};
use capstan_proto::pairing::write_slots;
use capstan_proto::rpc::v1;
use capstan_proto::settings::UNFINISHED_RESTORE;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{EndpointType, NodeRow, ShardRow, Topology};
use parking_lot::Mutex;

/// Why a node cannot speak for its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoSummary {
    #[error("the node is standalone: a source and a standby each need a meta group")]
    Standalone,
    #[error("the node has no current state of its cluster: try again, or use another node")]
    NotLive,
    #[error("the node belongs to no shard: use another node")]
    NoShard,
}

/// The definitions that were hashed last, and their digest. Most versions of the cluster state share their
/// definitions with the previous one, so a lookup only compares pointers.
#[derive(Debug, Default)]
pub(crate) struct DigestCache(Mutex<Option<(Definitions, Bytes)>>);

/// Returns the digest of `definitions`, or `None` if the node is stopping.
pub(super) async fn digest_of(core: &Control, definitions: Definitions) -> Option<Bytes> {
    let cache = &core.standby.digest.0;
    let cached = cache.lock().clone().filter(|(hashed, _)| *hashed == definitions);
    let digest = match cached {
        Some((_, digest)) => digest,
        None => {
            let definitions = definitions.clone();
            Offload::of(&core.engine.env).run(move || definitions.digest()).await?
        }
    };
    *cache.lock() = Some((definitions, digest.clone()));
    Some(digest)
}

/// Returns the digest of the definitions in this node's newest cluster state, or `None` if the node is stopping.
pub(crate) async fn own_digest(core: &Control) -> Option<Bytes> {
    let definitions = Definitions::of(&core.engine.topology());
    digest_of(core, definitions).await
}

/// Returns whether this node calls the other cluster with TLS.
pub(super) fn dials_with_tls(core: &Control) -> bool {
    core.engine.config.number(Key::StandbyTls) != 0
}

/// Summarizes the cluster state of `view`, with the TLS ports if `is_tls`.
pub(super) async fn of(core: &Control, view: &View, is_tls: bool) -> Result<v1::ClusterSummary, NoSummary> {
    let summary = without_digest(view, is_tls)?;
    let digest = digest_of(core, Definitions::of(view.topology())).await;
    let call_trouble = core.standby.troubles.lock().get(&super::Part::Calls).cloned().unwrap_or_default();
    let descent = core.services.standby.descent_of(view.topology());
    Ok(v1::ClusterSummary {
        definitions_digest: digest.ok_or(NoSummary::NotLive)?,
        call_trouble,
        descent,
        ..summary
    })
}

/// Returns a call from this node's cluster.
pub(super) async fn call(
    core: &Control,
    request: Option<v1::peer_call::Request>,
) -> Result<v1::PeerCall, NoSummary> {
    let view = core.engine.view_snapshot();
    let token = CallToken::write(own_token(view.topology()));
    Ok(v1::PeerCall { caller: Some(of(core, &view, dials_with_tls(core)).await?), request, token })
}

/// Returns the token with which the cluster of `topology` calls the other one.
pub(super) fn own_token(topology: &Topology) -> Option<CallToken> {
    topology.pairing.as_ref()?.tokens.own
}

/// Fails unless the node of `view` can speak for its cluster.
pub(super) fn check_live(view: &View) -> Result<(), NoSummary> {
    match view.source() {
        ViewSource::Alone => Err(NoSummary::Standalone),
        ViewSource::Saved => Err(NoSummary::NotLive),
        ViewSource::Live => view.shard().map(|_| ()).ok_or(NoSummary::NoShard),
    }
}

fn without_digest(view: &View, is_tls: bool) -> Result<v1::ClusterSummary, NoSummary> {
    check_live(view)?;
    let topology = view.topology();
    let mut shards = Vec::from_iter(topology.shards.values().map(|shard| summarize(view, shard, is_tls)));
    shards.sort_by_key(|shard| shard.number);
    Ok(v1::ClusterSummary {
        group: Bytes::copy_from_slice(&topology.group.ok_or(NoSummary::NotLive)?.0),
        version: Some((&topology.version).into()),
        level: topology.level.0,
        is_plain: topology.is_plain(),
        pairing: topology.pairing.as_deref().map(v1::Pairing::from),
        shards,
        is_moving_slots: !topology.migrations.is_empty() || !topology.open.is_empty(),
        definitions_digest: Bytes::new(),
        call_trouble: String::new(),
        descent: None,
        has_unfinished_restore: topology.setting_number(UNFINISHED_RESTORE) > 0,
        token_digest: TokenDigest::write(own_token(topology).as_ref().map(CallToken::digest)),
    })
}

fn summarize(view: &View, shard: &ShardRow, is_tls: bool) -> v1::ShardSummary {
    let address = |id| client_address(view.topology().nodes.get(id)?, is_tls);
    // The first address stands for the primary, so replicas are not listed without it.
    let addresses = address(&shard.primary)
        .map(|primary| std::iter::once(primary).chain(shard.replicas.iter().filter_map(address)).collect());
    let slots = view.runs_of(shard.id).iter().map(|run| SlotRange { first: run.first, last: run.last });
    v1::ShardSummary {
        id: Bytes::copy_from_slice(&shard.id.0),
        number: shard.number,
        epoch: shard.epoch.0,
        slots: write_slots(&Vec::from_iter(slots)),
        addresses: addresses.unwrap_or_default(),
    }
}

/// Returns the `HOST:PORT` that `node` announces to clients, if it announces a host.
fn client_address(node: &NodeRow, is_tls: bool) -> Option<String> {
    let (announced, port) = (&node.addresses, node.addresses.port_for(is_tls));
    let prefers_name = announced.preferred == EndpointType::Hostname && !announced.hostname.is_empty();
    let host = if prefers_name { announced.hostname.as_str() } else { node.machine() };
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    is_valid_address(&address).then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_engine::view::samples::{change, cluster, moving, node, seen_by};
    use capstan_proto::env::UnixMs;
    use capstan_proto::ids::GroupId;
    use capstan_proto::topology::Topology;
    use std::sync::Arc;

    fn summary(byte: u8, mut topology: Topology, is_tls: bool) -> Result<v1::ClusterSummary, NoSummary> {
        topology.group = Some(GroupId([1; 16]));
        without_digest(&seen_by(byte, topology), is_tls)
    }

    #[test]
    fn summary_lists_each_shard_with_its_slots_and_its_primary_first() {
        let steady = summary(4, cluster(), false).unwrap();
        assert_eq!(steady.shards[0].addresses, ["10.0.0.1:7001", "10.0.0.1:7004"]);
        let slots = Vec::from_iter(steady.shards[1].slots.iter().map(|run| (run.first, run.last)));
        assert_eq!(slots, [(0, 99), (8192, 16383)]);
        assert!(!steady.is_moving_slots);
        assert!(summary(4, moving(1), false).unwrap().is_moving_slots);
    }

    #[test]
    fn addresses_follow_tls_ipv6_and_the_preferred_host_name() {
        let mut topology = cluster();
        change(&mut topology, 1, |row| (row.addresses.ip, row.addresses.tls_port) = ("fd00::1".into(), 8001));
        change(&mut topology, 4, |row| {
            (row.addresses.hostname, row.addresses.preferred) = ("db.test".into(), EndpointType::Hostname);
        });
        let addresses = |is_tls| summary(1, topology.clone(), is_tls).unwrap().shards.remove(0).addresses;
        assert_eq!(addresses(false), ["[fd00::1]:7001", "db.test:7004"]);
        assert_eq!(addresses(true), ["[fd00::1]:8001", "db.test:7004"]);
    }

    #[test]
    fn replica_is_never_listed_in_the_place_of_its_primary() {
        let mut topology = cluster();
        change(&mut topology, 1, |row| row.addresses.ip.clear());
        assert!(summary(2, topology, false).unwrap().shards[0].addresses.is_empty());
    }

    #[test]
    fn node_with_a_saved_state_or_without_a_shard_has_no_summary() {
        assert_eq!(summary(5, cluster(), false), Err(NoSummary::NoShard));
        let saved = View::new(Arc::new(cluster()), node(1), None, ViewSource::Saved, UnixMs(1));
        assert_eq!(without_digest(&saved, false), Err(NoSummary::NotLive));
    }
}
