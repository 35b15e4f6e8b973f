//! Learns a member's new IP address, while its name still resolves to the old one.
//!
//! A server that restarts at a new address can call the others while they cannot reach it. If it then became
//! the leader, no data node could reach it either. So the others learn its address from its calls.
//!
//! A server that hears no leader asks the others for pre-votes, and a leader sends heartbeats, both on
//! connections that have proved the cluster secret. If the sender does not answer at its recorded address,
//! but does at that port on the connection's IP address, messages and redirects go there.
//!
//! Two servers that have both moved cannot call each other, and a server cannot call itself. So for a member
//! that does not answer, a server also asks the others which address they have learned.
//!
//! The recorded address always wins when the member's directory answers at it, so a copy of the directory
//! cannot draw messages away from a running original. Nothing is stored, and the membership does not change.
//!
//! Recording a learned address would replace a name by an IP address, and need the quorum that may be
//! missing. No address is learned through address translation, if the port changes, or if all servers have
//! moved at once.

use super::status_if_at;
use crate::raft::{Detours, Links, MemberRow, MetaRaft};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinSet;

/// The delay between two passes over the members.
const PASS_INTERVAL: Duration = Duration::from_millis(200);
/// The other servers are asked for their learned addresses once in this many passes.
const PASSES_PER_INQUIRY: u64 = 5;

/// What is known of one member's connections.
#[derive(Default)]
struct Trace {
    /// The origin of the last connection for which the member's address was found. It is not checked again.
    settled: Option<SocketAddr>,
    /// The last address that was tried in place of the recorded one.
    tried: Option<String>,
}

/// Keeps the learned addresses up to date. It sends nothing while all members answer and their connections
/// stay as they are.
pub(crate) async fn run(raft: MetaRaft) {
    let links = raft.links();
    let mut traces: BTreeMap<u64, Trace> = BTreeMap::new();
    for pass in (0..PASSES_PER_INQUIRY).cycle() {
        tokio::time::sleep(PASS_INTERVAL).await;
        let origins = links.routes().take_origins();
        let members = raft.members();
        let is_recorded = |(id, address): &(u64, String)| {
            members.iter().any(|it| it.id.0 == *id && it.node.address == *address)
        };
        links.routes().learned.retain(|key, _| is_recorded(key));
        traces.retain(|id, _| members.iter().any(|row| row.id.0 == *id));
        let hints = if pass == 0 { ask_others(&raft, &members).await } else { Detours::new() };
        let mut checks = JoinSet::new();
        for row in members {
            let origin = origins.get(&row.id.0).filter(|(sender, _)| sender.store == row.node.store);
            let (origin, trace) = (origin.map(|(_, origin)| *origin), traces.remove(&row.id.0));
            let hint = hints.get(&(row.id.0, row.node.address.clone())).cloned();
            checks.spawn(check(links.clone(), row, origin, hint, trace.unwrap_or_default()));
        }
        traces.extend(checks.join_all().await);
    }
}

/// Returns the addresses that the reachable servers have learned for the members that this server cannot
/// reach.
async fn ask_others(raft: &MetaRaft, members: &[MemberRow]) -> Detours {
    let links = raft.links();
    let routes = members.iter().map(|row| (row.id.0, links.route(row.id.0, &row.node.address)));
    let (reachable, missing): (Vec<_>, Vec<_>) = routes.partition(|(_, route)| links.is_reachable(route));
    if missing.is_empty() {
        return Detours::new();
    }
    let mut inquiries = JoinSet::new();
    for (_, route) in reachable.into_iter().filter(|(id, _)| *id != raft.me().0) {
        let links = links.clone();
        inquiries.spawn(async move { links.detours(&route).await.unwrap_or_default() });
    }
    let hints = inquiries.join_all().await.into_iter().flatten();
    hints.filter(|((id, _), _)| missing.iter().any(|(missing, _)| missing == id)).collect()
}

/// Finds out where one member answers, if it has a learned address or a new connection, or its recorded
/// address is unreachable. `origin` is the origin of its newest message since the last pass, and `hint` is
/// the address at which another server reaches it.
async fn check(
    links: Links,
    row: MemberRow,
    origin: Option<SocketAddr>,
    hint: Option<String>,
    mut trace: Trace,
) -> (u64, Trace) {
    let (id, recorded) = (row.id.0, &row.node.address);
    let key = (id, recorded.clone());
    let detour = links.routes().learned.get(&key).cloned();
    let candidate =
        origin.and_then(|origin| at_origin(recorded, origin)).or(hint).filter(|it| it != recorded);
    let is_in_doubt = candidate.is_some() && (origin != trace.settled || !links.is_reachable(recorded));
    if detour.is_none() && !is_in_doubt {
        return (id, trace);
    }
    if answers_at(&links, &row, recorded).await {
        if links.routes().learned.remove(&key).is_some() {
            tracing::info!("meta server {id} answers at {recorded} again");
        }
        trace.tried.iter().for_each(|address| links.close(address));
        return (id, Trace { settled: origin, tried: None });
    }
    if let Some(candidate) = candidate.filter(|it| Some(it) != detour.as_ref()) {
        if let Some(earlier) = trace.tried.replace(candidate.clone()).filter(|it| *it != candidate) {
            links.close(&earlier);
        }
        if answers_at(&links, &row, &candidate).await {
            tracing::info!(
                "meta server {id} does not answer at {recorded}, and is reached at {candidate} instead"
            );
            links.routes().learned.insert(key, candidate);
            trace.settled = origin;
        }
    }
    (id, trace)
}

/// Returns whether the server at `address` has the member's data directory.
async fn answers_at(links: &Links, member: &MemberRow, address: &str) -> bool {
    status_if_at(links, member, address).await.is_some()
}

/// Returns the address with the IP address of `origin` and the port of `recorded`.
fn at_origin(recorded: &str, origin: SocketAddr) -> Option<String> {
    let port = recorded.rsplit_once(':')?.1.parse().ok()?;
    Some(SocketAddr::new(origin.ip().to_canonical(), port).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_learned_address_has_the_ip_address_of_the_connection_and_the_recorded_port() {
        let learned = |recorded, origin: &str| at_origin(recorded, origin.parse().expect("an address"));
        assert_eq!(learned("one:7050", "192.0.2.7:40001").as_deref(), Some("192.0.2.7:7050"));
        assert_eq!(learned("one:7050", "[::ffff:192.0.2.7]:40001").as_deref(), Some("192.0.2.7:7050"));
        assert_eq!(learned("[2001:db8::1]:7050", "[2001:db8::2]:9").as_deref(), Some("[2001:db8::2]:7050"));
        assert_eq!(learned("one", "192.0.2.7:40001"), None);
    }
}
