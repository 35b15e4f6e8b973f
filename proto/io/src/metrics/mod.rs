//! The metrics port of a data node or a meta server: `/metrics`, `/healthz` and `/readyz`.
//!
//! A server implements [`Source`], and starts an [`Endpoint`]. The endpoint has a thread of its own, so a
//! scrape takes no time from the server's worker threads, and is answered even if they hang.

mod http;
mod page;
mod process;

pub use page::{Buckets, Page, Value};

use crate::env::{BootInstant, Env, UnixMs};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

/// How often [`Source::tick`] is called.
pub const TICK: Duration = Duration::from_millis(100);
/// A server is unhealthy once its worker threads have run no task for this long.
const STALL_MAX: Duration = Duration::from_secs(30);

/// Why a server is not ready, or not healthy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reason {
    /// A stable, machine-readable keyword.
    pub kind: &'static str,
    /// A human-readable explanation.
    pub text: String,
}

impl Reason {
    pub fn new(kind: &'static str, text: impl Into<String>) -> Self {
        Self { kind, text: text.into() }
    }
}

/// What a server reports about itself. No method may wait for a lane, the disk or the network.
pub trait Source: Send + Sync + 'static {
    /// Adds the server's metrics to `page`.
    fn collect(&self, page: &mut Page);
    /// Returns the reasons why the server is not ready; empty if it is ready.
    fn unready(&self) -> Vec<Reason>;
    /// Returns the reasons why the server does not serve as a primary; empty if it does. `None` for a server
    /// that has no such role.
    fn not_primary(&self) -> Option<Vec<Reason>> {
        None
    }
    /// Returns the reasons why the server's cluster is not the one that takes writes; empty if it is. `None` for a
    /// server that has no clients.
    fn not_active(&self) -> Option<Vec<Reason>> {
        None
    }
    /// Called on a worker thread every [`TICK`].
    fn tick(&self) {}
}

/// Why the metrics port cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// An address could not be resolved or bound.
    #[error("cannot listen for metrics on {at}: {error}. Choose another --metrics-port or --metrics-bind")]
    Listen {
        /// `HOST:PORT`.
        at: String,
        error: io::Error,
    },
    /// The endpoint's thread or runtime did not start.
    #[error("the thread of the metrics port cannot be started: {0}")]
    Thread(#[from] io::Error),
}

/// An open metrics port. It closes when this is dropped.
#[derive(Debug)]
pub struct Endpoint {
    ticker: AbortHandle,
    _open: oneshot::Sender<()>,
}

impl Endpoint {
    /// Listens on `port` at each address of `bind`, which has the format of the setting `bind`. Call this on
    /// the runtime whose health `/healthz` should report.
    pub async fn start(
        env: &Env,
        bind: &str,
        port: u16,
        source: Arc<dyn Source>,
    ) -> Result<Self, EndpointError> {
        let (ticked, started) = (AtomicU64::new(env.clock.boot().0), env.clock.wall());
        let reporter = Arc::new(Reporter { env: env.clone(), source, started, ticked });
        let (open, closed) = oneshot::channel();
        http::spawn(Arc::clone(&reporter), bind.to_owned(), port, closed).await?;
        Ok(Self { ticker: tokio::spawn(tick(reporter)).abort_handle(), _open: open })
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.ticker.abort();
    }
}

async fn tick(reporter: Arc<Reporter>) {
    loop {
        reporter.ticked.store(reporter.env.clock.boot().0, Relaxed);
        reporter.source.tick();
        tokio::time::sleep(TICK).await;
    }
}

/// Produces the contents of `/metrics`, `/healthz`, `/readyz`, `/primary` and `/active`.
struct Reporter {
    env: Env,
    source: Arc<dyn Source>,
    started: UnixMs,
    /// When a worker thread last ran the periodic `tick` task, in nanoseconds on the boot clock.
    ticked: AtomicU64,
}

impl Reporter {
    /// Returns how long the periodic `tick` task has been overdue, which shows whether the worker threads are
    /// stalled.
    fn stall(&self) -> Duration {
        self.env.clock.boot().since(BootInstant(self.ticked.load(Relaxed))).saturating_sub(TICK)
    }

    fn unhealthy(&self) -> Vec<Reason> {
        Vec::from_iter(stalled(self.stall()))
    }

    fn unready(&self) -> Vec<Reason> {
        [self.unhealthy(), self.source.unready()].concat()
    }

    fn not_primary(&self) -> Option<Vec<Reason>> {
        Some([self.unhealthy(), self.source.not_primary()?].concat())
    }

    fn metrics(&self) -> prometheus::Result<String> {
        let mut page = Page::default();
        let reasons = self.unready();
        page.gauge("capstan_ready", "1 if /readyz answers 200", reasons.is_empty());
        page.gauges(
            "capstan_unready",
            "1 for each reason that /readyz gives",
            ["reason"],
            reasons.iter().map(|reason| ([reason.kind.to_owned()], true)),
        );
        page.gauge(
            "capstan_workers_stall_seconds",
            "How long a timer on the worker threads has been overdue",
            self.stall(),
        );
        let expires = self.env.net.tls().and_then(|tls| tls.expires());
        page.gauge(
            "capstan_tls_certificate_expiry_timestamp_seconds",
            "When this server's TLS certificate or its CA expires, in Unix time; 0 without TLS",
            Duration::from_millis(expires.map_or(0, |at| at.0)),
        );
        self.source.collect(&mut page);
        process::collect(&mut page, self.started);
        page.text()
    }
}

fn stalled(stall: Duration) -> Option<Reason> {
    let text = || format!("the worker threads have not run for {} s: restart this server", stall.as_secs());
    (stall >= STALL_MAX).then(|| Reason::new("stalled", text()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_stall_of_the_workers_is_unhealthy() {
        assert_eq!(stalled(Duration::from_secs(29)), None);
        let reason = stalled(Duration::from_secs(31)).expect("unhealthy");
        assert!(reason.kind == "stalled" && reason.text.contains("31 s"), "{reason:?}");
    }
}
