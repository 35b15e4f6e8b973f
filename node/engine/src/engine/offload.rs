//! Runs blocking calls on separate threads, or inline in a simulation.

use capstan_proto::env::Env;
use tokio::task::JoinHandle;

/// Where blocking calls (disk I/O, lane locks) run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Offload {
    /// On tokio's blocking thread pool.
    Threads,
    /// On the calling thread. Used in a simulation, where nothing blocks and threads would break determinism.
    Inline,
}

impl Offload {
    /// Returns the mode that the disk of `env` requires.
    #[must_use]
    pub fn of(env: &Env) -> Self {
        if env.disk.inline() { Self::Inline } else { Self::Threads }
    }

    /// Runs a blocking call. Returns `None` if it panicked or the runtime is shutting down.
    pub async fn run<T: Send + 'static>(self, call: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        match self {
            Self::Threads => tokio::task::spawn_blocking(call).await.ok(),
            Self::Inline => Some(call()),
        }
    }

    /// Starts a blocking call in the background, once the task `before` has finished, and returns its task.
    /// `Inline` runs the call immediately and returns `None`.
    pub fn start(
        self,
        before: Option<JoinHandle<()>>,
        call: impl FnOnce() + Send + 'static,
    ) -> Option<JoinHandle<()>> {
        match self {
            Self::Threads => Some(tokio::spawn(async move {
                if let Some(before) = before {
                    // An error means that the runtime is shutting down.
                    let _ = before.await;
                }
                let _ = tokio::task::spawn_blocking(call).await;
            })),
            Self::Inline => {
                call();
                None
            }
        }
    }
}
