//! Checks compare-and-set registers: finds each violation of linearizability, shrinks it, and continues after
//! it.

use super::search::{Answer, Call, OPEN, Problem, search};
use super::{Anomaly, window_of};
use crate::history::{Action, Op, Window, or_nil};
use std::collections::HashMap;

/// After this many violations on one key, the rest of its history is not checked.
const VIOLATIONS_MAX: usize = 200;

pub(super) fn check<'h>(
    ops: &[&'h Op],
    steps_max: u64,
    windows: &[Window],
    found: &mut Vec<Anomaly<'h>>,
) -> Result<(), String> {
    let (all, values) = calls(ops);
    let mut problem = Problem { values: values.len(), initial: Some(0), steps_max };
    let mut calls = all.clone();
    for _ in 0..VIOLATIONS_MAX {
        match search(&calls, problem) {
            Answer::Linearizable => return Ok(()),
            Answer::GaveUp => return Err(format!("the search needs more than {steps_max} steps")),
            Answer::Violation => {}
        }
        let time = first_violation(&calls, problem);
        let proof = shrink(&until(&calls, time), problem);
        found.push(explain(&proof, &all, ops, &values, windows));
        // Nothing is assumed about the state after a violation, so that it is reported once and hides no
        // later one.
        problem.initial = None;
        calls.retain(|call| call.end > time && (call.start > time || call.sets.is_some()));
        for call in calls.iter_mut().filter(|call| call.start <= time) {
            (call.end, call.expects) = (OPEN, None);
        }
    }
    Err(format!("it has more than {VIOLATIONS_MAX} violations"))
}

/// The calls that can have had or seen an effect, and the value behind each number.
fn calls(ops: &[&Op]) -> (Vec<Call>, Vec<Option<i64>>) {
    let (mut numbers, mut values) = (HashMap::with_capacity(ops.len()), vec![None]);
    let mut number = |value: Option<i64>| {
        value.map_or(0, |value| {
            *numbers.entry(value).or_insert_with(|| {
                values.push(Some(value));
                values.len() - 1
            })
        })
    };
    let mut calls = Vec::with_capacity(ops.len());
    for (at, op) in ops.iter().enumerate().filter(|(_, op)| !op.is_failed()) {
        let (expects, sets) = if let Action::Write { value } = op.action {
            (None, Some(number(Some(value))))
        } else if let Action::Cas { from, to, found } = op.action {
            let has_missed = op.is_ok() && found != from;
            if has_missed {
                (Some(number(found)), None)
            } else {
                (Some(number(from)), Some(number(Some(to))))
            }
        } else if let (Action::Read { value }, true) = (&op.action, op.is_ok()) {
            (Some(number(*value)), None)
        } else {
            continue;
        };
        calls.push(Call { op: at, start: op.start, end: op.deadline(), expects, sets });
    }
    (calls, values)
}

/// The history as it was known at a time.
fn until(calls: &[Call], time: u64) -> Vec<Call> {
    let begun = calls.iter().filter(|call| call.start <= time && (call.end <= time || call.sets.is_some()));
    begun.map(|call| Call { end: if call.end <= time { call.end } else { OPEN }, ..*call }).collect()
}

/// The first end of a call at which a violation is certain.
fn first_violation(calls: &[Call], problem: Problem) -> u64 {
    let mut ends: Vec<u64> = calls.iter().map(|call| call.end).filter(|end| *end != OPEN).collect();
    ends.sort_unstable();
    let (mut low, mut high) = (0, ends.len().saturating_sub(1));
    while low < high {
        let middle = low.midpoint(high);
        match search(&until(calls, ends[middle]), problem) {
            Answer::Violation => high = middle,
            Answer::Linearizable | Answer::GaveUp => low = middle + 1,
        }
    }
    ends.get(high).copied().unwrap_or_default()
}

/// A violation from which no single call can be left out.
///
/// A call keeps its expectation only while all writers of that value are kept. Otherwise leaving out a write
/// would turn its readers into violations that the real history does not have.
fn shrink(calls: &[Call], problem: Problem) -> Vec<Call> {
    let writers = |calls: &[Call]| {
        let mut counts = vec![0_u32; problem.values];
        calls.iter().filter_map(|call| call.sets).for_each(|value| counts[value] += 1);
        counts
    };
    let (mut kept, all_writers) = (calls.to_vec(), writers(calls));
    let mut chunk = kept.len().div_ceil(2).max(1);
    loop {
        let (mut at, before) = (0, kept.len());
        while at < kept.len() {
            let mut fewer = [&kept[..at], &kept[kept.len().min(at + chunk)..]].concat();
            let left = writers(&fewer);
            for call in &mut fewer {
                call.expects = call.expects.filter(|value| left[*value] == all_writers[*value]);
            }
            fewer.retain(|call| call.expects.is_some() || call.sets.is_some());
            if search(&fewer, problem) == Answer::Violation {
                kept = fewer;
            } else {
                at += chunk;
            }
        }
        if chunk == 1 && kept.len() == before {
            return kept;
        }
        chunk = chunk.div_ceil(2);
    }
}

/// Names a violation.
fn explain<'h>(
    proof: &[Call],
    all: &[Call],
    ops: &[&'h Op],
    values: &[Option<i64>],
    windows: &[Window],
) -> Anomaly<'h> {
    let mut shown: Vec<&Op> = proof.iter().map(|call| ops[call.op]).collect();
    let readers = proof.iter().filter(|call| call.end != OPEN && call.expects.is_some());
    let Some(read) = readers.max_by_key(|call| call.end) else {
        return Anomaly::corruption("not-linearizable", "These operations have no order.".to_owned(), &shown);
    };
    let name = |number: Option<usize>| or_nil(number.and_then(|number| values[number]));
    let saw = name(read.expects);
    let others =
        proof.iter().filter(|call| call.op != read.op && call.sets.is_some() && call.sets != read.expects);
    // The proof does not say which of its writes was missed. One that may be lost gets the benefit of the
    // doubt.
    let may_be_lost = |call: &Call| window_of(ops[call.op], windows).is_some();
    let Some(missed) = others.max_by_key(|call| (may_be_lost(call), call.start)) else {
        // The search has forgotten the writes before an earlier violation. Two servers that both take
        // writes then show as reads that disagree.
        let is_written =
            |call: &Call| call.sets == read.expects && call.start <= read.end && call.end != OPEN;
        if proof.len() > 1 && (read.expects == Some(0) || all.iter().any(is_written)) {
            let text = format!("{saw} was read after another value, with no write in between.");
            // Either read may be the stale one.
            let culprit = proof.iter().rfind(|call| may_be_lost(call)).unwrap_or(read);
            return Anomaly::stale(text, ops[culprit.op], &shown);
        }
        let text = format!("{saw} was read, and no write that can have taken effect explains it.");
        return Anomaly::corruption("phantom", text, &shown);
    };
    let newer = name(missed.sets);
    let is_unique = all.iter().filter(|call| call.sets == missed.sets).count() == 1;
    let again =
        all.iter().find(|call| call.end != OPEN && call.start > read.end && call.expects == missed.sets);
    if let Some(again) = again.filter(|_| is_unique) {
        shown.push(ops[again.op]);
        let text = format!("{saw} was read after {newer} had replaced it, and {newer} was read again later.");
        return Anomaly::stale(text, ops[read.op], &shown);
    }
    let text =
        format!("{saw} was read after {newer} had replaced it: the write was lost, or the read was stale.");
    // If the two overlap, it may be the reader that ran on the state which was lost.
    let is_rival =
        missed.end != OPEN && missed.end >= read.start && !may_be_lost(missed) && may_be_lost(read);
    let culprit = if is_rival { read } else { missed };
    Anomaly::loss("lost-or-stale", text, ops[culprit.op], &shown)
}
