//! Work that must still run after a subcommand has failed or was interrupted, such as aborting an upload.
//!
//! A destructor cannot await, so it starts the work here, and the process waits for it before it exits.

use std::cell::RefCell;
use std::time::Duration;
use tokio::task::JoinSet;

/// How long [`finish`] waits. Service managers usually kill a process 30 seconds after they stop it.
const TIMEOUT: Duration = Duration::from_secs(20);

thread_local! {
    /// A destructor has no parameter through which it could hand over its work. A subcommand's runtime has only one thread.
    static TASKS: RefCell<JoinSet<()>> = RefCell::default();
}

pub(super) fn start(work: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        TASKS.with_borrow_mut(|tasks| drop(tasks.spawn_on(work, &runtime)));
    }
}

/// Waits for the work that has been started, and cancels what is left after [`TIMEOUT`].
pub(super) async fn finish() {
    let mut tasks = TASKS.take();
    let _ = tokio::time::timeout(TIMEOUT, async { while tasks.join_next().await.is_some() {} }).await;
}
