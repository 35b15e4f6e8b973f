//! The state of the pair, from the cluster state and the primaries' answers. This module makes no requests.
//!
//! A slot's lag is unknown unless its primary has reported one. The lag of the cluster is that of its worst
//! slot, so one unknown slot makes it unknown.

use super::side::{OtherCluster, Side};
use super::stop::Stop;
use crate::admin::client::NoAnswer;
use crate::admin::view::View;
use crate::output::{self, printable};
use crate::time;
use capstan_proto::ids::NodeId;
use capstan_proto::pairing::{PairRole, Pairing, read_slots};
use capstan_proto::rpc::v1;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::ShardRow;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

pub(super) type Answers = BTreeMap<NodeId, Result<v1::StandbyAnswer, NoAnswer>>;

/// `capstan standby --json` prints this struct.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    #[serde(flatten)]
    pub(super) side: Side,
    /// Whether the standby has stopped following until an operator accepts a loss of the source's data.
    source_has_lost_data: bool,
    /// Whether that loss is a rollback of the source.
    source_was_rolled_back: bool,
    #[serde(skip)]
    pub(super) stop: Option<Stop>,
    /// On a standby, the lag of the worst slot. On a source, that of the slowest link.
    pub(super) lag_ms: Option<u64>,
    /// The standby has every write that was acknowledged before this Unix time.
    pub(super) complete_before_ms: Option<u64>,
    complete_before: Option<String>,
    pub(super) ranges: Vec<Range>,
    pub(super) links: Vec<Link>,
    /// On a source: the shards whose primary has answered, and serves no link for some or all of its slots.
    pub(super) shards_without_link: Vec<u32>,
    /// On a standby: the primaries that own slots, have answered, and have opened no link.
    #[serde(skip)]
    pub(super) primaries_without_link: Vec<NodeId>,
    #[serde(skip)]
    pub(super) other: Option<OtherCluster>,
    pub(super) trouble: Vec<Trouble>,
}

/// Slots of one of the standby's shards whose data is equally new.
#[derive(Debug, Serialize)]
pub(super) struct Range {
    pub(super) slots: String,
    shard: u32,
    has_copy: bool,
    pub(super) is_followed: bool,
    lag_ms: Option<u64>,
    complete_before_ms: Option<u64>,
}

#[derive(Debug, Serialize)]
pub(super) struct Link {
    #[serde(skip)]
    pub(super) id: NodeId,
    /// The address of this cluster's end of the link.
    pub(super) node: String,
    pub(super) peer: String,
    source_shard: u32,
    pub(super) is_up: bool,
    lag_ms: Option<u64>,
    bytes: u64,
    copied_slots: u64,
    pub(super) trouble: String,
}

impl Link {
    /// Describes a link that is down, or has trouble, in one sentence.
    pub(super) fn problem(&self) -> Option<String> {
        let state = if self.is_up { "has trouble" } else { "is down" };
        let why = if self.trouble.is_empty() { String::new() } else { format!(": {}", self.trouble) };
        (!self.is_up || !why.is_empty())
            .then(|| format!("the link between {} and {} {state}{why}", self.node, self.peer))
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Trouble {
    #[serde(skip)]
    pub(super) id: NodeId,
    node: String,
    what: String,
}

impl Trouble {
    pub(super) fn sentence(&self) -> String {
        // The error of a failed call begins with the HOST:PORT that was called.
        let verb = match self.what.split_once(": ") {
            Some(("no answer", _)) => "gives",
            Some((start, _)) if start.contains(':') && !start.contains(' ') => "cannot call",
            _ => "reports:",
        };
        format!("node {} {verb} {}", self.node, self.what)
    }
}

impl Report {
    pub(super) fn of(view: &View, answers: &Answers) -> Self {
        let Some(pairing) = view.topology.pairing.as_deref() else { return Self::default() };
        let mut report = Self { side: Side::of(view).unwrap_or_default(), ..Self::default() };
        let mut have_all_answered = true;
        let mut heard = Vec::new();
        for shard in view.shards() {
            let result = answers.get(&shard.primary);
            let answer = result.and_then(|result| result.as_ref().ok());
            have_all_answered &= answer.is_some();
            if let Some(Err(why)) = result {
                report.add_trouble(view, shard.primary, &format!("no answer: {why}"));
            }
            if let Some(answer) = answer {
                report.add_answer(view, pairing, shard, answer);
                heard.extend(answer.peer_pairing.as_ref().and_then(|theirs| Pairing::try_from(theirs).ok()));
            }
            if pairing.role == PairRole::Standby {
                report.ranges.extend(ranges(view, pairing, shard, answer));
            }
        }
        report.stop = Stop::of(pairing, &heard);
        report.source_has_lost_data = report.stop.is_some();
        report.source_was_rolled_back = report.stop == Some(Stop::Rollback);
        if !report.links.iter().any(|link| link.is_up) {
            report.other = OtherCluster::of(pairing, &heard);
        }
        if pairing.role.is_source() && have_all_answered && report.shards_without_link.is_empty() {
            let lags = all_known(report.links.iter().map(|link| link.lag_ms.filter(|_| link.is_up)));
            report.lag_ms = lags.into_iter().max();
        } else if pairing.role == PairRole::Standby && view.unassigned_slots() == 0 {
            report.lag_ms = all_known(report.ranges.iter().map(|range| range.lag_ms)).into_iter().max();
            let times = all_known(report.ranges.iter().map(|range| range.complete_before_ms));
            report.complete_before_ms = times.into_iter().min();
            report.complete_before = report.complete_before_ms.map(output::time);
        }
        report
    }

    fn add_trouble(&mut self, view: &View, id: NodeId, what: &str) {
        self.trouble.push(Trouble { id, node: view.address(id), what: printable(what) });
    }

    fn add_answer(&mut self, view: &View, pairing: &Pairing, shard: &ShardRow, answer: &v1::StandbyAnswer) {
        if !answer.trouble.is_empty() {
            self.add_trouble(view, shard.primary, &answer.trouble);
        }
        let has_slots = !view.topology.runs_of(shard.id).is_empty();
        let lacks_link = answer.lacks_link || !answer.links.iter().any(|link| link.is_up);
        if pairing.role.is_source() && has_slots && lacks_link {
            self.shards_without_link.push(shard.number);
        }
        if pairing.role == PairRole::Standby && has_slots && answer.links.is_empty() {
            self.primaries_without_link.push(shard.primary);
        }
        self.links.extend(answer.links.iter().map(|link| Link {
            id: shard.primary,
            node: view.address(shard.primary),
            peer: printable(&link.peer),
            source_shard: link.source_shard,
            is_up: link.is_up,
            lag_ms: link.lag_ms,
            bytes: link.bytes,
            copied_slots: link.copied_slots,
            trouble: printable(&link.trouble),
        }));
    }

    /// Describes everything that keeps the standby from following, one sentence each.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::from_iter(self.stop.map(Stop::with_advice));
        problems.extend(self.links.iter().filter_map(Link::problem));
        problems.extend(self.absence().map(|what| match self.other {
            Some(other) => format!("{what}; {}", other.advice()),
            None => what,
        }));
        problems.extend(self.trouble.iter().map(Trouble::sentence));
        problems
    }

    /// Says that no standby follows this source, or names the shards that it does not follow.
    pub(super) fn absence(&self) -> Option<String> {
        if let Some(other) = self.other {
            return Some(format!("no standby follows this cluster: the other cluster {}", other.state()));
        }
        let numbers = Vec::from_iter(self.shards_without_link.iter().map(u32::to_string));
        let shards = if numbers.len() == 1 { "shard" } else { "shards" };
        (!numbers.is_empty()).then(|| format!("the standby lacks a link to {shards} {}", numbers.join(", ")))
    }

    /// Says what a forced promotion of this standby would lose.
    pub(super) fn loss(&self) -> String {
        let writes = |complete_before_ms: Option<u64>| match complete_before_ms {
            Some(ms) => format!("no write that was acknowledged before {}", time::date_and_time(ms)),
            None => "an unknown number of writes, because the lag of some slots is unknown".to_owned(),
        };
        if self.side.uncopied_slots == 0 {
            return writes(self.complete_before_ms);
        }
        let slots = output::counted(self.side.uncopied_slots.into(), "slot");
        let keys = format!("the current keys of {slots} without a copy");
        // An unknown time is less than any known one.
        match self.ranges.iter().filter(|range| range.has_copy).map(|range| range.complete_before_ms).min() {
            Some(oldest_ms) => format!("{keys} and, in the other slots, {}", writes(oldest_ms)),
            None => keys,
        }
    }

    pub(super) fn print(&self) {
        let mut rows = vec![("role", self.side.line_with(self.other))];
        rows.extend(self.side.generation.map(|number| ("generation", number.to_string())));
        match self.side.role {
            None | Some(PairRole::Fenced) => {}
            Some(PairRole::Active | PairRole::Demoting) => rows.push((
                "lag",
                match self.lag_ms {
                    Some(ms) => format!("{} on the slowest link", output::duration(ms)),
                    None => "unknown here; run `capstan standby` on the standby to see it".to_owned(),
                },
            )),
            Some(PairRole::Standby) => {
                rows.push(("lag", lag_text(self.lag_ms)));
                rows.push(("promotion", format!("would lose {}", self.loss())));
            }
        }
        rows.extend(self.problems().into_iter().map(|problem| ("problem", problem)));
        output::lay_out_pairs(rows).iter().for_each(output::line);
        if self.links.is_empty() {
            return;
        }
        let row = |link: &Link| {
            vec![
                link.node.clone(),
                link.peer.clone(),
                link.source_shard.to_string(),
                if link.is_up { "up" } else { "down" }.to_owned(),
                lag_text(link.lag_ms),
                output::bytes(link.bytes),
            ]
        };
        output::line("");
        output::table(
            &["NODE", "PEER", "SOURCE SHARD", "LINK", "LAG", "TRAFFIC"],
            self.links.iter().map(row),
        );
    }

    pub(super) fn print_ranges(&self) {
        let row = |range: &Range| {
            let complete = match range.complete_before_ms {
                Some(ms) => time::date_and_time(ms),
                None if range.has_copy => "unknown".to_owned(),
                None => "no copy".to_owned(),
            };
            vec![range.shard.to_string(), lag_text(range.lag_ms), complete, range.slots.clone()]
        };
        output::table(&["SHARD", "LAG", "COMPLETE BEFORE", "SLOTS"], self.ranges.iter().map(row));
    }
}

pub(super) fn lag_text(lag_ms: Option<u64>) -> String {
    lag_ms.map_or_else(|| "unknown".to_owned(), output::duration)
}

/// Returns all `values`, or none of them if one is unknown.
fn all_known(values: impl Iterator<Item = Option<u64>>) -> Vec<u64> {
    values.collect::<Option<Vec<u64>>>().unwrap_or_default()
}

/// Groups the slots of a standby's `shard` by how new their data is, according to its primary's `answer`.
fn ranges(
    view: &View,
    pairing: &Pairing,
    shard: &ShardRow,
    answer: Option<&v1::StandbyAnswer>,
) -> Vec<Range> {
    let mut reported: BTreeMap<Slot, &v1::SlotsAsOf> = BTreeMap::new();
    for group in answer.iter().flat_map(|answer| &answer.slots) {
        let slots = read_slots(&group.slots).unwrap_or_default();
        reported.extend(slots.iter().flat_map(SlotRange::slots).map(|slot| (slot, group)));
    }
    let mut groups: BTreeMap<_, BTreeSet<Slot>> = BTreeMap::new();
    let owned = view.topology.runs_of(shard.id);
    for slot in owned.iter().flat_map(|run| SlotRange { first: run.first, last: run.last }.slots()) {
        let has_copy = !pairing.lacks_copy(slot);
        let group = reported.get(&slot).filter(|_| has_copy);
        let as_of_ms = group.map(|group| group.as_of_ms).filter(|ms| *ms != 0);
        let is_followed = group.is_some_and(|group| group.is_followed);
        groups.entry((has_copy, as_of_ms, is_followed)).or_default().insert(slot);
    }
    let now_ms = answer.map_or(0, |answer| answer.now_ms);
    let ranges = groups.into_iter().map(|((has_copy, as_of_ms, is_followed), slots)| Range {
        slots: Vec::from_iter(SlotRange::of(&slots).iter().map(ToString::to_string)).join(" "),
        shard: shard.number,
        has_copy,
        is_followed,
        lag_ms: as_of_ms.map(|ms| now_ms.saturating_sub(ms)),
        complete_before_ms: as_of_ms,
    });
    ranges.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::PRIMARY;
    use crate::admin::standby::fixtures::{NOW_MS, following, own, paired, range, report, runs, unpaired};

    #[test]
    fn lag_is_that_of_the_worst_slot() {
        let mut answer = following(20);
        answer.slots[0].slots = runs(100, 16383);
        answer.slots.push(v1::SlotsAsOf { slots: runs(0, 99), as_of_ms: NOW_MS - 9000, is_followed: false });
        let report = report(&paired(PairRole::Standby), answer);
        assert_eq!((report.lag_ms, report.complete_before_ms), (Some(9000), Some(NOW_MS - 9000)));
        let ranges = Vec::from_iter(report.ranges.iter().map(|range| (range.slots.as_str(), range.lag_ms)));
        assert_eq!(ranges, [("0-99", Some(9000)), ("100-16383", Some(20))]);
    }

    #[test]
    fn silent_primary_makes_the_lag_unknown() {
        for role in [PairRole::Standby, PairRole::Active] {
            assert_eq!(report(&paired(role), following(20)).lag_ms, Some(20));
            let report = Report::of(&paired(role), &Answers::from([(PRIMARY, Err(NoAnswer::NotConnected))]));
            assert_eq!((report.lag_ms, report.complete_before_ms), (None, None));
            assert!(report.problems()[0].starts_with("node 127.0.0.1:7001 gives no answer"), "{report:?}");
        }
    }

    #[test]
    fn one_slot_without_a_time_or_a_copy_makes_the_lag_unknown() {
        let mut view = paired(PairRole::Standby);
        let (mut unlisted, mut untimed) = (following(20), following(20));
        unlisted.slots[0].slots = runs(1, 16383);
        untimed.slots[0].as_of_ms = 0;
        assert_eq!((report(&view, unlisted).lag_ms, report(&view, untimed).lag_ms), (None, None));
        own(&mut view).uncopied = vec![range(5, 5)];
        let report = report(&view, following(20));
        let others = format!("no write that was acknowledged before {}", time::date_and_time(NOW_MS - 20));
        assert_eq!(report.lag_ms, None);
        assert_eq!(
            report.loss(),
            format!("the current keys of 1 slot without a copy and, in the other slots, {others}")
        );
    }

    #[test]
    fn json_names_the_role() {
        let json = |view: &View| serde_json::to_value(report(view, following(20))).expect("serialized");
        assert_eq!(json(&unpaired())["role"], "unpaired");
        let standby = json(&paired(PairRole::Standby));
        assert_eq!((standby["role"].as_str(), standby["generation"].as_u64()), (Some("standby"), Some(1)));
        assert_eq!(standby["links"][0]["node"], "127.0.0.1:7001");
    }

    #[test]
    fn trouble_has_a_verb() {
        let sentence =
            |what: &str| Trouble { id: PRIMARY, node: "a:1".to_owned(), what: what.to_owned() }.sentence();
        assert_eq!(sentence("b:2: cannot connect"), "node a:1 cannot call b:2: cannot connect");
        assert_eq!(sentence("it is full: wait"), "node a:1 reports: it is full: wait");
    }
}
