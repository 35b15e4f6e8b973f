//! The console's routes. They identify the user, fetch what a page needs beside the picture, and leave the
//! rest to [`pages`].

use super::actions::{self, Action};
use super::admission::{Refusal, admit, user_of};
use super::measurements::{HotKeysForm, ScanForm};
use super::page_url::PageUrl;
use super::pages::{self, Context, Page, inspection};
use super::session::{Cookie, User};
use super::{Console, guard, updates};
use crate::admin::live::Picture;
use crate::admin::view::View;
use axum::Router;
use axum::extract::{DefaultBodyLimit, Form, Query, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use capstan_proto::access::Role;
use capstan_proto::ids::{NodeId, Version};
use capstan_proto::rpc::v1::{self, past_request::At};
use capstan_proto::usage::DETAILED_NODES_MAX;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum size of a request's body.
const BODY_BYTES_MAX: usize = 8 << 10;
/// The delay before a login with an unknown token is tried once more and then refused. The token may be so
/// new that this server has not applied it yet.
const FAILED_LOGIN_DELAY: Duration = Duration::from_millis(200);

/// The files that pages load, with their content types. They need no login.
const ASSETS: [(&str, &str, &str); 3] = [
    ("/assets/console.css", "text/css; charset=utf-8", include_str!("assets/console.css")),
    ("/assets/console.js", "text/javascript; charset=utf-8", include_str!("assets/console.js")),
    ("/assets/icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];

pub(super) fn router(console: Arc<Console>) -> Router {
    let with_assets = ASSETS.into_iter().fold(Router::new(), |router, (path, content_type, text)| {
        router.route(path, get(move || std::future::ready(([(header::CONTENT_TYPE, content_type)], text))))
    });
    with_assets
        .route(updates::PATH, get(updates::open))
        .route(updates::POLL_PATH, get(updates::poll))
        .route("/login", post(log_in).get(|| std::future::ready(Redirect::to("/"))))
        .route("/logout", post(log_out))
        .route("/run", post(run_action))
        .route("/interrupt", post(interrupt_action))
        .route("/big-keys/start", post(start_scan))
        .route("/big-keys/interrupt", post(interrupt_scan))
        .route("/hot-keys/start", post(start_hot_keys))
        .route("/hot-keys/interrupt", post(interrupt_hot_keys))
        .fallback(get(show))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(axum::middleware::from_fn_with_state(Arc::clone(&console), guard::guard))
        .with_state(console)
}

async fn show(State(console): State<Arc<Console>>, headers: HeaderMap, uri: Uri) -> Response {
    let page_url = uri.path_and_query().and_then(|url| PageUrl::parse(url.as_str()));
    let (user, picture) = match admit(&console, &headers).await {
        Ok(admitted) => admitted,
        Err(refusal) => return refusal.page(page_url.as_ref()),
    };
    let context = Context { picture: &picture, user: &user };
    let page = match &page_url {
        Some(page_url) => page(&console, context, page_url).await,
        None => Page::missing("The console has no such page."),
    };
    pages::document::render(Page { is_plain: context.is_plain(), ..page }, &user, page_url.as_ref())
}

/// Builds the page at `page_url`.
pub(super) async fn page(console: &Console, context: Context<'_>, page_url: &PageUrl) -> Page {
    let Context { picture, user } = context;
    if let Some(failure) = picture.why_empty() {
        return Page::without_state(&failure.reason);
    }
    let mut page = match page_url {
        PageUrl::Overview(query) => {
            let samples = console.cluster_samples(picture).await;
            pages::overview::page(context, *query, &samples, &console.jobs.running())
        }
        PageUrl::Shards(query) => {
            match picture.nodes.first().filter(|_| context.is_plain()).and_then(|line| line.shard) {
                Some(number) => shard(console, context, number).await,
                None => pages::lists::shards(context, query),
            }
        }
        PageUrl::Nodes(query) => pages::lists::nodes(context, query),
        PageUrl::Shard(number) => shard(console, context, *number).await,
        PageUrl::Node(id) => pages::details::node(context, *id, &details(console, context, &[*id]).await),
        PageUrl::History(query) => pages::history::list(context, query),
        PageUrl::Event(index) => pages::history::event(context, *index, past(console, picture, *index).await),
        PageUrl::Search(query) => pages::search::page(context, query),
        PageUrl::Index(query) => {
            let nodes = pages::search_index::nodes_to_ask(picture, query);
            pages::search_index::page(context, query, &console.index_reports(context, query, &nodes).await)
        }
        PageUrl::Indexes => super::pages::indexes::page(context.picture),
        PageUrl::BigKeys => inspection::big_keys::page(context, &console.measurements.big_keys.status()),
        PageUrl::HotKeys => inspection::hot_keys::page(context, &console.measurements.hot_keys.status()),
        PageUrl::SlowLog(query) => {
            let report = console.commands(context, query.sort.unwrap_or_default()).await;
            inspection::slow_log::page(context, *query, report.as_deref())
        }
        PageUrl::Settings(query) => {
            let report = console.settings(context).await;
            inspection::settings::page(context, query, report.as_deref())
        }
        PageUrl::Manual(anchor) => pages::manual::page(anchor),
        PageUrl::Plan(_) | PageUrl::Job(_) if !user.may_act() => pages::actions::forbidden(user),
        PageUrl::Plan(action) => {
            pages::actions::plan(action, actions::plan(console.client_of(user), action).await)
        }
        PageUrl::Job(number) => pages::actions::job(context, *number, console.jobs.transcript(*number)),
    };
    page.sections.insert(0, pages::parts::staleness(picture));
    page
}

/// Builds the page of a shard, which is also that of a plain group.
async fn shard(console: &Console, context: Context<'_>, number: u32) -> Page {
    let members = context.picture.nodes.iter().filter(|line| line.shard == Some(number));
    let members = Vec::from_iter(members.map(|line| line.id));
    pages::details::shard(context, number, &details(console, context, &members).await)
}

/// Fetches the detailed usage reports of `nodes`, without what the user may not see.
async fn details(
    console: &Console,
    context: Context<'_>,
    nodes: &[NodeId],
) -> BTreeMap<NodeId, v1::NodeUsage> {
    if nodes.is_empty() {
        return BTreeMap::new();
    }
    let mut client = console.reader.lock().clone();
    let mut reports =
        client.usage(&context.picture.group, &nodes[..nodes.len().min(DETAILED_NODES_MAX)]).await;
    *console.reader.lock() = client;
    let role = if context.shows_user_data() { context.user.role } else { Role::Viewer };
    reports.values_mut().for_each(|report| capstan_meta::usage::redact_for_role(report, role));
    reports
}

/// Fetches the cluster state as it was at `index`.
async fn past(console: &Console, picture: &Picture, index: u64) -> Result<View, String> {
    let mut client = console.reader.lock().clone();
    // The console's own server may not have applied an event that the picture has.
    let is_applied = console.has_applied(Version { index, ..picture.view.topology.version });
    let request =
        v1::PastRequest { at: Some(At::Index(index)), linearizable: picture.group.quorum && !is_applied };
    let v1::PastReply { version, rows, .. } = client.past(request).await.map_err(|why| why.to_string())?;
    View::read(v1::StateReply { version, rows, ..Default::default() }).map_err(|why| why.to_string())
}

#[derive(Deserialize)]
struct LoginForm {
    token: String,
    /// The page to show afterwards.
    #[serde(default)]
    next: String,
}

async fn log_in(
    State(console): State<Arc<Console>>,
    headers: HeaderMap,
    Form(form): Form<LoginForm>,
) -> Response {
    let attempt = || {
        let state = console.monitor.state();
        let known = state.iter().flat_map(|state| state.credentials().iter());
        console.sessions.log_in(&form.token, known, console.env.clock.wall())
    };
    // Parsing keeps the redirect within the console.
    let (next, mut cookie) = (PageUrl::parse(&form.next), attempt());
    if cookie.is_none() {
        tokio::time::sleep(FAILED_LOGIN_DELAY).await;
        cookie = attempt();
    }
    let Some(cookie) = cookie else {
        tracing::warn!("a login to the console failed");
        return pages::document::login(
            next.as_ref(),
            Some("This token is not known, or was revoked, or has expired."),
        );
    };
    let next = next.map_or_else(|| "/".to_owned(), |page_url| page_url.to_string());
    ([(header::SET_COOKIE, cookie.header(&headers))], Redirect::to(&next)).into_response()
}

async fn log_out(headers: HeaderMap) -> Response {
    ([(header::SET_COOKIE, Cookie::ended().header(&headers))], Redirect::to("/")).into_response()
}

/// Returns `user` if that user may change something, or else the response that refuses the request.
fn as_operator(user: Result<User, Refusal>) -> Result<User, Box<Response>> {
    match user {
        Ok(user) if user.may_act() => Ok(user),
        Ok(user) => Err(pages::document::render(pages::actions::forbidden(&user), &user, None).into()),
        Err(refusal) => Err(refusal.page(None).into()),
    }
}

#[derive(Deserialize)]
struct RunForm {
    /// The index of the cluster state on which the plan was based.
    index: u64,
}

async fn run_action(
    State(console): State<Arc<Console>>,
    headers: HeaderMap,
    Query(action): Query<Action>,
    Form(form): Form<RunForm>,
) -> Response {
    let user = match as_operator(admit(&console, &headers).await.map(|(user, _)| user)) {
        Ok(user) => user,
        Err(refusal) => return *refusal,
    };
    match console.jobs.start(console.client_of(&user), &action, form.index).await {
        Ok(number) => Redirect::to(&PageUrl::Job(number).to_string()).into_response(),
        Err(why) => {
            let page = Page { status: StatusCode::CONFLICT, ..pages::actions::not_started(&action, &why) };
            pages::document::render(page, &user, None)
        }
    }
}

#[derive(Deserialize)]
struct InterruptForm {
    number: u64,
}

async fn interrupt_action(
    State(console): State<Arc<Console>>,
    headers: HeaderMap,
    Form(form): Form<InterruptForm>,
) -> Response {
    // No other server can stop the action, so this one does not have to catch up first.
    if let Err(refusal) = as_operator(user_of(&console, &headers)) {
        return *refusal;
    }
    console.jobs.interrupt(form.number);
    Redirect::to(&PageUrl::Job(form.number).to_string()).into_response()
}

async fn start_scan(
    State(console): State<Arc<Console>>,
    headers: HeaderMap,
    Form(form): Form<ScanForm>,
) -> Response {
    let admitted = admit(&console, &headers).await;
    start_measurement(admitted, &PageUrl::BigKeys, |context| console.start_scan(context, &form))
}

async fn start_hot_keys(
    State(console): State<Arc<Console>>,
    headers: HeaderMap,
    Form(form): Form<HotKeysForm>,
) -> Response {
    let admitted = admit(&console, &headers).await;
    start_measurement(admitted, &PageUrl::HotKeys, |context| {
        console.start_hot_keys(context, &form);
        Ok(())
    })
}

/// Calls `start` if the user may see its result, and then leads to `page_url`.
fn start_measurement(
    admitted: Result<(User, Arc<Picture>), Refusal>,
    page_url: &PageUrl,
    start: impl FnOnce(Context<'_>) -> Result<(), String>,
) -> Response {
    let (user, picture) = match admitted {
        Ok(admitted) => admitted,
        Err(refusal) => return refusal.page(Some(page_url)),
    };
    let context = Context { picture: &picture, user: &user };
    let refused = |status, why: &str| Page { status, ..inspection::not_started(why, page_url) };
    let page = if !user.may_act() {
        pages::actions::forbidden(&user)
    } else if !context.shows_user_data() {
        refused(StatusCode::CONFLICT, "the console has no current cluster state: try again when it has one")
    } else if let Err(why) = start(context) {
        refused(StatusCode::BAD_REQUEST, &why)
    } else {
        return Redirect::to(&page_url.to_string()).into_response();
    };
    pages::document::render(page, &user, None)
}

async fn interrupt_scan(State(console): State<Arc<Console>>, headers: HeaderMap) -> Response {
    if let Err(refusal) = as_operator(user_of(&console, &headers)) {
        return *refusal;
    }
    console.measurements.big_keys.interrupt();
    Redirect::to(&PageUrl::BigKeys.to_string()).into_response()
}

async fn interrupt_hot_keys(State(console): State<Arc<Console>>, headers: HeaderMap) -> Response {
    if let Err(refusal) = as_operator(user_of(&console, &headers)) {
        return *refusal;
    }
    console.measurements.hot_keys.interrupt();
    Redirect::to(&PageUrl::HotKeys.to_string()).into_response()
}
