//! Keeps an open page up to date. Each new picture is rendered as that page, and the sections that differ
//! are sent as one server-sent event.
//!
//! A browser opens only six connections to a server, and a proxy may hold a stream back. So only one window of
//! a browser has a stream, and a page without a working stream polls for all its sections.

use super::admission::admit;
use super::page_url::PageUrl;
use super::pages::{Context, Page};
use super::{Console, routes};
use crate::admin::live::Picture;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use capstan_proto::env::BootInstant;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, watch};

pub(super) const PATH: &str = "/updates";
pub(super) const POLL_PATH: &str = "/sections";
/// The maximum number of open streams.
pub(super) const STREAMS_MAX: usize = 64;
/// A viewer gets a stream only while fewer than this are open.
const VIEWER_STREAMS_MAX: usize = 48;
/// A stream ends after this time, and the browser opens another.
pub(super) const STREAM_LIFETIME: Duration = Duration::from_secs(300);
/// The longest time between two events. The page's script takes a longer silence for a lost connection.
const SILENCE_MAX: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
pub(super) struct UpdatesQuery {
    /// The path and the query of the page.
    page: String,
}

impl UpdatesQuery {
    /// Returns the page, if it exists and follows the cluster.
    fn live_page(&self) -> Option<PageUrl> {
        PageUrl::parse(&self.page).filter(PageUrl::is_live)
    }
}

const NO_SUCH_PAGE: (StatusCode, &str) = (StatusCode::NOT_FOUND, "No such page has updates.\n");

/// One page's stream of updates.
struct Updates {
    console: Arc<Console>,
    page_url: PageUrl,
    /// The request's headers, with which the user's session is checked again for each update.
    headers: HeaderMap,
    pictures: watch::Receiver<Option<Arc<Picture>>>,
    /// The sections that the browser has.
    sent: Vec<String>,
    ends: BootInstant,
    _permit: OwnedSemaphorePermit,
}

/// Answers with one update, which has all sections.
pub(super) async fn poll(
    State(console): State<Arc<Console>>,
    headers: HeaderMap,
    Query(query): Query<UpdatesQuery>,
) -> Response {
    let (user, picture) = match admit(&console, &headers).await {
        Ok(admitted) => admitted,
        Err(refusal) => return refusal.text(),
    };
    let Some(page_url) = query.live_page() else { return NO_SUCH_PAGE.into_response() };
    let page = routes::page(&console, Context { picture: &picture, user: &user }, &page_url).await;
    ([(header::CONTENT_TYPE, "application/json")], update(page, &mut Vec::new())).into_response()
}

/// Answers with a stream of updates.
pub(super) async fn open(
    State(console): State<Arc<Console>>,
    headers: HeaderMap,
    Query(query): Query<UpdatesQuery>,
) -> Response {
    let streams_max = match admit(&console, &headers).await {
        Ok((user, _)) if user.may_act() => STREAMS_MAX,
        Ok(_) => VIEWER_STREAMS_MAX,
        Err(refusal) => return refusal.text(),
    };
    let Some(page_url) = query.live_page() else { return NO_SUCH_PAGE.into_response() };
    let has_room = STREAMS_MAX - console.streams.available_permits() < streams_max;
    let Some(_permit) = Arc::clone(&console.streams).try_acquire_owned().ok().filter(|_| has_room) else {
        let text =
            format!("{streams_max} pages are open. Close one, or use another meta server's console.\n");
        return (StatusCode::TOO_MANY_REQUESTS, text).into_response();
    };
    let (pictures, ends) = (console.pictures.subscribe(), console.env.clock.boot().after(STREAM_LIFETIME));
    let updates = Updates { console, page_url, headers, pictures, sent: Vec::new(), ends, _permit };
    let events = futures_util::stream::unfold(updates, |mut updates| async move {
        Some((Ok::<_, !>(updates.next().await?), updates))
    });
    Sse::new(events).into_response()
}

impl Updates {
    /// Waits for the next update. Returns `None` once the stream's time is up or the session has ended.
    async fn next(&mut self) -> Option<Event> {
        if !self.sent.is_empty() {
            let _ = tokio::time::timeout(SILENCE_MAX, self.pictures.changed()).await;
        }
        self.pictures.mark_unchanged();
        let admitted = admit(&self.console, &self.headers).await.ok();
        let (user, picture) = admitted.filter(|_| self.console.env.clock.boot() < self.ends)?;
        let page =
            routes::page(&self.console, Context { picture: &picture, user: &user }, &self.page_url).await;
        Some(Event::default().data(update(page, &mut self.sent)))
    }
}

/// Returns the JSON that turns the sections `sent` into those of `page`, and records the latter in `sent`.
fn update(page: Page, sent: &mut Vec<String>) -> String {
    let sections = Vec::from_iter(page.sections.into_iter().map(maud::Html::into_string));
    let changed = sections.iter().enumerate().filter(|(at, html)| sent.get(*at) != Some(*html));
    let update = serde_json::json!({ "count": sections.len(), "sections": BTreeMap::from_iter(changed) });
    *sent = sections;
    update.to_string()
}
