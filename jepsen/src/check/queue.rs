//! Checks queues: every pushed element is delivered once and in order, or is still queued at the end.

use super::set::Snapshot;
use super::{Anomaly, Writers, window_of};
use crate::history::{Action, Op, Outcome, Window};
use std::collections::HashMap;

/// The operations on a queue, or on a stream with one consumer group.
#[derive(Default)]
pub(super) struct Traffic<'h> {
    pub(super) pushes: Vec<(i64, &'h Op)>,
    pub(super) pops: Vec<(Option<i64>, &'h Op)>,
    /// The final read, and the elements that were still queued.
    pub(super) rest: Option<(&'h Op, &'h [i64])>,
}

pub(super) fn check<'h>(
    ops: &[&'h Op],
    windows: &[Window],
    found: &mut Vec<Anomaly<'h>>,
) -> Result<(), String> {
    let mut traffic = Traffic::default();
    for op in ops {
        if let Action::Push { value } = op.action {
            traffic.pushes.push((value, op));
        } else if let Action::Pop { value } = op.action {
            traffic.pops.push((value, op));
        } else if let (Action::Rest { values }, true) = (&op.action, op.is_ok()) {
            traffic.rest = Some((op, values));
        }
    }
    let writers = Writers::new(traffic.pushes.iter().copied())?;
    let taken = traffic.check_deliveries(&writers, found);
    let (rest, values) = traffic.rest.ok_or("it has no final read, so lost elements cannot be found")?;
    Snapshot::new(rest, values, &writers, found);
    let is_gone = |(value, push): &&(i64, &Op)| push.deadline() < rest.start && !taken.contains_key(value);
    let mut gone: Vec<_> = traffic.pushes.iter().filter(is_gone).collect();
    // Each unknown pop may have taken one. They are credited first to the elements whose loss would break a
    // promise.
    gone.sort_by_key(|(_, push)| window_of(push, windows).is_some());
    let unknown = traffic.pops.iter().filter(|(_, pop)| pop.outcome == Outcome::Unknown).count();
    for (value, push) in gone.iter().skip(unknown) {
        let text = format!(
            "{value} was pushed, never popped, and is not left. {} are missing; {unknown} unknown pops cannot have taken them all.",
            gone.len()
        );
        found.push(Anomaly::loss("lost-write", text, push, &[push, rest]));
    }
    Ok(())
}

impl<'h> Traffic<'h> {
    /// Finds phantoms, repeated deliveries and wrong order. Returns the first operation that got each
    /// element.
    pub(super) fn check_deliveries(
        &self,
        writers: &Writers<'h>,
        found: &mut Vec<Anomaly<'h>>,
    ) -> HashMap<i64, &'h Op> {
        let mut pops: Vec<_> = self.pops.iter().copied().filter(|(_, pop)| pop.is_ok()).collect();
        pops.sort_by_key(|(_, pop)| pop.end);
        let mut taken: HashMap<i64, &Op> = HashMap::new();
        for (value, pop) in pops.iter().filter_map(|(value, pop)| Some(((*value)?, *pop))) {
            found.extend(writers.unexplained(value, pop));
            if let Some(first) = taken.get(&value) {
                found.push(Anomaly::loss_of_one(
                    "redelivered",
                    format!("{value} was delivered twice."),
                    first,
                    pop,
                ));
            }
            taken.entry(value).or_insert(pop);
        }
        for (rest, value) in
            self.rest.iter().flat_map(|(rest, values)| values.iter().map(|value| (*rest, value)))
        {
            let first = *taken.entry(*value).or_insert(rest);
            if first.end < rest.start {
                let text = format!("{value} was delivered and is waiting again.");
                found.push(Anomaly::loss("resurrected", text, first, &[first, rest]));
            }
        }
        for (value, pop) in pops {
            found.extend(self.overtaken(value, pop, writers, &taken));
        }
        taken
    }

    /// The anomaly, if a pop passed over an element that was waiting all the while.
    fn overtaken(
        &self,
        got: Option<i64>,
        pop: &'h Op,
        writers: &Writers<'h>,
        taken: &HashMap<i64, &'h Op>,
    ) -> Option<Anomaly<'h>> {
        // An element waits in front if it was pushed before this operation began.
        let behind = match got {
            Some(value) => *writers.0.get(&value)?,
            None => pop,
        };
        let earlier = self.pushes.iter().take_while(|(_, push)| push.start < behind.start);
        let (value, push, later) =
            earlier.filter(|(_, push)| push.deadline() < behind.start).find_map(|(value, push)| {
                taken.get(value).filter(|later| later.start > pop.end).map(|later| (value, *push, *later))
            })?;
        let ops = [push, behind, pop, later];
        let text =
            format!("A consumer got {} while {value} was waiting in front.", crate::history::or_nil(got));
        // An unknown pop may have taken the element, and then have been lost together with this one.
        let may_be_loss =
            self.pops.iter().any(|(_, other)| other.outcome == Outcome::Unknown && other.start <= pop.end);
        Some(match (may_be_loss, got) {
            (true, None) => Anomaly::loss("lost-or-stale", text, pop, &ops),
            (true, Some(_)) => Anomaly::loss("reordered", text, pop, &ops),
            (false, None) => Anomaly::stale(text, pop, &ops),
            (false, Some(_)) => Anomaly { name: "reordered", ..Anomaly::stale(text, pop, &ops) },
        })
    }
}
