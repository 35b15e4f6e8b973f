//! Formats history events as readable sentences. It does no I/O.
//!
//! The meta group stores ids, raw numbers and log positions, and JSON output keeps them. Only the text output
//! is rewritten here.

use super::names;
use super::view::View;
use crate::{output, time};
use capstan_meta::maintenance::outages::OUTAGE_AFTER;
use capstan_node::config::units;
use capstan_proto::event::legacy::LOSS_CLAUSE;
use capstan_proto::event::{Facts, Kind, Loss, Subject};
use capstan_proto::rpc::v1;

/// Returns what happened and why, as one sentence.
pub(crate) fn event(view: &View, event: &v1::HistoryEvent) -> String {
    let (what, why) = (what(view, event), readable(view, &event.why));
    if let Some(v1::Outage { from_ms, until_ms, is_start_known }) = Facts::of(event).outage {
        let range = time::between(from_ms, until_ms);
        return if is_start_known {
            format!("{what}, {range}")
        } else {
            format!("{what} at some time {range}")
        };
    }
    let starts = |prefixes: &[&str]| prefixes.iter().any(|prefix| why.starts_with(prefix));
    let joint = if why.is_empty() {
        ""
    } else if starts(&["signal "]) {
        ", killed by "
    } else if starts(&["exit code "]) {
        " with "
    } else if starts(&["planned failover ", "forced failover ", "cluster configuration "]) {
        ", as part of "
    } else if starts(&["to "]) || why.split(' ').nth(1) == Some("by") {
        ", "
    } else {
        ", because "
    };
    format!("{what}{joint}{why}")
}

/// Returns what happened. The values of a cluster-wide setting get their units.
pub(super) fn what(view: &View, event: &v1::HistoryEvent) -> String {
    let Facts {
        kind: Kind::SettingChanged, setting: Some(v1::SettingChange { name, value, previous }), ..
    } = Facts::of(event)
    else {
        return readable(view, &event.what);
    };
    let (value, previous) = (units::with_unit(&name, &value), units::with_unit(&name, &previous));
    output::printable(&format!("set {name} to {value} (it was {previous})"))
}

/// Returns the Unix time at which the event happened. A first command that was served during an outage of
/// the meta group is recorded only afterwards.
pub(super) fn time_ms(event: &v1::HistoryEvent) -> u64 {
    event.time_ms.saturating_sub(recording_delay_ms(event).unwrap_or(0))
}

fn recording_delay_ms(event: &v1::HistoryEvent) -> Option<u64> {
    Facts::of(event).delay_ms.filter(|ms| u128::from(*ms) > OUTAGE_AFTER.as_millis())
}

/// Returns the evidence of an event, one fact per item. The range of writes at risk is left to [`loss`].
pub(super) fn evidence(view: &View, event: &v1::HistoryEvent) -> Vec<String> {
    if Facts::of(event).outage.is_some() {
        return Vec::new();
    }
    if let Some(ms) = recording_delay_ms(event) {
        return vec![format!("recorded {} later", output::duration(ms))];
    }
    let facts = event.evidence.split("; ").filter(|fact| !fact.is_empty() && !fact.starts_with(LOSS_CLAUSE));
    let named = |fact: &str| match fact.starts_with("old primary ") {
        true => readable(view, &fact.replacen(" (", " (incarnation ", 1)),
        false => readable(view, fact),
    };
    facts.map(named).collect()
}

/// Returns the statement that confirmed the fence for `promotion`, from the `events` before it.
pub(super) fn confirming_witness(
    view: &View,
    promotion: &v1::HistoryEvent,
    events: &[v1::HistoryEvent],
) -> Option<String> {
    let facts = Facts::of(promotion);
    if facts.kind != Kind::Promoted || facts.is_handover {
        return None;
    }
    let shard = Subject::of(promotion).shard;
    let earlier = events.iter().rev().skip_while(|event| *event != promotion).skip(1);
    let (_, confirmation) = earlier
        .filter(|event| Subject::of(event).shard == shard)
        .map(|event| (Facts::of(event).kind, event))
        .take_while(|(kind, _)| !matches!(kind, Kind::Promoted | Kind::FenceLifted))
        .find(|(kind, _)| *kind == Kind::FenceConfirmed)?;
    Some(readable(view, &confirmation.why))
}

/// Returns what a promotion means for acknowledged writes, or `None` for any other event.
pub(crate) fn loss(event: &v1::HistoryEvent) -> Option<String> {
    Some(match Facts::of(event).loss? {
        Loss::None => "no acknowledged write was lost".to_owned(),
        Loss::All { until } => {
            let until = time::date_and_time(until.0);
            format!("all writes acknowledged before {until} were lost: the new primary started empty")
        }
        Loss::Possible { from: Some(from), until, .. } => {
            format!("writes acknowledged {}, if any, may be lost", time::between(from.0, until.0))
        }
        Loss::Possible { from: None, until, .. } => {
            format!("writes acknowledged at any time before {} may be lost", time::date_and_time(until.0))
        }
    })
}

/// Rewrites a stored text with names for ids, units for numbers, and log positions in words.
pub(super) fn readable(view: &View, stored: &str) -> String {
    if stored == "every process reads it" {
        return "all servers support it".to_owned();
    }
    let text = output::printable(&names::replace_ids(view, stored));
    let (mut words, mut rewritten) = (text.split(' ').peekable(), Vec::new());
    while let Some(word) = words.next() {
        let amount = words.peek().and_then(|unit| quantity(word, unit));
        if amount.is_some() {
            words.next();
        }
        rewritten.push(amount.or_else(|| position(word)).unwrap_or_else(|| word.to_owned()));
    }
    rewritten.join(" ")
}

/// Splits the punctuation off the end of a word.
fn split_punctuation(word: &str) -> (&str, &str) {
    word.split_at(word.trim_end_matches([',', ';', ':', ')']).len())
}

/// Reformats an amount such as `22797 us`, `7000 ms` or `1048576 bytes` in a more readable unit. Returns
/// `None` if the two words are no such amount.
fn quantity(number: &str, unit: &str) -> Option<String> {
    let number: u64 = number.parse().ok()?;
    let (unit, punctuation) = split_punctuation(unit);
    let amount = match unit {
        "us" if number >= 1000 => output::duration(number.saturating_add(500) / 1000),
        "ms" => output::duration(number),
        "bytes" => output::bytes(number),
        _ => return None,
    };
    Some(amount + punctuation)
}

/// Rewrites a log position such as `1:33`, which looks like a time of day, as `batch 33 of epoch 1`.
fn position(word: &str) -> Option<String> {
    let (word, punctuation) = split_punctuation(word);
    let (epoch, batch) = word.split_once(':')?;
    let (epoch, batch): (u64, u64) = (epoch.parse().ok()?, batch.parse().ok()?);
    Some(format!("batch {batch} of epoch {epoch}{punctuation}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, SHARD, well};

    #[test]
    fn a_reason_continues_the_sentence() {
        for (why, sentence) in [
            ("", "it ended"),
            ("signal 9", "it ended, killed by signal 9"),
            ("exit code 1", "it ended with exit code 1"),
            ("requested by ada", "it ended, requested by ada"),
            ("planned failover 1", "it ended, as part of planned failover 1"),
            ("its lease is over", "it ended, because its lease is over"),
        ] {
            let stored = v1::HistoryEvent { what: "it ended".into(), why: why.into(), ..Default::default() };
            assert_eq!(event(&well(), &stored), sentence);
        }
    }

    #[test]
    fn numbers_get_units_and_addresses_and_slots_stay() {
        for (stored, text) in [
            ("set hold-limit to 4000 (it was 1500)", "set hold-limit to 4s (it was 1500ms)"),
            ("every process reads it", "all servers support it"),
            ("set min-in-sync to 2 (it was 1)", "set min-in-sync to 2 (it was 1)"),
            ("for 22797 us, 80 us or 7000 ms; 2048 bytes", "for 23 ms, 80 us or 7.0 s; 2 KiB"),
            ("10.0.0.1:7000 at 1:33, shard 1: 0-5", "10.0.0.1:7000 at batch 33 of epoch 1, shard 1: 0-5"),
        ] {
            assert_eq!(what(&well(), &v1::HistoryEvent { what: stored.into(), ..Default::default() }), text);
        }
    }

    #[test]
    fn outage_is_shown_with_its_start_and_end() {
        let outage = v1::HistoryEvent {
            what: "the meta group had no leader for 25000 ms".into(),
            evidence: "from 1000 until 26000 (Unix ms)".into(),
            ..Default::default()
        };
        assert_eq!(
            event(&well(), &outage),
            "the meta group had no leader for 25.0 s, between 00:00:01.000 and 00:00:26.000 UTC"
        );
    }

    #[test]
    fn first_command_is_dated_to_when_it_was_served() {
        let served = |evidence: &str| v1::HistoryEvent {
            time_ms: 90_000,
            what: format!("node {PRIMARY} served its first command of shard 1 in epoch 1"),
            evidence: evidence.into(),
            ..Default::default()
        };
        assert_eq!([time_ms(&served("60000 ms before")), time_ms(&served("3 ms before"))], [30_000, 90_000]);
    }

    #[test]
    fn promotion_cites_only_the_witness_of_its_own_fence() {
        let stored = |time_ms, what: &str, evidence: &str| v1::HistoryEvent {
            time_ms,
            what: what.into(),
            evidence: evidence.into(),
            subject: format!("shard {SHARD}"),
            ..Default::default()
        };
        let statement = "witness c has seen the fence, and its last promise has expired";
        let promotion = |time_ms| {
            stored(
                time_ms,
                "promoted node b to primary of shard 1 in epoch 2",
                "old primary d (1): its lease had expired",
            )
        };
        let events = [
            v1::HistoryEvent { why: statement.into(), ..stored(1, "confirmed the fence of shard 1", "") },
            promotion(2),
            promotion(3),
        ];
        assert_eq!(confirming_witness(&well(), &events[1], &events).as_deref(), Some(statement));
        assert_eq!(confirming_witness(&well(), &events[2], &events), None);
    }

    #[test]
    fn a_promotion_has_no_unix_time_in_its_text() {
        let promotion = v1::HistoryEvent {
            what: format!("promoted node {PRIMARY} to primary of shard 1 in epoch 2"),
            evidence: "candidate at 1:33; writes at risk: those after 1:33 from 1500 until 2000 (Unix ms)"
                .into(),
            ..Default::default()
        };
        assert_eq!(evidence(&well(), &promotion), ["candidate at batch 33 of epoch 1"]);
        assert_eq!(
            loss(&promotion).as_deref(),
            Some("writes acknowledged between 00:00:01.500 and 00:00:02.000 UTC, if any, may be lost")
        );
    }
}
