//! Checks searches. A search is no snapshot, so each document is checked alone.
//!
//! A document that did not change during a search must be in its last state. One that may have changed can
//! also be in a new state, or be left out. A write with an unknown outcome may change it at any later time.

use super::{Anomaly, window_of};
use crate::history::{Action, History, Op, Promise, Window};
use crate::query::{Query, Search};
use std::collections::{BTreeMap, HashMap};

/// A write with its value, which is `None` for a deletion.
type Write<'h> = (&'h Op, Option<i64>);

#[derive(Default)]
struct Document<'h> {
    /// In the order of time. They do not overlap.
    acknowledged: Vec<Write<'h>>,
    unknown: Vec<Write<'h>>,
}

impl<'h> Document<'h> {
    /// Returns the writes that were acknowledged before `read`, and the values that may be written during it.
    fn around(&self, read: &Op) -> (&[Write<'h>], Vec<Option<i64>>) {
        let (before, rest) =
            self.acknowledged.split_at(self.acknowledged.partition_point(|(op, _)| op.end < read.start));
        let has_begun = |(op, _): &&Write<'_>| op.start <= read.end;
        let during = rest.iter().take_while(has_begun).chain(self.unknown.iter().take_while(has_begun));
        (before, during.map(|(_, value)| *value).collect())
    }
}

#[derive(Default)]
struct Index<'h> {
    documents: BTreeMap<i64, Document<'h>>,
    /// The last search that returned each document with each value.
    last_seen: HashMap<(i64, i64), &'h Op>,
    /// The windows in which the promise allows a loss.
    windows: &'h [Window],
}

pub(super) fn check<'h>(
    ops: &[&'h Op],
    history: &'h History,
    found: &mut Vec<Anomaly<'h>>,
) -> Result<(), String> {
    let (mut index, mut searches) = (Index::default(), Vec::new());
    if history.run.promise != Promise::Linearizable {
        index.windows = &history.windows;
    }
    for op in ops.iter().copied().filter(|op| !op.is_failed()) {
        if let Action::Store { document, value } = op.action {
            let Document { acknowledged, unknown } = index.documents.entry(document).or_default();
            if acknowledged.last().is_some_and(|(last, _)| last.end > op.start) {
                return Err(format!(
                    "writes to document {document} overlap, and this checker needs one writer"
                ));
            }
            (if op.is_ok() { acknowledged } else { unknown }).push((op, value));
        } else if let (Action::Search(search), true) = (&op.action, op.is_ok()) {
            for hit in &search.hits {
                index.documents.entry(hit.0).or_default();
                index.last_seen.insert(*hit, op);
            }
            searches.push((op, search));
        }
    }
    searches.into_iter().for_each(|(read, search)| index.check_search(read, search, found));
    Ok(())
}

impl<'h> Index<'h> {
    fn check_search(&self, read: &'h Op, search: &Search, found: &mut Vec<Anomaly<'h>>) {
        let mut hits = HashMap::new();
        if let Some((id, _)) = search.hits.iter().find(|(id, value)| hits.insert(*id, *value).is_some()) {
            return found.push(Anomaly::corruption(
                "repeated-key",
                format!("Document {id} was found twice."),
                &[read],
            ));
        }
        let visible = |value: Option<i64>| value.filter(|value| search.query.matches(*value));
        let (mut least, mut most) = (0, 0);
        for (id, document) in &self.documents {
            let ((before, during), seen) = (document.around(read), hits.get(id).copied());
            let old = before.last().and_then(|(_, value)| visible(*value));
            let may_be_lost = before.last().is_some_and(|(op, _)| window_of(op, self.windows).is_some());
            let may_match = may_be_lost || old.is_some() || during.iter().any(|new| visible(*new).is_some());
            if search.query == Query::Total {
                least += usize::from(old.is_some() && during.is_empty() && !may_be_lost);
                most += usize::from(may_match);
                continue;
            }
            // A document that changes may be counted and then left out.
            least += usize::from(seen.is_some());
            most += usize::from(seen.is_some() || may_match && !during.is_empty());
            if seen != old && !during.iter().any(|new| seen.is_none() || seen == visible(*new)) {
                let source = before.iter().rposition(|(_, value)| visible(*value) == seen);
                let missed = source.map(|at| &before[at + 1..]).or(seen.is_none().then_some(before));
                found.push(self.explain(read, *id, seen, missed.unwrap_or_default()));
            }
        }
        if !(least..=most).contains(&search.total) {
            let text = format!("The total is {}, and must be from {least} to {most}.", search.total);
            found.push(Anomaly::corruption("impossible-total", text, &[read]));
        }
    }

    /// Names a wrong result. `missed` has the writes since the document was in the state `seen`, if it ever was.
    fn explain(&self, read: &'h Op, id: i64, seen: Option<i64>, missed: &[Write<'h>]) -> Anomaly<'h> {
        let Some(&(last, value)) = missed.last() else {
            let text =
                format!("Document {id} was found with a value that it never had, or that does not match.");
            return Anomaly::corruption("phantom", text, &[read]);
        };
        let (name, text) = match (seen, value) {
            (None, _) => ("missed-key", format!("Document {id} matched and was not found.")),
            (Some(_), None) => ("revived-key", format!("Document {id} was found after its deletion.")),
            (Some(old), Some(_)) => {
                ("outdated-key", format!("Document {id} was found with its old value {old}."))
            }
        };
        let again = value.and_then(|value| self.last_seen.get(&(id, value)));
        if let Some(again) = again.filter(|again| again.start > read.end) {
            let text = format!("{text} A later search shows that the write was not lost.");
            return Anomaly { name, ..Anomaly::stale(text, read, &[last, read, again]) };
        }
        // A loss explains the result only if all of these writes may be lost.
        let kept = missed.iter().rfind(|(op, _)| window_of(op, self.windows).is_none());
        let culprit = kept.map_or(last, |(op, _)| op);
        Anomaly::loss(name, text, culprit, &[culprit, last, read])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Outcome;
    use crate::verdict::{Verdict, judge};

    fn store(time: u64, outcome: Outcome, value: Option<i64>) -> Op {
        Op::new(0, (time, time + 1), outcome, "k", Action::Store { document: 7, value })
    }

    fn search(time: u64, query: Query, total: usize, values: &[i64]) -> Op {
        let hits = values.iter().map(|value| (7, *value)).collect();
        Op::new(1, (time, time + 1), Outcome::Ok, "index", Action::Search(Search { query, total, hits }))
    }

    fn history(searches: Vec<Op>) -> History {
        let writes = vec![
            store(10, Outcome::Ok, Some(1)),
            store(20, Outcome::Ok, Some(2)),
            store(30, Outcome::Ok, None),
            store(32, Outcome::Failed, Some(3)),
            store(40, Outcome::Unknown, Some(4)),
            store(50, Outcome::Ok, None),
        ];
        History { ops: [writes, searches].concat(), ..History::default() }
    }

    #[test]
    fn only_a_changing_document_may_differ_from_its_last_write() {
        for (read, expected) in [
            (search(15, Query::All, 1, &[1]), ""),
            (search(15, Query::All, 0, &[]), "missed-key"),
            (search(15, Query::Groups, 1, &[1, 1]), "repeated-key"),
            (search(15, Query::All, 2, &[1]), "impossible-total"),
            (search(15, Query::Total, 0, &[]), "impossible-total"),
            (search(20, Query::All, 1, &[]), ""),
            (search(20, Query::All, 1, &[2]), ""),
            (search(20, Query::Odd, 1, &[2]), "phantom"),
            (search(25, Query::Odd, 0, &[]), ""),
            (search(25, Query::Odd, 1, &[1]), "outdated-key"),
            (search(35, Query::All, 1, &[3]), "phantom"),
            (search(35, Query::Total, 1, &[]), "impossible-total"),
            (search(55, Query::All, 1, &[4]), ""),
            (search(55, Query::All, 1, &[2]), "revived-key"),
        ] {
            let history = history(vec![read.clone()]);
            let names: String = judge(&history, 1).groups.iter().map(|group| group.smallest.name).collect();
            assert_eq!(names, expected, "{read:?}");
        }
    }

    #[test]
    fn a_window_excuses_only_the_loss_of_its_own_writes() {
        let old = || search(24, Query::All, 1, &[1]);
        for (searches, expected) in [
            (vec![old()], Verdict::Allowed),
            (vec![search(24, Query::All, 0, &[])], Verdict::Broken),
            (vec![old(), search(27, Query::All, 1, &[2])], Verdict::Broken),
        ] {
            let (mut history, slots) = (history(searches), vec![(0, 16383)]);
            history.run.promise = Promise::Async;
            history.windows.push(Window {
                start: 19,
                end: 22,
                slots,
                why: String::new(),
                unacknowledged_only: false,
            });
            assert_eq!(judge(&history, 1).verdict, expected);
        }
    }
}
