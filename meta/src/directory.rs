//! A meta server's data directory: opens the store, and refuses one that has lost what a member had stored.
//!
//! A member that forgets its votes and its log breaks Raft's guarantees, and may found a second group. The
//! store cannot tell that it was emptied, so the file `member` beside it records whose store it is, and the
//! store's generation. The generation is a counter in the store. It rises when the server takes an id, gets
//! its first vote or entry, starts, and stops in an orderly way. The store is always written before the file,
//! so after a crash the file may be behind the store, but never ahead. Releases up to 0.3.0 ignore both.
//!
//! Opening writes nothing unless the directory is new, so a refused directory stays as it was.
//!
//! The generation does not rise with each commit, which would take a second sync. So a store that loses only
//! writes since the server's last start is noticed only after an orderly stop.

use crate::raft::{Identity, LoadedRecords, LogStore, Machine, REPLACE_SERVER, StoreToken};
use capstan_proto::codec;
use capstan_proto::env::{Disk, Env, Op, Store};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const MEMBER_FILE: &str = "member";
const STORE_DIR: &str = "store";
/// Lists the members of the group that has replaced this directory's server, one address on each line.
const REPLACED_FILE: &str = "replaced";
const GENERATION_KEY: &[u8] = b"generation";
/// The version byte of the file `member`, and of the generation in the store.
const FORMAT: u8 = 1;
/// How long closing waits for the store's other users, so that the data directory can be opened again.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The contents of the file `member`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct MemberRecord {
    store: StoreToken,
    member_id: u64,
    generation: u64,
}

impl MemberRecord {
    fn encode(&self) -> io::Result<Vec<u8>> {
        let mut bytes = codec::encode(FORMAT, self).map_err(io::Error::other)?;
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        Ok(bytes)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (record, checksum) = bytes.split_last_chunk()?;
        (crc32c::crc32c(record) == u32::from_le_bytes(*checksum))
            .then(|| codec::decode(FORMAT, record).ok())?
    }
}

#[derive(Debug, Clone, Copy)]
enum MemberFile {
    /// The server has never had an id, or only under a release without this file.
    Missing,
    Damaged,
    Intact(MemberRecord),
}

/// What the store says about itself.
#[derive(Debug, Clone, Copy)]
struct StoreSummary {
    identity: Option<Identity>,
    has_vote_or_log: bool,
    generation: u64,
}

/// What a member's store has lost.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Loss {
    #[error("this directory belongs to meta server {0}, but its store is missing or empty")]
    Everything(u64),
    #[error(
        "the store of meta server {0} is older than the file `member` records: it was truncated, or restored \
         from a copy (if all servers of the group were restored together on purpose, delete `member`)"
    )]
    NewestWrites(u64),
    #[error("the store has a vote or a log, but has lost its identity")]
    Identity,
    #[error(
        "the file `member` shows that this server has been in a group, but it is damaged and the store is empty"
    )]
    EverythingAndFile,
}

fn find_loss(file: MemberFile, store: StoreSummary) -> Option<Loss> {
    match (file, store.identity) {
        (_, None) if store.has_vote_or_log => Some(Loss::Identity),
        (MemberFile::Intact(record), Some(identity)) if identity.store == record.store => {
            (store.generation < record.generation).then_some(Loss::NewestWrites(record.member_id))
        }
        // A working store outranks the file. An older release may have started over in this directory.
        _ if store.has_vote_or_log => None,
        (MemberFile::Intact(record), _) => Some(Loss::Everything(record.member_id)),
        (MemberFile::Damaged, _) => Some(Loss::EverythingAndFile),
        (MemberFile::Missing, _) => None,
    }
}

fn refusal(loss: &Loss) -> io::Error {
    let text = format!(
        "{loss}. The server does not start without its votes and its log, and nothing was changed. \
         {REPLACE_SERVER}. If the group has no majority left, start a new one on empty directories and run `capstan adopt`"
    );
    io::Error::new(io::ErrorKind::InvalidData, text)
}

fn read_generation(store: &dyn Store) -> io::Result<u64> {
    // An unreadable generation counts as the oldest.
    Ok(store.get(GENERATION_KEY)?.and_then(|bytes| codec::decode(FORMAT, &bytes).ok()).unwrap_or(0))
}

/// What a server needs from its store.
pub(crate) struct Loaded {
    pub(crate) log: LogStore,
    pub(crate) machine: Arc<Machine>,
    pub(crate) identity: Identity,
    /// The addresses of the group that has once replaced this directory's server, if one has.
    pub(crate) former_group: Option<Vec<String>>,
}

/// Moves the closed store of the replaced member `id` into a directory of its own, and returns that. `members`
/// are the addresses of the group. Blocks.
///
/// The store moves last. After a crash before that, the server starts as the old member, and is told again.
pub(crate) fn set_aside(
    disk: &dyn Disk,
    dir: &Path,
    id: u64,
    store: StoreToken,
    members: &[String],
) -> io::Result<PathBuf> {
    let aside = dir.join(format!("replaced-{id}-{:.8}", store.to_string()));
    disk.replace(&dir.join(REPLACED_FILE), members.join("\n").as_bytes())?;
    for name in [MEMBER_FILE, STORE_DIR] {
        disk.move_entry(&dir.join(name), &aside.join(name))?;
    }
    Ok(aside)
}

/// An open data directory. Clones refer to the same one.
#[derive(Clone)]
pub(crate) struct Directory {
    env: Env,
    member_file: PathBuf,
    store: Arc<dyn Store>,
    /// Held while a generation is recorded, so that an older one never replaces a newer one.
    recording: Arc<Mutex<()>>,
}

impl Directory {
    /// Opens the store in `dir`, which the caller has locked.
    pub(crate) async fn open(env: &Env, dir: &Path) -> io::Result<Self> {
        let store_dir = dir.join(STORE_DIR);
        let store = env.on_disk(move |disk| disk.open_store(&store_dir)).await?;
        Ok(Self { env: env.clone(), member_file: dir.join(MEMBER_FILE), store, recording: Arc::default() })
    }

    /// Reads and checks the store. A new directory gets an identity.
    pub(crate) async fn load(&self) -> io::Result<Loaded> {
        let this = self.clone();
        let (log, machine, identity) = self.env.on_disk(move |disk| this.read(disk)).await?;
        let replaced_file = self.member_file.with_file_name(REPLACED_FILE);
        let listed = self.env.on_disk(move |disk| disk.read(&replaced_file)).await?;
        let former_group =
            listed.map(|bytes| String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect());
        if let Some(identity) = identity {
            return Ok(Loaded { log, machine, identity, former_group });
        }
        let identity = Identity { store: StoreToken::generate(&*self.env.random), member_id: None };
        log.save_identity(identity).await?;
        Ok(Loaded { log, machine, identity, former_group })
    }

    fn read(&self, disk: &dyn Disk) -> io::Result<(LogStore, Arc<Machine>, Option<Identity>)> {
        let (log, found) = LogStore::open(Arc::clone(&self.store))?;
        let LoadedRecords { identity, snapshot } = found;
        let machine = Machine::open(snapshot.as_deref())?;
        let in_file =
            |error: io::Error| io::Error::new(error.kind(), format!("the file `{MEMBER_FILE}`: {error}"));
        let file = match disk.read(&self.member_file).map_err(in_file)? {
            Some(bytes) => MemberRecord::decode(&bytes).map_or(MemberFile::Damaged, MemberFile::Intact),
            None => MemberFile::Missing,
        };
        let generation = read_generation(&*self.store)?;
        match find_loss(file, StoreSummary { identity, has_vote_or_log: !log.is_pristine(), generation }) {
            Some(loss) => Err(refusal(&loss)),
            None => Ok((log, machine, identity)),
        }
    }

    /// Starts a new generation of the store, so that any older state of it is refused from now on. `identity`
    /// must be in the store already. Does nothing for a server without an id, which has nothing to forget.
    pub(crate) async fn record_generation(&self, identity: Identity) -> io::Result<()> {
        let Identity { store: token, member_id: Some(member_id) } = identity else { return Ok(()) };
        let this = self.clone();
        let record = move |disk: &dyn Disk| {
            let _recording = this.recording.lock();
            let generation = read_generation(&*this.store)?.saturating_add(1);
            let encoded = codec::encode(FORMAT, &generation).map_err(io::Error::other)?;
            this.store.write(vec![Op::Put(GENERATION_KEY.to_vec(), encoded)])?;
            this.store.flush()?;
            disk.replace(&this.member_file, &MemberRecord { store: token, member_id, generation }.encode()?)
        };
        self.env.on_disk(record).await
    }

    /// Waits until the store's other users are gone, and closes it. Returns whether it is closed.
    pub(crate) async fn close(self) -> bool {
        let Self { env, store, .. } = self;
        let unused = async {
            while Arc::strong_count(&store) > 1 {
                tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
            }
        };
        let is_unused = tokio::time::timeout(CLOSE_TIMEOUT, unused).await.is_ok();
        if !is_unused {
            tracing::warn!("the store is still open at shutdown");
        }
        let closing = env.on_disk(move |_| {
            drop(store);
            Ok(())
        });
        // All that was acknowledged is on the disk, however this ends.
        tokio::time::timeout(CLOSE_TIMEOUT, closing).await.is_ok() && is_unused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: MemberRecord = MemberRecord { store: StoreToken([1; 16]), member_id: 3, generation: 5 };

    #[test]
    fn member_file_round_trips_and_any_damage_is_noticed() {
        let bytes = RECORD.encode().expect("a small record");
        assert_eq!(MemberRecord::decode(&bytes), Some(RECORD));
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!((MemberRecord::decode(&flipped), MemberRecord::decode(&bytes[..at])), (None, None));
        }
    }

    #[test]
    fn store_is_refused_only_if_it_lacks_what_a_member_had() {
        use MemberFile::{Damaged, Intact, Missing};
        let own = Some(Identity { store: RECORD.store, member_id: Some(3) });
        let other = Some(Identity { store: StoreToken([2; 16]), member_id: None });
        for (case, file, identity, has_vote_or_log, generation, loss) in [
            ("a new directory", Missing, None, false, 0, None),
            ("a crash between the id and the file", Missing, own, false, 0, None),
            ("a directory of an older release", Missing, own, true, 0, None),
            ("invited, and not called yet", Intact(RECORD), own, false, 5, None),
            ("an ordinary restart", Intact(RECORD), own, true, 5, None),
            ("a crash between the generation and the file", Intact(RECORD), own, true, 6, None),
            ("an older release has started over", Intact(RECORD), other, true, 0, None),
            ("only the file is damaged", Damaged, own, true, 5, None),
            ("the store is gone", Intact(RECORD), None, false, 0, Some(Loss::Everything(3))),
            (
                "an older release has made a new store",
                Intact(RECORD),
                other,
                false,
                0,
                Some(Loss::Everything(3)),
            ),
            ("an older store", Intact(RECORD), own, true, 4, Some(Loss::NewestWrites(3))),
            ("back to before the first entry", Intact(RECORD), own, false, 1, Some(Loss::NewestWrites(3))),
            ("a log without an identity", Missing, None, true, 0, Some(Loss::Identity)),
            ("both are lost", Damaged, None, false, 0, Some(Loss::EverythingAndFile)),
        ] {
            assert_eq!(
                find_loss(file, StoreSummary { identity, has_vote_or_log, generation }),
                loss,
                "{case}"
            );
        }
    }
}
