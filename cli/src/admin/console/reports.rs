//! Asks the nodes for what live pages need in addition to the `Picture`: the state of a search index, the
//! slow logs and the settings. [`Rounds`] decides when.

use super::Console;
use super::page_url::IndexQuery;
use super::pages::Context;
use super::rounds::Rounds;
use crate::admin::client::{Inspector, NoAnswer};
use crate::admin::inspect::commands::{self, Commands};
use crate::admin::inspect::nodes_of;
use crate::admin::maintenance::settings::survey::{Selection, Survey};
use crate::admin::view::View;
use crate::args::monitoring::SlowCommandOrder;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long the page of an index waits for its first answers. A later update brings the rest.
const INDEX_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a page waits for its first report. It exceeds the time for which `Inspector` retries a node that
/// is down.
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);
/// The number of slow commands that the slow log's page lists.
const SLOW_COMMANDS_LISTED: u32 = 30;

/// The latest answer of each node, or the reason that there is none.
pub(super) type IndexReports = BTreeMap<NodeId, Result<v1::IndexAnswer, NoAnswer>>;

/// The merged answers of all nodes.
pub(super) struct Report<T> {
    pub(super) asked: UnixMs,
    pub(super) outcome: Result<T, String>,
}

/// The latest report, or `None` until the first one is complete.
pub(super) type Latest<T> = Option<Arc<Report<T>>>;

#[derive(Default)]
pub(super) struct Reports {
    indexes: Rounds<IndexQuery, IndexReports>,
    commands: Rounds<SlowCommandOrder, Latest<Commands>>,
    settings: Rounds<(), Latest<Survey>>,
}

impl Console {
    /// Returns an inspector that has the role of the user.
    pub(super) fn inspector(&self, context: Context<'_>) -> Inspector {
        self.client_of(context.user).inspector_of(&context.picture.group)
    }

    /// Returns what `nodes` have last said about the index of `query`.
    pub(super) async fn index_reports(
        &self,
        context: Context<'_>,
        query: &IndexQuery,
        nodes: &[NodeId],
    ) -> IndexReports {
        if nodes.is_empty() {
            return IndexReports::new();
        }
        let (role, now) = (context.user.role, self.env.clock.boot());
        let arriving = self.reports.indexes.current(role, query.clone(), nodes.len(), now, |reports| {
            ask_about_index(self.inspector(context), query.name.clone(), nodes.to_vec(), reports)
        });
        arriving.wait(INDEX_TIMEOUT).await
    }

    /// Returns the slow commands of all nodes in `order`, and the time by command.
    pub(super) async fn commands(&self, context: Context<'_>, order: SlowCommandOrder) -> Latest<Commands> {
        let (role, node_count) = (context.user.role, context.picture.nodes.len());
        let arriving =
            self.reports.commands.current(role, order, node_count, self.env.clock.boot(), |latest| {
                let gathering = gather_commands(self.inspector(context), context.picture.view.clone(), order);
                publish(gathering, self.env.clock.wall(), latest)
            });
        arriving.wait(REPORT_TIMEOUT).await
    }

    /// Returns all settings of all nodes.
    pub(super) async fn settings(&self, context: Context<'_>) -> Latest<Survey> {
        let (role, node_count) = (context.user.role, context.picture.nodes.len());
        let arriving = self.reports.settings.current(role, (), node_count, self.env.clock.boot(), |latest| {
            let gathering = gather_settings(self.inspector(context), context.picture.view.clone());
            publish(gathering, self.env.clock.wall(), latest)
        });
        arriving.wait(REPORT_TIMEOUT).await
    }
}

/// Asks all `nodes` at once about the index `name`, and adds each answer to `reports` as it arrives.
async fn ask_about_index(
    inspector: Inspector,
    name: String,
    nodes: Vec<NodeId>,
    reports: watch::Sender<IndexReports>,
) {
    reports.send_modify(|reports| reports.retain(|node, _| nodes.contains(node)));
    let (inspector, name, reports) = (&inspector, &name, &reports);
    let asking = nodes.into_iter().map(|node| async move {
        let answer = inspector.ask(node, v1::IndexQuestion { name: name.clone() }).await;
        reports.send_modify(|reports| {
            reports.insert(node, answer);
        });
    });
    join_all(asking).await;
}

async fn gather_commands(
    inspector: Inspector,
    view: View,
    order: SlowCommandOrder,
) -> Result<Commands, String> {
    commands::gather(&inspector, &view, order, SLOW_COMMANDS_LISTED).await.map_err(|why| why.to_string())
}

async fn gather_settings(inspector: Inspector, view: View) -> Result<Survey, String> {
    let nodes = nodes_of(&view, None)?;
    Ok(Survey::gather(&inspector, &view, nodes, Selection::All).await)
}

async fn publish<T>(
    gathering: impl Future<Output = Result<T, String>>,
    asked: UnixMs,
    latest: watch::Sender<Latest<T>>,
) {
    let outcome = gathering.await;
    latest.send_replace(Some(Arc::new(Report { asked, outcome })));
}
