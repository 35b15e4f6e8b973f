//! The meta servers and data nodes of a [`Fleet`], addressed by id and by client port.

use super::Fleet;
use crate::admin::Admin;
use crate::ports::{free_port, local};
use crate::process::{Process, capstan, pause, signal};
use crate::wait::until;
use crate::wire::tell;
use rustix::process::Signal;
use std::net::SocketAddr;

/// How a meta server was last started.
pub(super) struct MetaServer {
    id: u64,
    port: u16,
    flags: Vec<String>,
}

/// Returns the name of a meta server in a fleet.
#[must_use]
pub fn meta_name(id: u64) -> String {
    format!("meta-{id}")
}

/// Returns the name of a data node in a fleet.
#[must_use]
pub fn node_name(port: u16) -> String {
    format!("node-{port}")
}

impl Fleet {
    /// Starts a new meta group with a server on each port, numbered from 1. It does not wait for a quorum.
    pub fn start_meta_group(&mut self, ports: &[u16]) {
        let peers =
            Vec::from_iter((1..).zip(ports).map(|(id, port): (u64, _)| format!("{id}@{}", local(*port))));
        for (id, port) in (1..).zip(ports) {
            self.start_meta(id, *port, &["--id", &id.to_string(), "--peers", &peers.join(",")]);
        }
    }

    /// Starts a meta server and adds it to [`Fleet::meta_admin`]. `id` only names it: pass `--id` in `flags`
    /// if it needs one.
    pub fn start_meta(&mut self, id: u64, port: u16, flags: &[&str]) {
        self.forget_meta(id);
        self.metas.push(MetaServer {
            id,
            port,
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
        });
        self.restart_meta(id);
    }

    /// Starts a stopped meta server again, with the same port and flags.
    pub fn restart_meta(&mut self, id: u64) {
        assert!(!self.running.contains_key(&meta_name(id)), "meta server {id} runs already");
        let meta = self.meta(id);
        let mut command = capstan(&["meta", "--port", &meta.port.to_string()]);
        command.args(&meta.flags);
        self.start(&meta_name(id), &mut command);
    }

    /// Removes a meta server from [`Fleet::meta_admin`].
    pub fn forget_meta(&mut self, id: u64) {
        self.metas.retain(|meta| meta.id != id);
    }

    fn meta(&self, id: u64) -> &MetaServer {
        self.metas.iter().find(|meta| meta.id == id).expect("the meta server was started")
    }

    /// Returns the ids of the meta servers, running or stopped.
    #[must_use]
    pub fn meta_ids(&self) -> Vec<u64> {
        self.metas.iter().map(|meta| meta.id).collect()
    }

    /// Returns the address on which a meta server listens.
    #[must_use]
    pub fn meta_address(&self, id: u64) -> SocketAddr {
        local(self.meta(id).port)
    }

    /// Returns an [`Admin`] that knows all meta servers, running or stopped.
    #[must_use]
    pub fn meta_admin(&self) -> Admin {
        self.admin(Vec::from_iter(self.metas.iter().map(|meta| local(meta.port).to_string())).join(","))
    }

    /// Kills a meta server with SIGKILL and waits until it has exited.
    pub fn kill_meta(&mut self, id: u64) {
        self.take(&meta_name(id)).stop(Signal::KILL);
    }

    /// Stops a meta server with SIGSTOP, as if its machine hung.
    pub fn pause_meta(&mut self, id: u64) {
        pause(self.running[&meta_name(id)].pid());
    }

    /// Continues a meta server after [`Fleet::pause_meta`].
    pub fn resume_meta(&mut self, id: u64) {
        signal(self.running[&meta_name(id)].pid(), Signal::CONT);
    }

    /// Starts a data node. It is standalone unless `flags` has `--meta`.
    pub fn start_node(&mut self, port: u16, flags: &[&str]) {
        let mut command = capstan(&["node", "--port", &port.to_string()]);
        // SIGINT stops a primary without a hand-over.
        self.start(&node_name(port), command.args(flags)).stop_with = Signal::INT;
    }

    /// Starts a data node that registers with the fleet's meta group.
    pub fn start_cluster_node(&mut self, port: u16, flags: &[&str]) {
        let meta = self.meta_admin().meta;
        self.start_node(port, &[&["--meta", &meta], flags].concat());
    }

    /// Starts `count` data nodes on free ports and waits until they have registered. They are in no shard
    /// yet.
    pub fn add_cluster_nodes(&mut self, count: usize, flags: &[&str]) -> Vec<SocketAddr> {
        let nodes = Vec::from_iter((0..count).map(|_| local(free_port().expect("a free port"))));
        nodes.iter().for_each(|node| self.start_cluster_node(node.port(), flags));
        for node in &nodes {
            until("a node joins its meta group", || {
                tell(*node, "CLUSTER NODES").is_ok_and(|text| text.contains("myself"))
            });
        }
        nodes
    }

    /// Removes a data node from the fleet and returns its process, for the caller to stop or wait for.
    #[track_caller]
    pub fn take_node(&mut self, port: u16) -> Process {
        self.take(&node_name(port))
    }

    /// Returns the client ports of the data nodes that were started and not removed.
    pub fn node_ports(&self) -> impl Iterator<Item = u16> {
        self.running.keys().filter_map(|name| name.strip_prefix("node-")?.parse().ok())
    }
}
