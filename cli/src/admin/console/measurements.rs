//! Runs the scan for big keys and the measurement of hot keys in the background, and keeps their last
//! results.
//!
//! Both cost the nodes CPU. So only an operator's form starts one, pages only read its [`Status`], and a
//! console runs at most one of each. All operators share the result, which the pages hide from everybody
//! else.

use super::Console;
use super::pages::Context;
use crate::admin::client::AskError;
use crate::admin::inspect::big_keys::{self, BigKeys, Options, Progress};
use crate::admin::inspect::hot_keys::{self, HotKeys};
use crate::args::monitoring::{self, HotKeyOrder, PREFIX_DEPTH_MAX};
use capstan_proto::env::{Env, UnixMs};
use parking_lot::Mutex;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The number of keys, and of prefixes, that a result lists.
const KEYS_LISTED: u32 = 20;
/// How long each node watches its commands.
pub(super) const HOT_KEYS_DURATION: Duration = Duration::from_secs(3);

/// What a page shows of a measurement with the options `O` and the result `R`.
#[derive(Clone)]
pub(super) struct Status<O, R> {
    pub(super) activity: Activity,
    /// The result of the last run that has reached its end.
    pub(super) last: Option<Arc<Finished<O, R>>>,
}

#[derive(Debug, Clone)]
pub(super) enum Activity {
    Idle,
    /// Only a scan has `progress`.
    Running {
        began: UnixMs,
        progress: Option<Progress>,
    },
    Interrupted,
    Failed(String),
}

pub(super) struct Finished<O, R> {
    pub(super) options: O,
    pub(super) ended: UnixMs,
    pub(super) found: R,
}

/// One kind of measurement.
pub(super) struct Measurement<O, R> {
    status: Arc<Mutex<Status<O, R>>>,
    /// The task of the latest run. It runs on the console's only thread, so it does nothing after an abort.
    task: Mutex<Option<JoinHandle<()>>>,
}

impl<O, R> Default for Measurement<O, R> {
    fn default() -> Self {
        let status = Status { activity: Activity::Idle, last: None };
        Self { status: Arc::new(Mutex::new(status)), task: Mutex::new(None) }
    }
}

impl<O: Clone + 'static, R: Clone + 'static> Measurement<O, R> {
    pub(super) fn status(&self) -> Status<O, R> {
        self.status.lock().clone()
    }

    /// Runs `work` in the background, unless a run is in progress.
    fn start(&self, env: &Env, options: O, work: impl Future<Output = Result<R, AskError>> + 'static) {
        let mut status = self.status.lock();
        if matches!(status.activity, Activity::Running { .. }) {
            return;
        }
        status.activity = Activity::Running { began: env.clock.wall(), progress: None };
        let (env, shared) = (env.clone(), Arc::clone(&self.status));
        *self.task.lock() = Some(tokio::task::spawn_local(async move {
            let outcome = work.await;
            let mut status = shared.lock();
            match outcome {
                Ok(found) => {
                    let finished = Finished { options, ended: env.clock.wall(), found };
                    *status = Status { activity: Activity::Idle, last: Some(Arc::new(finished)) };
                }
                Err(why) => status.activity = Activity::Failed(why.to_string()),
            }
        }));
    }

    /// Stops the run in progress, if there is one.
    pub(super) fn interrupt(&self) {
        let mut status = self.status.lock();
        if matches!(status.activity, Activity::Running { .. }) {
            self.task.lock().iter().for_each(JoinHandle::abort);
            status.activity = Activity::Interrupted;
        }
    }
}

#[derive(Default)]
pub(super) struct Measurements {
    pub(super) big_keys: Measurement<Options, BigKeys>,
    pub(super) hot_keys: Measurement<HotKeyOrder, HotKeys>,
}

#[derive(Deserialize)]
pub(super) struct ScanForm {
    delimiter: String,
    depth: u32,
}

impl ScanForm {
    fn options(&self) -> Result<Options, String> {
        let delimiter = monitoring::delimiter(&self.delimiter)
            .map_err(|why| format!("the delimiter is invalid: {why}"))?;
        if !(1..=PREFIX_DEPTH_MAX).contains(&self.depth) {
            return Err(format!("the depth is invalid: it must be from 1 to {PREFIX_DEPTH_MAX}"));
        }
        Ok(Options { limit: KEYS_LISTED, delimiter, depth: self.depth })
    }
}

#[derive(Deserialize)]
pub(super) struct HotKeysForm {
    sort: HotKeyOrder,
}

impl Console {
    /// Starts a scan with the role of the user, unless one is running. Fails if `form` is invalid.
    pub(super) fn start_scan(&self, context: Context<'_>, form: &ScanForm) -> Result<(), String> {
        let (options, scan) = (form.options()?, &self.measurements.big_keys);
        let (mut client, view) = (self.client_of(context.user), context.picture.view.clone());
        let status = Arc::clone(&scan.status);
        let on_progress = move |latest: Progress| {
            if let Activity::Running { progress, .. } = &mut status.lock().activity {
                *progress = Some(latest);
            }
        };
        scan.start(&self.env, options.clone(), async move {
            big_keys::scan(&mut client, view, options, on_progress).await
        });
        Ok(())
    }

    /// Starts a measurement of hot keys with the role of the user, unless one is running.
    pub(super) fn start_hot_keys(&self, context: Context<'_>, form: &HotKeysForm) {
        let (inspector, view, order) = (self.inspector(context), context.picture.view.clone(), form.sort);
        self.measurements.hot_keys.start(&self.env, order, async move {
            hot_keys::measure(&inspector, &view, HOT_KEYS_DURATION, order, KEYS_LISTED).await
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;
    use tokio::sync::oneshot;
    use tokio::task::LocalSet;

    /// Waits until no run is in progress, and returns the last result.
    async fn last_result(measurement: &Measurement<(), u32>) -> Option<u32> {
        while matches!(measurement.status().activity, Activity::Running { .. }) {
            tokio::task::yield_now().await;
        }
        measurement.status().last.map(|last| last.found)
    }

    #[tokio::test]
    async fn second_start_during_a_run_does_nothing() {
        let test = async {
            let (env, measurement) = (Env::real(), Measurement::<(), u32>::default());
            measurement.start(&env, (), ready(Ok(1)));
            measurement.start(&env, (), ready(Ok(2)));
            assert_eq!(last_result(&measurement).await, Some(1));
            measurement.start(&env, (), ready(Ok(3)));
            assert_eq!(last_result(&measurement).await, Some(3));
        };
        LocalSet::new().run_until(test).await;
    }

    #[tokio::test]
    async fn interrupted_or_failed_run_stops_and_keeps_the_last_result() {
        let test = async {
            let (env, measurement) = (Env::real(), Measurement::<(), u32>::default());
            measurement.start(&env, (), ready(Ok(1)));
            assert_eq!(last_result(&measurement).await, Some(1));
            let (mut sender, receiver) = oneshot::channel::<u32>();
            measurement.start(&env, (), async move { Ok(receiver.await.unwrap()) });
            measurement.interrupt();
            sender.closed().await;
            assert!(matches!(measurement.status().activity, Activity::Interrupted));
            measurement.start(&env, (), ready(Err(AskError::Refused("revoked".to_owned()))));
            assert_eq!(last_result(&measurement).await, Some(1));
            assert!(matches!(measurement.status().activity, Activity::Failed(_)));
        };
        LocalSet::new().run_until(test).await;
    }

    #[test]
    fn form_has_the_limits_of_the_command_line() {
        let is_valid =
            |delimiter: &str, depth| ScanForm { delimiter: delimiter.to_owned(), depth }.options().is_ok();
        assert!(is_valid(":", 1) && is_valid("::", 16));
        assert!(!is_valid("", 1) && !is_valid(&"x".repeat(97), 1) && !is_valid(":", 0) && !is_valid(":", 17));
    }
}
