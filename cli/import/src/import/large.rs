//! Large keys that keep changing, such as queues and streams. Copying one whole for every write would stall the source.
//!
//! Such a key is copied once, together with the exact replication offset of that copy: its anchor. Later commands on it are sent to
//! the target, each at most once. Whenever the outcome of one is in doubt, the key is copied whole again.

use super::backlog::Replay;
use super::copier::Copier;
use crate::client::{Pipeline, Request};
use crate::resp::{self, Reply};
use crate::selection::Key;
use crate::values::Dump;
use crate::{Result, now, unix_ms};
use capstan_proto::slot::Slot;
use std::collections::HashSet;
use std::ops::RangeInclusive;

/// A key is large from this payload size on.
const LARGE_BYTES: usize = 16 << 10;
const LARGE_KEYS_MAX: usize = 100_000;
/// A command is not replayed on a key that expires this soon. At the target the key might be gone already.
const EXPIRY_MARGIN_MS: u64 = 600_000;
/// The RDB types of hashes whose fields expire. Commands on them are never replayed, for the same reason.
const EXPIRING_HASHES: RangeInclusive<u8> = 22..=25;

/// The target has a key as it was at this offset of this stream, plus the commands replayed since.
pub(super) struct Anchor {
    stream: String,
    offset: u64,
    expires: Option<u64>,
}

fn is_worth_replaying(dump: &Dump) -> bool {
    dump.payload.len() >= LARGE_BYTES && !EXPIRING_HASHES.contains(&dump.payload[0])
}

impl Copier {
    /// Has the backlog keep the commands on the large ones among these keys.
    pub(super) fn note_large(&self, items: &[(Key, Option<Dump>)]) {
        let mut backlog = self.shared.backlog.lock();
        for (key, dump) in items {
            if !dump.as_ref().is_some_and(is_worth_replaying) {
                backlog.large.remove(key);
            } else if backlog.large.len() < LARGE_KEYS_MAX {
                backlog.large.insert(key.clone());
            }
        }
    }

    /// Sends commands to the target. A key for which that is impossible or fails is added to `changed`.
    pub(super) async fn replay(&mut self, mut replays: Vec<Replay>, changed: &mut HashSet<Key>) {
        let horizon = unix_ms() + EXPIRY_MARGIN_MS;
        replays.retain(|replay| {
            let is_usable =
                |it: &&Anchor| *it.stream == *replay.stream && it.expires.is_none_or(|at| at > horizon);
            let anchor = self.anchors.get(&replay.key).filter(is_usable);
            if anchor.is_none() {
                changed.insert(replay.key.clone());
            }
            anchor.is_some_and(|anchor| replay.offset > anchor.offset)
        });
        let selection = &self.shared.options.selection;
        let (requests, keys): (Vec<Request>, Vec<Key>) = replays
            .into_iter()
            .filter(|replay| !changed.contains(&replay.key))
            .map(|Replay { key, command, .. }| {
                (Request::new(selection.target_db(key.db), &key.name, command), key)
            })
            .unzip();
        self.usage.replays += requests.len() as u64;
        let mut replayed = 0;
        for (result, key) in self.target.client.run_once(&requests).await.into_iter().zip(keys) {
            match result {
                Ok(Reply::Error(_)) | Err(_) => _ = changed.insert(key),
                Ok(_) => replayed += 1,
            }
        }
        self.shared.progress.lock().replayed += replayed;
    }

    /// Copies a key whose commands the backlog keeps, and anchors it.
    pub(super) async fn copy_large(&mut self, key: &Key) -> Result<()> {
        let began = now();
        let anchored = self.dump_with_offset(key).await;
        self.large_dumps_took += now().since(began);
        let Some((dump, anchor)) = anchored else {
            self.shared.backlog.lock().large.remove(key);
            return self.copy(std::slice::from_ref(key), true).await;
        };
        let stays_large = is_worth_replaying(&dump);
        self.write(vec![(key.clone(), Some(dump))]).await?;
        if stays_large && self.target.owns(key) {
            self.anchors.insert(key.clone(), anchor);
        } else {
            self.shared.backlog.lock().large.remove(key);
        }
        Ok(())
    }

    /// Reads a key and the replication offset in one transaction. Nothing if the key is gone or moving, or the source refuses.
    async fn dump_with_offset(&mut self, key: &Key) -> Option<(Dump, Anchor)> {
        let commands: [&[&[u8]]; 5] = [
            &[b"MULTI"],
            &[b"INFO", b"replication"],
            &[b"DUMP", &key.name],
            &[self.fetcher.expiry_command.as_bytes(), &key.name],
            &[b"EXEC"],
        ];
        let address = self.source.node_for(Slot::of_key(&key.name)).to_owned();
        let pipeline = Pipeline {
            address,
            db: key.db,
            count: commands.len(),
            commands: commands.map(resp::encode).concat(),
        };
        let executed = self.source.exchange(vec![pipeline]).await.pop()?.ok()?.pop()?;
        let [info, payload, expiry] = executed.items() else { return None };
        let (info, dump) = (info.text(), self.fetcher.dump(payload, expiry)?);
        let (stream, offset) = super::head(&info)?;
        let anchor = Anchor { stream, offset, expires: dump.expires };
        Some((dump, anchor))
    }
}
