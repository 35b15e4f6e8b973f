//! Handles large keys that keep changing, such as queues and streams. Copying one in full for every write
//! would stall the source.
//!
//! Such a key is copied once, together with the exact replication offset of that copy, which is called its
//! anchor. Later commands on the key are replayed at the target, each at most once. Whenever the outcome of a
//! command is in doubt, the key is copied in full again.

use super::backlog::Replay;
use super::copier::Copier;
use crate::client::{Pipeline, Request};
use crate::resp::{self, Reply};
use crate::selection::Key;
use crate::values::{Dump, EXPIRING_COLLECTIONS};
use crate::{Result, now, unix_ms};
use capstan_proto::slot::Slot;
use std::collections::HashSet;

/// A key whose DUMP payload has at least this many bytes is large: its commands are replayed instead of
/// copying it again.
const LARGE_BYTES: usize = 16 << 10;
const LARGE_KEYS_MAX: usize = 100_000;
/// Commands are not replayed on a key that expires within this time, because the key might already have
/// expired at the target.
const EXPIRY_MARGIN_MS: u64 = 600_000;

/// The point at which a large key was copied: the target has its value as of `offset` in the replication
/// stream `stream`, plus the commands replayed since.
pub(super) struct Anchor {
    stream: String,
    offset: u64,
    expires: Option<u64>,
}

/// Commands on a collection with expiring elements are never replayed, because an element might already have expired at
/// the target.
fn is_worth_replaying(dump: &Dump) -> bool {
    dump.payload.len() >= LARGE_BYTES && !EXPIRING_COLLECTIONS.contains(&dump.payload[0])
}

/// Returns whether a command has failed, as a whole or for one of its items, as BF.MADD can.
fn has_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_)) || reply.items().iter().any(has_error)
}

impl Copier {
    /// Marks the large keys among `items`, so that the backlog keeps their commands for replay, and unmarks
    /// the others.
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

    /// Replays the source's commands on large keys at the target. A key for which that is unsafe or fails is
    /// added to `changed`, to be copied in full.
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
        let (requests, keys): (Vec<Request>, Vec<Key>) = replays
            .into_iter()
            .filter(|replay| !changed.contains(&replay.key))
            .map(|Replay { key, command, .. }| (self.partial_write(&self.key_at_target(&key), command), key))
            .unzip();
        self.usage.replays += requests.len() as u64;
        let mut replayed = 0;
        for (result, key) in self.target.client.run_once(&requests).await.into_iter().zip(keys) {
            match result {
                Ok(reply) if !has_error(&reply) && self.was_present(&reply) => replayed += 1,
                Ok(_) | Err(_) => _ = changed.insert(key),
            }
        }
        self.shared.progress.lock().replayed += replayed;
    }

    /// Copies a large key in full, and records the replication offset of the copy, so that later commands can
    /// be replayed on it.
    pub(super) async fn copy_large(&mut self, key: &Key) -> Result<()> {
        let began = now();
        let anchored = self.dump_with_offset(key).await;
        self.large_dumps_took += now().since(began);
        let Some((dump, anchor)) = anchored else {
            self.shared.backlog.lock().large.remove(key);
            return self.copy(std::slice::from_ref(key), true).await;
        };
        let stays_large = is_worth_replaying(&dump);
        self.write_timed(vec![(key.clone(), Some(dump))], began).await?;
        if stays_large && self.target.owns(key) {
            self.anchors.insert(key.clone(), anchor);
        } else {
            self.shared.backlog.lock().large.remove(key);
        }
        Ok(())
    }

    /// Reads a key and the replication offset in one transaction. Returns `None` if the key is gone or
    /// moving, or the request fails.
    async fn dump_with_offset(&mut self, key: &Key) -> Option<(Dump, Anchor)> {
        let mut commands = vec![resp::encode(&["MULTI"]), resp::encode(&["INFO", "replication"])];
        commands.extend(self.fetcher.commands(&key.name));
        commands.push(resp::encode(&["EXEC"]));
        let address = self.source.node_for(Slot::of_key(&key.name)).to_owned();
        let pipeline = Pipeline { address, db: key.db, count: commands.len(), commands: commands.concat() };
        let executed = self.source.exchange(vec![pipeline]).await.pop()?.ok()?.pop()?;
        let [info, replies @ ..] = executed.items() else { return None };
        let (info, dump) = (info.text(), self.fetcher.dump(replies)?);
        let (stream, offset) = super::head(&info)?;
        let anchor = Anchor { stream, offset, expires: dump.expires };
        Some((dump, anchor))
    }
}
