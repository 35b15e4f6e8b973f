//! The checkers, which find anomalies in a history. They are pure, and report only behaviour that is
//! impossible for a linearizable store.
//!
//! `verdict.rs` separately decides whether the target's promise allows an anomaly.
//!
//! The anomalies of each checker are:
//!
//! * Registers: `stale-read`, `phantom`, and `lost-or-stale`, which means that a read missed a write and the
//!   history does not show whether the write survived.
//! * Transactions: `G0`, `G1a`, `G1b`, `G1c`, `G-single`, `G2`, their `-realtime` forms, `internal`,
//!   `incompatible-order`, `fractured-transaction` and `lost-write`.
//! * Sets and counters: `lost-write`, `stale-read` and `duplicated`, and for sets `resurrected`.
//! * Queues and streams: `lost-write`, `redelivered`, `resurrected` and `reordered`, and for streams
//!   `skipped`.
//! * Searches: `missed-key`, `repeated-key`, `revived-key`, `outdated-key`, `phantom` and `impossible-total`.
//! * The topology: `two-owners`, `epoch-not-raised`, `served-without-promotion` and `two-servers`. The last
//!   means that an old primary executed a command after its successor had, or that shards served a slot in
//!   another order than they owned it.

mod append;
mod counter;
mod cycles;
mod documents;
mod queue;
mod register;
mod search;
mod set;
mod stream;
#[cfg(test)]
mod tests;
mod topology;

use crate::history::{History, Model, Op, Window};
use capstan_proto::slot::Slot;
use std::collections::HashMap;

/// Default step limit of one linearizability search. Each step uses about 40 bytes of memory.
pub(crate) const STEPS_DEFAULT: u64 = 2_000_000;

/// The possible explanation of an anomaly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The store lost its most recent writes.
    Loss,
    /// A node answered from an old state while a newer one existed.
    Staleness,
    /// Neither loss nor staleness explains the anomaly.
    Corruption,
}

/// Something that a linearizable store cannot do, with the operations that prove it.
#[derive(Debug, Clone)]
pub(crate) struct Anomaly<'h> {
    pub(crate) name: &'static str,
    pub(crate) cause: Cause,
    pub(crate) text: String,
    /// The counterexample; empty for anomalies of the topology.
    pub(crate) ops: Vec<&'h Op>,
    /// For a cycle, the reason why each operation precedes the next. The last edge leads back to the first
    /// operation.
    pub(crate) edges: Vec<&'static str>,
    /// The operation whose effect was lost, or the read that was stale.
    pub(crate) culprit: Option<&'h Op>,
    /// A concurrent operation that may have been lost instead of `culprit`.
    pub(crate) other_culprit: Option<&'h Op>,
}

impl<'h> Anomaly<'h> {
    fn corruption(name: &'static str, text: String, ops: &[&'h Op]) -> Self {
        let mut unique: Vec<&Op> = Vec::new();
        for op in ops {
            if !unique.iter().any(|other| std::ptr::eq(*other, *op)) {
                unique.push(op);
            }
        }
        unique.sort_by_key(|op| op.start);
        Self {
            name,
            cause: Cause::Corruption,
            text,
            ops: unique,
            edges: Vec::new(),
            culprit: None,
            other_culprit: None,
        }
    }

    fn loss(name: &'static str, text: String, culprit: &'h Op, ops: &[&'h Op]) -> Self {
        Self { cause: Cause::Loss, culprit: Some(culprit), ..Self::corruption(name, text, ops) }
    }

    /// Returns the anomaly of two operations that cannot both have lasted. If they overlap, either may be the lost one.
    fn loss_of_one(name: &'static str, text: String, first: &'h Op, second: &'h Op) -> Self {
        let other_culprit = (second.start <= first.end).then_some(second);
        Self { other_culprit, ..Self::loss(name, text, first, &[first, second]) }
    }

    fn stale(text: String, read: &'h Op, ops: &[&'h Op]) -> Self {
        Self { cause: Cause::Staleness, culprit: Some(read), ..Self::corruption("stale-read", text, ops) }
    }
}

/// The results of the checkers.
#[derive(Debug, Default)]
pub(crate) struct Findings<'h> {
    pub(crate) anomalies: Vec<Anomaly<'h>>,
    /// The keys that could not be decided, each with the reason.
    pub(crate) gave_up: Vec<String>,
}

/// Checks each key by its model, and the topology.
pub(crate) fn check(history: &History, steps_max: u64) -> Findings<'_> {
    let mut findings = Findings::default();
    let mut keys: HashMap<(Model, &str), Vec<&Op>> = HashMap::new();
    for op in &history.ops {
        // A search reads all documents, so they are checked together.
        let model = op.action.model();
        keys.entry((model, if model == Model::Search { "search" } else { &op.key })).or_default().push(op);
        if op.malformed {
            let text = format!("The command cannot return this: {}", op.error.as_deref().unwrap_or_default());
            findings.anomalies.push(Anomaly::corruption("malformed-reply", text, &[op]));
        }
    }
    let mut keys: Vec<_> = keys.into_iter().collect();
    keys.sort_unstable_by_key(|(key, _)| *key);
    for ((model, key), mut ops) in keys {
        ops.sort_by_key(|op| op.start);
        let found = &mut findings.anomalies;
        let decided = match model {
            Model::Register => register::check(&ops, steps_max, &history.windows, found),
            Model::Append => append::check(&ops, found),
            Model::Set => set::check(&ops, found),
            Model::Counter => counter::check(&ops, found),
            Model::Queue => queue::check(&ops, &history.windows, found),
            Model::Stream => stream::check(&ops, found),
            Model::Search => documents::check(&ops, history, found),
        };
        findings.gave_up.extend(decided.err().map(|why| format!("{key}: {why}")));
    }
    topology::check(history, &mut findings.anomalies);
    findings
}

/// The window in which an operation can have taken effect, if there is one for its key.
pub(crate) fn window_of<'w>(op: &Op, windows: &'w [Window]) -> Option<&'w Window> {
    let slot = Slot::of_key(op.key.as_bytes()).number();
    let fitting = windows.iter().filter(|window| {
        let has_slot = window.slots.iter().any(|(first, last)| (*first..=*last).contains(&slot));
        let has_kind = !(window.unacknowledged_only && op.is_acknowledged_write());
        has_slot && has_kind && op.start <= window.end && op.deadline() >= window.start
    });
    fitting.min_by_key(|window| window.start.abs_diff(op.start))
}

/// The operation that wrote each value of a collection.
struct Writers<'h>(HashMap<i64, &'h Op>);

impl<'h> Writers<'h> {
    fn new(writes: impl IntoIterator<Item = (i64, &'h Op)>) -> Result<Self, String> {
        let mut writers = HashMap::new();
        for (value, op) in writes {
            if writers.insert(value, op).is_some() {
                return Err(format!("{value} is written twice, and this checker needs unique values"));
            }
        }
        Ok(Self(writers))
    }

    /// The anomaly, if nobody can have written a value before this operation saw it.
    fn unexplained(&self, value: i64, reader: &'h Op) -> Option<Anomaly<'h>> {
        let Some(writer) = self.0.get(&value) else {
            return Some(Anomaly::corruption(
                "phantom",
                format!("{value} was read and never written."),
                &[reader],
            ));
        };
        let ops = [*writer, reader];
        if writer.is_failed() {
            let text = format!("{value} was read although its write had failed.");
            return Some(Anomaly::corruption("G1a-aborted-read", text, &ops));
        }
        let text = || format!("{value} was read before it was written.");
        (writer.start > reader.end).then(|| Anomaly::corruption("phantom", text(), &ops))
    }
}
