//! Transactions that append to lists and read them. Reads reveal the order of the appends, and that order
//! gives the dependencies between transactions; a cycle of them contradicts strict serializability. The
//! method is Elle's.
//!
//! Lost transactions are reported first and then left out of the graph, so that a loss hides no other
//! anomaly.

use super::cycles::{Dependency, Graph};
use super::set::{Snapshot, missing};
use super::{Anomaly, Writers};
use crate::history::{Action, Op, Step};
use std::collections::{BTreeMap, HashMap, HashSet};

/// The appends and reads of one list. Transactions are identified by their index among the key's operations.
#[derive(Default)]
struct List<'h> {
    appends: Vec<(i64, usize)>,
    reads: Vec<(&'h [i64], usize)>,
}

fn steps(op: &Op) -> &[Step] {
    if let Action::Txn { steps } = &op.action { steps } else { &[] }
}

pub(super) fn check<'h>(ops: &[&'h Op], found: &mut Vec<Anomaly<'h>>) -> Result<(), String> {
    let mut lists: BTreeMap<u32, List<'h>> = BTreeMap::new();
    for (at, op) in ops.iter().enumerate() {
        for step in steps(op) {
            match step {
                Step::Append(list, value) => lists.entry(*list).or_default().appends.push((*value, at)),
                Step::Read(list, values) if op.is_ok() => {
                    lists.entry(*list).or_default().reads.push((values, at))
                }
                Step::Read(..) => {}
            }
        }
        found.extend(internal(op));
    }
    let (mut excluded, mut lost, mut kept) = (HashSet::new(), BTreeMap::new(), HashMap::new());
    for list in lists.values() {
        let writers = Writers::new(list.appends.iter().map(|(value, at)| (*value, ops[*at])))?;
        let reads: Vec<_> =
            list.reads.iter().map(|(values, at)| Snapshot::new(ops[*at], values, &writers, found)).collect();
        let Some(last) = reads.last() else { continue };
        for (value, at) in list.appends.iter().filter(|(_, at)| !ops[*at].is_failed()) {
            if last.values.contains(value) {
                kept.insert(*at, last.op);
            } else if let Some(anomaly) = missing(*value, ops[*at], &reads, u64::MAX) {
                let readers = list.reads.iter().zip(&reads).filter(|(_, read)| read.values.contains(value));
                excluded.extend(readers.map(|((_, reader), _)| *reader).chain([*at]));
                lost.entry(*at).or_insert((anomaly, last.op));
            }
        }
    }
    for (at, (anomaly, lacks)) in lost {
        // A read that began before the loss says nothing about what survived it.
        found.push(match kept.get(&at).filter(|has| has.start >= lacks.start) {
            Some(has) => {
                let text = "One append of a transaction was lost and another was kept.".to_owned();
                Anomaly::corruption("fractured-transaction", text, &[ops[at], lacks, has])
            }
            None => anomaly,
        });
    }
    let mut graph = Graph::new(ops);
    for list in lists.values_mut() {
        list.reads.retain(|(_, at)| !excluded.contains(at));
        list.appends.retain(|(_, at)| !excluded.contains(at) && !ops[*at].is_failed());
        link(list, ops, &mut graph, found);
    }
    found.extend(graph.cycles());
    Ok(())
}

/// The anomaly, if a transaction's read contradicts its own earlier steps.
fn internal(op: &Op) -> Option<Anomaly<'_>> {
    // By list: whether the whole of it is known, and its known end.
    let mut known: HashMap<u32, (bool, Vec<i64>)> = HashMap::new();
    for (at, step) in steps(op).iter().enumerate().filter(|_| op.is_ok()) {
        match step {
            Step::Append(list, value) => known.entry(*list).or_default().1.push(*value),
            Step::Read(list, values) => {
                let (is_whole, end) = known.insert(*list, (true, values.clone())).unwrap_or_default();
                let is_early = |later: &Step| matches!(later, Step::Append(to, value) if to == list && values.contains(value));
                if !values.ends_with(&end)
                    || is_whole && values.len() != end.len()
                    || steps(op)[at..].iter().any(is_early)
                {
                    let text =
                        format!("A read of list {list} contradicts the other steps of its transaction.");
                    return Some(Anomaly::corruption("internal", text, &[op]));
                }
            }
        }
    }
    None
}

/// Adds the dependencies that one list shows.
fn link<'h>(list: &List<'h>, ops: &[&'h Op], graph: &mut Graph<'_, 'h>, found: &mut Vec<Anomaly<'h>>) {
    let Some((order, longest)) = list.reads.iter().max_by_key(|(values, _)| values.len()) else { return };
    let writers: HashMap<i64, usize> = list.appends.iter().copied().collect();
    let writer = |value: Option<&i64>| writers.get(value?).copied();
    let last_appends: HashMap<usize, i64> = list.appends.iter().map(|(value, at)| (*at, *value)).collect();
    for pair in order.windows(2) {
        graph.add(writer(pair.first()), writer(pair.last()), Dependency::WriteWrite);
    }
    // Completed appends that no read saw come after everything that was seen.
    let seen: HashSet<&i64> = order.iter().collect();
    let unseen: Vec<usize> = list
        .appends
        .iter()
        .filter(|(value, at)| ops[*at].is_ok() && !seen.contains(value))
        .map(|(_, at)| *at)
        .collect();
    unseen.iter().for_each(|at| graph.add(writer(order.last()), Some(*at), Dependency::WriteWrite));
    for (values, reader) in &list.reads {
        if !order.starts_with(values) {
            let text = "Two reads of a list disagree about the order of its elements.".to_owned();
            found.push(Anomaly::corruption("incompatible-order", text, &[ops[*reader], ops[*longest]]));
            continue;
        }
        let source = writer(values.last());
        if let Some(source) = source.filter(|at| at != reader && last_appends.get(at) != values.last()) {
            let text =
                "A read saw some of a transaction's appends to a list, and not its last one.".to_owned();
            found.push(Anomaly::corruption("G1b-intermediate-read", text, &[ops[source], ops[*reader]]));
            continue;
        }
        graph.add(source, Some(*reader), Dependency::WriteRead);
        match order.get(values.len()) {
            Some(next) => graph.add(Some(*reader), writer(Some(next)), Dependency::ReadWrite),
            None => unseen.iter().for_each(|at| graph.add(Some(*reader), Some(*at), Dependency::ReadWrite)),
        }
    }
}
