//! Forms a cluster of running servers with CLUSTER commands, as `redis-cli --cluster create` does.

use crate::wait::{LIMIT, try_until};
use crate::wire::tell;
use capstan_proto::slot::{SLOTS, Slot};
use std::io;
use std::net::SocketAddr;

/// Repeats a command until its reply contains a text.
pub fn await_reply(server: SocketAddr, line: &str, wanted: &str) -> io::Result<()> {
    try_until(LIMIT, &format!("no {wanted} in the reply of {server} to {line}"), || {
        let reply = tell(server, line)?;
        if reply.contains(wanted) { Ok(()) } else { Err(io::Error::other(reply)) }
    })
}

/// Returns the index of the primary to which [`form`] gives `slot`.
pub(crate) fn shard_of(slot: Slot, shards: usize) -> usize {
    slot.index() * shards / usize::from(SLOTS)
}

/// Forms a cluster of new servers, and waits until each of them serves or follows. The first `shards` nodes get
/// equal ranges of slots, in order. The other nodes become their replicas in turn.
pub fn form(nodes: &[SocketAddr], shards: usize) -> io::Result<()> {
    for (index, node) in nodes.iter().enumerate() {
        await_reply(*node, &format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1), "+OK")?;
        let mut own = Slot::all().filter(|slot| shard_of(*slot, shards) == index).map(Slot::number);
        if let Some((first, last)) = own.next().zip(own.last()) {
            await_reply(*node, &format!("CLUSTER ADDSLOTSRANGE {first} {last}"), "+OK")?;
        }
        for other in &nodes[..index] {
            await_reply(*node, &format!("CLUSTER MEET {} {}", other.ip(), other.port()), "+OK")?;
        }
    }
    let (primaries, replicas) = nodes.split_at(shards);
    let mut followed = Vec::new();
    for (replica, primary) in replicas.iter().zip(primaries.iter().cycle()) {
        let id = tell(*primary, "CLUSTER MYID")?;
        await_reply(*replica, &format!("CLUSTER REPLICATE {id}"), "+OK")?;
        followed.push(format!("slave {id}"));
    }
    for node in nodes {
        await_reply(*node, "CLUSTER INFO", "cluster_state:ok")?;
        followed.iter().try_for_each(|role| await_reply(*node, "CLUSTER NODES", role))?;
    }
    replicas.iter().try_for_each(|replica| await_reply(*replica, "INFO replication", "master_link_status:up"))
}
