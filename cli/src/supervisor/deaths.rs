//! Reports worker exits to the meta group (rule `death-needs-proof`), in the background and with retries.
//!
//! A report goes to all meta servers in parallel, each on its own connection, because a promotion waits for
//! it and any of them may be the leader. A report names the exited worker by its `SpawnToken`, so it is
//! idempotent, and a lost reply only costs a retry.

use capstan_proto::auth::Secret;
use capstan_proto::env::{BootInstant, Env};
use capstan_proto::ids::{NodeId, SpawnToken};
use capstan_proto::rpc::v1::nodes_client::NodesClient;
use capstan_proto::rpc::{redirect, transport, v1};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};

/// Timeout for one request. It is longer than the leader's own timeout for a proposal.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
/// Initial delay between rounds of requests. It doubles up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How long to keep reporting the exit of a worker that the meta group does not know. If the worker exited
/// while registering, its registration may still arrive within this time.
const LATE_REGISTRATION: Duration = Duration::from_secs(10);
/// Maximum time that the next worker's start waits for the meta group to confirm the previous worker's exit.
const HEAD_START: Duration = Duration::from_millis(100);
/// Maximum number of worker exits that wait to be reported. Older ones can be dropped, because each
/// incarnation supersedes the earlier ones.
const PENDING_REPORTS_MAX: usize = 64;

/// An observed exit of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Death {
    pub(crate) node: NodeId,
    pub(crate) token: SpawnToken,
    /// Whether the incarnation is known to have registered. If not, its registration may still be in flight.
    pub(crate) registered: bool,
    /// How the process ended, for the history.
    pub(crate) exit: Option<v1::Exit>,
}

enum ReporterMessage {
    /// Report this exit. The `oneshot::Sender` is dropped when the report is finished, which wakes the caller
    /// that waits for it.
    Report(Death, oneshot::Sender<()>),
    /// A later incarnation has registered. That proves that all earlier ones have exited, so their reports
    /// are dropped.
    Superseded,
    /// Another meta group, with these servers, has adopted the node.
    SetServers(Vec<String>),
}

/// Handle to the background task that reports exits.
pub(crate) struct Deaths {
    orders: mpsc::Sender<ReporterMessage>,
    task: JoinHandle<()>,
}

impl Deaths {
    /// Spawns the reporting task. Must be called within a runtime.
    pub(crate) fn start(env: Env, secret: Secret, servers: Vec<String>) -> Self {
        let (orders, received) = mpsc::channel(PENDING_REPORTS_MAX);
        let teller = ReporterTask { env, secret, servers, pending: VecDeque::new() };
        Self { orders, task: tokio::spawn(teller.run(received)) }
    }

    /// Queues the report of a worker's exit, and waits up to `HEAD_START` for the meta group to confirm it.
    /// The wait lets the report go out before the next worker is spawned. Spawning blocks this process, and
    /// on a busy machine or a hung disk would delay the report, and with it the failover.
    pub(crate) async fn tell(&self, death: Death) {
        let (settled, known) = oneshot::channel();
        self.send(ReporterMessage::Report(death, settled));
        let _ = tokio::time::timeout(HEAD_START, known).await;
    }

    /// Discards the pending reports, because a later incarnation has registered.
    pub(crate) fn superseded(&self) {
        self.send(ReporterMessage::Superseded);
    }

    /// Sends reports to `servers` from now on.
    pub(crate) fn set_servers(&self, servers: Vec<String>) {
        self.send(ReporterMessage::SetServers(servers));
    }

    fn send(&self, order: ReporterMessage) {
        if self.orders.try_send(order).is_err() {
            tracing::warn!("too many exits wait to be reported to the meta group: this one is dropped");
        }
    }

    /// Waits up to `within` for the pending reports. Giving up is safe, because the next start in the same
    /// directory also proves the exit.
    pub(crate) async fn finish(self, within: Duration) {
        drop(self.orders);
        if tokio::time::timeout(within, self.task).await.is_err() {
            tracing::warn!(
                "the meta group did not confirm this node's exit in time: it will notice by the missing heartbeats"
            );
        }
    }
}

struct PendingReport {
    death: Death,
    seen: BootInstant,
    /// Dropped with this report, which wakes the waiting caller.
    _settled: oneshot::Sender<()>,
}

/// The result of reporting an exit to the meta group.
enum ReportOutcome {
    Recorded(String),
    /// The meta group knows no incarnation with the exited worker's `SpawnToken`. The worker's registration
    /// may still be in flight.
    Unknown(String),
    NoAnswer(String),
    /// No server could be connected to.
    Unreachable(String),
}

struct ReporterTask {
    env: Env,
    secret: Secret,
    servers: Vec<String>,
    pending: VecDeque<PendingReport>,
}

impl ReporterTask {
    async fn run(mut self, mut orders: mpsc::Receiver<ReporterMessage>) {
        let mut pause = BACKOFF_MIN;
        let mut said = String::new();
        loop {
            while let Ok(order) = orders.try_recv() {
                self.take(order);
            }
            let Some(PendingReport { death, seen, .. }) = self.pending.front() else {
                pause = BACKOFF_MIN;
                match orders.recv().await {
                    Some(order) => self.take(order),
                    None => return,
                }
                continue;
            };
            let death = *death;
            let late = !death.registered && self.env.clock.boot().since(*seen) < LATE_REGISTRATION;
            let why = match self.ask(&death).await {
                ReportOutcome::Unknown(why) if late => why,
                ReportOutcome::Recorded(what) | ReportOutcome::Unknown(what) => {
                    tracing::info!(node = %death.node, what, "the exit is reported to the meta group");
                    self.pending.pop_front();
                    continue;
                }
                // The supervisor is exiting and no server is reachable, so waiting for an election would not
                // help.
                ReportOutcome::Unreachable(why) if orders.is_closed() => {
                    if death.registered {
                        tracing::warn!(
                            why,
                            "the meta group is unreachable: this node's exit is not reported"
                        );
                    }
                    return;
                }
                ReportOutcome::NoAnswer(why) | ReportOutcome::Unreachable(why) => why,
            };
            if why != said && death.registered {
                tracing::warn!(node = %death.node, why, "the exit is not reported to the meta group yet");
                said = why;
            }
            tokio::select! {
                biased;
                Some(order) = orders.recv() => self.take(order),
                () = tokio::time::sleep(pause) => pause = (pause * 2).min(BACKOFF_MAX),
            }
        }
    }

    fn take(&mut self, order: ReporterMessage) {
        match order {
            ReporterMessage::Superseded => self.pending.clear(),
            ReporterMessage::SetServers(servers) => self.servers = servers,
            ReporterMessage::Report(death, settled) => {
                if self.pending.len() >= PENDING_REPORTS_MAX {
                    self.pending.pop_front();
                }
                self.pending.push_back(PendingReport {
                    death,
                    seen: self.env.clock.boot(),
                    _settled: settled,
                });
            }
        }
    }

    /// Sends the report of `death` to all meta servers in parallel, and returns the first answer that is not
    /// a redirect or an error.
    async fn ask(&self, death: &Death) -> ReportOutcome {
        let mut asked = JoinSet::new();
        for server in &self.servers {
            asked.spawn(report_to_server(self.env.clone(), self.secret.clone(), server.clone(), *death));
        }
        let mut elsewhere = None;
        let (mut silent, mut reached) = (String::new(), false);
        while let Some(answer) = asked.join_next().await {
            reached |= !matches!(answer, Ok(Answer::Unreachable(_)));
            match answer {
                Ok(Answer::Outcome(word)) => return word,
                // The leader may be missing from our list, which can be out of date.
                Ok(Answer::Leader(leader)) if !self.servers.contains(&leader) && elsewhere.is_none() => {
                    asked.spawn(report_to_server(
                        self.env.clone(),
                        self.secret.clone(),
                        leader.clone(),
                        *death,
                    ));
                    elsewhere = Some(leader);
                }
                Ok(Answer::Leader(leader)) => silent = format!("the meta leader {leader} does not answer"),
                Ok(Answer::Failed(why) | Answer::Unreachable(why)) => silent = why,
                Err(error) => silent = error.to_string(),
            }
        }
        if reached { ReportOutcome::NoAnswer(silent) } else { ReportOutcome::Unreachable(silent) }
    }
}

enum Answer {
    Outcome(ReportOutcome),
    Leader(String),
    Failed(String),
    Unreachable(String),
}

async fn report_to_server(env: Env, secret: Secret, server: String, death: Death) -> Answer {
    let channel = match transport::channel(&env, &secret, &server) {
        Ok(channel) => channel,
        Err(bad) => return Answer::Failed(bad.to_string()),
    };
    let request = v1::DeadRequest {
        node: death.node.0.to_vec().into(),
        token: death.token.0.to_vec().into(),
        exit: death.exit,
    };
    match tokio::time::timeout(REQUEST_TIMEOUT, NodesClient::new(channel).dead(request)).await {
        Ok(Ok(reply)) => {
            let reply = reply.into_inner();
            Answer::Outcome(match reply.known {
                true => ReportOutcome::Recorded("recorded".to_owned()),
                false => ReportOutcome::Unknown(reply.why),
            })
        }
        Ok(Err(status)) => match redirect::leader(&status) {
            Some(leader) => Answer::Leader(leader.to_owned()),
            None if redirect::never_sent(&status) => {
                Answer::Unreachable(format!("{server}: {}", redirect::reason(&status)))
            }
            None => Answer::Failed(format!("{server}: {}", redirect::reason(&status))),
        },
        Err(_) => Answer::Failed(format!("{server} does not answer")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn next_worker_waits_briefly_for_the_exit_report() {
        let (orders, mut received) = mpsc::channel(1);
        let deaths = Deaths { orders, task: tokio::spawn(async {}) };
        let death = Death { node: NodeId([1; 20]), token: SpawnToken([1; 16]), registered: true, exit: None };
        let mut telling = std::pin::pin!(deaths.tell(death));
        tokio::select! {
            biased;
            () = &mut telling => panic!("nobody knows of it yet"),
            () = std::future::ready(()) => {}
        }
        drop(received.recv().await.expect("it is to be told"));
        assert!(tokio::time::timeout(HEAD_START / 4, telling).await.is_ok(), "it is settled");
        // No server answers.
        let in_vain = tokio::time::timeout(50 * HEAD_START, deaths.tell(death)).await;
        assert!(in_vain.is_ok() && received.recv().await.is_some());
    }
}
