//! Bootstrap: how a server becomes a member, either by founding a group with its `--peers` or by invitation.
//!
//! The server with the lowest id in `--peers` founds the group, and the others wait for its invitation. It
//! does so only when every peer answers, has neither a log nor a vote, and was started with the same list. A
//! server that has lost its directory is therefore never mistaken for a new one, and cannot found a second
//! group. Nothing is decided while any peer is unreachable.
//!
//! With `--founders`, the peers with the highest ids are not invited. They wait as spares for autopilot.

use crate::host::Host;
use crate::raft::{MetaNode, StoreToken};
use crate::server::MetaConfig;
use capstan_proto::rpc::{redirect, v1};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

/// How often a server that is not in a group yet polls the other servers of `--peers`.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A founding member of a meta group: one entry of `--peers`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    /// The server's id in the group, starting at 1.
    pub id: u64,
    /// The server's address, as HOST:PORT.
    pub address: String,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.id, self.address)
    }
}

/// An invalid entry of `--peers`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a valid peer: use ID@HOST:PORT, with an ID of 1 or more")]
pub struct BadPeer(pub String);

impl FromStr for Peer {
    type Err = BadPeer;

    fn from_str(text: &str) -> Result<Self, BadPeer> {
        let bad = || BadPeer(text.to_owned());
        let (id, address) = text.split_once('@').ok_or_else(bad)?;
        let id = id.parse().ok().filter(|id| *id > 0).ok_or_else(bad)?;
        let (host, port) = address.rsplit_once(':').ok_or_else(bad)?;
        if host.is_empty() || port.parse::<u16>().is_err() {
            return Err(bad());
        }
        Ok(Self { id, address: address.to_owned() })
    }
}

/// Returns the address to announce if `--announce` is not given. This is normally `listen`. It is the
/// server's own entry in `peers` instead if the two have the same port, and one of them has a wildcard or a
/// host name rather than a specific IP address.
pub(crate) fn default_address(listen: &str, id: u64, peers: &[Peer]) -> String {
    let is_exact = |address: &str| address.parse::<SocketAddr>().is_ok_and(|at| !at.ip().is_unspecified());
    let fits = |entry: &&Peer| {
        let is_same_port = entry.address.rsplit(':').next() == listen.rsplit(':').next();
        entry.id == id && is_same_port && !(is_exact(listen) && is_exact(&entry.address))
    };
    peers.iter().find(fits).map_or(listen, |entry| &entry.address).to_owned()
}

/// The result of bootstrapping: this server's id, and all founders if this server must found the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Admission {
    pub(crate) id: u64,
    pub(crate) founders: Option<BTreeMap<u64, MetaNode>>,
}

/// The result of polling the servers of `--peers` once, before a meta group is founded.
#[derive(Debug, PartialEq, Eq)]
enum FounderPoll {
    /// All founding servers are reachable, and none has been in a group before.
    Ready(BTreeMap<u64, MetaNode>),
    /// The group cannot be founded yet, for the given reason.
    NotYet(String),
}

/// Waits until this server has an id in a group, as its founder or by invitation.
pub(crate) async fn wait_for_admission(host: &Host, config: &MetaConfig) -> std::io::Result<Admission> {
    let (me, peers) = (config.id, &config.peers[..]);
    let mut taken = host.watch_member_id();
    let founds = peers.iter().min().is_some_and(|first| first.id == me);
    let mut last_logged = String::new();
    loop {
        if let Some(id) = *taken.borrow_and_update() {
            return Ok(Admission { id, founders: None });
        }
        let why = match poll_founders(host, me, peers).await {
            FounderPoll::Ready(all) if founds => {
                let founders = all.into_iter().take(config.founders.unwrap_or(usize::MAX).max(1)).collect();
                match invite(host, me, &founders).await {
                    Ok(()) => {
                        host.accept_member_id(me).await?;
                        return Ok(Admission { id: me, founders: Some(founders) });
                    }
                    Err(why) => why,
                }
            }
            FounderPoll::Ready(_) => "all initial members are reachable".to_owned(),
            FounderPoll::NotYet(why) => why,
        };
        if why != last_logged {
            tracing::info!("this server is not in a meta group yet: {why}");
            last_logged = why;
        }
        tokio::select! {
            biased;
            _ = taken.changed() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

async fn poll_founders(host: &Host, me: u64, peers: &[Peer]) -> FounderPoll {
    // Its group still exists, even if no server of `peers` belongs to it any more.
    if host.former_group.is_some() {
        let text = "it was replaced, and waits as a spare for autopilot or `capstan meta members add`";
        return FounderPoll::NotYet(format!(
            "{text} ({}). To found a new group, empty its --dir",
            host.address
        ));
    }
    if peers.is_empty() {
        let text = "waiting to be added with `capstan meta members add` or `replace`";
        return FounderPoll::NotYet(format!("{text} ({})", host.address));
    }
    let mut founders = BTreeMap::new();
    for peer in peers {
        let status = if peer.id == me {
            host.status().await
        } else {
            match host.links.status(&peer.address).await {
                Ok(status) => status,
                Err(status) => {
                    return FounderPoll::NotYet(format!(
                        "no answer from {peer} ({})",
                        redirect::reason(&status)
                    ));
                }
            }
        };
        match check_founder(host, peer, &status) {
            Ok(node) => drop(founders.insert(peer.id, node)),
            Err(why) => return FounderPoll::NotYet(why),
        }
    }
    FounderPoll::Ready(founders)
}

fn check_founder(host: &Host, peer: &Peer, status: &v1::ServerStatus) -> Result<MetaNode, String> {
    if !status.pristine {
        let known = status.members.iter().find(|member| member.address == host.address);
        return Err(match known {
            Some(known) => format!(
                "{peer} belongs to a group that knows this address as meta server {}, with another directory. If that directory is lost: capstan meta members replace {} NEW-ID {}",
                known.id,
                known.id,
                capstan_proto::shell::word(&host.address)
            ),
            None => format!(
                "{peer} belongs to a group already. To add this server: capstan meta members add NEW-ID {}",
                capstan_proto::shell::word(&host.address)
            ),
        });
    }
    if status.peers != host.peers {
        return Err(format!("{peer} was started with other --peers: {}", status.peers.join(",")));
    }
    if status.seat != 0 && status.seat != peer.id {
        return Err(format!("the directory of {peer} belongs to meta server {}", status.seat));
    }
    let store = status.store[..].try_into().map_err(|_| format!("{peer} did not identify its directory"))?;
    Ok(MetaNode { address: peer.address.clone(), store: StoreToken(store) })
}

async fn invite(host: &Host, me: u64, founders: &BTreeMap<u64, MetaNode>) -> Result<(), String> {
    for (id, node) in founders.iter().filter(|(id, _)| **id != me) {
        let invitation = v1::Invitation { store: node.store.0.to_vec().into(), id: *id };
        let refused =
            |status| format!("{id}@{} did not join the group: {}", node.address, redirect::reason(&status));
        host.links.invite(&node.address, invitation).await.map_err(refused)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_address_is_the_peers_entry_if_it_can_reach_the_listener() {
        for (listen, entry, address) in [
            ("0.0.0.0:7050", "1@one:7050", "one:7050"),
            ("[::]:7050", "1@10.0.0.1:7050", "10.0.0.1:7050"),
            ("10.0.0.1:7050", "1@one:7050", "one:7050"),
            ("one:7050", "1@10.0.0.1:7050", "10.0.0.1:7050"),
            ("127.0.0.1:7050", "1@10.0.0.1:7050", "127.0.0.1:7050"),
            ("0.0.0.0:7051", "1@one:7050", "0.0.0.0:7051"),
            ("0.0.0.0:7050", "2@two:7050", "0.0.0.0:7050"),
        ] {
            assert_eq!(default_address(listen, 1, &[entry.parse().expect("a founder")]), address);
        }
    }

    #[test]
    fn peer_round_trips_and_invalid_text_is_rejected() {
        let peer: Peer = "2@127.0.0.1:7051".parse().expect("a founder");
        assert_eq!(
            (peer.id, peer.address.as_str(), peer.to_string().as_str()),
            (2, "127.0.0.1:7051", "2@127.0.0.1:7051")
        );
        for text in ["", "1", "127.0.0.1:1", "0@a:1", "x@a:1", "1@a", "1@:7", "1@a:99999"] {
            assert!(text.parse::<Peer>().is_err(), "{text}");
        }
    }
}
