//! A primary's session and a replica's intake that the test advances step by step. They need a runtime that
//! is never driven, so that no time passes.

use super::super::intake::Intake;
use super::super::receiver::{LinkError, Target};
use super::super::wire::{Hello, Inbox, Message, Received, Side};
use super::pair::{GROUP, SHARD, incarnation, led_by, node, row};
use crate::log::LogWanted;
use crate::services::{Services, peer_port};
use crate::view::{View, ViewSource};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{ConfigEpoch, Position, ShardEpoch};
use capstan_proto::level::Level;
use capstan_proto::topology::{Row, Topology};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::Semaphore;

/// Polls `future` once.
pub(crate) fn poll<T>(future: Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Poll<T> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// Makes a node a primary that a [`Link`] can follow.
pub(crate) fn promote(core: &Services, epoch: u64) {
    let (mut topology, cluster) =
        (Topology::default(), Row::Cluster { group: GROUP, config_epoch: ConfigEpoch(1) });
    for row in [cluster, Row::Level(Level::FIFTH), row(1, 0), row(2, 0), led_by(1, epoch, 2)] {
        topology.set(row);
    }
    core.engine.replace_topology(Arc::new(topology));
    core.engine.replace_view(Arc::new(View::new(
        core.engine.topology_snapshot(),
        node(1),
        Some(incarnation(1)),
        ViewSource::Live,
        UnixMs(0),
    )));
    core.engine.lanes.open_batch().raise_level(Level::FIFTH);
    core.engine.log.open_epoch(ShardEpoch(epoch));
    core.engine.log.begin(LogWanted::Yes);
}

pub(crate) struct Link<'a> {
    session: Pin<Box<dyn Future<Output = Box<dyn std::error::Error + Send + Sync>>>>,
    wire: DuplexStream,
    inbox: Inbox,
    intake: Intake<'a>,
}

impl<'a> Link<'a> {
    pub(crate) fn new(primary: Arc<Services>, replica: &'a Arc<Services>) -> Self {
        let (epoch, (wire, far)) = (primary.engine.log.primary_epoch(), tokio::io::duplex(1 << 30));
        let session = Box::pin(async move {
            peer_port::serve(&primary, Box::new(far), ([127, 0, 0, 1], 1).into(), &Semaphore::new(1)).await
        });
        let intake = Intake::new(&replica.replication, Target { shard: SHARD, primary: node(1), epoch });
        let mut link = Self { session, wire, inbox: Inbox::new(Side::Replica), intake };
        link.send(&Message::Hello(Hello {
            group: GROUP,
            shard: SHARD,
            node: node(2),
            incarnation: incarnation(2),
            epoch,
            position: Some(replica.engine.log.last()).filter(|last| *last != Position::default()),
            starts: replica.engine.log.epochs().iter().map(|start| (start.epoch.0, start.first.0)).collect(),
            primary: None,
        }));
        // A replica with a failed disk may send this at any time, even before the keys of its tail.
        link.send(&Message::Applied(0));
        link
    }

    fn send(&mut self, message: &Message) {
        assert!(poll(pin!(self.wire.write_all(&message.to_bytes().expect("small")))).is_ready());
    }

    /// Polls the session, and returns the next message or frame that it has sent.
    pub(crate) fn next(&mut self) -> Option<Received> {
        if let Poll::Ready(why) = poll(self.session.as_mut()) {
            panic!("the session has ended: {why}");
        }
        let _ = poll(pin!(self.wire.read_buf(self.inbox.buffer_mut())));
        self.inbox.pop().expect("sound")
    }

    /// Lets the replica process `received`. Returns `false` if the link has ended because a rewind is
    /// impossible.
    pub(crate) async fn take(&mut self, received: Received) -> bool {
        match self.intake.process(received).await {
            Err(LinkError::NoRewind(_)) => return false,
            taken => taken.expect("what a primary sends fits"),
        }
        self.intake.take_reply().iter().for_each(|reply| self.send(reply));
        true
    }

    /// Returns the batch that the replica would acknowledge now.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.intake.ack().number
    }
}
