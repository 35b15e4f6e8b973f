//! Sends push messages to a client, and records its subscription counts for CLIENT LIST.

use super::blocking::ServeFn;
use super::{Client, Socket};
use capstan_node_engine::engine::Engine;
use capstan_node_engine::engine::outbox::Outbox;
use capstan_node_resp::Resp;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The part of a `Client` that is needed to send it push messages, and its subscription counts.
#[derive(Debug)]
pub(super) struct Pushes {
    outbox: Option<Arc<Outbox>>,
    /// The numbers of subscribed channels, patterns and shard channels.
    subscriptions: [AtomicUsize; 3],
    subscription_bytes: AtomicUsize,
}

impl Pushes {
    pub(super) fn new(socket: Option<Socket>) -> Self {
        Self {
            outbox: socket.map(|(socket, tls)| Arc::new(Outbox::with_tls(socket, tls))),
            subscriptions: Default::default(),
            subscription_bytes: AtomicUsize::new(0),
        }
    }
}

impl Client {
    /// Returns the outbox through which the client's output is sent, or `None` for a client without a socket.
    #[inline]
    #[must_use]
    pub const fn outbox(&self) -> Option<&Arc<Outbox>> {
        self.pushes.outbox.as_ref()
    }

    /// Returns whether the connection uses TLS.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.outbox().is_some_and(|outbox| outbox.tls().is_some())
    }

    /// Sends one complete RESP value from any thread, without waiting. A leading `>` becomes `*` in RESP2.
    /// Returns `false` if the client has disconnected or was killed.
    pub fn push(&self, core: &Arc<Engine>, bytes: &[u8]) -> bool {
        self.outbox().is_some_and(|outbox| outbox.push(core, bytes))
    }

    /// Like [`Self::push`], but sends `resp3` to a RESP3 client, `resp2_subscriber` to a RESP2 subscriber,
    /// and nothing to any other client.
    pub fn push_either(&self, core: &Arc<Engine>, resp3: &[u8], resp2_subscriber: &[u8]) -> bool {
        self.outbox().is_some_and(|outbox| outbox.push_either(core, resp3, resp2_subscriber))
    }

    /// Wraps `attempt`, which serves a blocked command, so that the command's reply precedes the tracking
    /// invalidations that it causes, as in Redis.
    pub(crate) fn reply_before_pushes(&self, engine: &Arc<Engine>, attempt: ServeFn) -> ServeFn {
        let Some(outbox) = self.outbox().cloned() else { return attempt };
        let engine = Arc::downgrade(engine);
        Box::new(move |data, out, key| {
            outbox.hold_pushes();
            let served = attempt(data, out, key);
            if let (Ok(false), Some(engine)) = (&served, engine.upgrade()) {
                outbox.release_pushes(&engine);
            }
            served
        })
    }

    /// Returns the bytes of unsent pushes.
    #[must_use]
    pub fn unsent_pushes(&self) -> usize {
        self.outbox().map_or(0, |outbox| outbox.unsent_pushes())
    }

    /// Sets the protocol version for later pushes. Returns the pushes that were held back while the client's
    /// current commands ran, which are encoded in the old version.
    pub fn set_push_resp(&self, resp: Resp) -> Vec<u8> {
        self.resp.store(if resp == Resp::Three { 3 } else { 2 }, Relaxed);
        self.outbox().map(|outbox| outbox.set_resp(resp)).unwrap_or_default()
    }

    /// Returns the numbers of subscribed channels, patterns and shard channels.
    #[must_use]
    pub fn subscriptions(&self) -> [usize; 3] {
        self.pushes.subscriptions.each_ref().map(|count| count.load(Relaxed))
    }

    /// Returns the approximate memory of the client's subscriptions, in bytes.
    #[must_use]
    pub fn subscription_bytes(&self) -> usize {
        self.pushes.subscription_bytes.load(Relaxed)
    }

    /// Records the counts and the size of the client's subscriptions.
    pub(crate) fn note_subscriptions(&self, counts: [usize; 3], bytes: usize) {
        self.pushes.subscription_bytes.store(bytes, Relaxed);
        let was_subscriber = self.is_subscriber();
        self.pushes.subscriptions.iter().zip(counts).for_each(|(cell, count)| cell.store(count, Relaxed));
        if let Some(outbox) = self.outbox().filter(|_| was_subscriber != self.is_subscriber()) {
            outbox.set_subscriber(!was_subscriber);
        }
    }

    /// Returns whether the client has any subscription.
    #[must_use]
    pub fn is_subscriber(&self) -> bool {
        self.subscriptions() != [0; 3]
    }

    /// Returns whether the client is a RESP2 subscriber, which cannot distinguish most replies from messages.
    #[must_use]
    pub fn is_in_subscriber_mode(&self) -> bool {
        self.resp.load(Relaxed) == 2 && self.is_subscriber()
    }
}
