//! Reconnects a meta group whose servers have restarted at other addresses, even if no majority is left at
//! the old ones.
//!
//! `--peers` gives the addresses to try. If a member does not answer at its recorded address but does at one
//! from the list, Raft messages are sent there, so that the group can elect a leader. Each server then asks
//! that leader to record its own new address.
//!
//! Every message names the directory that it is meant for, and any other server rejects it. A copy of that
//! directory would accept it, so the search stops if two servers answer for one directory, and only servers
//! from the list are asked to record an address.

use super::ask_all_at;
use crate::bootstrap::Peer;
use crate::raft::{MemberRow, MetaRaft};
use capstan_proto::auth::Secret;
use capstan_proto::rpc::v1::admin_client::AdminClient;
use capstan_proto::rpc::v1::change_members_request::Change;
use capstan_proto::rpc::{redirect, transport, v1};
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::Status;

/// The delay between two searches for meta servers that have moved to other addresses.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// How long a server may take to answer the request to record an address.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// The command-line settings needed to find meta servers that have moved to other addresses.
pub(crate) struct Config {
    /// This server's number in `peers`.
    pub(crate) id: u64,
    /// The address at which the other servers reach this one now.
    pub(crate) announce: Option<String>,
    pub(crate) peers: Vec<Peer>,
    pub(crate) secret: Secret,
}

/// Finds meta servers that have moved to the addresses in `--peers`, and has this server's new address
/// recorded. It runs until every member answers at its recorded address, and does nothing if `--peers`
/// matches those addresses.
pub(crate) async fn run(raft: MetaRaft, config: Config) {
    while raft.members().is_empty() {
        tokio::time::sleep(SEARCH_INTERVAL).await;
    }
    let Some(address) = config.announce.as_deref().filter(|_| disagrees(&raft, &config)) else { return };
    let mut found: BTreeMap<u64, String> = BTreeMap::new();
    let mut last_logged = String::new();
    loop {
        let answers = ask_all_at(&raft, raft.members(), |row| row.node.address.clone()).await;
        let present: Vec<v1::ServerStatus> =
            answers.iter().filter_map(|(_, status)| status.clone()).collect();
        let missing: Vec<MemberRow> =
            answers.into_iter().filter(|(_, status)| status.is_none()).map(|(row, _)| row).collect();
        if missing.is_empty() {
            return raft.links().routes().listed.clear();
        }
        let mut listed = Vec::new();
        for peer in &config.peers {
            listed.extend(
                raft.links().status(&peer.address).await.map(|status| (peer.address.as_str(), status)),
            );
        }
        if let Some((original, copy)) = listed.iter().find_map(|(_, status)| duplicate(&present, status)) {
            tracing::error!(
                "the meta servers at {original} and {copy} run on copies of one directory, so no new address is recorded. Stop \
                 the copy: it can corrupt the meta group"
            );
            return raft.links().routes().listed.clear();
        }
        note_found(&listed, &missing, &mut found);
        let detour =
            |row: &MemberRow| Some(((row.id.0, row.node.address.clone()), found.get(&row.id.0)?.clone()));
        raft.links().routes().listed = missing.iter().filter_map(detour).collect();
        if missing.iter().any(|row| row.id == raft.me() && row.node.address != address)
            && let Err(why) = record(&raft, &config, address).await
            && why != last_logged
        {
            tracing::info!("the meta group has not recorded this server's new address {address} yet: {why}");
            last_logged = why;
        }
        tokio::time::sleep(SEARCH_INTERVAL).await;
    }
}

/// Returns whether `--peers` lists any member, including this server, at an address other than the recorded
/// one.
fn disagrees(raft: &MetaRaft, config: &Config) -> bool {
    raft.members().iter().any(|row| {
        let listed_as = if row.id == raft.me() { config.id } else { row.id.0 };
        config.peers.iter().any(|peer| peer.id == listed_as && peer.address != row.node.address)
    })
}

/// Detects a copied data directory: if `listed` has the same directory id as a server in `present` with
/// another address, returns the addresses of both.
fn duplicate<'a>(
    present: &'a [v1::ServerStatus],
    listed: &'a v1::ServerStatus,
) -> Option<(&'a str, &'a str)> {
    let other = present.iter().find(|it| it.store == listed.store && it.address != listed.address)?;
    Some((&other.address, &listed.address))
}

/// Adds to `found` the new address of each `missing` member that answers at an address of `--peers`. Members
/// are recognised by their data directory, not by the ids in `--peers`, because `capstan machine` derives
/// those from the order of the addresses.
fn note_found(listed: &[(&str, v1::ServerStatus)], missing: &[MemberRow], found: &mut BTreeMap<u64, String>) {
    for (address, status) in listed {
        let Some(row) = missing.iter().find(|row| row.node.store.0[..] == status.store[..]) else { continue };
        let is_news = found.insert(row.id.0, (*address).to_owned()).as_deref() != Some(*address);
        if is_news && *address != row.node.address {
            tracing::info!("meta server {} has moved from {} to {address}", row.id, row.node.address);
        }
    }
}

/// Asks the leader to record this server's address. It tries every server of `--peers`, because a server that
/// has moved receives nothing from the leader, and a redirect may name an old address.
async fn record(raft: &MetaRaft, config: &Config, address: &str) -> Result<(), String> {
    let mut why = "no leader answers".to_owned();
    for peer in &config.peers {
        match ask(raft, config, &peer.address, address).await {
            Ok(()) => return Ok(()),
            Err(status) if redirect::try_the_next(&status) || redirect::leader(&status).is_some() => {}
            Err(status) => why = redirect::reason(&status),
        }
    }
    Err(why)
}

async fn ask(raft: &MetaRaft, config: &Config, server: &str, address: &str) -> Result<(), Status> {
    let mut id = vec![0; 16];
    raft.env().random.fill(&mut id);
    let request = v1::ChangeMembersRequest {
        request_id: id.into(),
        author: format!("meta {}", raft.me()),
        change: Some(Change::Moved(v1::MovedMember { id: raft.me().0, address: address.to_owned() })),
    };
    let channel = transport::channel(raft.env(), &config.secret, server);
    let mut client = AdminClient::new(channel.map_err(|why| Status::invalid_argument(why.to_string()))?);
    let answer = tokio::time::timeout(REQUEST_TIMEOUT, client.change_members(request)).await;
    answer.map_err(|_| Status::deadline_exceeded("no answer in time"))?.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_answers_under_two_announced_addresses_has_been_copied() {
        let server = |store: u8, address: &str| v1::ServerStatus {
            store: vec![store; 16].into(),
            address: address.to_owned(),
            ..v1::ServerStatus::default()
        };
        let present = [server(1, "a:1"), server(2, "b:1")];
        assert_eq!(duplicate(&present, &server(2, "c:1")), Some(("b:1", "c:1")));
        assert_eq!(duplicate(&present, &server(2, "b:1")), None, "one server, reached in two ways");
        assert_eq!(duplicate(&present, &server(3, "c:1")), None, "a server that has moved");
    }
}
