//! Where calls that block are made: on threads, or inline in a simulation.

use capstan_proto::env::Env;
use tokio::task::JoinHandle;

/// Where calls that block (disk, lane locks) are made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Offload {
    /// On tokio's threads for blocking calls.
    Threads,
    /// Here and now: in a simulation, where nothing blocks and threads would make runs differ.
    Inline,
}

impl Offload {
    /// As the disk seam wants it.
    #[must_use]
    pub fn of(env: &Env) -> Self {
        if env.disk.inline() { Self::Inline } else { Self::Threads }
    }

    /// Makes a call that may block. `None` if it panicked or the runtime is ending.
    pub async fn run<T: Send + 'static>(self, call: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        match self {
            Self::Threads => tokio::task::spawn_blocking(call).await.ok(),
            Self::Inline => Some(call()),
        }
    }

    /// Makes a call that may block and that nobody waits for, once the one `before` it has ended.
    pub fn start(
        self,
        before: Option<JoinHandle<()>>,
        call: impl FnOnce() + Send + 'static,
    ) -> Option<JoinHandle<()>> {
        match self {
            Self::Threads => Some(tokio::spawn(async move {
                if let Some(before) = before {
                    // An error means that the runtime is ending.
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
