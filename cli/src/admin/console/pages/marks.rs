//! The marks of failovers and migrations in the charts.
//!
//! A rebalance makes hundreds of events, so the time of a chart is divided into periods, and all events of
//! one period share a mark. The periods are fixed in time, so that marks do not regroup with each update.

use crate::admin::console::page_url::{HistoryQuery, PageUrl};
use crate::admin::live::nodes::NodeLine;
use crate::admin::live::{Picture, timeline};
use crate::output::counted;
use crate::time;
use capstan_proto::event::{Facts, Kind, Subject};
use capstan_proto::rpc::v1;
use maud::{Html, html};
use std::collections::BTreeMap;

/// The number of periods in a chart's time. A chart has at most one more mark than this.
const PERIODS: u64 = 10;

/// The kinds of events that are marked, each with its name.
const MARKED: [(Kind, &str); 6] = [
    (Kind::Promoted, "Failover"),
    (Kind::MigrationBegun, "Migration begins"),
    (Kind::MigrationCompleted, "Migration ends"),
    (Kind::MigrationAborted, "Migration aborted"),
    (Kind::SlotsOpened, "Migration begins"),
    (Kind::SlotClosed, "Migration ends"),
];

/// The events of one period.
#[derive(Debug)]
pub(super) struct Mark {
    /// The age of the period's first failover, or else of its first event.
    pub(super) age_ms: u64,
    /// `F` if the period has a failover, and otherwise `M`.
    pub(super) letter: &'static str,
    pub(super) text: String,
    time_ms: u64,
    page: PageUrl,
}

/// Whose events are marked.
#[derive(Clone, Copy)]
pub(super) enum Scope<'a> {
    Cluster,
    /// These nodes and their shards.
    Nodes(&'a [NodeLine]),
}

/// An event that is marked.
struct Marked<'a> {
    event: &'a v1::HistoryEvent,
    is_failover: bool,
    text: String,
}

impl<'a> Marked<'a> {
    fn of(picture: &Picture, event: &'a v1::HistoryEvent, scope: Scope<'_>) -> Option<Self> {
        let facts = Facts::of(event);
        let (_, name) = MARKED.into_iter().find(|(kind, _)| *kind == facts.kind)?;
        let subject = Subject::of(event);
        let shard = subject.shard.and_then(|id| picture.view.topology.shards.get(&id)).map(|it| it.number);
        let is_concerned = |line: &NodeLine| {
            subject.nodes.contains(&line.id)
                || line.shard.is_some() && [shard, facts.target_shard].contains(&line.shard)
        };
        let is_in_scope = match scope {
            Scope::Cluster => true,
            Scope::Nodes(lines) => lines.iter().any(is_concerned),
        };
        let text = match (shard, facts.target_shard) {
            (Some(from), Some(to)) => format!("{name}: shard {from} to {to}"),
            (Some(number), None) => format!("{name}: shard {number}"),
            (None, _) => name.to_owned(),
        };
        is_in_scope.then_some(Self { event, is_failover: facts.kind == Kind::Promoted, text })
    }
}

/// Returns the marks of the last `span_ms` milliseconds, oldest first.
pub(super) fn within(picture: &Picture, span_ms: u64, scope: Scope<'_>) -> Vec<Mark> {
    let now_ms = picture.now.0;
    let recent = picture.events.iter().filter(|event| now_ms.saturating_sub(event.time_ms) <= span_ms);
    let mut periods: BTreeMap<u64, Vec<Marked<'_>>> = BTreeMap::new();
    for marked in recent.filter_map(|event| Marked::of(picture, event, scope)) {
        // The meta leader's clock may be ahead of this server's.
        let period = marked.event.time_ms.min(now_ms) / (span_ms / PERIODS).max(1);
        periods.entry(period).or_default().push(marked);
    }
    periods.values().filter_map(|events| mark(events, now_ms)).collect()
}

fn mark(events: &[Marked<'_>], now_ms: u64) -> Option<Mark> {
    let main = events.iter().find(|marked| marked.is_failover).or(events.first())?;
    let (text, page) = if events.len() == 1 {
        (main.text.clone(), PageUrl::Event(timeline::index(main.event)))
    } else {
        let failovers = events.iter().filter(|marked| marked.is_failover).count();
        let counts = [(failovers, "failover"), (events.len() - failovers, "migration event")];
        let texts = counts
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, what)| counted(count as u64, what));
        let before = Some(timeline::index(events.last()?.event).saturating_add(1));
        (
            Vec::from_iter(texts).join(", "),
            PageUrl::History(HistoryQuery { before, ..HistoryQuery::default() }),
        )
    };
    let (time_ms, letter) = (main.event.time_ms, if main.is_failover { "F" } else { "M" });
    Some(Mark { age_ms: now_ms.saturating_sub(time_ms), letter, text, time_ms, page })
}

/// Returns the legend of `marks`, with a link to the events of each, or nothing if there are none.
pub(super) fn legend(marks: &[Mark]) -> Html {
    html! {
        @if !marks.is_empty() {
            ul.marks aria-label="Marks in the charts" {
                @for mark in marks {
                    li {
                        b aria-hidden="true" { (mark.letter) }
                        a href=(mark.page) { (mark.text) }
                        span.muted { (time::time_of_day(mark.time_ms)) }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::SHARD;
    use crate::admin::live::MetaReplies;
    use crate::admin::live::tests::healthy;
    use capstan_proto::env::UnixMs;
    use capstan_proto::ids::ShardId;

    const SPAN_MS: u64 = 60_000;
    const NOW_MS: u64 = 1_000_000;

    fn event(facts: Facts, shard: ShardId, age_ms: u64) -> v1::HistoryEvent {
        let (facts, shard) = (Some((&facts).into()), Some(shard.0.to_vec().into()));
        v1::HistoryEvent { facts, shard, time_ms: NOW_MS - age_ms, ..Default::default() }
    }

    fn picture(events: Vec<v1::HistoryEvent>) -> Picture {
        Picture::new(MetaReplies { events: events.into(), ..healthy() }, UnixMs(NOW_MS))
    }

    #[test]
    fn hundreds_of_migrations_share_few_marks_and_hide_no_failover() {
        let migration = |at: u64| event(Kind::MigrationCompleted.into(), SHARD, at * 100);
        let mut events = Vec::from_iter((0..900).rev().map(migration));
        events.push(event(Kind::Promoted.into(), SHARD, 50));
        let marks = within(&picture(events), SPAN_MS, Scope::Cluster);
        assert_eq!(marks.len() as u64, PERIODS + 1);
        let last = marks.last().unwrap();
        assert_eq!(
            (last.letter, last.age_ms, last.text.as_str()),
            ("F", 50, "1 failover, 41 migration events")
        );
        assert!(marks.iter().all(|mark| mark.age_ms <= SPAN_MS));
    }

    #[test]
    fn nodes_have_the_marks_of_their_shard_also_as_the_target_of_a_migration() {
        let (other, arrival) =
            (ShardId([7; 20]), Facts { target_shard: Some(1), ..Kind::MigrationBegun.into() });
        let picture = picture(vec![
            event(Kind::Promoted.into(), other, 50_000),
            event(Kind::NodeDied.into(), SHARD, 40_000),
            event(Kind::Promoted.into(), SHARD, 30_000),
            event(arrival, other, 10_000),
        ]);
        let marks = within(&picture, SPAN_MS, Scope::Nodes(&picture.nodes));
        assert_eq!(
            Vec::from_iter(marks.iter().map(|it| it.text.as_str())),
            ["Failover: shard 1", "Migration begins"]
        );
        assert_eq!(within(&picture, SPAN_MS, Scope::Cluster).len(), 3);
    }
}
