//! Readiness checks: polls data nodes as a client until the cluster is up and all commands are available.

use crate::output;
use capstan_io::tls::Connector;
use capstan_proto::env::Stream;
use capstan_proto::level::Level;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const CLUSTER_INFO: &[u8] = b"*2\r\n$7\r\nCLUSTER\r\n$4\r\nINFO\r\n";
const INFO_SERVER: &[u8] = b"*2\r\n$4\r\nINFO\r\n$6\r\nSERVER\r\n";
const INFO_SENTINEL: &[u8] = b"*2\r\n$4\r\nINFO\r\n$8\r\nSENTINEL\r\n";
/// How long to wait for the newest feature level. A new cluster reaches it about a second after its start.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of bytes to read of an INFO or CLUSTER INFO reply, which normally has a few hundred.
const REPLY_BYTES_MAX: usize = 16 << 10;
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until the node reports `cluster_state:ok`. Also returns if the node requires a login or a different
/// certificate, because its state cannot be checked then.
pub(crate) async fn cluster_ok(at: SocketAddr, tls: Option<&Connector>) {
    poll_until(at, tls, CLUSTER_INFO, b"cluster_state:ok").await;
}

/// Waits until the Sentinel port at `at` names a primary that is up.
pub(crate) async fn sentinel_ok(at: SocketAddr, tls: Option<&Connector>) {
    poll_until(at, tls, INFO_SENTINEL, b",status=ok,").await;
}

/// Waits until `nodes` are at the newest feature level, for at most [`LEVEL_TIMEOUT`]. Use it only if all
/// processes run this release: the others may be upgraded much later.
pub(crate) async fn newest_level(nodes: &[SocketAddr], tls: Option<&Connector>) {
    let wanted = format!("capstan_feature_level:{}\r\n", Level::NEWEST);
    let all = async {
        for at in nodes {
            poll_until(*at, tls, INFO_SERVER, wanted.as_bytes()).await;
        }
    };
    if tokio::time::timeout(LEVEL_TIMEOUT, all).await.is_err() {
        output::line(format!("  feature level {} is not reached yet: see `capstan status`", Level::NEWEST));
    }
}

/// Polls until the reply contains `wanted`, or the node requires a login or a different certificate.
async fn poll_until(at: SocketAddr, tls: Option<&Connector>, question: &[u8], wanted: &[u8]) {
    loop {
        match tokio::time::timeout(REPLY_TIMEOUT, ask(at, tls, question)).await {
            Ok(Ok(answer)) if contains(&answer, wanted) || needs_login(&answer) => return,
            // Give up if the node refuses our certificate: it may require client certificates from a
            // different CA than the one that issued its own.
            Ok(Err(error)) if tls.is_some() && error.kind() == io::ErrorKind::PermissionDenied => return,
            Ok(_) | Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether `answer` is NOAUTH or NOPERM: the default ACL user has a password, is disabled, or may not
/// run the command.
fn needs_login(answer: &[u8]) -> bool {
    answer.starts_with(b"-NOAUTH") || answer.starts_with(b"-NOPERM")
}

/// Prints the "ready" line that users and scripts wait for.
pub(crate) fn print_ready(took: Duration) {
    let took = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
    output::line(format!("ready after {}", output::duration(took)));
}

async fn ask(at: SocketAddr, tls: Option<&Connector>, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream: Stream = match tls {
        Some(tls) => tls.connect(&at.to_string()).await?,
        None => Box::new(TcpStream::connect(at).await?),
    };
    stream.write_all(question).await?;
    let mut answer = Vec::new();
    let mut part = [0; 1024];
    while answer.len() < REPLY_BYTES_MAX && !is_complete(&answer) {
        let count = stream.read(&mut part).await?;
        if count == 0 {
            break;
        }
        answer.extend_from_slice(&part[..count]);
    }
    Ok(answer)
}

/// Returns whether enough of an INFO or CLUSTER INFO reply has arrived: an error line, the end of the text,
/// or the `cluster_state` line.
fn is_complete(answer: &[u8]) -> bool {
    let error = answer.starts_with(b"-") && answer.ends_with(b"\r\n");
    error
        || answer.ends_with(b"\r\n\r\n")
        || contains(answer, b"cluster_state:ok\r\n")
        || contains(answer, b"cluster_state:fail\r\n")
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}
