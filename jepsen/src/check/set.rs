//! Checks sets. Each element is added once and removed at most once, and every read is checked against each
//! element's lifetime.

use super::{Anomaly, Writers};
use crate::history::{Action, Op};
use std::collections::{BTreeMap, HashSet};

/// A completed read of a whole collection.
pub(super) struct Snapshot<'h> {
    pub(super) op: &'h Op,
    pub(super) values: HashSet<i64>,
}

impl<'h> Snapshot<'h> {
    /// Also reports the values that it has twice, and those that nobody wrote.
    pub(super) fn new(op: &'h Op, read: &[i64], writers: &Writers<'h>, found: &mut Vec<Anomaly<'h>>) -> Self {
        let mut values = HashSet::with_capacity(read.len());
        if let Some(twice) = read.iter().filter(|value| !values.insert(**value)).min() {
            let ops: Vec<&Op> = writers.0.get(twice).copied().into_iter().chain([op]).collect();
            found.push(Anomaly::corruption(
                "duplicated",
                format!("{twice} was written once and is there twice."),
                &ops,
            ));
        }
        found.extend(read.iter().find_map(|value| writers.unexplained(*value, op)));
        Self { op, values }
    }
}

/// The operation at whose end an element was first known to be there: its write, or a read that saw it.
fn witness<'h>(value: i64, write: &'h Op, reads: &[Snapshot<'h>]) -> Option<&'h Op> {
    let saw = reads.iter().filter(|read| read.values.contains(&value)).map(|read| read.op);
    saw.chain(write.is_ok().then_some(write)).min_by_key(|op| op.end)
}

/// The anomaly, if a read that ended before `until` lacks an element that was known to be there. Reads are in
/// the order of their starts.
pub(super) fn missing<'h>(
    value: i64,
    write: &'h Op,
    reads: &[Snapshot<'h>],
    until: u64,
) -> Option<Anomaly<'h>> {
    let known = witness(value, write, reads)?;
    let lacks = |read: &&Snapshot<'_>| {
        read.op.start > known.end && read.op.end < until && !read.values.contains(&value)
    };
    let miss = reads.iter().filter(lacks).min_by_key(|read| read.op.end)?.op;
    Some(match reads.iter().find(|read| read.op.start > miss.end && read.values.contains(&value)) {
        Some(again) => {
            let text = format!("{value} was there, then a read lacked it, and a later read had it.");
            Anomaly::stale(text, miss, &[write, known, miss, again.op])
        }
        None if until == u64::MAX => {
            let text = format!("{value} was there, then a read lacked it, and it never came back.");
            Anomaly::loss("lost-write", text, write, &[write, known, miss])
        }
        None => {
            let text = format!("{value} was there, and a read lacked it before it was removed.");
            Anomaly::loss("lost-or-stale", text, write, &[write, known, miss])
        }
    })
}

pub(super) fn check<'h>(ops: &[&'h Op], found: &mut Vec<Anomaly<'h>>) -> Result<(), String> {
    let (mut adds, mut removes) = (Vec::new(), BTreeMap::new());
    for op in ops {
        if let Action::Add { value } = op.action {
            adds.push((value, *op));
        } else if let (Action::Remove { value }, false) = (&op.action, op.is_failed())
            && removes.insert(*value, *op).is_some()
        {
            return Err(format!("{value} is removed twice, and this checker allows one removal"));
        }
    }
    let writers = Writers::new(adds.iter().copied())?;
    let mut reads = Vec::new();
    for op in ops.iter().filter(|op| op.is_ok()) {
        if let Action::Members { values } = &op.action {
            reads.push(Snapshot::new(op, values, &writers, found));
        }
    }
    for (value, add) in adds.into_iter().filter(|(_, add)| !add.is_failed()) {
        let remove = removes.get(&value).copied();
        found.extend(missing(value, add, &reads, remove.map_or(u64::MAX, |remove| remove.start)));
        found.extend(remove.and_then(|remove| resurrected(value, add, remove, &reads)));
    }
    Ok(())
}

fn resurrected<'h>(value: i64, add: &'h Op, remove: &'h Op, reads: &[Snapshot<'h>]) -> Option<Anomaly<'h>> {
    // A removal that may have preceded the addition proves nothing.
    let known = witness(value, add, reads).filter(|known| remove.is_ok() && known.end < remove.start)?;
    let back = reads.iter().find(|read| read.op.start > remove.end && read.values.contains(&value))?.op;
    Some(match reads.iter().find(|read| read.op.start > back.end && !read.values.contains(&value)) {
        Some(gone) => {
            let text = format!("{value} was removed, then a read had it, and a later read lacked it.");
            Anomaly::stale(text, back, &[add, known, remove, back, gone.op])
        }
        None => Anomaly::loss(
            "resurrected",
            format!("{value} was removed and came back."),
            remove,
            &[add, known, remove, back],
        ),
    })
}
