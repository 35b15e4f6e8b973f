//! Encodes the node's data as an RDB file, piece by piece. SAVE, BGSAVE, SYNC and set-aside entries use it.
//!
//! A dump has the data of one instant, at which all lanes were locked and no replicated batch was half applied.
//! Clients then go on, and a [`Snapshot`] preserves what they change. Nothing that happens to the node later
//! affects the dump: no flush, no full sync and no change of role. `completeness.rs` decides whether the node
//! has anything to dump.

use super::completeness::{self, CopyError, Purpose};
use super::{Persistence, stamp, versions};
use crate::bookmarks::origins;
use crate::engine::offload::Offload;
use crate::{CAPSTAN_VERSION, REDIS_VERSION};
use capstan_node_resp::key::Key;
use capstan_node_store::command_stream::{Follower, NeedsModule};
use capstan_node_store::effect::KeyChange;
use capstan_node_store::frame::Frame;
use capstan_node_store::object::ValueType;
use capstan_node_store::rdb::Origin;
use capstan_node_store::rdb::file::RdbWriter;
use capstan_node_store::snapshot::Snapshot;
use capstan_node_store::{Access, Change, Entry, LaneGuard, Lanes};
use capstan_proto::env::UnixMs;
use capstan_proto::library::Libraries;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

/// The auxiliary field that marks a file as written by Capstan.
pub(super) const VERSION_FIELD: &str = "capstan-ver";
/// The RDB auxiliary field that records where the WAL ended at the dump's instant, or was about to end. At
/// startup it shows whether the dump or the WAL is newer.
pub(super) const LOG_FIELD: &str = "capstan-log";
/// The auxiliary field that marks the databases other than 0 as pinned. Only a dump with such keys has it.
pub(super) const PINNED_FIELD: &str = "capstan-pinned";
/// The target size of one piece of a dump. A piece may exceed it by one step of the snapshot.
pub(super) const PIECE_BYTES: usize = 256 * 1024;
/// A dump is fsynced each time this many bytes have been written, so that the WAL's fsyncs never queue behind
/// much more.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;

/// The variant of the RDB format that the reader of a dump needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Format {
    pub origin: Origin,
    /// Whether streams keep the tokens of idempotent XADD, which Redis 7 cannot load.
    pub keeps_tokens: bool,
    /// Decides whether the reader has the modules that the values need.
    pub reader: Follower,
}

/// Why a follower cannot load a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotLoadable {
    /// Contains the name of such values, in the plural.
    #[error("Valkey cannot load {0}: delete them, or use a Redis that has them")]
    UnknownToValkey(&'static str),
    #[error(transparent)]
    NeedsModule(#[from] NeedsModule),
}

impl Format {
    /// The format of SAVE, which loses nothing.
    pub const REDIS: Self = Self { origin: Origin::Redis, keeps_tokens: true, reader: Follower::WithModules };

    /// Starts a file whose header has Capstan's usual fields and `facts`.
    pub(super) fn writer(self, now: UnixMs, facts: &[(&str, &str)]) -> RdbWriter {
        let seconds = (now.0 / 1000).to_string();
        let about = [
            ("redis-ver", REDIS_VERSION),
            (VERSION_FIELD, CAPSTAN_VERSION),
            ("redis-bits", "64"),
            ("ctime", &seconds),
        ];
        let mut writer = RdbWriter::in_format_of(self.origin, &[&about, facts].concat());
        if !self.keeps_tokens {
            writer.omit_tokens();
        }
        writer
    }
}

/// A dump in progress. Dropping it frees the preserved values, so do not drop it on a worker thread.
#[derive(Debug)]
pub struct Dump {
    /// The RDB encoder, or `None` after the last piece.
    writing: Option<RdbWriter>,
    /// The keys, or `None` if the file has none.
    snapshot: Option<Snapshot>,
    keys: u64,
    reader: Follower,
    /// Why the reader cannot load the pieces so far, if it cannot.
    not_loadable: Option<NotLoadable>,
    /// A clone of `Saves::running`, if the node's data may change during the dump.
    _running: Option<Arc<()>>,
}

impl Dump {
    /// Starts a dump that has no keys yet, and neither this node's WAL position nor its slot versions.
    pub fn new(now: UnixMs, format: Format) -> Self {
        Self::with_facts(now, format, &[(versions::FIELD, versions::NONE)])
    }

    fn with_facts(now: UnixMs, format: Format, facts: &[(&str, &str)]) -> Self {
        let (writing, reader) = (Some(format.writer(now, facts)), format.reader);
        Self { writing, snapshot: None, keys: 0, reader, not_loadable: None, _running: None }
    }

    /// Starts a dump for the node's own data directory. Blocking.
    pub(super) fn for_directory(core: &Persistence, purpose: Purpose) -> Result<Self, CopyError> {
        let (engine, on_disk) = (&core.engine, stamp::end_on_disk(core));
        let _between_batches = core.between_batches_blocking();
        let (mut all, last) = engine.log.lock_all_and_seal();
        let ends = stamp::stamp_words(core, on_disk, last).join(" ");
        let field = versions::shard(engine).map_or(versions::NONE.to_owned(), |shard| {
            versions::write(shard, &versions::stored_in(all.iter().map(|lane| &**lane)))
        });
        let mut facts = Vec::from_iter((!ends.is_empty()).then_some((LOG_FIELD, &*ends)));
        facts.push((versions::FIELD, &field));
        let origins = origins::for_dump(engine, &all);
        facts.extend(origins.as_deref().map(|origins| (origins::DUMP_FIELD, origins)));
        let dump = Self::with_facts(engine.wall_time(), Format::REDIS, &facts);
        let dump = dump.with_keys(core, &mut all, purpose)?;
        let libraries = Arc::clone(&engine.libraries.load());
        drop(all);
        Ok(dump.with_libraries(&libraries))
    }

    /// Adds the node's current keys and the definitions of its indexes. Fails if the keys are too incomplete
    /// for `purpose`. `all` are the guards of all lanes, which were locked between two batches.
    pub(super) fn with_keys(
        mut self,
        core: &Persistence,
        all: &mut [LaneGuard<'_>],
        purpose: Purpose,
    ) -> Result<Self, CopyError> {
        let snapshot = Some(completeness::snapshot(core, all, purpose)?);
        self.mark_pinned_keys(&core.engine.lanes);
        let catalog = core.engine.indexes.catalog();
        if let Some(writing) = self.writing.as_mut().filter(|_| !catalog.is_empty()) {
            writing.search_indexes(&capstan_proto::search_index::encode(&catalog));
        }
        Ok(Self { snapshot, _running: Some(Arc::clone(&core.saves.running)), ..self })
    }

    /// Adds all keys in `lanes`, complete or not, except those that a migration is still copying here. Blocking.
    pub fn with_keys_of(mut self, lanes: &Lanes) -> Result<Self, CopyError> {
        let mut all = lanes.lock_all();
        let snapshot = Snapshot::begin(&mut all, |_, table| table.access() != Access::Staged);
        self.mark_pinned_keys(lanes);
        drop(all);
        Ok(Self { snapshot: Some(snapshot.ok_or(CopyError::TooMany)?), ..self })
    }

    /// Adds [`PINNED_FIELD`] if the node has pinned keys. The caller holds all `lanes`.
    fn mark_pinned_keys(&mut self, lanes: &Lanes) {
        if let Some(writing) = self.writing.as_mut().filter(|_| lanes.has_pinned_keys()) {
            writing.aux_field(PINNED_FIELD, "yes");
        }
    }

    /// Adds function libraries. Must be called before the first piece is taken.
    #[must_use]
    pub fn with_libraries(mut self, libraries: &Libraries) -> Self {
        if let Some(writing) = &mut self.writing {
            libraries.iter().for_each(|library| writing.library(&library.code));
        }
        self
    }

    /// Whether the last piece was taken.
    pub const fn has_ended(&self) -> bool {
        self.writing.is_none()
    }

    /// Fails if the reader cannot load a value that was written so far.
    pub fn check_loadable(&self) -> Result<(), NotLoadable> {
        self.not_loadable.map_or(Ok(()), Err)
    }

    /// Returns the memory of the old values that wait to be encoded.
    pub(super) fn preserved_bytes(&self) -> usize {
        self.snapshot.as_ref().map_or(0, Snapshot::preserved_bytes)
    }

    /// Returns the next piece of the RDB file. Blocking.
    pub fn piece(&mut self, lanes: &Lanes) -> Vec<u8> {
        let has_more = self.encode(|snapshot, visit| snapshot.step(lanes, visit));
        match self.writing.take() {
            Some(writing) if has_more => self.writing.insert(writing).take(),
            Some(writing) => writing.finish(),
            None => Vec::new(),
        }
    }

    /// Like [`Self::piece`], but encodes only old values, which frees their memory. Blocking.
    pub(super) fn preserved_piece(&mut self) -> Vec<u8> {
        self.encode(|snapshot, visit| snapshot.step_preserved(visit));
        self.writing.as_mut().map(RdbWriter::take).unwrap_or_default()
    }

    /// Encodes the keys of one `step` after another. Returns `true` when a piece is full, and `false` as soon as
    /// `step` does.
    fn encode(&mut self, step: impl Fn(&mut Snapshot, &mut dyn FnMut(u8, &Entry)) -> bool) -> bool {
        let (Some(writing), Some(snapshot)) = (&mut self.writing, &mut self.snapshot) else { return false };
        let mut has_more = true;
        while has_more && writing.size() < PIECE_BYTES {
            has_more = step(snapshot, &mut |db, entry| {
                writing.key_in(db, entry);
                self.keys += 1;
                if let Some(data_type) = ValueType::of(entry).descriptor()
                    && let Err(missing) = self.reader.check_module(data_type)
                {
                    self.not_loadable = Some(missing.into());
                }
            });
        }
        // Report this first: loading a module would not help.
        self.not_loadable =
            writing.unknown_to_valkey().map(NotLoadable::UnknownToValkey).or(self.not_loadable);
        has_more
    }

    /// Writes the dump and atomically replaces `path` once it is complete and fsynced. `on_progress` is called
    /// with the number of keys so far, and `before_rename` at the end. If either fails, `path` stays unchanged.
    /// Blocking.
    pub(super) fn write(
        mut self,
        lanes: &Lanes,
        path: &Path,
        on_progress: impl Fn(u64) -> io::Result<()>,
        before_rename: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let part = path.with_added_extension("part");
        let mut write = || {
            let mut file = File::options().write(true).create(true).truncate(true).mode(0o640).open(&part)?;
            let mut unsynced = 0;
            while !self.has_ended() {
                let piece = self.piece(lanes);
                file.write_all(&piece)?;
                on_progress(self.keys)?;
                unsynced += piece.len();
                if unsynced >= UNSYNCED_BYTES_MAX {
                    file.sync_data()?;
                    unsynced = 0;
                }
            }
            file.sync_data()?;
            before_rename()?;
            rename(&part, path)
        };
        // Delete the partial file, because on a full disk the WAL needs the space. If that fails, the next dump
        // overwrites it.
        write().inspect_err(|_| drop(std::fs::remove_file(&part)))
    }
}

/// Copies the large values that `frame` is about to change, if a running dump needs them. A replica calls this
/// before it applies a batch, so that no worker thread has to make those copies.
pub(crate) async fn preserve_large_values(core: &Persistence, frame: &Frame) {
    if Arc::strong_count(&core.saves.running) == 1 {
        return;
    }
    let lanes = &core.engine.lanes;
    // Applying the batch reports an entry that cannot be decoded.
    for effect in frame.entries().map_while(Result::ok) {
        if matches!(effect.change, Change::Key(KeyChange::Delete | KeyChange::Put { .. })) {
            continue;
        }
        let (db, slot, hash) = (effect.db, effect.slot, lanes.hash(effect.key));
        let is_large = loop {
            let key = Key { bytes: effect.key, slot, hash };
            let checked = lanes.enter(lanes.of(slot)).map(|lane| lane.owes_large(db, key));
            match checked {
                Ok(is_large) => break is_large,
                Err(busy) => lanes.turn(busy).await,
            }
        };
        if is_large {
            let (lanes, name) = (Arc::clone(lanes), effect.key.to_vec());
            let preserve = move || {
                lanes.lock_long(lanes.of(slot)).preserve_before_write(db, Key { bytes: &name, slot, hash })
            };
            Offload::of(&core.engine.env).run(preserve).await;
        }
    }
}

/// Renames a file and fsyncs its directory.
pub(super) fn rename(from: &std::path::Path, to: &std::path::Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    to.parent().map_or(Ok(()), |dir| std::fs::File::open(dir)?.sync_all())
}
