//! The supervisor of a data node: starts the worker, and knows for certain when it has exited.
//!
//! The supervisor is small and, apart from its log, single-threaded, so that it survives failures that kill
//! the worker. It generates a token for each incarnation, starts the worker as its child, and learns of its
//! exit from the kernel. [`deaths`] then reports the exit to the meta group, and the next worker starts.
//! [`restart_policy`] decides what to do after an exit.
//!
//! SIGTERM and SIGINT are forwarded to the worker ([`signals`]). After SIGINT, a primary's exit is not
//! reported, so that stopping a whole cluster does not cause failovers.

mod deaths;
mod restart_policy;
mod signals;
mod worker;

pub(crate) use restart_policy::{Respawn, StopRequest};
pub(crate) use signals::Signals;

use crate::notify;
use crate::output::{self, Ended};
use capstan_node::control::adoption;
use capstan_node::control::supervised::WorkerMessage;
use capstan_node::server::ServiceState;
use capstan_proto::auth::Secret;
use capstan_proto::env::Env;
use capstan_proto::ids::SpawnToken;
use deaths::Deaths;
use restart_policy::{ExitKind, Next, RestartBackoff, WorkerExit, WorkerReports};
use rustix::process::Signal;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use worker::{Event, Worker};

/// How long an exiting supervisor waits for the meta group to confirm the worker's exit.
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a supervisor that is exiting after SIGINT waits for the meta group to confirm the worker's exit.
/// It is shorter than the usual `FINAL_REPORT_TIMEOUT`.
const SIGINT_REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for reading the `adoption` file, which names the servers of the meta group that has adopted the
/// node. The worker has just accessed the file, so the read should be fast.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether to print reports, such as worker PIDs, to stdout for a parent like `capstan dev`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Announce {
    Workers,
    Nothing,
}

/// What a supervisor is started with.
pub(crate) struct Supervisor {
    pub(crate) env: Env,
    pub(crate) secret: Secret,
    /// `HOST:PORT,...` of the meta servers.
    pub(crate) meta: String,
    /// The data directory.
    pub(crate) dir: PathBuf,
    /// The worker's arguments.
    pub(crate) args: Vec<OsString>,
    pub(crate) respawn: Respawn,
    pub(crate) announce: Announce,
}

fn split_servers(servers: &str) -> Vec<String> {
    servers.split(',').map(str::trim).filter(|server| !server.is_empty()).map(str::to_owned).collect()
}

impl Supervisor {
    /// Runs and restarts the worker until the node stops.
    pub(crate) fn run(self) -> Ended {
        // Use only the main thread, because workers must be started from it.
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(why) => return Ended::refused(format!("the runtime cannot be started: {why}")),
        };
        let ended = runtime.block_on(self.supervise());
        runtime.shutdown_background();
        ended
    }

    async fn supervise(self) -> Ended {
        let mut signals = match Signals::new() {
            Ok(signals) => signals,
            Err(why) => return Ended::refused(format!("signal handlers cannot be installed: {why}")),
        };
        let deaths = Deaths::start(self.env.clone(), self.secret.clone(), split_servers(&self.meta));
        let began = self.env.clock.boot();
        let mut pace = RestartBackoff::default();
        let (mut started, mut patience) = (false, FINAL_REPORT_TIMEOUT);
        let ended = loop {
            let token = self.new_token();
            let after = match Worker::start(&self.args, token, began) {
                Err(why) if !started => {
                    return Ended::refused(format!("the worker cannot be started: {why}"));
                }
                Err(why) => {
                    tracing::error!(%why, "the worker cannot be started");
                    pace.after(Duration::ZERO)
                }
                Ok(mut worker) => {
                    started = true;
                    let end = match self.watch(&mut worker, token, &mut signals, &deaths).await {
                        Ok(end) => end,
                        Err(why) => break Ended::refused(format!("the worker cannot be watched: {why}")),
                    };
                    if let Some(death) = end.death(token) {
                        deaths.tell(death).await;
                    }
                    if end.stop_request == Some(StopRequest::Stop) {
                        patience = SIGINT_REPORT_TIMEOUT;
                    }
                    match pace.next(&end, self.respawn) {
                        Next::Finish(ended) => break ended,
                        Next::Start { after } => after,
                    }
                }
            };
            notify::status("restarting the worker");
            tokio::select! {
                biased;
                _ = signals.next() => {
                    notify::stopping();
                    break Ended::Success;
                }
                () = tokio::time::sleep(after) => {}
            }
        };
        deaths.finish(patience).await;
        ended
    }

    /// Waits for a worker to exit, forwarding signals and handling its reports.
    async fn watch(
        &self,
        worker: &mut Worker,
        token: SpawnToken,
        signals: &mut Signals,
        deaths: &Deaths,
    ) -> io::Result<WorkerExit> {
        let pid = worker.pid().unwrap_or_default();
        tracing::info!(pid, %token, "worker started");
        if self.announce == Announce::Workers {
            output::line(format!("worker {pid}"));
        }
        let begun = self.env.clock.boot();
        let (mut heard, mut told) = (WorkerReports::default(), None);
        let how = loop {
            tokio::select! {
                biased;
                signal = signals.next() => {
                    notify::stopping();
                    worker.signal(match signal {
                        StopRequest::Stop => Signal::INT,
                        StopRequest::HandOver => Signal::TERM,
                    });
                    // Remember which stop was requested. SIGINT overrides an earlier SIGTERM, but not the
                    // reverse, because the worker is then already stopping without a handover.
                    told = if told.is_none() || signal == StopRequest::Stop { Some(signal) } else { told };
                }
                event = worker.event() => match event? {
                    Event::Exited(how) => break how,
                    Event::Reported(word) => {
                        heard.record(word);
                        self.forward_state(word);
                        if word == WorkerMessage::Registered {
                            deaths.superseded();
                        } else if word == WorkerMessage::Adopted
                            && let Some(servers) = self.adopting_servers().await
                        {
                            deaths.set_servers(split_servers(&servers));
                        }
                    }
                },
            }
        };
        let end = WorkerExit {
            kind: how,
            reports: heard,
            stop_request: told,
            uptime: self.env.clock.boot().since(begun),
        };
        let uptime_ms = u64::try_from(end.uptime.as_millis()).unwrap_or(u64::MAX);
        match how {
            ExitKind::Code(0) => tracing::info!(pid, uptime_ms, "worker stopped"),
            ExitKind::Code(_) => tracing::warn!(pid, uptime_ms, "worker failed ({how})"),
            ExitKind::Signal(_) => tracing::warn!(pid, uptime_ms, "worker crashed ({how})"),
        }
        Ok(end)
    }

    /// Reports the worker's state to the service manager, or to the `dev` or `machine` that started this
    /// process.
    fn forward_state(&self, word: WorkerMessage) {
        notify::node(match word {
            WorkerMessage::Loading => ServiceState::Loading,
            WorkerMessage::Registering => ServiceState::Registering,
            WorkerMessage::Ready => ServiceState::Ready,
            WorkerMessage::ShuttingDown => ServiceState::Stopping,
            WorkerMessage::Node(_)
            | WorkerMessage::Registered
            | WorkerMessage::Reexec
            | WorkerMessage::Adopted
            | WorkerMessage::NotPrimary => return,
        });
        if word == WorkerMessage::Loading && self.announce == Announce::Workers {
            output::line(notify::LOADING);
        }
    }

    /// Reads the servers of the meta group that has adopted this node from the data directory's `adoption`
    /// file. The read has a timeout, so that a hung disk cannot keep the supervisor from noticing the
    /// worker's exit.
    async fn adopting_servers(&self) -> Option<String> {
        let (env, dir, meta) = (self.env.clone(), self.dir.clone(), self.meta.clone());
        let reading = tokio::task::spawn_blocking(move || adoption::servers(&env, &dir, &meta));
        let servers = tokio::time::timeout(READ_TIMEOUT, reading).await.ok().and_then(Result::ok).flatten();
        if servers.is_none() {
            tracing::warn!(
                "the file `adoption` cannot be read: exits are reported to the meta servers that were known before"
            );
        }
        servers
    }

    fn new_token(&self) -> SpawnToken {
        let mut token = [0; 16];
        self.env.random.fill(&mut token);
        SpawnToken(token)
    }
}
