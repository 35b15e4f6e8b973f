//! Authentication of incoming connections on the meta port and the peer port.
//!
//! A rejected node logs the reason itself, but operators also check the log of the rejecting server, so a
//! rejection is a warning. Anyone can connect, so at most one warning is logged per [`WARN_INTERVAL`], with
//! the number of rejections suppressed.
//!
//! Unauthenticated clients must not exhaust the file descriptors either. The number of pending handshakes is
//! limited, and a new one evicts an idle one (`capstan_io::admission`). A peer that has the secret finishes
//! within two round trips, so idle sockets cannot lock it out.

use super::login::HTTP2_FIRST_BYTE;
use crate::auth::{AuthError, HANDSHAKE_LIMIT, Secret, Service, Side, handshake};
use crate::env::{BootInstant, Env, RealNet, Secured, Stream};
use capstan_io::admission::{Dismissal, Place, Places};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};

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
    places: Places,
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
        self.admit_in(self.reserve().await, stream, from).await
    }

    /// Waits for a place for one more handshake. See [`Handshakes::reserve`].
    pub async fn reserve(&self) -> Place {
        self.handshakes.reserve().await
    }

    /// Like `admit`, in a place that has been reserved.
    pub async fn admit_in(&self, place: Place, stream: Stream, from: SocketAddr) -> Option<Stream> {
        let env = &self.handshakes.env;
        let shaking = async {
            let mut stream = env.net.secure(stream).await.map_err(AuthError::of_tls)?;
            handshake(&mut stream, Side::Listener, self.service, &self.secret, &*env.random).await?;
            Ok(stream)
        };
        self.handshakes.run_in(place, from, shaking).await
    }

    /// Like `admit_in`, for a meta port, which also accepts standard gRPC clients: over TLS, or in plain text
    /// from loopback.
    pub(super) async fn admit_to_meta(
        &self,
        place: Place,
        stream: Stream,
        from: SocketAddr,
    ) -> Option<AdmittedStream> {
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
        self.handshakes.run_in(place, from, shaking).await
    }
}

impl Handshakes {
    #[must_use]
    pub fn new(env: &Env) -> Self {
        let places = HANDSHAKES_MAX.min(RealNet::descriptors() / FD_SHARE_DIVISOR);
        Self { env: env.clone(), refusals: Mutex::default(), places: Places::new(places) }
    }

    /// Waits for a place for one more handshake. A listener calls this before it accepts the next connection,
    /// so that the excess of a storm waits in the kernel's backlog and takes no file descriptors.
    pub async fn reserve(&self) -> Place {
        self.places.reserve().await
    }

    /// Runs a handshake until it completes, has waited [`HANDSHAKE_LIMIT`] for the other side, or is evicted.
    /// On failure, logs the error and returns `None`.
    pub async fn run<T>(
        &self,
        from: SocketAddr,
        shaking: impl Future<Output = Result<T, AuthError>>,
    ) -> Option<T> {
        self.run_in(self.reserve().await, from, shaking).await
    }

    /// Like `run`, in a place that has been reserved.
    pub async fn run_in<T>(
        &self,
        place: Place,
        from: SocketAddr,
        shaking: impl Future<Output = Result<T, AuthError>>,
    ) -> Option<T> {
        // Boxing frees the handshake's large state when it ends, although the caller's task goes on.
        let error = match place.run(HANDSHAKE_LIMIT, Box::pin(shaking)).await {
            Ok(Ok(done)) => return Some(done),
            Ok(Err(error)) => error,
            Err(Dismissal::TimedOut) => AuthError::Slow,
            Err(Dismissal::Evicted) => AuthError::Crowded,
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
