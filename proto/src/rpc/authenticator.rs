//! Authentication of incoming connections on the meta port and the peer port.
//!
//! A rejected node logs the reason itself, but operators also check the log of the rejecting server, so a
//! rejection is a warning. Anyone can connect, so at most one warning is logged per [`WARN_INTERVAL`], with
//! the number of rejections suppressed.
//!
//! Unauthenticated clients must not exhaust the file descriptors either. The number of pending handshakes is
//! limited, and a new one evicts the oldest. A peer that has the secret finishes within two round trips, so
//! idle sockets cannot lock it out.

use super::login::HTTP2_FIRST_BYTE;
use crate::auth::{AuthError, HANDSHAKE_LIMIT, Secret, Service, Side, handshake};
use crate::env::{BootInstant, Env, RealNet, Secured, Stream};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::oneshot;

const WARN_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of concurrent handshakes: two for each node of the largest cluster.
const HANDSHAKES_MAX: usize = 4096;
/// Pending handshakes may use at most the process's file descriptor limit divided by this number.
const FD_SHARE_DIVISOR: usize = 4;

/// Authenticates the incoming connections of one service.
#[allow(missing_debug_implementations)]
pub struct Authenticator {
    secret: Secret,
    service: Service,
    handshakes: Handshakes,
}

/// A connection that was admitted on a meta port.
pub(super) enum AdmittedStream {
    /// A peer that has proved the cluster secret.
    Trusted(Stream),
    /// A standard gRPC client, and the common name of its certificate.
    Guest(Stream, Option<String>),
}

/// The pending handshakes of one port, limited in number and duration.
#[allow(missing_debug_implementations)]
pub struct Handshakes {
    env: Env,
    refusals: Mutex<Refusals>,
    pending: Mutex<EvictionQueue>,
}

/// A bounded set of connections in arrival order. When it is full, a new connection evicts the oldest.
pub(super) struct EvictionQueue {
    capacity: usize,
    last_number: u64,
    /// The connections by number. Dropping a sender evicts its connection.
    entries: BTreeMap<u64, oneshot::Sender<()>>,
}

impl EvictionQueue {
    pub(super) const fn new(places: usize) -> Self {
        Self { capacity: places, last_number: 0, entries: BTreeMap::new() }
    }

    pub(super) fn leave(&mut self, number: u64) {
        self.entries.remove(&number);
    }

    /// Adds a connection. Returns its number, and a receiver that completes when the connection is evicted.
    pub(super) fn join(&mut self) -> (u64, oneshot::Receiver<()>) {
        if self.entries.len() >= self.capacity {
            self.entries.pop_first();
        }
        let (stays, pushed_out) = oneshot::channel();
        self.last_number += 1;
        self.entries.insert(self.last_number, stays);
        (self.last_number, pushed_out)
    }
}

/// A rate limiter for warnings about rejected connections.
#[derive(Debug, Default)]
pub struct Refusals {
    last_logged: Option<BootInstant>,
    suppressed: u32,
}

impl Refusals {
    /// Records a rejection. Returns `None` if it should not be logged, and otherwise the number of rejections
    /// suppressed since the last logged one.
    pub fn add(&mut self, now: BootInstant) -> Option<u32> {
        if self.last_logged.is_some_and(|told| now.since(told) < WARN_INTERVAL) {
            self.suppressed = self.suppressed.saturating_add(1);
            return None;
        }
        self.last_logged = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

impl Authenticator {
    #[must_use]
    pub fn new(env: &Env, secret: &Secret, service: Service) -> Self {
        Self { secret: secret.clone(), service, handshakes: Handshakes::new(env) }
    }

    /// Authenticates a new connection. Returns the stream to use, or `None` if the handshake failed.
    pub async fn admit(&self, stream: Stream, from: SocketAddr) -> Option<Stream> {
        let env = &self.handshakes.env;
        let shaking = async {
            let mut stream = env.net.secure(stream).await.map_err(AuthError::of_tls)?;
            handshake(&mut stream, Side::Listener, self.service, &self.secret, &*env.random).await?;
            Ok(stream)
        };
        self.handshakes.run(from, shaking).await
    }

    /// Like `admit`, for a meta port, which also accepts standard gRPC clients: over TLS, or in plain text
    /// from loopback.
    pub(super) async fn admit_to_meta(&self, stream: Stream, from: SocketAddr) -> Option<AdmittedStream> {
        let env = &self.handshakes.env;
        let shaking = async {
            let mut stream: Stream =
                match env.net.secure_meta(stream, &self.secret).await.map_err(AuthError::of_tls)? {
                    Secured::Guest(stream, name) => return Ok(AdmittedStream::Guest(stream, name)),
                    Secured::Plain(stream) if from.ip().to_canonical().is_loopback() => {
                        // A one-byte buffer suffices for peeking, and longer reads bypass it.
                        let mut stream = BufReader::with_capacity(1, stream);
                        if stream.fill_buf().await?.first() == Some(&HTTP2_FIRST_BYTE) {
                            return Ok(AdmittedStream::Guest(Box::new(stream), None));
                        }
                        Box::new(stream)
                    }
                    Secured::Plain(stream) | Secured::Peer(stream) => stream,
                };
            handshake(&mut stream, Side::Listener, self.service, &self.secret, &*env.random).await?;
            Ok(AdmittedStream::Trusted(stream))
        };
        self.handshakes.run(from, shaking).await
    }
}

impl Handshakes {
    #[must_use]
    pub fn new(env: &Env) -> Self {
        let places = HANDSHAKES_MAX.min(RealNet::descriptors() / FD_SHARE_DIVISOR);
        let line = Mutex::new(EvictionQueue::new(places));
        Self { env: env.clone(), refusals: Mutex::default(), pending: line }
    }

    /// Runs a handshake until it completes, [`HANDSHAKE_LIMIT`] expires, or a newer handshake evicts it. On
    /// failure, logs the error and returns `None`.
    pub async fn run<T>(
        &self,
        from: SocketAddr,
        shaking: impl Future<Output = Result<T, AuthError>>,
    ) -> Option<T> {
        let (number, pushed_out) = self.pending.lock().join();
        let shaken = tokio::select! {
            biased;
            shaken = tokio::time::timeout(HANDSHAKE_LIMIT, shaking) => shaken.unwrap_or(Err(AuthError::Slow)),
            _ = pushed_out => Err(AuthError::Crowded),
        };
        self.pending.lock().leave(number);
        let error = match shaken {
            Ok(done) => return Some(done),
            Err(error) => error,
        };
        // A peer that just disconnects deserves no warning: it may be a load balancer's health check, or a
        // node that chose another server.
        let asked = !matches!(error, AuthError::Io(_));
        let told = if asked { self.refusals.lock().add(self.env.clock.boot()) } else { None };
        match told {
            Some(others) => tracing::warn!(%from, %error, others, "refused a connection"),
            None => tracing::debug!(%from, %error, "refused a connection"),
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_warnings_are_rate_limited() {
        let mut refusals = Refusals::default();
        let told = (0..25_000).filter_map(|ms| refusals.add(BootInstant(ms * 1_000_000)));
        assert_eq!(told.collect::<Vec<_>>(), [0, 9999, 9999]);
    }
}
