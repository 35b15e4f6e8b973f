//! What a node's folder holds, and what is wrong with it. Everything is read as a start reads it; nothing is locked, changed, or
//! kept in memory. Blocks.

use crate::cluster::identity::Folder;
use crate::{disk, files};
use capstan_proto::env::Env;
use serde::Serialize;
use std::io;
use std::path::Path;

/// How something is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// As it was written.
    Sound,
    /// It keeps no node from starting, and is worth a look.
    Note,
    /// No node starts that needs it.
    Damaged,
}

/// One thing that was found.
#[derive(Debug, Serialize)]
pub struct Finding {
    /// A file or folder within the node's.
    pub about: String,
    /// How it is.
    pub verdict: Verdict,
    /// What it holds, or where it is damaged and what can be done.
    pub text: String,
}

/// Looks at a folder. Nothing is found in one that is no node's.
pub fn folder(env: &Env, dir: &Path) -> io::Result<Vec<Finding>> {
    let mut all = Vec::new();
    let mut say =
        |about: &str, verdict, text: String| all.push(Finding { about: about.to_owned(), verdict, text });
    let folder = Folder::unlocked(env, dir);
    match folder.kept_identity() {
        Ok(Some(it)) => {
            let place = it.group.map_or("in no cluster".to_owned(), |group| format!("of group {group}"));
            say("identity", Verdict::Sound, format!("node {}, {place}", it.node));
        }
        Ok(None) if dir.join("data").exists() => {
            say("identity", Verdict::Note, "missing: the next start is that of a new node".into())
        }
        Ok(None) => {}
        Err(why) => say("identity", Verdict::Damaged, why.to_string()),
    }
    match folder.cluster_state() {
        Ok(Some(saved)) => {
            say("cluster-state", Verdict::Sound, format!("version {}", saved.topology.version))
        }
        Ok(None) if !dir.join("cluster-state").exists() => {}
        Ok(None) | Err(_) => {
            say("cluster-state", Verdict::Note, "it cannot be read, and is fetched anew".into())
        }
    }
    log(dir, |verdict, text| say("data", verdict, text));
    for (name, checked) in files::sources::check_all(dir)? {
        match checked {
            Ok(it) => {
                say(
                    &name,
                    Verdict::Sound,
                    format!(
                        "{} keys, {} more of unknown types, {} commands",
                        it.keys, it.unknown, it.commands
                    ),
                );
                it.torn.into_iter().for_each(|torn| say(&name, Verdict::Note, torn));
            }
            Err(why) => say(&name, Verdict::Damaged, why.to_string()),
        }
    }
    Ok(all)
}

fn log(dir: &Path, mut say: impl FnMut(Verdict, String)) {
    let found = match disk::verify(dir) {
        Ok(Some(found)) => found,
        Ok(None) => return,
        Err(why) => return say(Verdict::Damaged, why.to_string()),
    };
    let disk::Recovered { keys, checkpoint, batches, position, .. } = found;
    let whose = found.shard.map(|shard| format!(", of shard {shard}")).unwrap_or_default();
    say(
        Verdict::Sound,
        format!(
            "a checkpoint of about {keys} keys at {checkpoint} and {batches} batches of later writes, up to {position}{whose}"
        ),
    );
    if let Some(cut) = found.cut {
        say(Verdict::Note, format!("what is not known to have been synced is cut off: {cut}"));
    }
    if !found.complete {
        say(Verdict::Note, "`synced` does not vouch for the end: the last writes may be missing".into());
    }
}
