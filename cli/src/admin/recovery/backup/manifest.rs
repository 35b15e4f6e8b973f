//! The manifest of a backup: a line with the format version and a checksum, followed by JSON
//! (docs/reference/formats.md). This module does no I/O.

use crate::admin::peer::slots_of;
use crate::admin::unexplained::Unexplained;
use crate::admin::view::View;
use crate::output;
use capstan_node::view::saved;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::Version;
use capstan_proto::slot::{SLOTS, SlotRange};
use capstan_proto::topology::{ShardRow, Topology};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const HEADER_PREFIX: &str = "capstan backup 1 ";
/// The header of a plain group's backup, whose files may have other databases and the effects on them.
const PLAIN_HEADER_PREFIX: &str = "capstan backup 2 ";
/// The header of a backup with pinned keys. An earlier release would restore them into a plain group, in the wrong slots.
const PINNED_HEADER_PREFIX: &str = "capstan backup 3 ";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// The time at which the backup was taken, by the clock of the machine that ran the subcommand.
    pub(super) taken: String,
    pub(super) software: String,
    pub(super) group: Option<String>,
    pub(super) version: String,
    /// The complete cluster state in the format in which a node stores it, hex-encoded.
    #[serde(default)]
    pub(super) state: String,
    /// The settings that have been changed from their defaults.
    pub(super) settings: BTreeMap<String, String>,
    pub(super) shards: Vec<Shard>,
    /// Set if `restore --until` built this backup from another backup and the WALs. Its shards may then not
    /// be from exactly the same instant, and its key counts are approximate.
    #[serde(default)]
    pub(super) until: Option<Until>,
    /// Set if a primary held keys in slots of other shards, which the backup lacks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) lacks_unexplained_keys: bool,
    /// Set if the cluster may have been a standby or fenced, so that the backup may lack writes of the other cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) standby: Option<Standby>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Standby {
    /// Every write that the source has acknowledged before this time is included. `None` if no such time is known.
    pub(super) complete: Option<String>,
    /// Set if a restore at the source had not finished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_unfinished_restore: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Until {
    /// When the backup from which this one was built was taken.
    pub(super) from: String,
    /// Every write acknowledged before this time is included.
    pub(super) complete: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Shard {
    pub(super) number: u32,
    pub(super) id: String,
    pub(super) slots: Vec<SlotRange>,
    /// The addresses of its nodes, primary first.
    pub(super) nodes: Vec<String>,
    /// `None` for a shard without slots, and in a topology-only backup.
    pub(super) data: Option<Data>,
}

/// Describes the contents of a shard's file.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Data {
    /// The address of the node from which the data was copied.
    pub(super) from: String,
    pub(super) position: String,
    pub(super) keys: u64,
    pub(super) file: Tally,
}

/// A file's size, longest block and combined checksum. It detects blocks that are valid individually but
/// reordered or from another file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tally {
    pub(super) bytes: u64,
    pub(super) longest: u64,
    checksum: u32,
}

impl Tally {
    pub(super) fn add(&mut self, block: &[u8], sum: u32) {
        self.bytes += (size_of::<u64>() + size_of::<u32>() + block.len()) as u64;
        self.longest = self.longest.max(block.len() as u64);
        self.checksum = crc32c::crc32c_append(self.checksum, &sum.to_le_bytes());
    }
}

/// Parses a version of the cluster state in the form in which it is displayed.
pub(super) fn parse_version(text: &str) -> Option<Version> {
    let (generation, index) = text.split_once('.')?;
    Some(Version { generation: generation.parse().ok()?, index: index.parse().ok()? })
}

impl Manifest {
    /// Builds a topology-only manifest, without data.
    pub(super) fn of(view: &View, now: UnixMs) -> Self {
        let shard = |row: &ShardRow| Shard {
            number: row.number,
            id: row.id.to_string(),
            slots: slots_of(view, row.id),
            nodes: [&row.primary].into_iter().chain(&row.replicas).map(|node| view.address(*node)).collect(),
            data: None,
        };
        // Like `requirepass`, the clients' password belongs to the cluster and not to its data.
        let mut state = view.topology.clone();
        state.users.remove_password();
        Self {
            taken: output::time(now.0),
            software: capstan_node::CAPSTAN_VERSION.to_owned(),
            group: view.topology.group.map(|group| group.to_string()),
            version: view.topology.version.to_string(),
            state: saved::write(&state).iter().flatten().map(|byte| format!("{byte:02x}")).collect(),
            settings: view
                .topology
                .changed_settings()
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            shards: view.shards().into_iter().map(shard).collect(),
            until: None,
            lacks_unexplained_keys: Unexplained::all(view).next().is_some(),
            standby: None,
        }
    }

    /// Returns the time before which the backup has every acknowledged write, if that is known.
    pub(super) fn complete_before(&self) -> Option<&str> {
        match (&self.standby, &self.until) {
            (Some(standby), _) => standby.complete.as_deref(),
            (None, Some(until)) => Some(&until.complete),
            (None, None) => Some(&self.taken),
        }
    }

    /// Encodes the manifest of a backup whose files use no database above `highest_db`.
    pub(super) fn write(&self, highest_db: u8) -> serde_json::Result<String> {
        let body = serde_json::to_string_pretty(self)? + "\n";
        let prefix = match highest_db {
            _ if self.is_of_plain_group() => PLAIN_HEADER_PREFIX,
            0 => HEADER_PREFIX,
            1.. => PINNED_HEADER_PREFIX,
        };
        Ok(format!("{prefix}{:08x}\n{body}", crc32c::crc32c(body.as_bytes())))
    }

    pub(super) fn read(text: &str) -> Result<Self, String> {
        let parts = text
            .strip_prefix(HEADER_PREFIX)
            .or_else(|| text.strip_prefix(PLAIN_HEADER_PREFIX))
            .or_else(|| text.strip_prefix(PINNED_HEADER_PREFIX))
            .and_then(|rest| rest.split_once('\n'));
        let (sum, body) = parts.ok_or("it is damaged, or was written by a later capstan")?;
        if sum != format!("{:08x}", crc32c::crc32c(body.as_bytes())) {
            return Err("it is damaged: its checksum does not match".to_owned());
        }
        let mut read: Self = serde_json::from_str(body).map_err(|why| why.to_string())?;
        let are_slots = read.slots().all(|run| run.first <= run.last && run.last.number() < SLOTS);
        // Release 0.6 did not record how far a standby was behind.
        if read.keys().is_some() && read.is_of_follower() {
            read.standby.get_or_insert_default();
        }
        are_slots.then_some(read).ok_or_else(|| "it names slots that do not exist".to_owned())
    }

    pub(crate) fn state(&self) -> Option<Topology> {
        let byte = |at| u8::from_str_radix(self.state.get(at..at + 2)?, 16).ok();
        let bytes: Vec<u8> = (0..self.state.len()).step_by(2).map(byte).collect::<Option<_>>()?;
        Some(saved::read(&bytes).ok()?.topology)
    }

    /// Returns the version of the cluster state at which the copy began.
    pub(super) fn state_version(&self) -> Option<Version> {
        parse_version(&self.version)
    }

    /// Returns whether the cluster was a standby or fenced.
    fn is_of_follower(&self) -> bool {
        self.state()
            .is_some_and(|state| state.pairing.as_ref().is_some_and(|pairing| !pairing.role.is_source()))
    }

    pub(super) fn is_of_plain_group(&self) -> bool {
        self.state().is_some_and(|state| state.is_plain())
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = &SlotRange> {
        self.shards.iter().flat_map(|shard| &shard.slots)
    }

    pub(super) fn files(&self) -> impl Iterator<Item = (u32, &Data)> {
        self.shards.iter().filter_map(|shard| Some((shard.number, shard.data.as_ref()?)))
    }

    /// Returns the total number of keys, or `None` for a topology-only backup.
    pub(super) fn keys(&self) -> Option<u64> {
        self.files().map(|(_, data)| data.keys).reduce(u64::saturating_add)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.files().map(|(_, data)| data.file.bytes).fold(0, u64::saturating_add)
    }

    pub(super) fn contents(&self) -> String {
        let size = self.size();
        match self.standby.as_ref().map(|standby| &standby.complete) {
            None => size,
            Some(Some(time)) => format!("{size}, of a paired cluster, complete only before {time}"),
            Some(None) => format!("{size}, of a paired cluster, may lack writes of the other one"),
        }
    }

    fn size(&self) -> String {
        let shards = output::counted(self.shards.len() as u64, "shard");
        match self.keys() {
            Some(keys) => {
                let about = if self.until.is_some() { "about " } else { "" };
                let (keys, bytes) = (output::counted(keys, "key"), output::bytes(self.bytes()));
                let covered: u64 = self.slots().map(|run| u64::from(run.count())).sum();
                match u64::from(SLOTS).saturating_sub(covered) {
                    0 => format!("{shards}, {about}{keys}, {bytes}"),
                    missing => format!(
                        "{shards}, {about}{keys}, {bytes}, {} missing",
                        output::counted(missing, "slot")
                    ),
                }
            }
            None => format!("{shards}, topology only"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_of_a_standby_is_only_as_new_as_its_copy() {
        let mut manifest = Manifest::of(&crate::admin::fixtures::well(), UnixMs(0));
        assert_eq!(manifest.complete_before(), Some(manifest.taken.as_str()));
        manifest.standby = Some(Standby { complete: Some("noon".to_owned()), ..Standby::default() });
        let read = Manifest::read(&manifest.write(0).unwrap()).unwrap();
        assert_eq!(read.complete_before(), Some("noon"));
        assert!(read.contents().ends_with("complete only before noon"));
    }

    #[test]
    fn backup_has_version_3_only_if_it_has_pinned_keys() {
        let manifest = Manifest::of(&crate::admin::fixtures::well(), UnixMs(0));
        assert!(manifest.write(0).unwrap().starts_with(HEADER_PREFIX));
        let pinned = manifest.write(1).unwrap();
        assert!(pinned.starts_with(PINNED_HEADER_PREFIX) && Manifest::read(&pinned).is_ok());
    }
}
