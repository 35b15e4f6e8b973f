//! Has the meta group commit the deaths that this supervisor has seen (rule `death-needs-proof`), in the background, for as long as it takes.
//!
//! Every meta server is asked at once, on a connection of its own: a promotion waits for this, and one of them leads. A death is
//! idempotent by its token, so an answer that was lost costs a second question and nothing else.

use capstan_proto::auth::Secret;
use capstan_proto::env::{Boot, Env};
use capstan_proto::ids::{NodeId, SpawnToken};
use capstan_proto::rpc::v1::nodes_client::NodesClient;
use capstan_proto::rpc::{redirect, transport, v1};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};

/// One question is waited for so long: above the leader's own limit for a proposal.
const ANSWER_LIMIT: Duration = Duration::from_secs(6);
/// The pause between two rounds over the servers; it doubles up to the last.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The registration of a life that ended while it asked is on its way for so long at most.
const LATE_REGISTRATION: Duration = Duration::from_secs(10);
/// The next worker is started no later than this behind the end of the last, whether the meta group has heard of it or not.
const HEAD_START: Duration = Duration::from_millis(100);
/// Deaths that wait to be told. Each life supersedes those before it, so more say nothing new.
const OPEN_MAX: usize = 64;

/// A worker that was seen to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Death {
    pub(crate) node: NodeId,
    pub(crate) token: SpawnToken,
    /// Whether its life was known to be registered; if not, its registration may still be on its way.
    pub(crate) registered: bool,
    /// How the process ended, for the history.
    pub(crate) exit: Option<v1::Exit>,
}

enum Order {
    /// Whoever waits for it learns by the end of the channel that it is settled.
    Tell(Death, oneshot::Sender<()>),
    /// A later life is registered: all before it are over by that.
    Superseded,
    /// Another group has adopted the node.
    TurnTo(Vec<String>),
}

/// The deaths that are being told.
pub(crate) struct Deaths {
    orders: mpsc::Sender<Order>,
    task: JoinHandle<()>,
}

impl Deaths {
    /// Begins, without anything to tell. Within a runtime.
    pub(crate) fn start(env: Env, secret: Secret, servers: Vec<String>) -> Self {
        let (orders, received) = mpsc::channel(OPEN_MAX);
        let teller = Teller { env, secret, servers, open: VecDeque::new() };
        Self { orders, task: tokio::spawn(teller.run(received)) }
    }

    /// Tells a death as soon as it can be told, and returns when the group knows of it, or has had the time to. To start a
    /// process stops this one until the new one runs: on a busy machine, or with a disk that hangs, a failover would wait.
    pub(crate) async fn tell(&self, death: Death) {
        let (settled, known) = oneshot::channel();
        self.order(Order::Tell(death, settled));
        let _ = tokio::time::timeout(HEAD_START, known).await;
    }

    /// A later life is registered.
    pub(crate) fn superseded(&self) {
        self.order(Order::Superseded);
    }

    /// These servers are told from now on.
    pub(crate) fn turn_to(&self, servers: Vec<String>) {
        self.order(Order::TurnTo(servers));
    }

    fn order(&self, order: Order) {
        if self.orders.try_send(order).is_err() {
            tracing::warn!("too many exits wait to be reported to the meta group: this one is dropped");
        }
    }

    /// Waits until all is told, within a bound: the next start in the same folder proves the end as well.
    pub(crate) async fn settled(self, within: Duration) {
        drop(self.orders);
        if tokio::time::timeout(within, self.task).await.is_err() {
            tracing::warn!(
                "the meta group did not confirm this node's exit in time: it will notice by the missing heartbeats"
            );
        }
    }
}

struct Open {
    death: Death,
    seen: Boot,
    /// Closed with this.
    _settled: oneshot::Sender<()>,
}

/// What the group made of a death.
enum Word {
    Settled(String),
    /// No life of that token is registered so far.
    Unknown(String),
    Silent(String),
    /// No connection to any server came about.
    Unreachable(String),
}

struct Teller {
    env: Env,
    secret: Secret,
    servers: Vec<String>,
    open: VecDeque<Open>,
}

impl Teller {
    async fn run(mut self, mut orders: mpsc::Receiver<Order>) {
        let mut pause = PAUSE_MIN;
        let mut said = String::new();
        loop {
            while let Ok(order) = orders.try_recv() {
                self.take(order);
            }
            let Some(Open { death, seen, .. }) = self.open.front() else {
                pause = PAUSE_MIN;
                match orders.recv().await {
                    Some(order) => self.take(order),
                    None => return,
                }
                continue;
            };
            let death = *death;
            let late = !death.registered && self.env.clock.boot().since(*seen) < LATE_REGISTRATION;
            let why = match self.ask(&death).await {
                Word::Unknown(why) if late => why,
                Word::Settled(what) | Word::Unknown(what) => {
                    tracing::info!(node = %death.node, what, "the exit is reported to the meta group");
                    self.open.pop_front();
                    continue;
                }
                // The supervisor is exiting, and no election will bring an answer soon.
                Word::Unreachable(why) if orders.is_closed() => {
                    if death.registered {
                        tracing::warn!(
                            why,
                            "the meta group is unreachable: this node's exit is not reported"
                        );
                    }
                    return;
                }
                Word::Silent(why) | Word::Unreachable(why) => why,
            };
            if why != said && death.registered {
                tracing::warn!(node = %death.node, why, "the exit is not reported to the meta group yet");
                said = why;
            }
            tokio::select! {
                biased;
                Some(order) = orders.recv() => self.take(order),
                () = tokio::time::sleep(pause) => pause = (pause * 2).min(PAUSE_MAX),
            }
        }
    }

    fn take(&mut self, order: Order) {
        match order {
            Order::Superseded => self.open.clear(),
            Order::TurnTo(servers) => self.servers = servers,
            Order::Tell(death, settled) => {
                if self.open.len() >= OPEN_MAX {
                    self.open.pop_front();
                }
                self.open.push_back(Open { death, seen: self.env.clock.boot(), _settled: settled });
            }
        }
    }

    /// Asks every server at once; the first that can answer for the group counts.
    async fn ask(&self, death: &Death) -> Word {
        let mut asked = JoinSet::new();
        for server in &self.servers {
            asked.spawn(one(self.env.clone(), self.secret.clone(), server.clone(), *death));
        }
        let mut elsewhere = None;
        let (mut silent, mut reached) = (String::new(), false);
        while let Some(answer) = asked.join_next().await {
            reached |= !matches!(answer, Ok(Answer::Unreachable(_)));
            match answer {
                Ok(Answer::Word(word)) => return word,
                // The list may be older than the group.
                Ok(Answer::Leader(leader)) if !self.servers.contains(&leader) && elsewhere.is_none() => {
                    asked.spawn(one(self.env.clone(), self.secret.clone(), leader.clone(), *death));
                    elsewhere = Some(leader);
                }
                Ok(Answer::Leader(leader)) => silent = format!("the meta leader {leader} does not answer"),
                Ok(Answer::Nothing(why) | Answer::Unreachable(why)) => silent = why,
                Err(error) => silent = error.to_string(),
            }
        }
        if reached { Word::Silent(silent) } else { Word::Unreachable(silent) }
    }
}

enum Answer {
    Word(Word),
    Leader(String),
    Nothing(String),
    Unreachable(String),
}

async fn one(env: Env, secret: Secret, server: String, death: Death) -> Answer {
    let channel = match transport::channel(&env, &secret, &server) {
        Ok(channel) => channel,
        Err(bad) => return Answer::Nothing(bad.to_string()),
    };
    let request = v1::DeadRequest {
        node: death.node.0.to_vec().into(),
        token: death.token.0.to_vec().into(),
        exit: death.exit,
    };
    match tokio::time::timeout(ANSWER_LIMIT, NodesClient::new(channel).dead(request)).await {
        Ok(Ok(reply)) => {
            let reply = reply.into_inner();
            Answer::Word(match reply.known {
                true => Word::Settled("recorded".to_owned()),
                false => Word::Unknown(reply.why),
            })
        }
        Ok(Err(status)) => match redirect::leader(&status) {
            Some(leader) => Answer::Leader(leader.to_owned()),
            None if redirect::never_sent(&status) => {
                Answer::Unreachable(format!("{server}: {}", redirect::reason(&status)))
            }
            None => Answer::Nothing(format!("{server}: {}", redirect::reason(&status))),
        },
        Err(_) => Answer::Nothing(format!("{server} does not answer")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_next_worker_waits_until_the_group_knows_of_the_end_but_not_for_long() {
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
        // Nobody answers.
        let in_vain = tokio::time::timeout(50 * HEAD_START, deaths.tell(death)).await;
        assert!(in_vain.is_ok() && received.recv().await.is_some());
    }
}
