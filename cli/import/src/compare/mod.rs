//! `capstan compare`: checks that two servers or clusters have the same keys, values and expiry times.
//!
//! It scans the source and reads each key from both sides, then scans the target for keys that the source
//! lacks. A key that differs is read again for a while, because a write may be in flight from one side to the
//! other.

mod content;
mod indexes;
mod members;
mod rules;

pub use content::Kind;
pub(crate) use content::is_same_value;
pub use indexes::{IndexDifference, IndexKind, IndexReport};

use crate::client::Client;
use crate::id::Id;
use crate::selection::Key;
use crate::series::is_series;
use crate::values::{Dump, Fetcher, Marks, fetch_pairs};
use crate::walk::{self, Page, Walk};
use crate::{Endpoint, Result, Selection, Work, now, unix_ms};
use serde::Serialize;
use std::collections::HashSet;
use std::time::Duration;

/// When this many keys differ, they are rechecked before the scan continues.
const SUSPECTS_MAX: usize = 200_000;
const RECHECKS: u32 = 8;

/// The options of a comparison.
pub struct Options {
    /// The server or cluster that has the original keys.
    pub source: Endpoint,
    /// The server or cluster that should have the same keys.
    pub target: Endpoint,
    /// The keys to compare.
    pub selection: Selection,
    /// Expiry times of keys, hash fields and set members may be this far apart.
    pub tolerance: Duration,
    /// How long a differing key is rechecked before it is reported.
    pub recheck: Duration,
    /// The maximum number of differences that the report lists.
    pub listed: usize,
    /// Whether search indexes are compared too.
    pub compares_indexes: bool,
}

/// One key that differs.
#[derive(Debug, Clone, Serialize)]
pub struct Difference {
    /// The key's database at the source.
    pub db: u8,
    /// The key. Bytes that are not printable ASCII are escaped.
    pub key: String,
    /// What differs.
    pub kind: Kind,
}

/// The result of a comparison.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    /// Keys that SCAN returned at the source.
    pub source_keys: u64,
    /// Keys that SCAN returned at the target.
    pub target_keys: u64,
    /// Keys that differ and no longer change.
    pub different: u64,
    /// Keys that never matched, but were still being written during the rechecks.
    pub changing: u64,
    /// The first different or changing keys, up to `Options::listed`.
    pub differences: Vec<Difference>,
    /// Whether the source and the target share a primary and select the same keys, so that a match proves
    /// nothing.
    pub same_server: bool,
    /// Whether one side forbids BLESS GET, so that protection from eviction was not compared.
    pub protection_unchecked: bool,
    /// `None` unless `Options::compares_indexes` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub indexes: Option<IndexReport>,
}

/// A key that differed when it was last read.
struct Suspect {
    key: Key,
    kind: Kind,
    /// Hashes of the values at the source and at the target.
    seen: [u64; 2],
    /// The number of consecutive rechecks in which both hashes stayed the same.
    stable_for: u32,
}

struct Comparison<'a> {
    options: &'a Options,
    source: Client,
    target: Client,
    fetchers: [Fetcher; 2],
    suspects: Vec<Suspect>,
    /// The keys already counted as differences, so that a key that SCAN returns twice counts once.
    counted: HashSet<Id>,
    report: Report,
}

/// Runs the comparison. `progress` receives the number of keys scanned so far, and the total that both sides
/// had at the start.
pub fn run<'a>(options: &'a Options, progress: &'a mut dyn FnMut(u64, u64)) -> Work<'a, Result<Report>> {
    Box::pin(compare(options, progress))
}

async fn compare(options: &Options, progress: &mut dyn FnMut(u64, u64)) -> Result<Report> {
    let (mut source, mut target) =
        (Client::connect(&options.source).await?, Client::connect(&options.target).await?);
    let (forward, backward) = (options.selection.clone(), options.selection.reversed());
    let counts = [
        source.retry(async |source| walk::key_counts(source, &forward).await).await?,
        target.retry(async |target| walk::key_counts(target, &backward).await).await?,
    ];
    let total = counts.iter().flatten().map(|(_, _, keys)| keys).sum();
    let fetchers = [Fetcher::new(&mut source).await?, Fetcher::new(&mut target).await?];
    let same_server = forward == backward && share_a_primary(&source, &target);
    let report = Report { same_server, ..Report::default() };
    let (suspects, counted) = Default::default();
    let mut job = Comparison { options, source, target, fetchers, suspects, counted, report };

    let mut walk = Walk::new(forward);
    loop {
        match walk.next(&mut job.source).await? {
            Page::Keys(keys) => {
                job.report.source_keys += keys.len() as u64;
                job.check(keys).await?;
            }
            Page::Restart => job.report.source_keys = 0,
            Page::End => break,
        }
        progress(job.report.source_keys, total);
    }
    let mut walk = Walk::new(backward.clone());
    loop {
        match walk.next(&mut job.target).await? {
            Page::Keys(mut keys) => {
                job.report.target_keys += keys.len() as u64;
                keys.iter_mut().for_each(|key| key.db = backward.target_db(key.db));
                let exist = job.source.exist(keys.iter().map(|key| (key.db, &*key.name))).await?;
                job.check(keys.into_iter().zip(exist).filter(|(_, exists)| !exists).map(|it| it.0).collect())
                    .await?;
            }
            Page::Restart => job.report.target_keys = 0,
            Page::End => break,
        }
        progress(job.report.source_keys + job.report.target_keys, total);
    }
    job.recheck().await?;
    if options.compares_indexes {
        job.report.indexes = Some(indexes::compare(&mut job.source, &mut job.target).await?);
    }
    Ok(job.report)
}

fn share_a_primary(a: &Client, b: &Client) -> bool {
    // A load balancer before gateways leads each connection to another node.
    if a.endpoint.address == b.endpoint.address {
        return true;
    }
    let mut ids = a.layout.primaries.iter().map(|node| a.run_id(node, 0)).filter(|id| !id.is_empty());
    ids.any(|id| b.layout.primaries.iter().any(|node| b.run_id(node, 0) == id))
}

impl Comparison<'_> {
    async fn check(&mut self, keys: Vec<Key>) -> Result<()> {
        let unread = |key| Suspect { key, kind: Kind::Changing, seen: [0; 2], stable_for: 0 };
        let differing = self.read(keys.into_iter().map(unread).collect()).await?;
        self.suspects.extend(differing);
        if self.suspects.len() >= SUSPECTS_MAX { self.recheck().await } else { Ok(()) }
    }

    /// Reads keys from both sides, and returns those that differ.
    async fn read(&mut self, suspects: Vec<Suspect>) -> Result<Vec<Suspect>> {
        let (mut left, mut differing) = (suspects.into_iter(), Vec::new());
        let ([here, there], selection) = (&mut self.fetchers, &self.options.selection);
        let tolerance = u64::try_from(self.options.tolerance.as_millis()).unwrap_or(u64::MAX);
        while left.len() > 0 {
            let sides = [(&mut *here, &mut self.source), (&mut *there, &mut self.target)];
            let pairs = fetch_pairs(sides, left.as_slice().iter().map(|it| &it.key), selection).await?;
            let time = unix_ms();
            let ignores_marks = [here.marks, there.marks].contains(&Marks::Forbidden);
            self.report.protection_unchecked |= ignores_marks;
            let are_series =
                |pair: &[Option<Dump>; 2]| pair.iter().all(|it| it.as_ref().is_some_and(is_series));
            let series = pairs.iter().zip(left.as_slice()).filter(|(pair, _)| are_series(pair));
            let series = Vec::from_iter(series.map(|(_, suspect)| suspect.key.clone()));
            let sides = [&mut self.source, &mut self.target];
            let mut of_rules = rules::differences(sides, &series, selection).await?.into_iter();
            for (mut pair, suspect) in pairs.into_iter().zip(left.by_ref()) {
                let of_rules = if are_series(&pair) { of_rules.next().flatten() } else { None };
                pair.iter_mut().flatten().for_each(|dump| dump.is_protected &= !ignores_marks);
                let [ours, theirs] = pair;
                if let Some(kind) =
                    content::difference(ours.as_ref(), theirs.as_ref(), time, tolerance).or(of_rules)
                {
                    let seen =
                        [ours, theirs].map(|dump: Option<Dump>| dump.as_ref().map_or(1, content::hash));
                    let stable_for = if seen == suspect.seen { suspect.stable_for + 1 } else { 0 };
                    differing.push(Suspect { key: suspect.key, kind, seen, stable_for });
                }
            }
        }
        Ok(differing)
    }

    async fn recheck(&mut self) -> Result<()> {
        let (mut suspects, began) = (std::mem::take(&mut self.suspects), now());
        for round in 1..=RECHECKS {
            if suspects.is_empty() {
                break;
            }
            tokio::time::sleep((self.options.recheck * round / RECHECKS).saturating_sub(now().since(began)))
                .await;
            suspects = self.read(suspects).await?;
        }
        for Suspect { key, kind, stable_for, .. } in suspects {
            if !self.counted.insert(Id::of_key(&key)) {
                continue;
            }
            let is_stable = stable_for >= RECHECKS / 2;
            *if is_stable { &mut self.report.different } else { &mut self.report.changing } += 1;
            if self.report.differences.len() < self.options.listed {
                let kind = if is_stable { kind } else { Kind::Changing };
                self.report.differences.push(Difference {
                    db: key.db,
                    key: key.name.escape_ascii().to_string(),
                    kind,
                });
            }
        }
        Ok(())
    }
}
