//! Lets the next incarnation detect that the WAL used to be longer than it is now. No reply waits for this.
//!
//! The sync mark is fsynced once a second, so after a power failure it is at most that old. An older copy of
//! the whole WAL directory would bring its own mark along, so the file `reached`, outside that directory,
//! also records a durable position. That file is never fsynced, because an older position is still true.

use crate::engine::Engine;
use crate::log::wal::dir::WalDir;
use crate::log::wal::format::{self, FileName, PADDED_BYTES};
use capstan_proto::ids::{BatchNumber, Position, ShardId};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

const RECORD_INTERVAL: Duration = Duration::from_secs(1);
const NAME: &str = "reached";

/// A shard, and the position up to which its WAL has been durable.
type Reached = (Option<ShardId>, Position);

/// Returns the highest recorded durable position of the WAL of `shard`, if known. Blocking.
pub(super) fn reached(dir: &WalDir, shard: Option<ShardId>) -> Option<Position> {
    record(dir, 0, shard)
}

/// Like [`reached`], but returns `None` unless the node had no keys at that position. The file indicates that
/// by holding the record twice. Blocking.
pub(super) fn was_empty(dir: &WalDir, shard: ShardId) -> Option<Position> {
    reached(dir, Some(shard)).filter(|first| record(dir, PADDED_BYTES as u64, Some(shard)) == Some(*first))
}

fn record(dir: &WalDir, offset: u64, shard: Option<ShardId>) -> Option<Position> {
    let mut bytes = [0; PADDED_BYTES];
    dir.files.read(&dir.root.with_file_name(NAME)).ok()?.read_at(&mut bytes, offset).ok()?;
    format::unpad::<Reached>(&bytes).filter(|reached| reached.0 == shard).map(|reached| reached.1)
}

fn durable(core: &Engine) -> Option<(u64, Reached)> {
    let state = &core.log.wal().state;
    let (stream, shard, batch) = {
        let watermarks = &state.lock().watermarks;
        (watermarks.current.stream, watermarks.shard, BatchNumber(watermarks.durable()?))
    };
    let epoch = core.log.epochs().iter().rfind(|start| start.first <= batch).map(|start| start.epoch);
    // Return `None` if the WAL has started over meanwhile, because `epoch` may then not belong to `batch`.
    (state.lock().watermarks.current.stream == stream)
        .then(|| (stream, (shard, Position { epoch: epoch.unwrap_or_default(), batch })))
}

/// Fsyncs the sync mark, and writes the position up to which the WAL is durable to the file `reached`.
pub(super) async fn persist(core: &Engine, dir: &WalDir) -> io::Result<()> {
    let (Some((_, reached)), dir) = (durable(core), dir.clone()) else { return Ok(()) };
    // A simulated node has no directory on the real file system.
    let is_real = !core.env.disk.inline();
    let is_empty = !core.has_keys() && core.log.last() == reached.1;
    let attest = move || {
        dir.files.read(&dir.path(FileName::Mark))?.sync()?;
        if is_real {
            let path = dir.root.with_file_name(NAME);
            let mut file =
                std::fs::File::options().write(true).create(true).truncate(false).mode(0o640).open(path)?;
            let first = format::pad(&reached)?;
            let second = if is_empty { first.clone() } else { vec![0; PADDED_BYTES] };
            file.write_all(&[first, second].concat())?;
        }
        Ok(())
    };
    core.env.on_disk(move |_| attest()).await
}

/// Records the durable position whenever it has changed. Errors are ignored, because the WAL's own I/O
/// detects a failed disk.
pub(super) async fn run(core: &Engine, dir: &WalDir) -> ! {
    let mut attested = None;
    loop {
        core.log.wal().until(|wal| wal.is_on().then_some(())).await;
        tokio::time::sleep(RECORD_INTERVAL).await;
        let now = durable(core);
        if now != attested && persist(core, dir).await.is_ok() {
            attested = now;
        }
    }
}
