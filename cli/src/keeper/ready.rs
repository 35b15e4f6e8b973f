//! Readiness checks: polls data nodes as a client until the cluster is up and all commands are available.

use crate::output;
use capstan_io::tls::Connector;
use capstan_proto::env::RealNet;
use capstan_proto::level::Level;
use capstan_resp_client::{Decoder, Limits};
use capstan_resp_connection::{Connection, Error};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// How long to wait for the newest feature level. A new cluster reaches it about a second after its start.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(10);
/// The limits of an INFO or CLUSTER INFO reply, which normally has a few hundred bytes.
const LIMITS: Limits =
    Limits { bulk_bytes_max: 16 << 10, line_bytes_max: 16 << 10, values_max: 0, depth_max: 0 };
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until the node reports `cluster_state:ok`. Also returns if the node requires a login or a different
/// certificate, because its state cannot be checked then.
pub(crate) async fn cluster_ok(at: SocketAddr, tls: Option<&Connector>) {
    poll_until(at, tls, &[b"CLUSTER", b"INFO"], "cluster_state:ok").await;
}

/// Waits until the Sentinel port at `at` names a primary that is up.
pub(crate) async fn sentinel_ok(at: SocketAddr, tls: Option<&Connector>) {
    poll_until(at, tls, &[b"INFO", b"SENTINEL"], ",status=ok,").await;
}

/// Waits until `nodes` are at the newest feature level, for at most [`LEVEL_TIMEOUT`]. Use it only if all
/// processes run this release: the others may be upgraded much later.
pub(crate) async fn newest_level(nodes: &[SocketAddr], tls: Option<&Connector>) {
    let wanted = format!("capstan_feature_level:{}\r\n", Level::NEWEST);
    let all = async {
        for at in nodes {
            poll_until(*at, tls, &[b"INFO", b"SERVER"], &wanted).await;
        }
    };
    if tokio::time::timeout(LEVEL_TIMEOUT, all).await.is_err() {
        output::line(format!("  feature level {} is not reached yet: see `capstan status`", Level::NEWEST));
    }
}

/// Polls until the reply contains `wanted`, or the node requires a login or a different certificate.
async fn poll_until(at: SocketAddr, tls: Option<&Connector>, question: &[&[u8]], wanted: &str) {
    loop {
        match tokio::time::timeout(REPLY_TIMEOUT, ask(at, tls, question)).await {
            Ok(Ok(answer)) if answer.contains(wanted) || needs_login(&answer) => return,
            // Give up if the node refuses our certificate: it may require client certificates from a
            // different CA than the one that issued its own.
            Ok(Err(Error::Handshake(error) | Error::Write(error) | Error::Read(error)))
                if tls.is_some() && error.kind() == io::ErrorKind::PermissionDenied =>
            {
                return;
            }
            Ok(_) | Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether `answer` is NOAUTH or NOPERM: the default ACL user has a password, is disabled, or may not
/// run the command.
fn needs_login(answer: &str) -> bool {
    answer.starts_with("NOAUTH") || answer.starts_with("NOPERM")
}

/// Prints the "ready" line that users and scripts wait for.
pub(crate) fn print_ready(took: Duration) {
    let took = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
    output::line(format!("ready after {}", output::duration(took)));
}

/// Returns the text of the reply to `question`, which may be an error reply.
async fn ask(at: SocketAddr, tls: Option<&Connector>, question: &[&[u8]]) -> Result<String, Error> {
    let mut connection = Connection::open(&RealNet, &at.to_string(), tls, Decoder::new(LIMITS)).await?;
    Ok(connection.call(question).await?.text().unwrap_or_default())
}
