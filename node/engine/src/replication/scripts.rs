//! Replicates the script cache over the peer port. From feature level 6, a primary sends it to its replicas
//! and to the target of a migration.
//!
//! Scripts are sent outside the log, and no reply waits for them. A lost script costs a client one NOSCRIPT
//! error. Without them, every failover would bring a burst of such errors.
//!
//! Each peer has a cursor into the cache, so nothing queues up. Scripts are not cluster state, because
//! applications generate them without bound, and SCRIPT LOAD would need a quorum. They are not in the log,
//! because a later replica needs the whole cache anyway, and the WAL would keep scripts that no client needs.

use super::ECHO_INTERVAL;
use super::wire::{Message, WireError};
use crate::engine::Engine;
use crate::log::FollowerOut;
use crate::scripting::{Origin, Sha, Update};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use capstan_proto::level::Level;
use std::io;
use std::time::Duration;

/// The kind of a script update in the header of a peer message.
pub(super) const KIND: u16 = 56;
/// Maximum length of a script update in bytes. It is larger than any script that compiles.
pub(super) const LENGTH_MAX: usize = 32 << 20;
/// The sender sleeps after sending this many scripts that were added by EVAL. This limits the traffic from an
/// application that embeds values in its scripts, and so creates an endless stream of new ones.
const EVALUATED_BURST: u32 = 100;
const PAUSE: Duration = Duration::from_millis(20);
/// Maximum bytes of scripts sent to a migration target. The limit exists because every migration sends the
/// cache again.
const TARGET_BYTES_MAX: usize = 16 << 20;

const FLUSH: u8 = 0;
const LOADED: u8 = 1;
const EVALUATED: u8 = 2;

/// A change to the sender's script cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ScriptUpdate {
    /// SCRIPT FLUSH.
    Flush,
    /// A new script: how it was added, its SHA-1 and its source.
    Add(Origin, Sha, Bytes),
}

impl ScriptUpdate {
    /// Encodes the update: a `u8` tag, followed for a script by `SHA-1 | CRC32C of the source u32 | source`.
    pub(super) fn put(&self, out: &mut BytesMut) {
        let Self::Add(origin, sha, body) = self else { return out.put_u8(FLUSH) };
        out.put_u8(match origin {
            Origin::Loaded => LOADED,
            Origin::Evaluated => EVALUATED,
        });
        out.extend_from_slice(sha);
        out.put_u32_le(crc32c::crc32c(body));
        out.extend_from_slice(body);
    }

    pub(super) fn read(mut body: Bytes) -> Result<Self, WireError> {
        let (mut sha, wrong) = (Sha::default(), WireError::Length(KIND));
        let origin = match body.first() {
            Some(&FLUSH) if body.len() == 1 => return Ok(Self::Flush),
            _ if body.len() < 1 + sha.len() + 4 => return Err(wrong),
            Some(&LOADED) => Origin::Loaded,
            Some(&EVALUATED) => Origin::Evaluated,
            Some(_) | None => return Err(wrong),
        };
        body.advance(1);
        body.copy_to_slice(&mut sha);
        let sum = body.get_u32_le();
        if crc32c::crc32c(&body) == sum { Ok(Self::Add(origin, sha, body)) } else { Err(WireError::Checksum) }
    }

    /// Applies the update to this node's cache.
    pub(crate) fn apply(&self, core: &Engine) {
        match self {
            Self::Flush => core.scripts.flush(),
            // Ignore a full cache. A client that needs the script gets NOSCRIPT, and its SCRIPT LOAD then
            // reports that the cache is full.
            Self::Add(origin, sha, body) => drop(core.scripts.insert(*sha, body, *origin)),
        }
    }
}

/// The kind of peer that receives the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recipient {
    /// A replica, which mirrors the cache.
    Replica,
    /// The target of a migration. It is the primary of another shard and has scripts of its own, so SCRIPT
    /// FLUSH is not sent to it.
    Target,
}

/// Sends the script cache and then its changes to a peer, until the connection fails. A migration target gets
/// no SCRIPT FLUSH, and no more scripts once they exceed `TARGET_BYTES_MAX` in total.
pub(crate) async fn send<E: From<io::Error>>(
    core: &Engine,
    out: &FollowerOut,
    to: Recipient,
) -> Result<!, E> {
    let (mut cursor, mut burst, mut sent) = (core.scripts.cursor(), 0, 0_usize);
    loop {
        let update = match core.scripts.next_update(&mut cursor) {
            None => {
                cursor.changed().await;
                continue;
            }
            Some(Update::Flush) if to == Recipient::Target => continue,
            Some(Update::Flush) => ScriptUpdate::Flush,
            Some(Update::Add(script, origin)) => {
                sent = sent.saturating_add(script.body.len());
                if to == Recipient::Target && sent > TARGET_BYTES_MAX {
                    return std::future::pending().await;
                }
                burst += u32::from(origin == Origin::Evaluated);
                ScriptUpdate::Add(origin, script.sha, Bytes::copy_from_slice(&script.body))
            }
        };
        // Wait for feature level 6. A peer with older software does not know this message, and would close
        // the link.
        while core.topology().level < Level::SCRIPT_CACHE {
            tokio::time::sleep(ECHO_INTERVAL).await;
        }
        if let Ok(bytes) = Message::Script(update).to_bytes() {
            out.send(bytes).await?;
        }
        if burst >= EVALUATED_BURST {
            burst = 0;
            tokio::time::sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::replication::wire::{Inbox, Received, Side};
    use crate::services::Services;
    use capstan_proto::env::Env;
    use capstan_proto::topology::{Row, Topology};
    use std::sync::Arc;
    use tokio::io::AsyncReadExt;

    #[test]
    fn a_script_that_is_cut_off_or_damaged_is_refused() {
        let (update, mut bytes) =
            (ScriptUpdate::Add(Origin::Evaluated, [7; 20], "return 1".into()), BytesMut::new());
        update.put(&mut bytes);
        let bytes = bytes.freeze();
        assert!((0..bytes.len()).all(|cut| ScriptUpdate::read(bytes.slice(..cut)).is_err()));
        assert_eq!(ScriptUpdate::read(bytes), Ok(update));
    }

    #[tokio::test]
    async fn nothing_is_sent_below_the_sixth_level_and_everything_once_it_is_reached() {
        let core = Services::bare(Env::real(), Config::default());
        let set_level = |level| {
            let mut topology = Topology::default();
            topology.set(Row::Level(level));
            core.engine.replace_topology(Arc::new(topology));
        };
        set_level(Level::FIFTH);
        core.engine.scripts.insert([7; 20], b"return 1", Origin::Loaded).expect("there is room");
        let (near, mut far) = tokio::io::duplex(1024);
        let (engine, out) = (Arc::clone(&core.engine), FollowerOut::new(near));
        tokio::spawn(async move { send::<io::Error>(&engine, &out, Recipient::Replica).await });
        let mut inbox = Inbox::new(Side::Replica);
        assert!(tokio::time::timeout(PAUSE, far.read_buf(inbox.buffer_mut())).await.is_err());
        set_level(Level::SIXTH);
        far.read_buf(inbox.buffer_mut()).await.expect("the link is open");
        let script = ScriptUpdate::Add(Origin::Loaded, [7; 20], "return 1".into());
        assert_eq!(inbox.pop(), Ok(Some(Received::Message(Message::Script(script)))));
    }
}
