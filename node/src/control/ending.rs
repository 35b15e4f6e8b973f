//! Ends this process's incarnation for good at an orderly stop, and then records that in the data directory
//! (rule `record-ends-one-incarnation`).
//!
//! A later process takes the record as proof, on any machine and in any copy of the directory. The control
//! thread may still be running when it is written. So the end is first made irrevocable: every lease and
//! every promise is issued under the lock of [`Ending`], and none is after the end.

use super::Control;
use capstan_node_engine::engine::offload::Offload;
use capstan_node_engine::engine::stopping::SHUTDOWN_GRACE;
use capstan_node_engine::persistence::identity::DataDir;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{ShardEpoch, SpawnToken};
use parking_lot::Mutex;

/// Whether this process may still serve and promise.
#[derive(Debug, Default)]
pub(crate) struct Ending(Mutex<Stage>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    /// The process has not tried to register.
    #[default]
    Starting,
    /// The process may be registered with this token.
    Running(SpawnToken),
    Ended,
}

impl Ending {
    /// Notes the token with which this process is about to register.
    pub(super) fn begin(&self, token: SpawnToken) {
        let mut stage = self.0.lock();
        if *stage != Stage::Ended {
            *stage = Stage::Running(token);
        }
    }

    /// Calls `issue`, unless the incarnation has ended. It cannot end during the call.
    pub(super) fn unless_ended<T>(&self, issue: impl FnOnce() -> T) -> Option<T> {
        let stage = self.0.lock();
        (*stage != Stage::Ended).then(issue)
    }

    /// Ends the incarnation. Returns its token, if it was running.
    fn end(&self) -> Option<SpawnToken> {
        match std::mem::replace(&mut *self.0.lock(), Stage::Ended) {
            Stage::Running(token) => Some(token),
            Stage::Starting | Stage::Ended => None,
        }
    }
}

/// Ends the incarnation and its lease, and records that in `dir`. Call this only when no command is running
/// any more. A failure is only logged: the next process then needs another proof, as after a crash.
pub async fn record_end(core: &Control, dir: &DataDir) {
    let Some(token) = core.ending.end() else { return };
    core.engine.serving.set_lease(ShardEpoch::default(), BootInstant::default(), core.engine.now());
    let dir = dir.clone();
    let writing = Offload::of(&core.engine.env).run(move || dir.record_end(token));
    let why = match tokio::time::timeout(SHUTDOWN_GRACE, writing).await {
        Ok(Some(Ok(()))) => return,
        Ok(Some(Err(error))) => error.to_string(),
        Ok(None) | Err(_) => "the write has not finished".to_owned(),
    };
    tracing::warn!(
        why,
        "cannot record the orderly stop: a copy of this directory will count as one of a crashed node"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_issued_after_the_end_even_if_a_registration_begins_late() {
        let (ending, token) = (Ending::default(), SpawnToken([1; 16]));
        ending.begin(token);
        assert_eq!(ending.unless_ended(|| "a lease"), Some("a lease"));
        assert_eq!(ending.end(), Some(token));
        ending.begin(token);
        assert_eq!(ending.unless_ended(|| "a lease"), None);
        assert_eq!(ending.end(), None);
    }
}
