//! Fault injection, in debug builds only: stops the controller while Raft goes on.
//!
//! `CAPSTAN_CONTROLLER_HANGS_IF` names a directory. Once that has a file named after this server's id, the
//! controller hangs until it is restarted, even if the file is removed.

use crate::raft::MetaRaft;
use std::path::Path;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs `work` until it ends, or until the file appears. In the second case this never returns.
pub(super) async fn around(raft: &MetaRaft, work: impl Future<Output = ()>) {
    let Some(dir) = std::env::var_os("CAPSTAN_CONTROLLER_HANGS_IF") else { return work.await };
    let file = Path::new(&dir).join(raft.me().to_string());
    let appeared = async {
        while !file.exists() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = appeared => {}
        () = work => return,
    }
    tracing::warn!(file = %file.display(), "fault injection: the controller hangs");
    std::future::pending().await
}
