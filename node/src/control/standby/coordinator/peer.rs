//! What this cluster knows of the other one: its validated summaries, and the addresses at which to call it.
//! It does no I/O.

use crate::control::standby::dial::printable;
use bytes::Bytes;
use capstan_proto::ids::{GroupId, ShardId};
use capstan_proto::lineage::{Ancestry, Descent};
use capstan_proto::pairing::{PEER_ADDRESSES_MAX, Pairing, read_slots};
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use std::collections::BTreeSet;
use std::net::SocketAddr;

const ADDRESS_BYTES_MAX: usize = 300;
const DIGEST_BYTES_MAX: usize = 64;

/// The other cluster at one version of its state, which may be stale.
#[derive(Debug, Clone)]
pub(crate) struct Peer {
    pub(crate) group: GroupId,
    pub(crate) pairing: Option<Pairing>,
    pub(crate) descent: Option<Descent>,
    pub(crate) summary: v1::ClusterSummary,
}

impl Peer {
    /// Validates a summary that the other cluster has sent.
    pub(crate) fn read(summary: v1::ClusterSummary) -> Result<Self, BadMessage> {
        let invalid = |field, why: &str| BadMessage::Field { field, why: why.to_owned() };
        for shard in &summary.shards {
            ShardId::from_slice(&shard.id)?;
            read_slots(&shard.slots)?;
        }
        let recorded = summary.pairing.iter().flat_map(|pairing| &pairing.peer_addresses);
        let mut addresses = summary.shards.iter().flat_map(|shard| &shard.addresses).chain(recorded);
        if !addresses.all(|address| is_valid_address(address)) {
            return Err(invalid("addresses", "an address is not HOST:PORT"));
        }
        if summary.definitions_digest.len() > DIGEST_BYTES_MAX {
            return Err(invalid("digest", "it is too long"));
        }
        let pairing = summary.pairing.as_ref().map(Pairing::try_from).transpose()?;
        let descent = Descent::read(summary.descent.as_ref())?;
        Ok(Self { group: GroupId::from_slice(&summary.group)?, pairing, descent, summary })
    }

    /// Returns the peer's side of the pair of `own`, or `None` if the peer is not in that pair.
    pub(crate) fn side_of(&self, own: &Pairing) -> Option<&Pairing> {
        self.pairing.as_ref().filter(|theirs| theirs.generation.pair == own.generation.pair)
    }

    /// Returns whether `seen` is a later state of the same meta group. The versions of different groups cannot
    /// be compared, and a cluster gets a new group when its nodes are adopted. Nor can those before and after
    /// a rollback.
    pub(crate) fn is_older_than(&self, seen: &v1::ClusterSummary) -> bool {
        let version = |summary: &v1::ClusterSummary| summary.version.map(|it| (it.generation, it.index));
        let is_forked = || match (Descent::read(seen.descent.as_ref()), &self.descent) {
            (Ok(Some(seen)), Some(own)) => seen.ancestry_of(own) == Ancestry::Forked,
            _ => false,
        };
        self.summary.group == seen.group && version(&self.summary) < version(seen) && !is_forked()
    }

    pub(crate) const fn digest(&self) -> &Bytes {
        &self.summary.definitions_digest
    }

    /// Returns the addresses of all primaries, and then those of all replicas.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let shards = &self.summary.shards;
        let primaries = shards.iter().filter_map(|shard| shard.addresses.first());
        distinct(primaries.chain(shards.iter().flat_map(|shard| shard.addresses.iter().skip(1))))
    }
}

fn distinct<'a>(addresses: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    addresses.filter(|address| seen.insert(*address)).cloned().collect()
}

pub(crate) fn is_valid_address(address: &str) -> bool {
    address.len() <= ADDRESS_BYTES_MAX
        && address.bytes().all(|byte| byte.is_ascii_graphic())
        && address
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

/// Makes text from the other cluster fit for a log or a terminal.
pub(crate) fn quote(text: &str) -> String {
    printable(text.as_bytes())
}

/// Returns the addresses at which to call the other cluster, in the order in which to try them.
pub(crate) fn candidates(own: &Pairing, peer: Option<&Peer>) -> Vec<String> {
    let announced = peer.map(Peer::addresses).unwrap_or_default();
    distinct(announced.iter().chain(&own.peer_addresses))
}

/// Returns the addresses that should replace `recorded` in the pairing, or `None` if they would be the same.
///
/// A failover only reorders the addresses, and so causes no commit. One host name that no node announces is
/// kept: the operator has probably given it, and it may still lead to the cluster when all nodes have moved.
pub(crate) fn refreshed_addresses(recorded: &[String], announced: &[String]) -> Option<Vec<String>> {
    let name = recorded.iter().find(|it| !announced.contains(it) && it.parse::<SocketAddr>().is_err());
    let kept = recorded.iter().filter(|it| announced.contains(it) || Some(*it) == name);
    let mut fresh = distinct(kept.chain(announced));
    fresh.truncate(PEER_ADDRESSES_MAX);
    (!announced.is_empty() && fresh != recorded).then_some(fresh)
}
