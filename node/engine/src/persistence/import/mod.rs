//! Chooses which dump or Redis append-only file a node loads at startup.
//!
//! A WAL that holds keys takes precedence over all of these files, and even an empty WAL takes precedence
//! over a Capstan dump. The exception is a dump that was written after the WAL was switched off. Once the WAL
//! holds the imported data, files from Redis are renamed, so that a later start cannot bring back keys that
//! were deleted since. A node without a WAL loads its dump at every start, as Redis does.

mod dragonfly;
mod manifest;
pub mod reading;
pub mod sources;

use super::stamp::{Age, Stamp};
use super::{Persistence, dump, saving};
use crate::bookmarks::origins;
use crate::config::Mode;
use crate::log::wal::error::DiskError;
use crate::persistence;
use capstan_node_store::NodeWide;
use reading::Unreadable;
use sources::{Source, aux_field, error_in, long_aux_field};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;

/// Highest number that `free_name` appends to a file name in search of an unused one.
const NAME_SUFFIX_MAX: u32 = 1000;
/// The default of `dbfilename`, with which the node loads the newest snapshot of Dragonfly.
const DEFAULT_DUMP_NAME: &str = "dump.rdb";

/// Why the files in the data directory prevent the node from starting.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// A file cannot be read.
    #[error("{0}: {1}")]
    File(PathBuf, Unreadable),
    /// The file has keys that this node cannot store.
    #[error("{0} has keys that cannot be kept here: {1}")]
    Unknown(PathBuf, String),
    /// The file's function libraries cannot be added to those of this node.
    #[error("the function libraries in {0} cannot be imported: {1}")]
    Libraries(PathBuf, super::libraries::ChangeError),
    /// With the WAL switched off, the dump would be loaded, but the WAL that is still on disk may have newer
    /// writes.
    #[error(
        "{0} may be older than the log in {1}, which is not read with `appendonly no`: start with --appendonly yes, or take one of the two away"
    )]
    Older(PathBuf, PathBuf),
    /// The node began to shut down during the import.
    #[error("the node is shutting down")]
    Stopping,
    /// There are both files of another server and a Capstan dump, and it is unknown which is newer.
    #[error("both {0} and {1} may be the data: take one of the two away")]
    Either(PathBuf, PathBuf),
    /// The files of Redis' append-only directory were copied without that directory.
    #[error(
        "{0} and the files that it lists are read only in a subdirectory named appendonlydir: move them there, or take them away"
    )]
    LooseManifest(PathBuf),
    /// `dbfilename` names no file, and the directory has a snapshot of Dragonfly under another name.
    #[error(
        "{0} does not exist, but the snapshot {1} does: drop --dbfilename to load the newest snapshot, name this one with it, or take its files away to start without its data"
    )]
    OtherName(PathBuf, PathBuf),
    /// A snapshot of Dragonfly would be loaded, but the node has saved its own dump in the same directory.
    #[error(
        "{0} is a dump that Capstan has saved, and may be newer than the snapshot beside it: name it with --dbfilename, or take it away to load the snapshot"
    )]
    OwnDumpBesideSnapshot(PathBuf),
}

impl From<ImportError> for DiskError {
    fn from(why: ImportError) -> Self {
        Self::Refused(why.to_string())
    }
}

/// What the node's own WAL provided at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WalContents {
    /// The WAL is not read, because of `appendonly no`.
    Off,
    /// No WAL exists yet.
    Missing,
    Empty,
    Keys,
}

/// Whether the recovered WAL is as long as it once was.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogEnd {
    Intact,
    /// The WAL was truncated because of damage, or is an older copy, so any dump may hold more data.
    Short,
}

/// Returns the dump or append-only file to load, if any, given what the node's own WAL contains. `all` is in
/// order of preference.
pub(super) fn choose(own: WalContents, all: &[Source]) -> Option<&Source> {
    match own {
        WalContents::Off => all.iter().find(|source| !source.is_foreign()).or(all.first()),
        WalContents::Missing => all.first(),
        WalContents::Empty => all.first().filter(|source| source.is_foreign()),
        WalContents::Keys => None,
    }
}

/// Removes from `all` and returns the snapshots of Dragonfly other than the file `dump`, if the node has a WAL or a dump
/// of its own. Earlier releases ignored such files, so they may be far older than the node's data.
fn take_outdated_snapshots(all: &mut Vec<Source>, dump: &Path, own: WalContents) -> Vec<Source> {
    let has_own_data = matches!(own, WalContents::Empty | WalContents::Keys)
        || all.iter().any(|source| !source.is_foreign());
    all.extract_if(.., |source| has_own_data && matches!(source, Source::Dump(path) if path != dump))
        .collect()
}

/// Fails if the first of `all` is a snapshot of Dragonfly, although the operator has asked for another name, now or at an
/// earlier start.
fn check_snapshot_name(all: &[Source], dump: &Path) -> Result<(), ImportError> {
    let Some(Source::Dump(first)) = all.first().filter(|first| first.path() != dump) else { return Ok(()) };
    if let Some(saved) = dragonfly::find_own_dump(all.iter().map(Source::path), dump) {
        return Err(ImportError::OwnDumpBesideSnapshot(saved));
    }
    match dragonfly::matches_dbfilename(first, dump) || dump.ends_with(DEFAULT_DUMP_NAME) {
        true => Ok(()),
        false => Err(ImportError::OtherName(dump.to_owned(), first.clone())),
    }
}

/// The result of the import at startup.
#[derive(Debug, Default)]
pub(crate) struct ImportOutcome {
    /// Whether a dump or append-only file was loaded. If so, the node holds only its keys.
    pub(crate) was_read: bool,
    /// If a Capstan dump was loaded: its record of where the WAL ended when it was written.
    pub(crate) stamp: Option<Stamp>,
    renames: Renames,
}

/// Files to rename, each with the extension to append.
pub(super) type Renames = Vec<(PathBuf, &'static str)>;

/// Chooses a dump or append-only file and loads it, if one should be loaded. Runs after the recovery of the
/// node's own WAL, which is in the directory `log`. Blocking.
pub(crate) fn read(
    core: &Persistence,
    own: WalContents,
    log: &Path,
    end: LogEnd,
) -> Result<ImportOutcome, ImportError> {
    // A simulated node has no directory on this machine.
    let Some(dump) = saving::path(core).filter(|_| !core.engine.env.disk.inline()) else {
        return Ok(ImportOutcome::default());
    };
    let mut all = Source::all(dump.clone());
    let outdated = take_outdated_snapshots(&mut all, &dump, own);
    check_snapshot_name(&all, &dump)?;
    if own != WalContents::Keys
        && let Some(manifest) = dump.parent().and_then(sources::loose_manifest)
    {
        let refusal = ImportError::LooseManifest(manifest);
        if own != WalContents::Empty && all.iter().all(|source| matches!(source, Source::Dump(_))) {
            return Err(refusal);
        }
        tracing::warn!("{refusal}");
    }
    for path in
        dump.parent().filter(|_| own != WalContents::Keys).into_iter().flat_map(sources::renamed_append_only)
    {
        tracing::warn!(
            "{} is not read, and may be newer than the dump: to load it, rename a directory to appendonlydir, or a file to appendonly.aof",
            path.display()
        );
    }
    if own == WalContents::Off {
        // Redis leaves its append-only files behind when it is switched to dumps.
        let named = Source::Dump(dump.clone());
        if all.contains(&named) {
            all.sort_by_cached_key(|source| source.is_outdated_by(&named));
        }
    }
    let ours = all.last().filter(|source| !source.is_foreign());
    let stamp = ours.map(|dump| Stamp::new(&aux_field(dump.path(), dump::LOG_FIELD).unwrap_or_default()));
    let age = stamp.as_ref().map(|stamp| match (stamp.age(core), end) {
        (Age::Same | Age::Older, LogEnd::Short) => Age::Unrelated,
        (age, _) => age,
    });
    let mut chosen = if age == Some(Age::Newer) { ours } else { choose(own, &all) };
    if let (Some(Source::AppendOnly(theirs) | Source::Dump(theirs)), Some(Source::OurDump(ours))) =
        (chosen, all.last())
    {
        return Err(ImportError::Either(theirs.clone(), ours.clone()));
    }
    if let (WalContents::Off, Some(dump)) = (own, chosen.map(Source::path))
        && age != Some(Age::Newer)
        && persistence::log_end(core).is_some_and(|end| !stamp.as_ref().is_some_and(|stamp| stamp.has(&end)))
    {
        let older = ImportError::Older(dump.to_owned(), log.to_owned());
        match core.engine.mode {
            Mode::Emulated => return Err(older),
            // A cluster node starts without the dump instead of failing: its shard may have another copy, and
            // there may be no operator to choose between dump and WAL.
            Mode::Cluster => tracing::warn!("starting without loading the dump: {older}"),
        }
        chosen = None;
    }
    if chosen.is_none() && own != WalContents::Keys {
        for path in dragonfly::unmarked_dumps(&dump) {
            tracing::warn!("{} is not read: to load it, name it with --dbfilename", path.display());
        }
    }
    if let Some(path) = dragonfly::unfinished_file(&dump).filter(|_| own != WalContents::Keys) {
        tracing::warn!("{} is not read, because Dragonfly has not finished that snapshot", path.display());
    }
    let mut aside = Vec::new();
    for snapshot in &outdated {
        tracing::warn!(
            "{} is not read, because this directory already has a WAL or a dump of Capstan: to load it, copy its files into an empty directory, under their original names",
            snapshot.path().display()
        );
        aside.extend(snapshot.entries().into_iter().map(|path| (path, "unread")));
    }
    for other in all.iter().filter(|source| source.is_foreign() && chosen != Some(source)) {
        let first = chosen.map_or(log, Source::path).display();
        tracing::warn!("{} is not read: {first} comes first", other.path().display());
        aside.extend(other.entries().into_iter().map(|path| (path, "unread")));
    }
    if let Some(source) = chosen {
        if own == WalContents::Keys {
            // The dump is newer than the WAL and replaces its keys.
            core.engine.lanes.apply_node_wide(NodeWide::FlushAll);
        }
        core.frontend.upgrade().ok_or(ImportError::Stopping)?.import(source)?;
        if source.is_foreign() {
            aside.extend(source.entries().into_iter().map(|path| (path, "read")));
        }
    }
    protect_dump(all.iter().find(|source| source.path() == dump), chosen, own, age, log);
    if own == WalContents::Off {
        *core.pending_renames.lock() = std::mem::take(&mut aside);
    }
    let has_log = chosen.is_some() && matches!(age, Some(Age::Newer | Age::Same));
    let ignores_log = core.would_replace_unread() && !has_log;
    core.ignores_log.store(ignores_log, Relaxed);
    core.must_mark_wal.store(ignores_log, Relaxed);
    if let Some(field) =
        ours.filter(|_| chosen == ours).and_then(|dump| long_aux_field(dump.path(), origins::DUMP_FIELD))
    {
        origins::load_from_dump(&core.engine, &field);
    }
    Ok(ImportOutcome { was_read: chosen.is_some(), stamp: stamp.filter(|_| chosen == ours), renames: aside })
}

/// Returns whether the directory has a dump or Redis files with keys that an intact WAL may lack. Blocking.
pub(super) fn may_have_other_keys(core: &Persistence) -> bool {
    let dump = saving::path(core).filter(|_| !core.engine.env.disk.inline());
    dump.into_iter().flat_map(Source::all).any(|source| {
        let stamp = || Stamp::new(&aux_field(source.path(), dump::LOG_FIELD).unwrap_or_default());
        source.is_foreign() || !matches!(stamp().age(core), Age::Same | Age::Older)
    })
}

/// Hard-links the dump under a second name if it may hold keys that the node has not loaded, so that the next
/// save cannot destroy them. Warns if the choice between dump and WAL may be surprising.
fn protect_dump(
    dump: Option<&Source>,
    chosen: Option<&Source>,
    own: WalContents,
    age: Option<Age>,
    log: &Path,
) {
    match dump {
        Some(Source::OurDump(dump))
            if chosen.is_none() && own != WalContents::Keys && age != Some(Age::Same) =>
        {
            tracing::warn!(
                "the node is empty: {} is read only if {} is taken away",
                dump.display(),
                log.display()
            );
            link_backup(dump);
        }
        Some(Source::OurDump(dump)) if chosen.is_none() && age == Some(Age::Unrelated) => {
            tracing::warn!("{} is not read, and may hold keys that {} lacks", dump.display(), log.display());
            link_backup(dump);
        }
        Some(Source::OurDump(dump)) if own != WalContents::Off && age == Some(Age::Newer) => {
            tracing::warn!(
                "{} was written after the log had been switched off, and replaces it",
                dump.display()
            );
        }
        Some(Source::Dump(dump)) if own == WalContents::Off => link_backup(dump),
        Some(_) | None => {}
    }
}

impl ImportOutcome {
    /// Defers renaming the Redis files until a checkpoint holds the imported data. Until then they must be
    /// loaded again after a restart.
    pub(crate) fn postpone(&mut self, core: &Persistence) {
        core.pending_renames.lock().append(&mut self.renames);
    }

    /// Renames the Redis files so that no later start loads them, and allows dumps to be written. Call this
    /// once the WAL holds all imported data. Blocking.
    pub(crate) fn finish(self, core: &Persistence) -> Result<(), ImportError> {
        for (path, ending) in self.renames {
            match rename(&path, ending) {
                Ok(()) => {}
                Err(error) if self.was_read => return Err(error_in(&path)(error)),
                Err(error) => warn_rename_failed(&path, &error),
            }
        }
        saving::allow(core);
        Ok(())
    }
}

/// Renames the Redis files that were left in place at startup, so that no later start loads them. Call this
/// once a checkpoint holds their data. Blocking.
pub(super) fn rename_postponed(core: &Persistence) {
    let mut aside = std::mem::take(&mut *core.pending_renames.lock());
    // Skip a file that SAVE has replaced with a Capstan dump meanwhile.
    let all = saving::path(core).map(Source::all).unwrap_or_default();
    let foreign: Vec<_> = all.iter().filter(|source| source.is_foreign()).flat_map(Source::entries).collect();
    aside.retain(|(path, _)| foreign.contains(path));
    for (path, ending) in aside {
        if let Err(error) = rename(&path, ending) {
            warn_rename_failed(&path, &error);
        }
    }
}

fn rename(path: &Path, ending: &str) -> io::Result<()> {
    let to = free_name(path, ending)?;
    dump::rename(path, &to)?;
    tracing::info!("renamed {} to {}, so that it is not loaded again", path.display(), to.display());
    Ok(())
}

fn warn_rename_failed(path: &Path, error: &io::Error) {
    tracing::warn!(%error, "take {} away: a start without keys would read it", path.display());
}

pub(super) fn free_name(path: &Path, ending: &str) -> io::Result<PathBuf> {
    let mut names =
        (1..=NAME_SUFFIX_MAX).map(|number| path.with_added_extension(format!("{ending}-{number}")));
    names.find(|name| !name.exists()).ok_or_else(|| io::ErrorKind::AlreadyExists.into())
}

/// Hard-links `dump` under a second name, unless it already has one. That preserves its keys when the next
/// dump replaces the file.
fn link_backup(dump: &Path) {
    if dump.metadata().is_ok_and(|facts| facts.nlink() == 1)
        && let Err(error) = free_name(dump, "kept").and_then(|to| std::fs::hard_link(dump, to))
    {
        tracing::warn!(%error, "the next dump replaces {}: copy it if it is needed", dump.display());
    }
}

#[test]
fn wal_with_keys_beats_any_file_and_empty_wal_beats_own_dump() {
    let (appended, theirs, ours) =
        (Source::AppendOnly("a".into()), Source::Dump("d".into()), Source::OurDump("d".into()));
    let chosen = |all: &[Source]| {
        [WalContents::Off, WalContents::Missing, WalContents::Empty, WalContents::Keys]
            .map(|own| all.iter().position(|it| choose(own, all) == Some(it)))
    };
    assert_eq!(chosen(&[ours]), [Some(0), Some(0), None, None]);
    assert_eq!(chosen(&[appended.clone(), theirs]), [Some(0), Some(0), Some(0), None]);
    assert_eq!(chosen(&[appended]), [Some(0), Some(0), Some(0), None]);
}
