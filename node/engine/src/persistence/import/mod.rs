//! Which files of Redis a starting node reads.
//!
//! A log that holds keys comes before any of them, and even an empty one before a dump of our own, unless that dump
//! was written after the log had been switched off. Once the log has what they held they get another name: no later start brings back what was deleted since. A node without a log
//! reads its dump at every start, as Redis does.

mod manifest;
pub mod reading;
pub mod sources;

use super::stamp::{Age, Stamp};
use super::{Persistence, dump, saving};
use crate::config::Mode;
use crate::log::wal::error::DiskError;
use crate::persistence;
use crate::store::NodeWide;
use reading::Unreadable;
use sources::{Source, at, fact};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;

/// So many files of one name can be put aside.
const ASIDE_MAX: u32 = 1000;

/// Why a node does not start with these files.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// One of them cannot be read.
    #[error("{0}: {1}")]
    File(PathBuf, Unreadable),
    /// They hold more than this node can.
    #[error("{0} has keys that cannot be kept here: {1}")]
    Unknown(PathBuf, String),
    /// Their libraries of functions cannot be added to those of this node.
    #[error("the function libraries in {0} cannot be imported: {1}")]
    Libraries(PathBuf, super::libraries::ChangeError),
    /// The node would go back in time.
    #[error(
        "{0} may be older than the log in {1}, which is not read with `appendonly no`: start with --appendonly yes, or take one of the two away"
    )]
    Older(PathBuf, PathBuf),
    /// The node has ended meanwhile.
    #[error("the node stops")]
    Stopping,
    /// Nobody knows which is newer.
    #[error("both {0} and {1} may be the data: take one of the two away")]
    Either(PathBuf, PathBuf),
}

impl From<Refusal> for DiskError {
    fn from(why: Refusal) -> Self {
        Self::Refused(why.to_string())
    }
}

/// What the node's own log has brought.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Own {
    /// `appendonly no`
    Off,
    /// There is none yet.
    Missing,
    Empty,
    Keys,
}

/// Whether the log that was read ends where it once did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogEnd {
    Whole,
    /// It was cut for damage, or is an older copy: any dump may have more.
    Short,
}

/// Which of them is read. Pure.
pub(super) fn choose(own: Own, all: &[Source]) -> Option<&Source> {
    match own {
        Own::Off => all.iter().find(|source| !source.is_brought()).or(all.first()),
        Own::Missing => all.first(),
        Own::Empty => all.first().filter(|source| source.is_brought()),
        Own::Keys => None,
    }
}

/// What a start has done with them.
#[derive(Debug, Default)]
pub(crate) struct Brought {
    /// The node holds their keys, and nothing else.
    pub(crate) was_read: bool,
    /// They are a dump of our own, which says this of itself.
    pub(crate) stamp: Option<Stamp>,
    aside: Renames,
}

/// Which files get another ending, and which.
pub(super) type Renames = Vec<(PathBuf, &'static str)>;

/// Reads what is to be read, behind the node's own log, which lies in `log`. Blocks.
pub(crate) fn read(core: &Persistence, own: Own, log: &Path, end: LogEnd) -> Result<Brought, Refusal> {
    // A simulated node has no folder on this machine.
    let Some(dump) = saving::path(core).filter(|_| !core.engine.env.disk.inline()) else {
        return Ok(Brought::default());
    };
    let all = Source::all(dump);
    let ours = all.last().filter(|source| !source.is_brought());
    let stamp = ours.map(|dump| Stamp::new(&fact(dump.path(), dump::BEHIND).unwrap_or_default()));
    let age = stamp.as_ref().map(|stamp| match (stamp.age(core), end) {
        (Age::Same | Age::Older, LogEnd::Short) => Age::Unrelated,
        (age, _) => age,
    });
    let mut chosen = if age == Some(Age::Newer) { ours } else { choose(own, &all) };
    if let (Some(Source::Appended(theirs)), Some(Source::OurDump(ours))) = (chosen, all.last()) {
        return Err(Refusal::Either(theirs.clone(), ours.clone()));
    }
    if let (Own::Off, Some(dump)) = (own, chosen.map(Source::path))
        && age != Some(Age::Newer)
        && persistence::log_end(core).is_some_and(|end| !stamp.as_ref().is_some_and(|stamp| stamp.has(&end)))
    {
        let older = Refusal::Older(dump.to_owned(), log.to_owned());
        match core.engine.mode {
            Mode::Emulated => return Err(older),
            // Its shard may have a copy, and nobody may be there to choose.
            Mode::Cluster => tracing::warn!("nothing is read: {older}"),
        }
        chosen = None;
    }
    let mut aside = Vec::new();
    for other in all.iter().filter(|source| source.is_brought() && chosen != Some(source)) {
        let first = chosen.map_or(log, Source::path).display();
        tracing::warn!("{} is not read: {first} comes first", other.path().display());
        aside.push((other.path().to_owned(), "unread"));
    }
    if let Some(source) = chosen {
        if own == Own::Keys {
            // The dump has what became of the log's keys.
            core.engine.lanes.apply_node_wide(NodeWide::FlushAll);
        }
        core.frontend.upgrade().ok_or(Refusal::Stopping)?.import(source)?;
        aside.extend(source.is_brought().then(|| (source.path().to_owned(), "read")));
    }
    protect_dump(all.last(), chosen, (own, age), log);
    if own == Own::Off {
        *core.unrenamed.lock() = std::mem::take(&mut aside);
    }
    let has_log = chosen.is_some() && matches!(age, Some(Age::Newer | Age::Same));
    core.ignores_log.store(core.would_replace_unread() && !has_log, Relaxed);
    Ok(Brought { was_read: chosen.is_some(), stamp: stamp.filter(|_| chosen == ours), aside })
}

/// Keeps a dump that the next one would replace though the node may lack some of its keys, and says which of dump and log has won.
fn protect_dump(dump: Option<&Source>, chosen: Option<&Source>, (own, age): (Own, Option<Age>), log: &Path) {
    match dump {
        Some(Source::OurDump(dump)) if chosen.is_none() && own != Own::Keys && age != Some(Age::Same) => {
            tracing::warn!(
                "the node is empty: {} is read only if {} is taken away",
                dump.display(),
                log.display()
            );
            keep(dump);
        }
        Some(Source::OurDump(dump)) if chosen.is_none() && age == Some(Age::Unrelated) => {
            tracing::warn!("{} is not read, and may hold keys that {} lacks", dump.display(), log.display());
            keep(dump);
        }
        Some(Source::OurDump(dump)) if own != Own::Off && age == Some(Age::Newer) => {
            tracing::warn!(
                "{} was written after the log had been switched off, and replaces it",
                dump.display()
            );
        }
        Some(Source::Dump(dump)) if own == Own::Off => keep(dump),
        Some(_) | None => {}
    }
}

impl Brought {
    /// No log has what was read: the files keep their names until a checkpoint has it.
    pub(crate) fn postpone(&mut self, core: &Persistence) {
        core.unrenamed.lock().append(&mut self.aside);
    }

    /// The log has all that was read. Blocks.
    pub(crate) fn finish(self, core: &Persistence) -> Result<(), Refusal> {
        for (path, ending) in self.aside {
            match rename(&path, ending) {
                Ok(()) => {}
                Err(error) if self.was_read => return Err(at(&path)(error)),
                Err(error) => warn_of(&path, &error),
            }
        }
        saving::allow(core);
        Ok(())
    }
}

/// A checkpoint has what became of the files that a start without a log has left under their names. Blocks.
pub(super) fn rename_postponed(core: &Persistence) {
    let mut aside = std::mem::take(&mut *core.unrenamed.lock());
    // SAVE may have replaced one of them.
    let all = saving::path(core).map(Source::all).unwrap_or_default();
    aside.retain(|(path, _)| all.iter().any(|source| source.is_brought() && source.path() == path));
    for (path, ending) in aside {
        if let Err(error) = rename(&path, ending) {
            warn_of(&path, &error);
        }
    }
}

fn rename(path: &Path, ending: &str) -> io::Result<()> {
    let to = free_name(path, ending)?;
    dump::rename(path, &to)?;
    tracing::info!("{} is {} now, which no start reads", path.display(), to.display());
    Ok(())
}

fn warn_of(path: &Path, error: &io::Error) {
    tracing::warn!(%error, "take {} away: a start without keys would read it", path.display());
}

pub(super) fn free_name(path: &Path, ending: &str) -> io::Result<PathBuf> {
    let mut names = (1..=ASIDE_MAX).map(|number| path.with_added_extension(format!("{ending}-{number}")));
    names.find(|name| !name.exists()).ok_or_else(|| io::ErrorKind::AlreadyExists.into())
}

/// Gives a dump a second name unless it has one: it may hold more than the next, which takes its place.
fn keep(dump: &Path) {
    if dump.metadata().is_ok_and(|facts| facts.nlink() == 1)
        && let Err(error) = free_name(dump, "kept").and_then(|to| std::fs::hard_link(dump, to))
    {
        tracing::warn!(%error, "the next dump replaces {}: copy it if it is needed", dump.display());
    }
}

#[test]
fn no_file_comes_before_a_log_with_keys_and_no_dump_of_ours_before_any_log() {
    let (appended, theirs, ours) =
        (Source::Appended("a".into()), Source::Dump("d".into()), Source::OurDump("d".into()));
    let chosen = |all: &[Source]| {
        [Own::Off, Own::Missing, Own::Empty, Own::Keys]
            .map(|own| all.iter().position(|it| choose(own, all) == Some(it)))
    };
    assert_eq!(chosen(&[ours]), [Some(0), Some(0), None, None]);
    assert_eq!(chosen(&[appended.clone(), theirs]), [Some(0), Some(0), Some(0), None]);
    assert_eq!(chosen(&[appended]), [Some(0), Some(0), Some(0), None]);
}
