//! `capstan inspect`: reports the contents of a data directory and any damage.
//!
//! Files are read in the same way as at startup, but nothing is locked, changed or kept in memory. All of
//! this blocks on disk I/O.

use super::identity::DataDir;
use super::import::sources::{self, Checked};
use super::{libraries, search_indexes};
use crate::persistence;
use capstan_proto::env::Env;
use serde::Serialize;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

/// The condition of an inspected file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Intact.
    Sound,
    /// Does not prevent a start, but deserves an operator's attention.
    Note,
    /// A node that needs this file cannot start.
    Damaged,
}

/// One result of an inspection.
#[derive(Debug, Serialize)]
pub struct Finding {
    /// The name of a file or subdirectory in the data directory.
    pub about: String,
    pub verdict: Verdict,
    /// A description of the contents, or of the damage and its remedy.
    pub text: String,
}

/// Inspects a data directory. Returns no findings if `dir` has no files of a node.
fn inspect_dir(env: &Env, dir: &Path) -> io::Result<Vec<Finding>> {
    let mut all = Vec::new();
    let mut report =
        |about: &str, verdict, text: String| all.push(Finding { about: about.to_owned(), verdict, text });
    let data_dir = DataDir::unlocked(env, dir);
    match data_dir.load_identity() {
        Ok(Some(it)) => {
            let place = it.group.map_or("in no cluster".to_owned(), |group| format!("of group {group}"));
            report("identity", Verdict::Sound, format!("node {}, {place}", it.node));
        }
        Ok(None) if dir.join("data").exists() => {
            report("identity", Verdict::Note, "missing: the node will start as a new node".into())
        }
        Ok(None) => {}
        Err(why) => report("identity", Verdict::Damaged, why.to_string()),
    }
    match data_dir.adoption() {
        Ok(Some(it)) => {
            report("adoption", Verdict::Sound, format!("by group {} at {}", it.group, it.servers))
        }
        Ok(None) => {}
        Err(why) => report("adoption", Verdict::Damaged, why.to_string()),
    }
    match data_dir.cluster_state() {
        Ok(Some(saved)) => {
            report("cluster-state", Verdict::Sound, format!("version {}", saved.topology.version))
        }
        Ok(None) if !dir.join("cluster-state").exists() => {}
        Ok(None) | Err(_) => {
            report("cluster-state", Verdict::Note, "it cannot be read, and will be fetched again".into())
        }
    }
    let read = env.disk.read(&dir.join(libraries::NAME)).map_err(|error| error.to_string());
    match read.and_then(|bytes| bytes.map(|bytes| libraries::parse(&bytes)).transpose()) {
        Ok(Some(all)) => {
            report(libraries::NAME, Verdict::Sound, format!("function libraries: {}", all.len()))
        }
        Ok(None) => {}
        Err(why) => report(libraries::NAME, Verdict::Damaged, why),
    }
    let read = env.disk.read(&dir.join(search_indexes::NAME)).map_err(|error| error.to_string());
    match read.and_then(|bytes| bytes.map(|bytes| search_indexes::parse(&bytes)).transpose()) {
        Ok(Some(all)) => {
            report(search_indexes::NAME, Verdict::Sound, format!("search indexes: {}", all.iter().len()))
        }
        Ok(None) => {}
        Err(why) => report(search_indexes::NAME, Verdict::Damaged, why),
    }
    inspect_wal(dir, |verdict, text| report("data", verdict, text));
    all.extend(sources::names_in(dir)?.iter().flat_map(|name| inspect_redis_source(dir, name)));
    Ok(all)
}

/// Inspects a data directory, an entry in one, or a Redis file or directory. Returns the findings and the
/// directory to which their names are relative.
pub fn any(env: &Env, path: &Path) -> io::Result<(PathBuf, Vec<Finding>)> {
    let (is_dir, path) = (path.metadata()?.is_dir(), std::path::absolute(path)?);
    let above = path.parent().unwrap_or(&path);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let within = if is_dir { sources::names(&path)? } else { BTreeSet::new() };
    let part = |dir: &Path, about: &str| {
        Ok((dir.to_owned(), inspect_dir(env, dir)?.into_iter().filter(|it| it.about == about).collect()))
    };
    // For a file that belongs to a WAL or to a Redis append-only directory, inspect that whole directory,
    // because its files can only be checked together.
    match &*name {
        "data" if within.iter().any(|name| persistence::is_own_name(name)) => part(above, "data"),
        _ if is_dir && !within.iter().any(|name| name.ends_with(".manifest")) => {
            Ok((path.clone(), inspect_dir(env, &path)?))
        }
        "identity" | "adoption" | "cluster-state" | "users" | libraries::NAME | search_indexes::NAME => {
            part(above, &name)
        }
        "reached" => part(above, "data"),
        _ if above.ends_with("data") && name.starts_with("kept-") && name.contains("-log-") => {
            Err(io::Error::other(
                "only `capstan backup restore --until` reads a kept segment: try it with --dry-run",
            ))
        }
        _ if persistence::is_own_name(&name) || name.ends_with(".manifest") => any(env, above),
        _ => Ok((above.to_owned(), inspect_redis_source(above, &name))),
    }
}

fn inspect_redis_source(dir: &Path, name: &str) -> Vec<Finding> {
    let finding = |verdict, text| Finding { about: name.to_owned(), verdict, text };
    match sources::check(dir.join(name)) {
        Ok(Checked { keys, unknown, commands, torn }) => {
            let sound = finding(
                Verdict::Sound,
                format!("{keys} keys, {unknown} more of unknown types, {commands} commands"),
            );
            [sound].into_iter().chain(torn.map(|torn| finding(Verdict::Note, torn))).collect()
        }
        Err(why) => vec![finding(Verdict::Damaged, why.to_string())],
    }
}

fn inspect_wal(dir: &Path, mut report: impl FnMut(Verdict, String)) {
    let found = match persistence::verify(dir) {
        Ok(Some(found)) => found,
        Ok(None) => return,
        Err(why) => return report(Verdict::Damaged, why.to_string()),
    };
    let persistence::Recovered { keys, checkpoint, batches, position, .. } = found;
    let whose = found.shard.map(|shard| format!(", of shard {shard}")).unwrap_or_default();
    report(
        Verdict::Sound,
        format!(
            "a checkpoint of about {keys} keys at {checkpoint} and {batches} batches of later writes, up to {position}{whose}"
        ),
    );
    if let Some(cut) = found.cut {
        report(Verdict::Note, format!("what is not known to have been synced is cut off: {cut}"));
    }
    if !found.complete {
        report(Verdict::Note, "`synced` does not vouch for the end: the last writes may be missing".into());
    }
}
