//! Shared by the backup subcommands: the integrity check, and the final line about a backup.

use super::folder::Folder;
use super::manifest::Manifest;
use super::stored::Reader;
use crate::output::{self, Ended};
use crate::progress::Meter;
use capstan_node::store::{Effect, codec};
use capstan_proto::level::Level;
use capstan_proto::slot::Slot;
use serde_json::json;

/// What [`check`] finds out about a backup's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Databases,
    /// Also the feature level, for which every effect is decoded.
    Levels,
}

/// What a cluster must have to take a backup's keys.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    pub(super) highest_db: u8,
    /// The first level, unless the check had [`Depth::Levels`].
    pub(super) level: Level,
}

impl Needs {
    fn add(&mut self, effect: &Effect<'_>, depth: Depth) {
        self.highest_db = self.highest_db.max(effect.highest_database());
        if depth == Depth::Levels {
            self.level = self.level.max(effect.change.level());
        }
    }
}

/// Verifies the backup by reading every block and every effect.
pub(super) async fn check(
    folder: &Folder,
    manifest: &Manifest,
    depth: Depth,
    json: bool,
) -> Result<Needs, Ended> {
    let (mut meter, mut read, mut needs) = (Meter::new("read", manifest.bytes(), json), 0, Needs::default());
    let is_of_plain_group = manifest.is_of_plain_group();
    for mut reader in Reader::all(folder, manifest).await? {
        loop {
            let count = |slot: Slot, effect: &[u8]| {
                read += effect.len() as u64;
                let may_have_databases = is_of_plain_group || slot.pinned_database().is_some();
                if (may_have_databases || depth == Depth::Levels)
                    && let Ok((effect, _)) = codec::decode(effect)
                {
                    needs.add(&effect, depth);
                }
            };
            if !reader.next(count).await? {
                break;
            }
            meter.at(read);
        }
    }
    if depth == Depth::Levels && needs.highest_db > 0 && !is_of_plain_group {
        needs.level = needs.level.max(Level::PINNED_DATABASES);
    }
    Ok(needs)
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
