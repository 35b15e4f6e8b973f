//! Decides whether the user of a request may see the newest picture.
//!
//! Tokens are checked against the state that this meta server has applied, whereas a picture comes from the
//! leader. A server that lags could accept a revoked token, so it must first have caught up with the picture.

use super::page_url::PageUrl;
use super::session::User;
use super::{Console, VERSION_POLL_INTERVAL, pages};
use crate::admin::live::Picture;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use std::sync::Arc;
use std::time::Duration;

/// How long a request waits for this server to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const BEHIND: &str = "This meta server is behind the others, so it cannot check your login. Try again, or open the \
                      console of another meta server.\n";

/// Why a request is not served.
#[derive(Debug, Clone, Copy)]
pub(super) enum Refusal {
    NotLoggedIn,
    ServerIsBehind,
}

impl Refusal {
    /// Returns the response to a browser. A login leads on to `next`.
    pub(super) fn page(self, next: Option<&PageUrl>) -> Response {
        match self {
            Self::NotLoggedIn => pages::document::login(next, None),
            Self::ServerIsBehind => self.text(),
        }
    }

    /// Returns the response to a script.
    pub(super) fn text(self) -> Response {
        match self {
            Self::NotLoggedIn => (StatusCode::UNAUTHORIZED, "Log in first.\n").into_response(),
            Self::ServerIsBehind => (StatusCode::SERVICE_UNAVAILABLE, BEHIND).into_response(),
        }
    }
}

/// Returns the user of a request, and the newest picture.
pub(super) async fn admit(console: &Console, headers: &HeaderMap) -> Result<(User, Arc<Picture>), Refusal> {
    // The first check keeps strangers from making the console follow the cluster.
    let user = user_of(console, headers)?;
    let picture = console.picture().await;
    if user.identity.is_none() || picture.why_empty().is_some() {
        return Ok((user, picture));
    }
    let catching_up = async {
        while !console.has_applied(picture.view.topology.version) {
            tokio::time::sleep(VERSION_POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(CATCH_UP_TIMEOUT, catching_up).await.map_err(|_| Refusal::ServerIsBehind)?;
    Ok((user_of(console, headers)?, picture))
}

/// Returns the user of a request, according to the credentials that this server has applied so far.
pub(super) fn user_of(console: &Console, headers: &HeaderMap) -> Result<User, Refusal> {
    let state = console.monitor.state();
    let known = state.iter().flat_map(|state| state.credentials().iter());
    // A server that is still loading its store knows no token yet.
    let refusal = if state.is_some() { Refusal::NotLoggedIn } else { Refusal::ServerIsBehind };
    console.sessions.user(headers, known, console.env.clock.wall()).ok_or(refusal)
}
