//! Shared by the backup subcommands: the integrity check, and the final line about a backup.

use super::folder::Folder;
use super::manifest::Manifest;
use super::stored::Reader;
use crate::output::{self, Ended};
use crate::progress::Meter;
use capstan_node::store::codec;
use capstan_proto::slot::Slot;
use serde_json::json;

/// Verifies the backup by reading every block and every effect. Returns the highest database that it uses.
pub(super) async fn check(folder: &Folder, manifest: &Manifest, json: bool) -> Result<u8, Ended> {
    let (mut meter, mut read, mut highest_db) = (Meter::new("read", manifest.bytes(), json), 0, 0);
    let is_of_plain_group = manifest.is_of_plain_group();
    for mut reader in Reader::all(folder, manifest).await? {
        loop {
            let count = |slot: Slot, effect: &[u8]| {
                read += effect.len() as u64;
                let may_have_databases = is_of_plain_group || slot.pinned_database().is_some();
                if may_have_databases && let Ok((effect, _)) = codec::decode(effect) {
                    highest_db = effect.highest_database().max(highest_db);
                }
            };
            if !reader.next(count).await? {
                break;
            }
            meter.at(read);
        }
    }
    Ok(highest_db)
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
