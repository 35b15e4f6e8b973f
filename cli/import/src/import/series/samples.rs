//! Makes the samples of the target equal to those of the source at the times that have changed.
//!
//! Only the differences are written, and in the order of their times, so that the target's rules see each sample once.
//! The result is read back, because IGNORE or retention can drop a sample. A series that still differs is copied whole.

use super::touched::{Times, Touched};
use crate::Result;
use crate::client::Client;
use crate::import::copier::Copier;
use crate::resp::{self, Reply};
use crate::selection::Key;
use crate::series::{self, BATCH_KEYS, OpenBucket, Sample, request};
use std::collections::{HashMap, HashSet, VecDeque};

/// Maximum number of samples in one reply.
const PAGE_SAMPLES: usize = 1024;
/// Maximum number of ranges in one pipeline.
const BATCH_RANGES: usize = 128;
/// How many samples of a destination are compared on each side of a changed range. A sample changes its own bucket,
/// closes the one before, and through a time-weighted average changes both neighbours, however far away they are.
const NEIGHBOURS: usize = 3;
/// Redis looks for these options of TS.RANGE in every argument, so it misreads the command for a key with such a name.
const RANGE_OPTIONS: [&str; 8] = [
    "AGGREGATION",
    "ALIGN",
    "BUCKETTIMESTAMP",
    "COUNT",
    "EMPTY",
    "FILTER_BY_TS",
    "FILTER_BY_VALUE",
    "LATEST",
];

/// A range of one series.
#[derive(Clone)]
struct Window {
    key: Key,
    times: Times,
}

/// A step that makes the target's samples equal to the source's.
#[derive(Debug, PartialEq, Eq)]
enum Edit {
    Add(Sample),
    Replace(Sample),
    Delete(Times),
}

impl Edit {
    fn command(&self, key: &Key) -> Vec<u8> {
        let (name, arguments, options): (_, _, &[&[u8]]) = match self {
            Self::Add(sample) => ("TS.ADD", sample.arguments(), &[]),
            Self::Replace(sample) => ("TS.ADD", sample.arguments(), &[b"ON_DUPLICATE", b"LAST"]),
            Self::Delete(times) => ("TS.DEL", [times.start(), times.end()].map(i64::to_string), &[]),
        };
        resp::encode(
            &[&[name.as_bytes(), &key.name], &arguments.each_ref().map(String::as_bytes)[..], options]
                .concat(),
        )
    }
}

/// Returns the edits that turn `present` into `wanted`. Both are in ascending order. Deletions come first, so that
/// samples that replace the end of a series are appended.
fn edits(wanted: &[Sample], present: &[Sample]) -> Vec<Edit> {
    let find = |samples: &[Sample], time| samples.binary_search_by_key(&time, |sample| sample.time);
    let runs = present.chunk_by(|a, b| find(wanted, a.time) == find(wanted, b.time));
    let deletions = runs.filter_map(|run| {
        let (first, last) = (run.first()?.time, run.last()?.time);
        find(wanted, first).is_err().then_some(Edit::Delete(first..=last))
    });
    let writes = wanted.iter().filter_map(|sample| match find(present, sample.time) {
        Ok(at) => (present.get(at) != Some(sample)).then_some(Edit::Replace(*sample)),
        Err(_) => Some(Edit::Add(*sample)),
    });
    deletions.chain(writes).collect()
}

/// Reads up to `count` samples of each window with the command `name`. Gives `None` for a key that is no series,
/// or that cannot be read in this way.
async fn read(
    client: &mut Client,
    name: &str,
    windows: &[Window],
    count: usize,
) -> Result<Vec<Option<Vec<Sample>>>> {
    let count = count.to_string();
    let is_readable = |window: &&Window| {
        !RANGE_OPTIONS.iter().any(|name| name.as_bytes().eq_ignore_ascii_case(&window.key.name))
    };
    let requests = windows.iter().filter(is_readable).map(|Window { key, times }| {
        let [from, to] = [times.start(), times.end()].map(i64::to_string);
        request(name, key, &[from.as_bytes(), to.as_bytes(), b"COUNT", count.as_bytes()])
    });
    let mut replies = series::read(client, name, requests.collect()).await?.into_iter();
    let replies = windows.iter().map(|window| if is_readable(&window) { replies.next()? } else { None });
    Ok(replies.map(|reply| reply?.items().iter().map(Sample::parse).collect()).collect())
}

fn windows_of(touched: &HashMap<Key, Touched>) -> impl Iterator<Item = Window> {
    touched.iter().flat_map(|(key, touched)| {
        touched.ranges.iter().map(|times| Window { key: key.clone(), times: times.clone() })
    })
}

impl Copier {
    /// Copies the `touched` samples, and those that rules derive from them. Returns the keys that were read, and adds those
    /// that must be copied whole to `failed`.
    pub(super) async fn copy_samples(
        &mut self,
        mut touched: HashMap<Key, Touched>,
        failed: &mut HashSet<Key>,
    ) -> Result<Vec<Key>> {
        // Another Capstan names destinations in its stream. They must follow their sources, which change them.
        let derived_keys = touched.keys().filter_map(|key| self.series.destinations.get(key)).flatten();
        let mut derived: HashMap<Key, Touched> =
            derived_keys.map(|key| (key.clone(), Touched::default())).collect();
        derived.extend(Vec::from_iter(touched.extract_if(|key, _| derived.contains_key(key))));
        self.equalize(&mut touched, failed).await?;
        self.derive(&touched, &mut derived).await?;
        self.equalize(&mut derived, failed).await?;
        Ok(touched.into_keys().chain(derived.into_keys()).collect())
    }

    /// Adds to `derived` the ranges of destinations that may have changed with the `touched` samples.
    async fn derive(
        &mut self,
        touched: &HashMap<Key, Touched>,
        derived: &mut HashMap<Key, Touched>,
    ) -> Result<()> {
        let mut windows = Vec::new();
        for (source, touched) in touched {
            for key in self.series.destinations.get(source).into_iter().flatten() {
                derived.entry(key.clone()).or_default().has_end |= touched.has_end;
                windows.extend(
                    touched.ranges.iter().map(|times| Window { key: key.clone(), times: times.clone() }),
                );
            }
        }
        for windows in windows.chunks(BATCH_KEYS) {
            let beside = |times: fn(&Times) -> Times| {
                Vec::from_iter(
                    windows.iter().map(|it| Window { key: it.key.clone(), times: times(&it.times) }),
                )
            };
            let (before, after) =
                (beside(|times| 0..=*times.start()), beside(|times| *times.end()..=i64::MAX));
            let before = read(&mut self.source, "TS.REVRANGE", &before, NEIGHBOURS).await?;
            let after = read(&mut self.source, "TS.RANGE", &after, NEIGHBOURS).await?;
            let farthest = |samples: Option<Vec<Sample>>| Some(samples?.get(NEIGHBOURS - 1)?.time);
            for ((window, before), after) in windows.iter().zip(before).zip(after) {
                let times = farthest(before).unwrap_or(0)..=farthest(after).unwrap_or(i64::MAX);
                derived.entry(window.key.clone()).or_default().cover(times);
            }
        }
        Ok(())
    }

    /// Copies the `touched` samples. For a series with `has_end`, those include all from the target's last sample
    /// onwards. Adds the series that cannot be copied in this way to `failed`.
    async fn equalize(
        &mut self,
        touched: &mut HashMap<Key, Touched>,
        failed: &mut HashSet<Key>,
    ) -> Result<()> {
        failed.extend(touched.keys().filter(|key| !self.target.owns(key)).cloned());
        let ends = touched.iter().filter(|(key, touched)| touched.has_end && !failed.contains(*key));
        for keys in Vec::from_iter(ends.map(|(key, _)| key.clone())).chunks(BATCH_KEYS) {
            let at_target = self.at_target(keys);
            let lasts =
                series::last_samples(&mut self.target.client, &at_target, OpenBucket::Excluded).await?;
            for (key, last) in keys.iter().zip(lasts) {
                touched.entry(key.clone()).or_default().cover(last.map_or(0, |last| last.time)..=i64::MAX);
            }
        }
        let mut queue =
            VecDeque::from_iter(windows_of(touched).filter(|window| !failed.contains(&window.key)));
        while !queue.is_empty() {
            let batch = Vec::from_iter(queue.drain(..queue.len().min(BATCH_RANGES)));
            for window in self.equalize_pages(batch, failed).await?.into_iter().rev() {
                queue.push_front(window);
            }
        }
        Ok(())
    }

    /// Copies the first page of each of `windows`, and returns the windows that remain.
    async fn equalize_pages(
        &mut self,
        windows: Vec<Window>,
        failed: &mut HashSet<Key>,
    ) -> Result<Vec<Window>> {
        let at_target = Vec::from_iter(
            windows.iter().map(|it| Window { key: self.key_at_target(&it.key), times: it.times.clone() }),
        );
        let (wanted, present) = tokio::try_join!(
            read(&mut self.source, "TS.RANGE", &windows, PAGE_SAMPLES),
            read(&mut self.target.client, "TS.RANGE", &at_target, PAGE_SAMPLES)
        )?;
        let (mut remaining, mut writes) = (Vec::<Window>::new(), Vec::new());
        let (mut edited, mut expected, mut written_keys) = (Vec::new(), Vec::new(), Vec::new());
        for ((window, wanted), present) in windows.into_iter().zip(wanted).zip(present) {
            if remaining.last().is_some_and(|earlier| earlier.key == window.key) {
                remaining.push(window);
                continue;
            }
            let (Some(mut wanted), Some(mut present)) = (wanted, present) else {
                failed.insert(window.key);
                continue;
            };
            let ends = [&wanted, &present].map(|page| page.get(PAGE_SAMPLES - 1).map(|last| last.time));
            let (from, to) = (*window.times.start(), *window.times.end());
            let end = ends.into_iter().flatten().fold(to, i64::min).max(from);
            if end < to {
                remaining.push(Window { key: window.key.clone(), times: end + 1..=to });
            }
            for page in [&mut wanted, &mut present] {
                page.retain(|sample| sample.time <= end);
            }
            if wanted != present {
                let key = self.key_at_target(&window.key);
                writes.extend(
                    edits(&wanted, &present).iter().map(|edit| self.partial_write(&key, edit.command(&key))),
                );
                written_keys.resize(writes.len(), window.key.clone());
                edited.push(Window { key, times: from..=end });
                expected.push((window.key, wanted));
            }
        }
        self.usage.replays += writes.len() as u64;
        for (result, key) in self.target.client.run_once(&writes).await.into_iter().zip(written_keys) {
            match result {
                // Reading the samples back shows what a failed command has left.
                Ok(Reply::Error(_)) | Err(_) if !self.shared.options.allows_eviction => {}
                Ok(reply) if self.was_present(&reply) => self.shared.progress.lock().replayed += 1,
                Ok(_) | Err(_) => _ = failed.insert(key),
            }
        }
        let results = read(&mut self.target.client, "TS.RANGE", &edited, PAGE_SAMPLES + 1).await?;
        for ((key, wanted), result) in expected.into_iter().zip(results) {
            if result != Some(wanted) {
                failed.insert(key);
            }
        }
        remaining.retain(|window| !failed.contains(&window.key));
        Ok(remaining)
    }
}

#[test]
fn only_differences_are_written_and_neighbouring_deletions_are_one() {
    let samples =
        |list: &[(i64, f64)]| Vec::from_iter(list.iter().map(|(time, value)| Sample::new(*time, *value)));
    let wanted = samples(&[(1, 1.0), (4, 0.0), (9, 9.0)]);
    let present = samples(&[(1, 1.0), (2, 2.0), (3, 3.0), (4, -0.0), (5, 5.0)]);
    assert_eq!(
        edits(&wanted, &present),
        [Edit::Delete(2..=3), Edit::Delete(5..=5), Edit::Replace(wanted[1]), Edit::Add(wanted[2])]
    );
    assert_eq!(edits(&wanted, &wanted), []);
}
