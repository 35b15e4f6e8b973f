//! Who comes in at a port for servers: whoever knows the cluster's secret.
//!
//! A node that is refused says why in its own log, and operators look into the other one too: so a refusal is a warning.
//! But anybody can knock, and no stranger may fill a log: one in [`TELL_EVERY`] is told, with the number of the others.
//!
//! Nor may strangers use up the descriptors: only so many stand at the door, and for one more the first of them has to go.
//! Whoever knows the secret is through within two round trips, so silent sockets keep nobody out.

use super::login::HTTP2_FIRST_BYTE;
use crate::auth::{AuthError, HANDSHAKE_LIMIT, Secret, Service, Side, handshake};
use crate::env::{Boot, Env, RealNet, Secured, Stream};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::oneshot;

const TELL_EVERY: Duration = Duration::from_secs(10);
/// Handshakes at once: two of every node that there can be.
const HANDSHAKES_MAX: usize = 4096;
/// They get one in so many of the process' descriptors at most.
const DESCRIPTORS_SHARE: usize = 4;

/// The way in at one kind of port.
#[allow(missing_debug_implementations)]
pub struct Door {
    secret: Secret,
    service: Service,
    handshakes: Handshakes,
}

/// Who has come in at a meta port.
pub(super) enum Entered {
    /// A holder of the secret.
    Trusted(Stream),
    /// A standard gRPC client, and the common name of its certificate.
    Guest(Stream, Option<String>),
}

/// The handshakes under way at one port: their number and their time are limited.
#[allow(missing_debug_implementations)]
pub struct Handshakes {
    env: Env,
    refusals: Mutex<Refusals>,
    line: Mutex<Line>,
}

/// Connections in the order in which they came. When it is full, the oldest has to go.
pub(super) struct Line {
    places: usize,
    came: u64,
    /// Each stays for as long as its sender is here.
    standing: BTreeMap<u64, oneshot::Sender<()>>,
}

impl Line {
    pub(super) const fn new(places: usize) -> Self {
        Self { places, came: 0, standing: BTreeMap::new() }
    }

    pub(super) fn leave(&mut self, number: u64) {
        self.standing.remove(&number);
    }

    /// One more: its number, and what tells it to go.
    pub(super) fn join(&mut self) -> (u64, oneshot::Receiver<()>) {
        if self.standing.len() >= self.places {
            self.standing.pop_first();
        }
        let (stays, pushed_out) = oneshot::channel();
        self.came += 1;
        self.standing.insert(self.came, stays);
        (self.came, pushed_out)
    }
}

/// Refusals, as far as the log has not heard of them.
#[derive(Debug, Default)]
pub struct Refusals {
    told: Option<Boot>,
    untold: u32,
}

impl Refusals {
    /// One more. Whether it is told, and how many were not since the last one that was.
    pub fn add(&mut self, now: Boot) -> Option<u32> {
        if self.told.is_some_and(|told| now.since(told) < TELL_EVERY) {
            self.untold = self.untold.saturating_add(1);
            return None;
        }
        self.told = Some(now);
        Some(std::mem::take(&mut self.untold))
    }
}

impl Door {
    /// For connections to this service.
    #[must_use]
    pub fn new(env: &Env, secret: &Secret, service: Service) -> Self {
        Self { secret: secret.clone(), service, handshakes: Handshakes::new(env) }
    }

    /// The stream to speak over, if the other end of a fresh connection may come in.
    pub async fn admit(&self, stream: Stream, from: SocketAddr) -> Option<Stream> {
        let env = &self.handshakes.env;
        let shaking = async {
            let mut stream = env.net.secure(stream).await.map_err(AuthError::of_tls)?;
            handshake(&mut stream, Side::Listener, self.service, &self.secret, &*env.random).await?;
            Ok(stream)
        };
        self.handshakes.run(from, shaking).await
    }

    /// The same at a meta port. It also takes standard gRPC clients: over TLS, or in plain text from loopback.
    pub(super) async fn admit_to_meta(&self, stream: Stream, from: SocketAddr) -> Option<Entered> {
        let env = &self.handshakes.env;
        let shaking = async {
            let mut stream: Stream =
                match env.net.secure_meta(stream, &self.secret).await.map_err(AuthError::of_tls)? {
                    Secured::Guest(stream, name) => return Ok(Entered::Guest(stream, name)),
                    Secured::Plain(stream) if from.ip().to_canonical().is_loopback() => {
                        // Longer reads pass this buffer by.
                        let mut stream = BufReader::with_capacity(1, stream);
                        if stream.fill_buf().await?.first() == Some(&HTTP2_FIRST_BYTE) {
                            return Ok(Entered::Guest(Box::new(stream), None));
                        }
                        Box::new(stream)
                    }
                    Secured::Plain(stream) | Secured::Peer(stream) => stream,
                };
            handshake(&mut stream, Side::Listener, self.service, &self.secret, &*env.random).await?;
            Ok(Entered::Trusted(stream))
        };
        self.handshakes.run(from, shaking).await
    }
}

impl Handshakes {
    /// For one port.
    #[must_use]
    pub fn new(env: &Env) -> Self {
        let places = HANDSHAKES_MAX.min(RealNet::descriptors() / DESCRIPTORS_SHARE);
        let line = Mutex::new(Line::new(places));
        Self { env: env.clone(), refusals: Mutex::default(), line }
    }

    /// Runs a handshake until it ends, [`HANDSHAKE_LIMIT`] is over, or its place is needed. Logs a failure.
    pub async fn run<T>(
        &self,
        from: SocketAddr,
        shaking: impl Future<Output = Result<T, AuthError>>,
    ) -> Option<T> {
        let (number, pushed_out) = self.line.lock().join();
        let shaken = tokio::select! {
            biased;
            shaken = tokio::time::timeout(HANDSHAKE_LIMIT, shaking) => shaken.unwrap_or(Err(AuthError::Slow)),
            _ = pushed_out => Err(AuthError::Crowded),
        };
        self.line.lock().leave(number);
        let error = match shaken {
            Ok(done) => return Some(done),
            Err(error) => error,
        };
        // Who hangs up has asked for nothing: a load balancer's look, a node that has tried another server.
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
    fn strangers_are_told_of_now_and_then_however_often_they_knock() {
        let mut refusals = Refusals::default();
        let told = (0..25_000).filter_map(|ms| refusals.add(Boot(ms * 1_000_000)));
        assert_eq!(told.collect::<Vec<_>>(), [0, 9999, 9999]);
    }
}
