//! A replication link to one primary of the source. It reads as fast as the primary sends, whatever the
//! target does: the snapshot goes to a file and the stream into the backlog. So the primary's output buffer
//! does not grow while the snapshot is loaded.

use super::backlog::Position;
use super::unknown::CommandResolver;
use super::{CAPSTAN_STREAM_ID, Shared, snapshot, state};
use crate::client::{check_reply, optional};
use crate::connection::{Connection, Reader, Writer};
use crate::layout::Route;
use crate::resp::{self, Reply};
use crate::{Error, Result, now};
use capstan_node_store::rdb::file::aux_field;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufWriter};

/// A diskless transfer ends with a random mark of this length.
const MARK_BYTES: usize = 40;
/// A snapshot's auxiliary fields, such as `repl-stream-db`, are within this many bytes of its start.
const HEAD_BYTES: usize = 1024;
const FILE_BUFFER: usize = 1 << 20;
/// The interval between acknowledgements. After a diskless transfer, the primary starts the stream at the
/// first acknowledgement that arrives once it is ready.
const ACK_EVERY: Duration = Duration::from_millis(100);
/// The minimum read timeout. An idle primary pings every 10 s by default.
const READ_TIMEOUT_MIN: Duration = Duration::from_secs(60);
const HANDOVER_MAX: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(10);
/// Valkey sends a snapshot in its newer format only to a replica that states a new enough version. Redis does
/// not know this option.
const ANNOUNCE_VERSION: [&str; 3] = ["REPLCONF", "version", "9.2.0"];
/// Lowers the version that the import has announced, once PSYNC is answered. Valkey's CLUSTER SETSLOT waits
/// for every replica above version 7.2 to acknowledge it, which the import never does. GETACK suppresses the
/// reply, because a primary drops a replica whose command has one.
const LOWER_VERSION: [&str; 5] = ["REPLCONF", "version", "7.2.0", "GETACK", "*"];

/// Makes a Capstan source say `PING "batch N"` when it has sent the commands up to batch N.
const ASK_FOR_BATCHES: [&str; 3] = ["REPLCONF", "capa", "capstan-batches"];

fn is_capstan(info: &str) -> bool {
    resp::field(info, CAPSTAN_STREAM_ID).is_some()
}

/// Why a link ended.
pub(super) enum LinkError {
    /// The primary does not allow PSYNC. The text includes its error reply.
    Forbidden(String),
    Failed(Error),
}

impl From<Error> for LinkError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Replicates from a primary until an error occurs.
pub(super) async fn run(shared: &Shared, address: &str, route: &Route) -> std::result::Result<!, LinkError> {
    let mut connection = shared.options.source.connect(route).await?;
    connection.reader.timeout = connection.reader.timeout.max(READ_TIMEOUT_MIN);
    let label = connection.reader.label.clone();
    let info = check_reply(connection.call(&["INFO", "replication"]).await?, "INFO", &label)?.text();
    let (stream, offset) = synchronize(shared, address, &info, &mut connection).await?;
    shared.backlog.lock().linked.insert(address.to_owned(), stream.clone());
    shared.received.notify_one();
    let Connection { reader, writer } = &mut connection;
    tokio::select! {
        Err(error) = receive(shared, reader, route, &stream, is_capstan(&info), offset) => Err(error.into()),
        Err(error) = acknowledge(writer) => Err(error.into()),
    }
}

/// Returns the id and offset of a stream that the primary with this `info` may be able to continue.
async fn position_for(shared: &Shared, info: &str) -> Option<(String, u64)> {
    let own_id = if is_capstan(info) { CAPSTAN_STREAM_ID } else { "master_replid" };
    let ids = [own_id, "master_replid2"].map(|name| resp::field(info, name).unwrap_or_default());
    let is_linked = |id: &str| shared.backlog.lock().linked.values().any(|stream| **stream == *id);
    // After a failover, the link to the former primary may not have ended yet.
    let began = now();
    while ids.into_iter().any(is_linked) && now().since(began) < HANDOVER_MAX {
        tokio::time::sleep(POLL_EVERY).await;
    }
    let mut free = ids.into_iter().filter(|id| !is_linked(id));
    free.find_map(|id| Some((id.to_owned(), shared.backlog.lock().positions.get(id)?.offset)))
}

/// Continues a stream that this primary knows, or takes a snapshot. Returns the stream's id, and the offset
/// of its next byte.
async fn synchronize(
    shared: &Shared,
    address: &str,
    info: &str,
    connection: &mut Connection,
) -> std::result::Result<(Arc<str>, u64), LinkError> {
    let label = connection.reader.label.clone();
    // Redis takes a renamed PSYNC for SYNC, and then sends neither an id nor an offset.
    if shared.options.source.renames.is_renamed(b"PSYNC") {
        return Err(LinkError::Forbidden(format!(
            "{label} has renamed PSYNC, which works only under its own name"
        )));
    }
    let known = position_for(shared, info).await;
    // No listening port is announced, so Sentinel cannot promote this replica.
    let mut reply = connection.call(&["REPLCONF", "capa", "eof", "capa", "psync2"]).await?;
    let mut has_stated_version = false;
    if !matches!(reply, Reply::Error(_)) {
        let option = if is_capstan(info) { &ASK_FOR_BATCHES } else { &ANNOUNCE_VERSION };
        has_stated_version =
            !matches!(optional(connection, option).await?, Reply::Error(_)) && !is_capstan(info);
        let (id, next) = known.as_ref().map_or(("?", "-1".into()), |(id, at)| (&**id, (at + 1).to_string()));
        reply = connection.call(&["PSYNC", id, &next]).await?;
    }
    let answer = match check_reply(reply, "replication", &label) {
        Err(Error::Refused(why)) => return Err(LinkError::Forbidden(why)),
        other => other?.text(),
    };
    if has_stated_version {
        connection.writer.send(&resp::encode(&LOWER_VERSION)).await?;
    }
    match (&answer.split(' ').collect::<Vec<_>>()[..], known) {
        (["CONTINUE", new @ ..], Some((old, offset))) => {
            let new = new.first().copied().unwrap_or(&old);
            shared.backlog.lock().continued(&old, new);
            shared.progress.lock().partial_syncs += 1;
            shared.notice(format!("{label} continues its replication stream at offset {offset}"));
            Ok((new.into(), offset))
        }
        (["FULLRESYNC", id, offset], known) => {
            let offset = offset.parse::<u64>().ok().filter(|offset| i64::try_from(*offset).is_ok());
            let offset = offset.ok_or_else(|| connection.reader.malformed())?;
            shared.notice(match known {
                Some(_) => {
                    format!("{label} cannot continue its replication stream, and sends a new snapshot")
                }
                None => format!("{label} sends a snapshot"),
            });
            let known = known.map(|(old, _)| old);
            take_snapshot(shared, address, &mut connection.reader, id, offset, known).await?;
            Ok(((*id).into(), offset))
        }
        _ => Err(connection.reader.malformed().into()),
    }
}

/// Receives a snapshot after which the stream `id` continues at `offset`, and adds it to the backlog. It replaces
/// the stream `known`.
async fn take_snapshot(
    shared: &Shared,
    address: &str,
    reader: &mut Reader,
    id: &str,
    offset: u64,
    known: Option<String>,
) -> Result<()> {
    let path = state::snapshot_path(&shared.options.state, address);
    let db = download(shared, reader, &path).await;
    let db = db.inspect_err(|_| state::discard(&path))?;
    shared.progress.lock().full_syncs += 1;
    let file = path.clone();
    let indexes = tokio::task::spawn_blocking(move || snapshot::search_indexes(&file)).await;
    let mut backlog = shared.backlog.lock();
    match indexes {
        Ok(Some(indexes)) => backlog.unreported.add_snapshot(indexes),
        Ok(None) | Err(_) => backlog.unreported.forget_indexes(),
    }
    backlog.work.snapshots.push((address.to_owned(), path));
    backlog.work.functions = true;
    backlog.work.indexes = true;
    backlog.work.sweep |= known.is_some() || shared.has_resumed;
    if let Some(old) = known {
        backlog.positions.remove(&old);
        backlog.inherited.remove(&old);
    }
    backlog.positions.insert(id.to_owned(), Position { offset, db });
    Ok(())
}

/// Writes a snapshot to a file, and returns the database that the stream has selected after it. The end mark
/// of a diskless transfer stays in the file, after the snapshot.
async fn download(shared: &Shared, reader: &mut Reader, path: &Path) -> Result<Option<u8>> {
    let line = reader.line().await?;
    let mark = line.strip_prefix(b"$EOF:").filter(|mark| mark.len() == MARK_BYTES);
    let mut left = match (mark, line.split_first()) {
        (Some(_), _) => usize::MAX,
        (None, Some((b'$', size))) => resp::number(size).ok_or_else(|| reader.malformed())?,
        (None, _) => {
            let (label, why) = (&reader.label, line.escape_ascii());
            return Err(Error::Unavailable(format!("{label} sends no snapshot: {why}")));
        }
    };
    let failed = |why| state::failed("write", path, &why);
    let file = tokio::fs::File::options().write(true).create_new(true).mode(0o600).open(path).await;
    let mut file = BufWriter::with_capacity(FILE_BUFFER, file.map_err(failed)?);
    let (mut head, mut tail) = (Vec::new(), Vec::new());
    // A diskless transfer ends with `mark`. The primary sends nothing more until it gets an acknowledgement,
    // so it is enough to look for the mark in the last bytes received.
    while left > 0 && mark != Some(&tail[..]) {
        let bytes = reader.read_up_to(left).await?;
        file.write_all(&bytes).await.map_err(failed)?;
        left -= bytes.len();
        head.extend(bytes.iter().take(HEAD_BYTES - head.len()));
        tail.extend_from_slice(&bytes[bytes.len().saturating_sub(MARK_BYTES)..]);
        tail.drain(..tail.len().saturating_sub(MARK_BYTES));
        shared.progress.lock().snapshot_bytes += bytes.len() as u64;
    }
    file.flush().await.map_err(failed)?;
    Ok(aux_field(&head, "repl-stream-db").map_or(Some(0), |db| resp::number(&db)))
}

async fn receive(
    shared: &Shared,
    reader: &mut Reader,
    route: &Route,
    stream: &Arc<str>,
    counts_batches: bool,
    mut offset: u64,
) -> Result<!> {
    let mut resolver = CommandResolver::new(&shared.options, route);
    loop {
        let start = reader.consumed();
        let Reply::Array(command) = reader.reply().await? else { return Err(reader.malformed()) };
        let mut words: Vec<&[u8]> = command.iter().map(Reply::bytes).collect();
        let name = resolver.original_name(&words).await?;
        match (&name, words.first_mut()) {
            (Some(name), Some(first)) => *first = name,
            _ => words.clear(),
        }
        let end = match (counts_batches, &words[..]) {
            (false, _) => offset + (reader.consumed() - start),
            (true, [b"PING", text]) => text.strip_prefix(b"batch ").and_then(resp::number).unwrap_or(offset),
            (true, _) => offset,
        };
        shared.backlog.lock().add(stream, &words, offset..end, &shared.options.selection)?;
        offset = end;
        shared.received.notify_one();
        while shared.backlog.lock().is_full() {
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
}

/// Sends REPLCONF ACK periodically, to keep the link alive. The offset is always 0, so WAIT never counts this
/// replica, and FAILOVER never chooses it.
async fn acknowledge(writer: &mut Writer) -> Result<!> {
    let ack = resp::encode(&["REPLCONF", "ACK", "0"]);
    loop {
        writer.send(&ack).await?;
        tokio::time::sleep(ACK_EVERY).await;
    }
}
