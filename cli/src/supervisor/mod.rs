//! The supervisor of a data node: the process that starts the one that serves, and knows for certain when it has ended.
//!
//! Small, and single-threaded but for its log, so that it outlives what the worker does not. It draws a token for each life,
//! starts the worker as its child, and learns its end from the kernel; then [`deaths`] has the meta group commit that end, and
//! the next worker starts. [`judge`] decides what follows from an end. SIGTERM and SIGINT are passed on ([`signals`]); after
//! SIGINT the exit of a primary is not reported, so that a cluster that is stopped as a whole does not fail over on its way down.

mod deaths;
mod judge;
mod signals;
mod worker;

pub(crate) use judge::{Respawn, Told};
pub(crate) use signals::Signals;

use crate::notify;
use crate::output::{self, Ended};
use capstan_node::control::adoption;
use capstan_node::control::supervised::Word;
use capstan_node::server::ServiceState;
use capstan_proto::auth::Secret;
use capstan_proto::env::Env;
use capstan_proto::ids::SpawnToken;
use deaths::Deaths;
use judge::{End, Heard, How, Next, Pace};
use rustix::process::Signal;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use worker::{Event, Worker};

/// How long the supervisor's own end waits for the meta group to hear of the worker's.
const LAST_DEATH_WITHIN: Duration = Duration::from_secs(3);
/// The same after SIGINT.
const LAST_DEATH_IN_A_HURRY: Duration = Duration::from_secs(1);
/// How long a file is waited for that the worker has just had in its hands.
const READ_WITHIN: Duration = Duration::from_secs(3);

/// Whether somebody reads the numbers of the workers on standard output, as `dev` does.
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
    /// The data folder.
    pub(crate) dir: PathBuf,
    /// The worker's arguments.
    pub(crate) args: Vec<OsString>,
    pub(crate) respawn: Respawn,
    pub(crate) announce: Announce,
}

fn listed(servers: &str) -> Vec<String> {
    servers.split(',').map(str::trim).filter(|server| !server.is_empty()).map(str::to_owned).collect()
}

impl Supervisor {
    /// Runs workers, one after the other, until the last one.
    pub(crate) fn run(self) -> Ended {
        // All on the main thread: workers are started from it.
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
        let deaths = Deaths::start(self.env.clone(), self.secret.clone(), listed(&self.meta));
        let began = self.env.clock.boot();
        let mut pace = Pace::default();
        let (mut started, mut patience) = (false, LAST_DEATH_WITHIN);
        let ended = loop {
            let token = self.draw();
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
                    if end.told == Some(Told::Stop) {
                        patience = LAST_DEATH_IN_A_HURRY;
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
                    break Ended::Well;
                }
                () = tokio::time::sleep(after) => {}
            }
        };
        deaths.settled(patience).await;
        ended
    }

    /// Watches one worker until its end.
    async fn watch(
        &self,
        worker: &mut Worker,
        token: SpawnToken,
        signals: &mut Signals,
        deaths: &Deaths,
    ) -> io::Result<End> {
        let pid = worker.pid().unwrap_or_default();
        tracing::info!(pid, %token, "worker started");
        if self.announce == Announce::Workers {
            output::line(format!("worker {pid}"));
        }
        let begun = self.env.clock.boot();
        let (mut heard, mut told) = (Heard::default(), None);
        let how = loop {
            tokio::select! {
                biased;
                signal = signals.next() => {
                    notify::stopping();
                    worker.signal(match signal {
                        Told::Stop => Signal::INT,
                        Told::HandOver => Signal::TERM,
                    });
                    // A stop that follows a hand-over cuts it short; the other way round it comes too late.
                    told = if told.is_none() || signal == Told::Stop { Some(signal) } else { told };
                }
                event = worker.event() => match event? {
                    Event::Ended(how) => break how,
                    Event::Said(word) => {
                        heard.take(word);
                        self.pass_on(word);
                        if word == Word::Registered {
                            deaths.superseded();
                        } else if word == Word::Adopted
                            && let Some(servers) = self.adopters().await
                        {
                            deaths.turn_to(listed(&servers));
                        }
                    }
                },
            }
        };
        let end = End { how, heard, told, lived: self.env.clock.boot().since(begun) };
        let uptime_ms = u64::try_from(end.lived.as_millis()).unwrap_or(u64::MAX);
        match how {
            How::Code(0) => tracing::info!(pid, uptime_ms, "worker stopped"),
            How::Code(_) => tracing::warn!(pid, uptime_ms, "worker failed ({how})"),
            How::Signal(_) => tracing::warn!(pid, uptime_ms, "worker crashed ({how})"),
        }
        Ok(end)
    }

    /// Reports the worker's state to the service manager, or to the `dev` or `machine` that started this process.
    fn pass_on(&self, word: Word) {
        notify::node(match word {
            Word::Loading => ServiceState::Loading,
            Word::Registering => ServiceState::Registering,
            Word::Ready => ServiceState::Ready,
            Word::Ending => ServiceState::Stopping,
            Word::Node(_) | Word::Registered | Word::Anew | Word::Adopted | Word::NotPrimary => return,
        });
        if word == Word::Loading && self.announce == Announce::Workers {
            output::line(notify::LOADING);
        }
    }

    /// The meta servers that the folder names. A disk that hangs must not keep the worker's end from being seen.
    async fn adopters(&self) -> Option<String> {
        let (env, dir, meta) = (self.env.clone(), self.dir.clone(), self.meta.clone());
        let reading = tokio::task::spawn_blocking(move || adoption::servers(&env, &dir, &meta));
        let servers = tokio::time::timeout(READ_WITHIN, reading).await.ok().and_then(Result::ok).flatten();
        if servers.is_none() {
            tracing::warn!(
                "the file `adoption` cannot be read: exits are reported to the meta servers that were known before"
            );
        }
        servers
    }

    fn draw(&self) -> SpawnToken {
        let mut token = [0; 16];
        self.env.random.fill(&mut token);
        SpawnToken(token)
    }
}
