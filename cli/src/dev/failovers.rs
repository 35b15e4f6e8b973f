//! Reports crashes and failovers of the dev cluster in its terminal, from the history of the meta group.

use crate::admin::client::Client;
use crate::admin::history_text;
use crate::admin::view::View;
use crate::{output, time};
use capstan_proto::event::{Facts, Kind, Subject};
use capstan_proto::rpc::v1;
use std::time::Duration;

/// The delay between two requests for new events.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Prints each crash and each promotion that is recorded at `since_ms` (Unix time) or later.
pub(super) async fn report(mut client: Client, since_ms: u64) -> ! {
    let mut request = v1::HistoryRequest::default();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        // Ignore errors: no failover happens while no meta server answers, and the next request gets any
        // missed events.
        let Ok(history) = client.history(request.clone()).await else { continue };
        let last_index = history.events.iter().filter_map(|event| event.version).map(|at| at.index).max();
        let is_news = |event: &&v1::HistoryEvent| event.time_ms >= since_ms && is_reported(event);
        let news = Vec::from_iter(history.events.iter().filter(is_news));
        if !news.is_empty() {
            let Ok(view) = View::fetch_or_stale(&mut client, false).await else { continue };
            news.into_iter().for_each(|event| print(&view, event));
        }
        request.after_index = last_index.unwrap_or(request.after_index);
    }
}

fn is_reported(event: &v1::HistoryEvent) -> bool {
    matches!(Facts::of(event).kind, Kind::Promoted | Kind::NodeDied)
}

fn print(view: &View, event: &v1::HistoryEvent) {
    let (when, sentence) = (time::time_of_day(event.time_ms), history_text::event(view, event));
    let Some(loss) = history_text::loss(event) else { return output::line(format!("{when}  {sentence}")) };
    output::line(format!("{when}  failover: {sentence}"));
    output::line(format!("  {loss}"));
    if let Some(shard) = Subject::of(event).shard.and_then(|id| view.topology.shards.get(&id)) {
        output::verbatim(format!("  details: {} why {} --evidence", super::invoked_as(), shard.number));
    }
}
