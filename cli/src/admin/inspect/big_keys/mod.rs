//! Scans all keys of the cluster for the largest ones, and for the memory by prefix and by type.
//!
//! The scan goes by slots, in rounds. Each round asks the current primaries for the slots that are not
//! counted yet, so it follows failovers and migrations. Replicas are not asked, because they may lack keys.

mod ledger;

use super::text::{KeyName, quoted};
use crate::admin::client::{AskError, Client, Inspector, NoAnswer};
use crate::admin::live::figures;
use crate::admin::view::View;
use crate::output::counted;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use futures_util::{StreamExt, stream};
use ledger::{Assignment, Ledger};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of shards that are scanned at the same time.
const SHARDS_AT_ONCE_MAX: usize = 16;
/// The number of attempts at a slot, and the pause between two of them.
const ROUNDS_MAX: usize = 6;
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// The note below the prefixes of a result whose sums are not exact.
pub(in crate::admin) const INEXACT_PREFIXES: &str = "There are too many prefixes to count all. Some keys of the listed prefixes may be counted under (all others).";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::admin) struct Options {
    /// The number of keys, and of prefixes, to list.
    pub(in crate::admin) limit: u32,
    /// A prefix ends with the key's `depth`-th `delimiter`.
    pub(in crate::admin) delimiter: String,
    pub(in crate::admin) depth: u32,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::admin) struct Progress {
    /// The number of slots that are done, of all 16,384.
    pub(in crate::admin) slots: u64,
    pub(in crate::admin) keys: u64,
}

/// The result of a scan. Each list begins with its largest item.
#[derive(Debug, Clone, Serialize)]
pub(in crate::admin) struct BigKeys {
    pub(in crate::admin) keys: u64,
    pub(in crate::admin) bytes: u64,
    /// Keys that have expired but are not removed yet. They count nowhere else.
    pub(in crate::admin) expired_keys: u64,
    pub(in crate::admin) largest: Vec<BigKey>,
    /// The keys without a delimiter have the empty prefix.
    pub(in crate::admin) prefixes: Vec<Group>,
    /// The keys that `prefixes` does not count. Its name is empty.
    pub(in crate::admin) other_prefixes: Group,
    /// Whether the sums in `prefixes` are exact. If the scan exceeded its limit on the number of prefixes,
    /// `other_prefixes` may include keys of a listed prefix.
    pub(in crate::admin) prefixes_exact: bool,
    pub(in crate::admin) types: Vec<Group>,
    pub(in crate::admin) missed: Vec<MissedSlots>,
    /// About what `value-compression` would save on the primaries that have it off, if any has answered.
    pub(in crate::admin) compression_saving_bytes: Option<u64>,
}

impl BigKeys {
    /// Formats the totals as `1.5 MiB in 20 keys`.
    pub(in crate::admin) fn totals(&self) -> String {
        let expired = match self.expired_keys {
            0 => String::new(),
            count => format!(", without {} awaiting removal", counted(count, "expired key")),
        };
        format!("{} in {}{expired}", figures::bytes(self.bytes), counted(self.keys, "key"))
    }

    /// Returns a sentence about the saving of compression, if that is worth mentioning.
    pub(in crate::admin) fn compression_advice(&self) -> Option<String> {
        let bytes = self.compression_saving_bytes.filter(|bytes| *bytes > 0)?;
        Some(format!("The setting value-compression would save about {} of that.", figures::bytes(bytes)))
    }

    /// Iterates over the rows of a table of prefixes, each with its label. They add up to the totals.
    pub(in crate::admin) fn prefix_rows(&self) -> impl Iterator<Item = (String, &Group)> {
        let label = |name: &str| if name.is_empty() { "(no prefix)".to_owned() } else { quoted(name) };
        let others =
            (self.other_prefixes.keys > 0).then(|| ("(all others)".to_owned(), &self.other_prefixes));
        self.prefixes.iter().map(move |group| (label(&group.name), group)).chain(others)
    }
}

#[derive(Debug, Clone, Serialize)]
pub(in crate::admin) struct BigKey {
    #[serde(flatten)]
    pub(in crate::admin) name: KeyName,
    #[serde(rename = "type")]
    pub(in crate::admin) type_name: String,
    pub(in crate::admin) bytes: u64,
    pub(in crate::admin) elements: Option<u64>,
    pub(in crate::admin) shard: Option<u32>,
}

/// The keys with one prefix, or of one type.
#[derive(Debug, Clone, Serialize)]
pub(in crate::admin) struct Group {
    pub(in crate::admin) name: String,
    pub(in crate::admin) keys: u64,
    pub(in crate::admin) bytes: u64,
    /// The share of the bytes of all keys.
    pub(in crate::admin) percent: f64,
}

/// Slots whose keys a result lacks.
#[derive(Debug, Clone, Serialize)]
pub(in crate::admin) struct MissedSlots {
    pub(in crate::admin) shard: Option<u32>,
    /// The address of the shard's primary.
    pub(in crate::admin) address: Option<String>,
    pub(in crate::admin) slot_count: u64,
    /// The first and the last slot of each range.
    pub(in crate::admin) slots: Vec<[u16; 2]>,
    pub(in crate::admin) why: String,
}

impl std::fmt::Display for MissedSlots {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.slots[..] {
            [[first, last]] if first == last => write!(f, "missed slot {first}")?,
            _ => write!(f, "missed {}", counted(self.slot_count, "slot"))?,
        }
        if let (Some(shard), Some(address)) = (self.shard, &self.address) {
            write!(f, " of shard {shard} on node {address}")?;
        }
        write!(f, ": {}", self.why)
    }
}

/// Scans the cluster, beginning with the primaries in `view`, and calls `on_progress` a few times a second
/// for each shard. Fails if the user may not scan.
pub(in crate::admin) async fn scan(
    client: &mut Client,
    mut view: View,
    options: Options,
    on_progress: impl Fn(Progress),
) -> Result<BigKeys, AskError> {
    let inspector = client.inspector().await?;
    let ledger = Mutex::new(Ledger::new(&view, options));
    let mut failed = BTreeSet::<NodeId>::new();
    for round in 0..ROUNDS_MAX {
        if ledger.lock().is_complete() {
            break;
        }
        if round > 0 {
            tokio::time::sleep(ROUND_PAUSE).await;
            let has_quorum = view.stale.is_none();
            if let Ok(newer) = View::fetch_or_stale(client, has_quorum).await {
                view = newer.marked(view.stale);
            }
        }
        let (assignments, mut scans) = (ledger.lock().assign(&view), Vec::new());
        for assignment in assignments {
            // Do not wait again for a node that is known to be down.
            if !failed.contains(&assignment.node) || view.unreachable_for(assignment.node).is_none() {
                scans.push(scan_node(&inspector, &ledger, assignment, &on_progress));
            }
        }
        let mut scans = stream::iter(scans).buffer_unordered(SHARDS_AT_ONCE_MAX);
        while let Some(outcome) = scans.next().await {
            failed.extend(outcome?);
        }
    }
    let primaries = Vec::from_iter(
        view.topology.shards.values().map(|shard| shard.primary).filter(|node| !failed.contains(node)),
    );
    let compression_saving_bytes = estimate_compression(&inspector, primaries).await;
    Ok(BigKeys { compression_saving_bytes, ..ledger.into_inner().into_result(&view) })
}

/// Sums up the estimates of those of the `primaries` that give one.
async fn estimate_compression(inspector: &Inspector, primaries: Vec<NodeId>) -> Option<u64> {
    let question = v1::BigKeysQuestion { estimates_compression: true, ..Default::default() };
    let asking = Vec::from_iter(primaries.into_iter().map(|node| inspector.ask(node, question.clone())));
    let answers: Vec<_> = stream::iter(asking).buffer_unordered(SHARDS_AT_ONCE_MAX).collect().await;
    answers.into_iter().filter_map(|answer| answer.ok()?.compression_saving_bytes).reduce(u64::saturating_add)
}

/// Works through an assignment. Returns its node if that has failed to answer.
async fn scan_node(
    inspector: &Inspector,
    ledger: &Mutex<Ledger>,
    mut assignment: Assignment,
    on_progress: &impl Fn(Progress),
) -> Result<Option<NodeId>, AskError> {
    let node = assignment.node;
    loop {
        let Some(question) = ledger.lock().question(&assignment) else { return Ok(None) };
        match inspector.ask(node, question).await {
            Ok(answer) => ledger.lock().record(&mut assignment, answer),
            Err(NoAnswer::Denied(why)) => return Err(AskError::Refused(why)),
            Err(why) => {
                ledger.lock().give_up(assignment, &why.to_string());
                return Ok(Some(node));
            }
        }
        let progress = ledger.lock().progress();
        on_progress(progress);
    }
}
