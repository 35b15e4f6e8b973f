//! Shared by the backup subcommands: the integrity check, and the final line about a backup.

use super::folder::Folder;
use super::manifest::Manifest;
use super::stored::Reader;
use crate::output::{self, Ended};
use crate::progress::Meter;
use serde_json::json;

/// Verifies the backup by reading every block and every effect.
pub(super) async fn check(folder: &Folder, manifest: &Manifest, json: bool) -> Result<(), Ended> {
    let (mut meter, mut read) = (Meter::new("read", manifest.bytes(), json), 0);
    for mut reader in Reader::all(folder, manifest).await? {
        while reader.next(|_, effect| read += effect.len() as u64).await? {
            meter.at(read);
        }
    }
    Ok(())
}

/// Prints the final line about a backup, ending in `what`. JSON output has the fields of `more` instead.
pub(super) fn print_summary(manifest: &Manifest, what: &str, mut more: serde_json::Value, json: bool) {
    if json {
        (more["keys"], more["backup"]) = (json!(manifest.keys()), json!(manifest));
        output::json(&more);
    } else {
        output::line(format!("the backup of {} ({}) {what}", manifest.taken, manifest.contents()));
    }
}
