//! Checks counters: a value never decreases, never exceeds the number of increments sent, and is never
//! returned by two increments.

use super::Anomaly;
use crate::history::{Action, Op};
use std::collections::HashMap;

/// The counter's value before and after a completed operation.
#[derive(Clone, Copy)]
struct Observation<'h> {
    op: &'h Op,
    before: i64,
    after: i64,
}

pub(super) fn check<'h>(ops: &[&'h Op], found: &mut Vec<Anomaly<'h>>) -> Result<(), String> {
    let is_increment = |op: &&Op| matches!(op.action, Action::Incr { .. }) && !op.is_failed();
    let increments: Vec<&Op> = ops.iter().copied().filter(is_increment).collect();
    let mut seen = Vec::new();
    for op in ops.iter().filter(|op| op.is_ok()) {
        if let Action::Incr { value } = op.action {
            let after = value.ok_or("an increment is ok and has no value")?;
            seen.push(Observation { op, before: after.saturating_sub(1), after });
        } else if let Action::Count { value } = op.action {
            seen.push(Observation { op, before: value.unwrap_or(0), after: value.unwrap_or(0) });
        }
    }
    let sent = |by: u64| increments.partition_point(|op| op.start <= by) as i64;
    if let Some(excess) = seen.iter().find(|seen| seen.after > sent(seen.op.end) || seen.before < 0) {
        let text = format!(
            "The counter was {} when {} increments had been sent.",
            excess.after,
            sent(excess.op.end)
        );
        found.push(Anomaly::corruption("duplicated", text, &[excess.op]));
    }
    let mut by_end = seen.clone();
    by_end.sort_by_key(|seen| seen.op.end);
    let mut returned = HashMap::new();
    for Observation { op, after, .. } in by_end.iter().filter(|seen| seen.before != seen.after) {
        if let Some(first) = returned.insert(*after, *op) {
            let text = format!("Two increments returned {after}, so one of them was lost.");
            found.push(Anomaly::loss_of_one("lost-write", text, first, op));
        }
    }
    falls(&seen, &by_end, &increments, found);
    Ok(())
}

/// Reports each operation that saw less than one that had ended before it started.
fn falls<'h>(
    seen: &[Observation<'h>],
    by_end: &[Observation<'h>],
    increments: &[&Op],
    found: &mut Vec<Anomaly<'h>>,
) {
    let mut ended = by_end.iter().peekable();
    let (mut highest, mut since): (Option<Observation<'h>>, u64) = (None, 0);
    for (at, now) in seen.iter().enumerate() {
        while let Some(earlier) = ended.next_if(|earlier| earlier.op.end < now.op.start) {
            if earlier.op.start >= since && highest.is_none_or(|highest| earlier.after > highest.after) {
                highest = Some(*earlier);
            }
        }
        let Some(high) = highest.filter(|high| now.before < high.after) else { continue };
        // The counter is judged afresh from here on, so that one fall is reported once.
        (highest, since) = (None, now.op.start);
        let text = format!("The counter fell from {} to {}", high.after, now.before);
        let next = seen[at..].iter().find(|next| next.op.start > now.op.end);
        let between = |next: &Observation<'_>| {
            increments.iter().filter(|op| op.deadline() >= now.op.start && op.start <= next.op.end).count()
                as i64
        };
        found.push(match next {
            Some(next) if next.before < high.after => {
                Anomaly::loss("lost-write", text + ".", high.op, &[high.op, now.op])
            }
            Some(next) if next.after > now.after.saturating_add(between(next)) => {
                let text = text + ", and then rose by more than the increments in between.";
                Anomaly::stale(text, now.op, &[high.op, now.op, next.op])
            }
            Some(_) | None => Anomaly::loss("lost-or-stale", text + ".", high.op, &[high.op, now.op]),
        });
    }
}
