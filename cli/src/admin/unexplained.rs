//! Unexplained keys: those that a primary holds in slots of other shards, although the slots are neither
//! migrating nor open (rule `free-on-release`).

use super::client::{AskError, Client};
use super::finding::{Finding, Kind, Subject};
use super::view::View;
use crate::output::counted;
use capstan_proto::ids::Version;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::ShardRow;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of polls for current counts of unexplained keys. After that, a primary's last report is
/// used even if it is outdated.
const POLLS_MAX: usize = 30;

/// The unexplained keys reported by the primary of one shard.
pub(crate) struct Unexplained<'v> {
    pub(crate) shard: &'v ShardRow,
    /// Slot ranges that contain all of the shard's unexplained keys. Some slots in them may have no keys.
    pub(crate) within: Vec<SlotRange>,
    report: &'v v1::Unexplained,
}

impl<'v> Unexplained<'v> {
    /// Returns an entry for every shard that has unexplained keys.
    pub(crate) fn all(view: &'v View) -> impl Iterator<Item = Self> {
        view.shards().into_iter().filter_map(|shard| {
            let told = view.reports.get(&shard.primary)?.unexplained.as_ref().filter(|told| told.keys > 0)?;
            let within = told.within.iter().filter_map(|run| run.clone().try_into().ok()).collect();
            Some(Self { shard, within, report: told })
        })
    }

    pub(crate) fn finding(&self) -> Finding {
        let (keys, slots) = (counted(self.report.keys, "key"), counted(self.report.slots.into(), "slot"));
        let what = format!(
            "clients do not find some keys: shard {} holds {keys} in {slots} of other shards",
            self.shard.number
        );
        // The report does not say in which databases the keys are.
        let has_home = self.within.iter().flat_map(SlotRange::slots).any(|it| it.pinned_database().is_some());
        let exception =
            if has_home { ", except keys of a pinned database, for which it prints the steps" } else { "" };
        Finding::new(Kind::UnexplainedKeys, Subject::Shard(self.shard.number), what)
            .advise(format!("`capstan repair` moves them to their owners{exception}"))
    }
}

/// Polls until every serving primary has counted its unexplained keys at the version of `view` or later, at
/// most `POLLS_MAX` times. Returns the latest view.
pub(crate) async fn wait_for_counts(client: &mut Client, mut view: View) -> Result<View, AskError> {
    let wanted = view.topology.version;
    for _ in 0..POLLS_MAX {
        let is_behind = |shard: &ShardRow| {
            let told = view.reports.get(&shard.primary).and_then(|report| report.unexplained.as_ref());
            let version = told.and_then(|told| Version::try_from(told.version?).ok());
            // Do not wait for nodes that do not count their keys.
            let counts = view.topology.level >= Level::KEY_COUNTS;
            view.holds_lease(shard.primary) && version.map_or(counts, |version| version < wanted)
        };
        if !view.topology.shards.values().any(is_behind) {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        view = View::fetch_or_stale(client, true).await?;
    }
    Ok(view)
}
