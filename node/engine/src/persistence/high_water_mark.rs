//! What tells the next life that the log has been longer than it finds it. No reply waits for any of it.
//!
//! The mark is synced once a second, so a power cut leaves none that is older. And since an older copy of the whole log brings its
//! own mark along, a file beside the folder names a position that was durable. It is never synced: an older one is true as well.

use crate::engine::Engine;
use crate::log::wal::folder::Folder;
use crate::log::wal::format::{self, Name, PADDED};
use capstan_proto::ids::{BatchNumber, Position, ShardId};
use std::convert::Infallible;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

const EVERY: Duration = Duration::from_secs(1);
const NAME: &str = "reached";

/// Whose log has been durable how far.
type Reached = (Option<ShardId>, Position);

/// How far the log of this shard has been, if that is known. Blocks.
pub(super) fn reached(folder: &Folder, shard: Option<ShardId>) -> Option<Position> {
    record(folder, 0, shard)
}

/// The same, if the node had no key at that position: then a second record repeats the first. Blocks.
pub(super) fn was_empty(folder: &Folder, shard: ShardId) -> Option<Position> {
    reached(folder, Some(shard)).filter(|first| record(folder, PADDED as u64, Some(shard)) == Some(*first))
}

fn record(folder: &Folder, offset: u64, shard: Option<ShardId>) -> Option<Position> {
    let mut bytes = [0; PADDED];
    folder.files.read(&folder.dir.with_file_name(NAME)).ok()?.read_at(&mut bytes, offset).ok()?;
    format::unpad::<Reached>(&bytes).filter(|reached| reached.0 == shard).map(|reached| reached.1)
}

fn durable(core: &Engine) -> Option<(u64, Reached)> {
    let state = &core.log.journal().state;
    let (stream, shard, batch) = {
        let ledger = &state.lock().ledger;
        (ledger.history.stream, ledger.shard, BatchNumber(ledger.durable()?))
    };
    let epoch = core.log.epochs().iter().rfind(|start| start.first <= batch).map(|start| start.epoch);
    // Else those were the epochs of another history.
    (state.lock().ledger.history.stream == stream)
        .then(|| (stream, (shard, Position { epoch: epoch.unwrap_or_default(), batch })))
}

/// Puts down how far the log is durable now.
pub(super) async fn attest(core: &Engine, folder: &Folder) -> io::Result<()> {
    let (Some((_, reached)), folder) = (durable(core), folder.clone()) else { return Ok(()) };
    // A simulated node has no folder on this machine.
    let is_real = !core.env.disk.inline();
    let is_empty = !core.has_keys() && core.log.last() == reached.1;
    let attest = move || {
        folder.files.read(&folder.path(Name::Mark))?.sync()?;
        if is_real {
            let path = folder.dir.with_file_name(NAME);
            let mut file =
                std::fs::File::options().write(true).create(true).truncate(false).mode(0o640).open(path)?;
            let first = format::pad(&reached)?;
            let second = if is_empty { first.clone() } else { vec![0; PADDED] };
            file.write_all(&[first, second].concat())?;
        }
        Ok(())
    };
    core.env.on_disk(move |_| attest()).await
}

/// Does so whenever that has changed. Whether the disk is sick the log's own calls tell.
pub(super) async fn run(core: &Engine, folder: &Folder) -> Infallible {
    let mut attested = None;
    loop {
        core.log.journal().until(|journal| journal.is_on().then_some(())).await;
        tokio::time::sleep(EVERY).await;
        let now = durable(core);
        if now != attested && attest(core, folder).await.is_ok() {
            attested = now;
        }
    }
}
