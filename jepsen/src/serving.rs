//! Checks that no two nodes ever served the same slots at the same instant (I4), using the output of
//! `capstan node --trace-serving`.
//!
//! All traces must come from one machine, so that they share a clock. Spans of different nodes on the same
//! lane of a shard must not overlap. A span marked `late` sent no reply after its lease expired, so only its
//! start counts. Nodes with different numbers of lanes are compared by shard, which is stricter.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead};
use std::sync::Arc;

/// Nanoseconds of `CLOCK_BOOTTIME`.
type Instant = u64;

/// An interval in which a node served.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    /// The start time.
    pub from: Instant,
    /// The end time.
    pub to: Instant,
    /// The node that served. The string is shared, because there are millions of spans.
    pub node: Arc<str>,
    /// The shard epoch in which the node served.
    pub epoch: u64,
}

/// Two spans in which different nodes served the same slots at the same time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlap {
    pub shard: String,
    /// The lane, or `None` for all lanes.
    pub lane: Option<u32>,
    /// The span that began first.
    pub first: Span,
    /// The span that began before `first` ended.
    pub second: Span,
}

/// The result of checking the traces.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Report {
    /// Total number of spans.
    pub spans: usize,
    /// Number of spans that outlasted their lease.
    pub late: usize,
    /// Which nodes served each shard, and under which epochs.
    pub served: BTreeMap<String, BTreeSet<(u64, String)>>,
    /// The first violation of I4 in each lane.
    pub overlaps: Vec<Overlap>,
}

/// An error in a trace file, with its line number.
#[derive(Debug, thiserror::Error)]
pub enum TraceError {
    /// The line could not be read.
    #[error("line {0}: {1}")]
    Read(usize, io::Error),
    /// The line has an unknown format.
    #[error("line {0} is not valid in a serving trace: {1}")]
    Parse(usize, String),
    /// A span appears before the `node` line.
    #[error("line {0}: a span appears before the `node` line")]
    MissingNode(usize),
}

/// The traces of a run, from one file per node.
#[derive(Debug, Default)]
pub struct Traces {
    /// Spans by shard and lane. The lane is `None` for spans that cover all lanes.
    spans: BTreeMap<String, BTreeMap<Option<u32>, Vec<Span>>>,
    lane_counts: BTreeMap<String, BTreeSet<u32>>,
    count: usize,
    late: usize,
}

impl Traces {
    /// Takes in a file. A last line without an end was being written when its process was killed.
    pub fn read(&mut self, mut from: impl BufRead) -> Result<(), TraceError> {
        let mut who: Option<(Arc<str>, u32)> = None;
        let mut line = String::new();
        for number in 1.. {
            line.clear();
            let length = from.read_line(&mut line).map_err(|error| TraceError::Read(number, error))?;
            if length == 0 || !line.ends_with('\n') {
                break;
            }
            let words: Vec<&str> = line.split_ascii_whitespace().collect();
            let bad = || TraceError::Parse(number, line.trim_end().to_owned());
            match words[..] {
                ["node", node, "lanes", lanes] => {
                    who = Some((node.into(), lanes.parse().map_err(|_| bad())?));
                }
                [shard, epoch, lane, from, to, kind @ ("served" | "late")] => {
                    let (node, lanes) = who.clone().ok_or(TraceError::MissingNode(number))?;
                    let late = kind == "late";
                    let from = from.parse().map_err(|_| bad())?;
                    let to = if late { from } else { to.parse().map_err(|_| bad())? };
                    let epoch = epoch.parse().map_err(|_| bad())?;
                    let lane = if lane == "*" { None } else { Some(lane.parse().map_err(|_| bad())?) };
                    self.lane_counts.entry(shard.to_owned()).or_default().insert(lanes);
                    let of_shard = self.spans.entry(shard.to_owned()).or_default();
                    of_shard.entry(lane).or_default().push(Span { from, to, node, epoch });
                    self.count += 1;
                    self.late += usize::from(late);
                }
                _ => return Err(bad()),
            }
        }
        Ok(())
    }

    /// What they say together.
    #[must_use]
    pub fn report(self) -> Report {
        let mut report = Report { spans: self.count, late: self.late, ..Report::default() };
        for (shard, mut lanes) in self.spans {
            let all: BTreeSet<_> = lanes.values().flatten().map(|span| (span.epoch, &*span.node)).collect();
            let all = all.into_iter().map(|(epoch, node)| (epoch, node.to_owned())).collect();
            report.served.insert(shard.clone(), all);
            if self.lane_counts.get(&shard).is_some_and(|counts| counts.len() > 1) {
                let every = std::mem::take(&mut lanes).into_values().flatten().collect();
                lanes.insert(None, every);
            }
            let whole = lanes.remove(&None).unwrap_or_default();
            let found = first_overlap(whole.clone()).map(|pair| (None, pair));
            let per_lane = lanes.into_iter().filter_map(|(lane, mut spans)| {
                spans.extend(whole.iter().cloned());
                first_overlap(spans).map(|pair| (lane, pair))
            });
            let broken = found.into_iter().chain(per_lane);
            report.overlaps.extend(broken.map(|(lane, (first, second))| Overlap {
                shard: shard.clone(),
                lane,
                first,
                second,
            }));
        }
        report
    }
}

/// The first two spans of different nodes that share an instant.
fn first_overlap(mut spans: Vec<Span>) -> Option<(Span, Span)> {
    spans.sort();
    // For each node the span that ends last so far: a later one of another node must not begin before its
    // end.
    let mut open: BTreeMap<Arc<str>, Span> = BTreeMap::new();
    for span in spans {
        let other = open.values().find(|other| other.node != span.node && span.from < other.to);
        if let Some(other) = other {
            return Some((other.clone(), span));
        }
        let longest = open.entry(span.node.clone()).or_insert_with(|| span.clone());
        if span.to > longest.to {
            *longest = span;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(files: &[&str]) -> Report {
        let mut traces = Traces::default();
        for file in files {
            traces.read(file.as_bytes()).expect("a trace");
        }
        traces.report()
    }

    const OLD: &str = "node a lanes 64\ns 1 5 100 110 served\ns 1 5 110 120 served\n";

    #[test]
    fn consecutive_spans_pass_and_simultaneous_ones_overlap() {
        let well = report(&[OLD, "node b lanes 64\ns 2 5 120 130 served\n"]);
        assert_eq!((well.spans, well.late, well.overlaps.len()), (3, 0, 0));
        assert_eq!(well.served["s"], BTreeSet::from([(1, "a".into()), (2, "b".into())]));
        let broken = report(&[OLD, "node b lanes 64\ns 2 5 119 130 served\n"]);
        assert_eq!(broken.overlaps.len(), 1, "I4");
        assert_eq!((broken.overlaps[0].lane, broken.overlaps[0].second.epoch), (Some(5), 2));
    }

    #[test]
    fn other_lanes_and_other_shards_do_not_matter_and_a_span_over_all_lanes_does() {
        let overlaps = |file| report(&[OLD, file]).overlaps.len();
        assert_eq!(overlaps("node b lanes 64\ns 2 6 100 130 served\n"), 0);
        assert_eq!(overlaps("node b lanes 64\nt 2 5 100 130 served\n"), 0);
        assert_eq!(overlaps("node b lanes 64\ns 2 * 100 130 served\n"), 1);
        assert_eq!(overlaps("node b lanes 32\ns 2 6 100 130 served\n"), 1);
    }

    #[test]
    fn of_a_span_that_outlasted_its_lease_only_the_beginning_counts() {
        let late = "node a lanes 64\ns 1 5 100 900 late\n";
        assert_eq!(report(&[late, "node b lanes 64\ns 2 5 500 510 served\n"]).overlaps, []);
        let began_late = "node a lanes 64\ns 1 5 505 900 late\n";
        assert_eq!(report(&[began_late, "node b lanes 64\ns 2 5 500 510 served\n"]).overlaps.len(), 1);
    }

    #[test]
    fn a_long_span_is_not_hidden_by_a_short_one_after_it() {
        let file = "node a lanes 64\ns 1 5 100 900 served\ns 1 5 200 210 served\n";
        assert_eq!(report(&[file, "node b lanes 64\ns 2 5 300 310 served\n"]).overlaps.len(), 1);
    }

    #[test]
    fn truncated_last_line_is_ignored_and_garbage_is_rejected() {
        assert_eq!(report(&["node a lanes 64\ns 1 5 100 110 served\ns 1 5 1"]).spans, 1);
        for garbage in
            ["s 1 5 100 110 served\n", "node a lanes x\n", "node a lanes 64\ns 1 5 100 110 perhaps\n"]
        {
            assert!(Traces::default().read(garbage.as_bytes()).is_err(), "{garbage}");
        }
    }
}
