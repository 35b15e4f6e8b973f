//! Asks nodes about a search index for its page, and keeps their answers for a moment.
//!
//! A live page is rendered every second, and a node that has just died delays its answer for seconds. So a
//! task asks in the background, and the page shows the answers that have arrived. Each user has their own
//! answers, because the meta servers remove what that user's role may not see.

use super::page_url::IndexQuery;
use super::pages::Context;
use super::session::User;
use super::{Console, updates};
use crate::admin::client::{Inspector, NoAnswer};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The minimum time between two rounds of questions for one page.
const ASK_INTERVAL: Duration = Duration::from_secs(5);
/// Answers are not shown once their round is this old.
const ANSWER_LIFETIME: Duration = Duration::from_secs(30);
/// How long a page waits for its first answers. A later update brings the rest.
const FIRST_ANSWERS_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of pages whose answers are kept.
const PAGES_MAX: usize = updates::STREAMS_MAX;

/// The latest answer of each node, or the reason that there is none.
pub(super) type IndexReports = BTreeMap<NodeId, Result<v1::IndexAnswer, NoAnswer>>;

/// The latest round of questions for one page of one user.
struct Round {
    user: User,
    query: IndexQuery,
    began: BootInstant,
    reports: watch::Receiver<IndexReports>,
    task: JoinHandle<()>,
}

impl Drop for Round {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The rounds of all open pages, oldest first.
#[derive(Default)]
pub(super) struct IndexRounds(Mutex<Vec<Round>>);

impl Console {
    /// Returns what `nodes` have last said about the index of `query`, and asks them again if that is due.
    pub(super) async fn index_reports(
        &self,
        context: Context<'_>,
        query: &IndexQuery,
        nodes: &[NodeId],
    ) -> IndexReports {
        let (mut reports, timeout) = self.current_round(context, query, nodes);
        let has_all = |reports: &IndexReports| nodes.iter().all(|node| reports.contains_key(node));
        let _ = tokio::time::timeout(timeout, async { reports.wait_for(has_all).await.is_ok() }).await;
        IndexReports::clone(&reports.borrow())
    }

    /// Starts a round if one is due. Returns the page's reports, and how long to wait for missing ones.
    fn current_round(
        &self,
        context: Context<'_>,
        query: &IndexQuery,
        nodes: &[NodeId],
    ) -> (watch::Receiver<IndexReports>, Duration) {
        let now = self.env.clock.boot();
        let mut rounds = self.index_rounds.0.lock();
        rounds.retain(|round| now.since(round.began) < ANSWER_LIFETIME);
        let own = rounds.iter().position(|round| round.user == *context.user && round.query == *query);
        let (mut known, timeout) = match own {
            Some(at) if !rounds[at].task.is_finished() || now.since(rounds[at].began) < ASK_INTERVAL => {
                return (rounds[at].reports.clone(), Duration::ZERO);
            }
            Some(at) => {
                let finished = rounds.remove(at);
                let known = IndexReports::clone(&finished.reports.borrow());
                (known, Duration::ZERO)
            }
            None => (IndexReports::new(), FIRST_ANSWERS_TIMEOUT),
        };
        known.retain(|node, _| nodes.contains(node));
        if rounds.len() >= PAGES_MAX {
            rounds.remove(0);
        }
        let (sender, reports) = watch::channel(known);
        let inspector = self.client_of(context.user).inspector_of(&context.picture.group);
        let task = tokio::task::spawn_local(ask(inspector, query.name.clone(), nodes.to_vec(), sender));
        let (user, query) = (context.user.clone(), query.clone());
        rounds.push(Round { user, query, began: now, reports: reports.clone(), task });
        (reports, timeout)
    }
}

/// Asks all `nodes` at once about the index `name`, and adds each answer to `reports` as it arrives.
async fn ask(inspector: Inspector, name: String, nodes: Vec<NodeId>, reports: watch::Sender<IndexReports>) {
    let (inspector, name, reports) = (&inspector, &name, &reports);
    let asking = nodes.into_iter().map(|node| async move {
        let answer = inspector.ask(node, v1::IndexQuestion { name: name.clone() }).await;
        reports.send_modify(|reports| {
            reports.insert(node, answer);
        });
    });
    join_all(asking).await;
}
