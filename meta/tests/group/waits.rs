//! Waits for conditions of a meta group.

use crate::asker::{Answer, Consistency, TestClient};
use crate::servers::Server;
use capstan_proto::env::Env;
use std::time::Duration;

pub(crate) const LIMIT: Duration = Duration::from_secs(60);

pub(crate) async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(LIMIT, waiting).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

/// Repeats `attempt` until it succeeds. After [`LIMIT`], it panics with the last error.
pub(crate) async fn until_ok<T, E: std::fmt::Display>(
    what: &str,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let deadline = Env::real().clock.boot().after(LIMIT);
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => {
                assert!(Env::real().clock.boot() < deadline, "timed out waiting until {what}: {error}")
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Commits a change, and waits until every one of `servers` has applied it.
pub(crate) async fn commit_on(asker: &mut TestClient, servers: &[Server]) {
    let id = asker.fresh_id();
    assert!(matches!(asker.set(id, "1000", LIMIT).await, Answer::Done { .. }));
    for server in servers.chunks(1) {
        let mut alone = TestClient::of(server);
        eventually("the server has applied the change", async || {
            let events = alone.try_events_by_author(Consistency::Local, LIMIT).await;
            events.is_ok_and(|events| events.contains_key(&id.to_string()))
        })
        .await;
    }
}
