//! `capstan backup` (`docs/internals/decisions/0024-a-backup-is-one-instant.md`).
//!
//! [`create`] and [`restore`] work in rounds, each a bounded step on every primary's peer port. A backup is a
//! [`directory`] with a [`manifest`]. This file has `list` and `verify`, which only read backups.

mod create;
pub(super) mod directory;
mod libraries;
mod manifest;
mod replicas;
mod restore;
mod safety;
mod shape;
mod summary;
mod unfinished;
mod until;
mod users;

use crate::args::recovery::{BackupArgs, BackupCommand};
use crate::output::{self, Ended};

use serde_json::json;
use std::path::Path;
use summary::{check, print_summary};

pub(super) async fn run(BackupArgs { command, options }: BackupArgs) -> Result<Ended, Ended> {
    match command {
        BackupCommand::Create(args) => create::run(&args, &options).await?,
        BackupCommand::List { dir } => list(&dir, options.json)?,
        BackupCommand::Verify { dir } => verify(&dir, options.json).await?,
        BackupCommand::Restore(args) => restore::run(&args, &options).await?,
        BackupCommand::AcceptPartial(steps) => unfinished::accept(steps, &options).await?,
    }
    Ok(Ended::Success)
}

fn list(dir: &Path, json: bool) -> Result<(), Ended> {
    let found =
        directory::all_in(dir)?.into_iter().map(|dir| (directory::manifest(&dir), dir.display().to_string()));
    if json {
        output::json(&Vec::from_iter(found.map(|(read, dir)| match read {
            Ok(manifest) => json!({ "dir": dir, "keys": manifest.keys(), "backup": manifest }),
            Err(ended) => json!({ "dir": dir, "error": ended.why() }),
        })));
        return Ok(());
    }
    let rows = found.map(|(read, dir)| match read {
        Ok(manifest) => vec![dir, manifest.taken.clone(), manifest.contents()],
        Err(ended) => vec![dir, "-".to_owned(), ended.why().to_owned()],
    });
    output::table(&["BACKUP", "TAKEN", "WHAT"], rows);
    Ok(())
}

async fn verify(dir: &Path, json: bool) -> Result<(), Ended> {
    let manifest = directory::manifest(dir)?;
    check(dir, &manifest, json).await?;
    print_summary(&manifest, "is intact", json!({}), json);
    Ok(())
}
