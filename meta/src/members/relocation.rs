//! Brings a group together again after its servers have restarted at other addresses, even if no majority is left at the old ones.
//!
//! `--peers` says where to look. A member that does not answer at its recorded address, but at one of the list, gets Raft's
//! messages there, so the group can elect a leader. Each server then asks that leader to record its own new address. This is
//! safe whatever the list says: every message names the directory that it is for, and any other server refuses it.

use super::ask_all;
use crate::raft::{MemberRow, MetaRaft};
use crate::server::MetaConfig;
use capstan_proto::rpc::v1::admin_client::AdminClient;
use capstan_proto::rpc::v1::change_members_request::Change;
use capstan_proto::rpc::{redirect, transport, v1};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tonic::Status;

/// The pause between two searches.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How long a server may take to answer the request to record an address.
const ASK_LIMIT: Duration = Duration::from_secs(8);

/// Runs until every member answers at its recorded address. Does nothing if `--peers` agrees with the record.
pub(crate) async fn run(raft: MetaRaft, config: MetaConfig) {
    while raft.members().is_empty() {
        tokio::time::sleep(LOOK_EVERY).await;
    }
    let Some(address) = config.announce.as_deref().filter(|_| disagrees(&raft, &config)) else { return };
    let mut found: BTreeMap<u64, String> = BTreeMap::new();
    let mut said = String::new();
    loop {
        let answers = ask_all(&raft, raft.members()).await;
        let missing: Vec<MemberRow> =
            answers.into_iter().filter(|(_, status)| status.is_none()).map(|(row, _)| row).collect();
        if missing.is_empty() {
            return raft.links().set_detours(BTreeMap::new());
        }
        search(&raft, &config, &missing, &mut found).await;
        let detour =
            |row: &MemberRow| Some(((row.id.0, row.node.address.clone()), found.get(&row.id.0)?.clone()));
        raft.links().set_detours(missing.iter().filter_map(detour).collect());
        if missing.iter().any(|row| row.id == raft.me() && row.node.address != address)
            && let Err(why) = record(&raft, &config, address).await
            && why != said
        {
            tracing::info!("the meta group has not recorded this server's new address {address} yet: {why}");
            said = why;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Whether `--peers` gives a member, or this server, another address than the recorded one.
fn disagrees(raft: &MetaRaft, config: &MetaConfig) -> bool {
    raft.members().iter().any(|row| {
        let listed_as = if row.id == raft.me() { config.id } else { row.id.0 };
        config.peers.iter().any(|peer| peer.id == listed_as && peer.address != row.node.address)
    })
}

/// Asks every address of `--peers` who is there. The numbers of the list do not count: `capstan machine` derives them from the
/// order of the addresses.
async fn search(
    raft: &MetaRaft,
    config: &MetaConfig,
    missing: &[MemberRow],
    found: &mut BTreeMap<u64, String>,
) {
    for peer in &config.peers {
        let Ok(status) = raft.links().status(&peer.address).await else { continue };
        let Some(row) = missing.iter().find(|row| row.node.store.0[..] == status.store[..]) else { continue };
        let is_news = found.insert(row.id.0, peer.address.clone()).as_ref() != Some(&peer.address);
        if is_news && peer.address != row.node.address {
            tracing::info!("meta server {} has moved from {} to {}", row.id, row.node.address, peer.address);
        }
    }
}

/// Asks the leader to record this server's address. It tries every server that it knows of: a server that has moved hears from no
/// leader, and a redirect may name an old address.
async fn record(raft: &MetaRaft, config: &MetaConfig, address: &str) -> Result<(), String> {
    let listed = config.peers.iter().map(|peer| peer.address.clone());
    let servers: BTreeSet<String> =
        listed.chain(raft.members().into_iter().map(|row| row.node.address)).collect();
    let mut why = "no leader answers".to_owned();
    for server in servers {
        match ask(raft, config, &server, address).await {
            Ok(()) => return Ok(()),
            Err(status) if redirect::try_the_next(&status) || redirect::leader(&status).is_some() => {}
            Err(status) => why = redirect::reason(&status),
        }
    }
    Err(why)
}

async fn ask(raft: &MetaRaft, config: &MetaConfig, server: &str, address: &str) -> Result<(), Status> {
    let mut id = vec![0; 16];
    raft.env().random.fill(&mut id);
    let request = v1::ChangeMembersRequest {
        request_id: id.into(),
        author: format!("meta {}", raft.me()),
        change: Some(Change::Moved(v1::MovedMember { id: raft.me().0, address: address.to_owned() })),
    };
    let channel = transport::channel(raft.env(), &config.secret, server);
    let mut client = AdminClient::new(channel.map_err(|why| Status::invalid_argument(why.to_string()))?);
    let answer = tokio::time::timeout(ASK_LIMIT, client.change_members(request)).await;
    answer.map_err(|_| Status::deadline_exceeded("no answer in time"))?.map(drop)
}
