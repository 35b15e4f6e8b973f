//! Three real meta servers, and the requests that an operator and the nodes' supervisors send to them.

use crate::servers::{READY_TIMEOUT, spawn, words};
use capstan_node::control::client::MetaGroup;
use capstan_proto::auth::Secret;
use capstan_proto::env::{Env, Random, RealRandom};
use capstan_proto::ids::{NodeId, SpawnToken};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::admin_client::AdminClient;
use capstan_proto::rpc::v1::nodes_client::NodesClient;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::rpc::{transport, v1};
use capstan_proto::topology::{Row, Topology};
use capstan_testkit::ports::local;
use capstan_testkit::process::{Server, free_port, try_signal};
use capstan_testkit::wait::try_until;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::transport::Channel;

const SERVERS: usize = 3;

/// A meta group, which is stopped on drop.
pub(super) struct Metas {
    /// The servers' addresses, in the format of `--meta`.
    pub(super) list: String,
    /// The address of each server's console.
    pub(super) consoles: Vec<SocketAddr>,
    /// The address of each server's metrics.
    metrics: Vec<SocketAddr>,
    processes: Vec<Server>,
    group: MetaGroup,
    runtime: Runtime,
}

/// The meta leader's PID, console, metrics, term and topology.
pub(super) struct LeaderInfo {
    pub(super) pid: u32,
    pub(super) console: SocketAddr,
    metrics: SocketAddr,
    pub(super) term: u64,
    pub(super) topology: Topology,
}

impl LeaderInfo {
    /// Returns the value of the leader's metric `name`, which has no labels.
    pub(super) fn metric(&self, name: &str) -> io::Result<f64> {
        let mut socket = TcpStream::connect(self.metrics)?;
        socket.set_read_timeout(Some(READY_TIMEOUT))?;
        socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        let page = io::read_to_string(socket)?;
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.ok_or_else(|| io::Error::other(format!("the meta leader has no metric {name}")))
    }
}

impl Metas {
    /// Starts the servers, and waits until the group is at the newest feature level.
    pub(super) fn start(binary: &Path) -> io::Result<Self> {
        let ports = (0..SERVERS).map(|_| free_port()).collect::<io::Result<Vec<u16>>>()?;
        let addresses: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let peers: Vec<String> = (1..).zip(&addresses).map(|(id, at)| format!("{id}@{at}")).collect();
        let free_addresses = || (0..SERVERS).map(|_| free_port().map(local)).collect::<io::Result<Vec<_>>>();
        let (consoles, metrics) = (free_addresses()?, free_addresses()?);
        let start = |(id, port): (u64, u16)| {
            let [console, metrics] = [&consoles, &metrics].map(|addresses| addresses[id as usize - 1].port());
            let ports = format!("--port {port} --console-port {console} --metrics-port {metrics}");
            spawn(port, |_| {
                words(binary, &format!("meta --id {id} {ports} --dir data --peers {}", peers.join(",")))
            })
        };
        let processes = (1..).zip(ports).map(start).collect::<io::Result<_>>()?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let list = addresses.join(",");
        let group = runtime.block_on(async { MetaGroup::new(&Env::real(), &Secret::NONE, &list) });
        let metas =
            Self { list, consoles, metrics, processes, group: group.map_err(io::Error::other)?, runtime };
        try_until(READY_TIMEOUT, "the meta group was not ready", || {
            let is_raised = metas.led()?.topology.level == Level::NEWEST;
            is_raised.then_some(()).ok_or_else(|| io::Error::other("its feature level is not this program's"))
        })?;
        Ok(metas)
    }

    pub(super) fn signal(&self, signal: rustix::process::Signal) -> io::Result<()> {
        self.processes.iter().try_for_each(|process| try_signal(process.pid(), signal))
    }

    /// Asks until a leader answers.
    fn ask<T>(&self, call: impl AsyncFn(AdminClient<Channel>) -> Result<T, Status>) -> io::Result<T> {
        try_until(READY_TIMEOUT, "no meta leader has answered", || {
            self.runtime.block_on(async {
                let (address, channel) = self.group.pick().map_err(io::Error::other)?;
                let answer = call(AdminClient::new(channel)).await;
                answer.inspect_err(|status| self.group.failed(&address, status)).map_err(io::Error::other)
            })
        })
    }

    pub(super) fn led(&self) -> io::Result<LeaderInfo> {
        let state = self.ask(async |mut admin| admin.state(v1::StateRequest { linearizable: true }).await)?;
        let (state, mut topology) = (state.into_inner(), Topology::default());
        state.rows.into_iter().flat_map(Row::try_from).for_each(|row| topology.set(row));
        topology.version.index = state.version.unwrap_or_default().index;
        let index = (state.leader as usize).checked_sub(1).filter(|index| *index < SERVERS);
        let index = index.ok_or_else(|| io::Error::other("nobody leads"))?;
        let (pid, console, metrics) =
            (self.processes[index].pid(), self.consoles[index], self.metrics[index]);
        Ok(LeaderInfo { pid, console, metrics, term: state.term, topology })
    }

    /// Has all of them committed, in any order. Says the index of the version that shows them.
    pub(super) fn commit(&self, verbs: impl IntoIterator<Item = Verb>) -> io::Result<u64> {
        let request = |verb| v1::ProposeRequest {
            request_id: [RealRandom.u64(), RealRandom.u64()].map(u64::to_le_bytes).concat().into(),
            author: "capstan-bench".to_owned(),
            obeys: None,
            verb: Some(v1::Verb { verb: Some(verb) }),
        };
        let requests: Vec<_> = verbs.into_iter().map(request).collect();
        let replies: Vec<v1::ProposeReply> = self.ask(async |admin| {
            let mut asked = JoinSet::new();
            for (mut admin, request) in requests.iter().map(|request| (admin.clone(), request.clone())) {
                asked.spawn(async move { admin.propose(request).await.map(tonic::Response::into_inner) });
            }
            asked.join_all().await.into_iter().collect()
        })?;
        replies.into_iter().try_fold(0, |newest: u64, reply| match reply.done {
            true => Ok(newest.max(reply.version.unwrap_or_default().index)),
            false => Err(io::Error::other(reply.rejected_why)),
        })
    }

    /// Reports each exit to every meta server at once, on separate connections, as the supervisors would.
    /// Does not wait for the replies.
    pub(super) fn tell_deaths(&self, incarnations: &[(NodeId, SpawnToken)]) -> io::Result<()> {
        let _within = self.runtime.enter();
        for (node, token) in incarnations {
            for address in self.list.split(',') {
                let channel =
                    transport::channel(&Env::real(), &Secret::NONE, address).map_err(io::Error::other)?;
                let death = v1::DeadRequest {
                    node: node.0.to_vec().into(),
                    token: token.0.to_vec().into(),
                    exit: None,
                };
                tokio::spawn(async move { NodesClient::new(channel).dead(death).await });
            }
        }
        Ok(())
    }
}
