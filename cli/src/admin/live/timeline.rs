//! Sorts history events into topics, and finds the steps of a failover. Events are plain sentences, which
//! are recognised by their wording.

use crate::admin::history_text;
use crate::admin::view::View;
use capstan_proto::rpc::v1;
use serde::{Deserialize, Serialize};

/// An event this long before a promotion is not one of its steps.
const STEP_BEFORE_MS_MAX: u64 = 120_000;

/// What an event is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::admin) enum Topic {
    Failover,
    Slots,
    Node,
    Cluster,
}

impl Topic {
    pub(in crate::admin) const ALL: [Self; 4] = [Self::Failover, Self::Slots, Self::Node, Self::Cluster];

    pub(in crate::admin) fn of(event: &v1::HistoryEvent) -> Self {
        let has = |phrases: &[&str]| phrases.iter().any(|phrase| event.what.contains(phrase));
        if event.subject.is_empty() {
            Self::Cluster
        } else if is_promotion(event)
            || has(&[" failover ", " fence ", " to stop its primary", " held the clients "])
        {
            Self::Failover
        } else if has(&["slot", "migration"]) {
            Self::Slots
        } else {
            Self::Node
        }
    }

    pub(in crate::admin) const fn name(self) -> &'static str {
        match self {
            Self::Failover => "failover",
            Self::Slots => "slots",
            Self::Node => "node",
            Self::Cluster => "cluster",
        }
    }
}

pub(in crate::admin) fn is_promotion(event: &v1::HistoryEvent) -> bool {
    event.what.starts_with("promoted node ")
}

/// Returns the position of `event` in the meta group's log.
pub(in crate::admin) fn index(event: &v1::HistoryEvent) -> u64 {
    event.version.unwrap_or_default().index
}

/// One step of a failover.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::admin) struct FailoverStep {
    pub(in crate::admin) time_ms: u64,
    pub(in crate::admin) title: &'static str,
    pub(in crate::admin) detail: String,
}

/// Returns the steps of the failover whose promotion is `events[at]`, in the order of their times.
pub(in crate::admin) fn failover_steps(
    view: &View,
    events: &[v1::HistoryEvent],
    at: usize,
) -> Vec<FailoverStep> {
    let Some(promotion) = events.get(at).filter(|event| is_promotion(event)) else { return Vec::new() };
    let shard = promotion.subject.split(" node ").next().unwrap_or_default();
    let old_primary = promotion.evidence.strip_prefix("old primary ").and_then(|rest| rest.split(' ').next());
    let step = |event: &v1::HistoryEvent, title| FailoverStep {
        time_ms: history_text::time_ms(event),
        title,
        detail: history_text::event(view, event),
    };
    let of_shard = |event: &&v1::HistoryEvent| event.subject.starts_with(shard);
    // An attempt that has ended, or a fence that was lifted, belongs to an earlier failover.
    let is_earlier = |event: &v1::HistoryEvent| {
        is_promotion(event)
            || ["lifted the fence", "ended planned", "ended forced"]
                .iter()
                .any(|it| event.what.starts_with(it))
            || event.time_ms + STEP_BEFORE_MS_MAX < promotion.time_ms
    };
    let before = events[..at].iter().rev().filter(of_shard).take_while(|event| !is_earlier(event));
    let after = events[at + 1..].iter().filter(of_shard).take_while(|event| !is_promotion(event));
    let mut steps =
        Vec::from_iter(before.filter_map(|event| Some(step(event, title_before(event, old_primary)?))));
    steps.extend(last_heartbeat(promotion));
    steps.reverse();
    steps.push(step(promotion, "A replica is promoted"));
    for (phrase, title) in
        [(" held the clients ", "Clients resume"), (" served its first command ", "First command")]
    {
        steps.extend(after.clone().find(|event| event.what.contains(phrase)).map(|event| step(event, title)));
    }
    steps.sort_by_key(|step| step.time_ms);
    steps
}

fn title_before(event: &v1::HistoryEvent, old_primary: Option<&str>) -> Option<&'static str> {
    let of_primary = old_primary.and_then(|id| event.what.strip_prefix("node ")?.strip_prefix(id));
    let titles: [(Option<&str>, &str, &'static str); 8] = [
        (of_primary, " died", "The primary dies"),
        (of_primary, " stopped", "The primary stops"),
        (of_primary, " was declared lost", "The primary is declared lost"),
        (of_primary, " is unreachable", "The primary is unreachable"),
        (Some(&event.what), "began planned failover", "A planned failover begins"),
        (Some(&event.what), "began forced failover", "A forced failover begins"),
        (Some(&event.what), "told the witnesses", "The primary is fenced"),
        (Some(&event.what), "confirmed the fence", "The fence is confirmed"),
    ];
    titles
        .into_iter()
        .find(|(text, start, _)| text.is_some_and(|text| text.starts_with(start)))
        .map(|(.., title)| title)
}

/// Returns the last heartbeat of a primary that has not handed over, from the evidence of its successor's
/// promotion.
fn last_heartbeat(promotion: &v1::HistoryEvent) -> Option<FailoverStep> {
    let fact = promotion.evidence.split("; ").find_map(|fact| fact.strip_prefix("last heartbeat "))?;
    let before_ms: u64 = fact.strip_suffix(" ms before")?.parse().ok()?;
    (!promotion.evidence.contains("it handed over")).then(|| FailoverStep {
        time_ms: promotion.time_ms.saturating_sub(before_ms),
        title: "Last heartbeat",
        detail: "the meta leader heard from the old primary for the last time".to_owned(),
    })
}
