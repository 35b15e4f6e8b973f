//! The connections of a plain group's clients, and the checks of what they are told.
//!
//! A client asks ROLE once, when it connects, as clients of Sentinel do. It then trusts the node until the
//! node closes the connection. So a connection has no socket, but is in the node's list of clients.

use super::commands;
use crate::clients::{ask, execute_to_end, numbers};
use crate::node::port;
use crate::stage::Stage;
use capstan_node::clients::ClientGuard;
use capstan_node::commands::session::Session;
use capstan_node::core::NodeCore;
use capstan_node::dispatch::RunSummary;
use std::net::Ipv4Addr;

/// The errors that only a client of a cluster understands.
const CLUSTER_ERRORS: [&str; 5] = ["MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "CROSSSLOT"];

/// A connection to a node's client port.
pub(crate) struct Connection(ClientGuard);

impl Connection {
    pub(crate) fn open(core: &NodeCore, node: usize) -> (Self, Session) {
        let (to, now) = ((Ipv4Addr::LOCALHOST, port(node)).into(), core.engine.env.clock.boot());
        let guard = core.clients.register_without_socket(to, now).expect("there is no limit");
        let session =
            Session { client: Some(guard.client().clone()), authenticated: true, ..Session::default() };
        (Self(guard), session)
    }

    pub(crate) fn is_open(&self, session: &Session) -> bool {
        !self.0.client().is_killed() && !session.closing
    }
}

pub(crate) fn says_master(core: &NodeCore, session: &mut Session) -> bool {
    ask(core, session, "ROLE").contains("\r\nmaster\r\n")
}

/// Checks the reply to the request `name`, on a connection on which ROLE has said `master`. `last` is set for
/// the request of a command that touches the data.
pub(crate) fn check_reply(stage: &Stage, machine: &str, name: &str, reply: &[u8], last: Option<&RunSummary>) {
    let reply = String::from_utf8_lossy(reply);
    if let Some(error) = reply.strip_prefix('-') {
        let code = error.split(' ').next().unwrap_or_default();
        stage.count(&format!("refused: {code}"));
        if CLUSTER_ERRORS.contains(&code) {
            stage.broken(format!("plain: {machine} answers {name} as a cluster does: {reply:?}"));
        }
    } else if reply.contains("\r\n-") {
        stage.broken(format!("atomicity: a part of a transaction has failed on {machine}: {reply:?}"));
    } else if let Some(ran) = last {
        stage.count(&format!("executed: {name}"));
        if !ran.under_lease {
            stage.broken(format!(
                "plain: {machine} has said master, and answers {name} without a lease: {reply:?}"
            ));
        }
    }
}

/// Reads a pair from a node that has said that it is a replica. The node may refuse, and the values may be
/// stale, but they must be equal.
pub(crate) fn read_from_replica(stage: &Stage, machine: &str, session: &mut Session, chance: u64) {
    let Some(core) = stage.core(machine) else { return };
    let (read, mut reply) = (commands::draw_read(chance), Vec::new());
    for request in &read.requests {
        reply = execute_to_end(&core, session, request).1;
        if reply.first().is_none_or(|kind| *kind == b'-') {
            return;
        }
    }
    stage.count("client: read from a replica");
    if !matches!(numbers(&reply)[..], [left, right] if left == right) {
        let (keys, reply) = (read.keys, String::from_utf8_lossy(&reply));
        stage.broken(format!("atomicity: the replica {machine} answers {reply:?} for {keys:?}"));
    }
}

/// Returns how the nodes of a healed group would send a client to another node than the primary.
pub(crate) fn wrong_directions(stage: &Stage) -> Vec<String> {
    let shared = stage.shared.lock();
    let Some(primary) = shared.shard_of(0).and_then(|shard| shared.process_of(shard.primary)) else {
        return Vec::new();
    };
    let replicas = shared.shard_of(0).into_iter().flat_map(|shard| &shard.replicas);
    let mut found = Vec::new();
    for process in replicas.filter_map(|replica| shared.process_of(*replica)).chain([primary]) {
        let (core, name) = (&process.core, &process.name);
        let (_connection, mut session) = Connection::open(core, process.node);
        if says_master(core, &mut session) != (*name == primary.name) {
            found.push(format!("plain: {name} has the wrong ROLE, the primary is {}", primary.name));
        }
        session.is_sentinel = true;
        let address = ask(core, &mut session, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        if !address.ends_with(&format!("\r\n{}\r\n", port(primary.node))) {
            found.push(format!(
                "plain: the Sentinel port of {name} says {address:?}, the primary is {}",
                primary.name
            ));
        }
    }
    found
}
