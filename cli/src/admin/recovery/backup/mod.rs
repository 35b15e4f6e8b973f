//! `capstan backup`. `node/engine/src/backup/mod.rs` explains how a backup captures one instant.
//!
//! [`mod@create`] and [`restore`] work in rounds, each a bounded step on every primary's peer port. A backup
//! is a [`folder`] with a [`manifest`], written as a [`draft`] and read by [`stored`]. This file has `list`
//! and `verify`, which only read backups.

mod bucket;
mod create;
mod directory;
mod draft;
#[cfg(test)]
mod fixtures;
pub(super) mod folder;
mod in_use;
mod index_builds;
mod libraries;
mod manifest;
mod record;
mod replicas;
mod restore;
mod safety;
mod schedule;
mod search_indexes;
mod shape;
pub(super) mod stored;
mod summary;
mod unfinished;
mod until;
mod users;
mod wanted;

use crate::args::options::AdminOptions;
use crate::args::recovery::{BackupArgs, BackupCommand, BackupCreateArgs};
use crate::output::{self, Ended};

use create::Contents;
use folder::{Folder, error_at};
use serde_json::json;
use summary::{Depth, check, print_summary};

pub(super) async fn run(BackupArgs { command, options }: BackupArgs) -> Result<Ended, Ended> {
    match command {
        BackupCommand::Create(args) => create(&args, &options).await?,
        BackupCommand::List { location } => list(&Folder::open(&location).await?, options.json).await?,
        BackupCommand::Verify { location } => verify(&Folder::open(&location).await?, options.json).await?,
        BackupCommand::Restore(args) => restore::run(&args, &options).await?,
        BackupCommand::Schedule(args) => schedule::run(&args, &options).await?,
        BackupCommand::Unschedule(step) => record::unschedule(step, &options).await?,
        BackupCommand::AcceptPartial(steps) => unfinished::accept(steps, &options).await?,
    }
    Ok(Ended::Success)
}

async fn create(args: &BackupCreateArgs, options: &AdminOptions) -> Result<(), Ended> {
    let folder = Folder::open(&args.location).await?;
    if schedule::is_reserved_name(folder.name()) {
        return Err(error_at(folder)("a schedule would remove a backup of this name: choose another one"));
    }
    let contents = if args.topology_only { Contents::Topology } else { Contents::All };
    create::write(&folder, contents, options).await?.print(&folder, json!({}), options.json);
    Ok(())
}

async fn list(folder: &Folder, json: bool) -> Result<(), Ended> {
    let found = stored::all_in(folder).await?.into_iter().map(|(folder, read)| (read, folder.to_string()));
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

async fn verify(folder: &Folder, json: bool) -> Result<(), Ended> {
    let manifest = stored::manifest(folder).await?;
    check(folder, &manifest, Depth::Databases, json).await?;
    print_summary(&manifest, "is intact", json!({}), json);
    Ok(())
}
