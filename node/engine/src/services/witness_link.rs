//! Opens the peer connections on which a primary asks a witness for promises, and passes accepted ones to the
//! control thread. Their protocol belongs to the control layer.

use crate::replication::receiver;
use crate::replication::wire::LinkKind;
use bytes::BytesMut;
use capstan_proto::auth::{Secret, Service};
use capstan_proto::env::{Env, Stream};
use capstan_proto::in_sync::Member;
use capstan_proto::rpc::transport;
use capstan_proto::topology::Topology;
use parking_lot::Mutex;
use std::io;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

/// The maximum number of accepted links that wait for the control thread.
const QUEUE_LEN_MAX: usize = 64;

/// An authenticated connection from a primary.
#[allow(missing_debug_implementations)]
pub struct AcceptedLink {
    pub stream: Stream,
    /// The bytes that were already received after the first message.
    pub received: BytesMut,
}

/// The queue of accepted witness links, from the peer port to the control thread.
#[derive(Debug, Default)]
pub struct WitnessLinks(Mutex<Option<mpsc::Sender<AcceptedLink>>>);

impl WitnessLinks {
    /// Returns the receiver of all links that are accepted from now on.
    pub fn listen(&self) -> mpsc::Receiver<AcceptedLink> {
        let (sender, receiver) = mpsc::channel(QUEUE_LEN_MAX);
        *self.0.lock() = Some(sender);
        receiver
    }

    /// Queues `link`, or closes it if this node has not registered or the queue is full. Returns which of the
    /// two happened, for the log.
    pub(super) fn pass_on(&self, link: AcceptedLink) -> &'static str {
        match self.0.lock().as_ref().is_some_and(|sender| sender.try_send(link).is_ok()) {
            true => "the control thread serves it as a witness link",
            false => "this node cannot act as a witness at present",
        }
    }
}

/// Returns the address of the peer port of `witness`, if `topology` shows that incarnation.
#[must_use]
pub fn address(topology: &Topology, witness: Member) -> Option<String> {
    topology.nodes.get(&witness.node).filter(|row| row.incarnation == witness.incarnation)?;
    receiver::address_in(topology, witness.node)
}

/// Opens a witness link to the peer port at `address`.
pub async fn dial(env: &Env, secret: &Secret, address: &str) -> io::Result<Stream> {
    let mut stream = transport::dial(env, Service::Peer, secret, address).await?;
    stream.write_all(&LinkKind::Witness.opening()).await?;
    Ok(stream)
}
