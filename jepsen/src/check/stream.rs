//! Checks streams with one consumer group: the group reads like a queue, and a delivered entry is pending
//! until it is acknowledged.

use super::queue::Traffic;
use super::set::{Snapshot, missing};
use super::{Anomaly, Writers};
use crate::history::{Action, Op};
use std::collections::{HashMap, HashSet};

pub(super) fn check<'h>(ops: &[&'h Op], found: &mut Vec<Anomaly<'h>>) -> Result<(), String> {
    let (mut traffic, mut acks, mut audit) = (Traffic::default(), HashMap::new(), None);
    for op in ops {
        if let Action::Publish { value } = op.action {
            traffic.pushes.push((value, op));
        } else if let Action::Deliver { value } = op.action {
            traffic.pops.push((value, op));
        } else if let (Action::Ack { value }, false) = (&op.action, op.is_failed()) {
            acks.insert(*value, *op);
        } else if let (Action::Audit { entries, pending, undelivered }, true) = (&op.action, op.is_ok()) {
            traffic.rest = Some((op, undelivered));
            audit = Some((*op, entries, pending, undelivered));
        }
    }
    let writers = Writers::new(traffic.pushes.iter().copied())?;
    let delivered = traffic.check_deliveries(&writers, found);
    let (audit, entries, pending, undelivered) =
        audit.ok_or("it has no final read, so lost entries cannot be found")?;
    let last = [Snapshot::new(audit, entries, &writers, found)];
    let pending: HashSet<&i64> = pending.iter().collect();
    let undelivered: HashSet<&i64> = undelivered.iter().collect();
    for (value, add) in &traffic.pushes {
        let delivery = delivered.get(value).copied().filter(|op| op.end < audit.start);
        if !last[0].values.contains(value) {
            found.extend(missing(*value, add, &last, u64::MAX).or_else(|| {
                let text = format!("Entry {value} was delivered and is not in the stream.");
                Some(Anomaly::loss("lost-write", text, add, &[add, delivery?, audit]))
            }));
        } else if let Some(ack) = acks.get(value) {
            let was_pending = delivery.is_some_and(|delivery| delivery.end < ack.start);
            if was_pending && ack.deadline() < audit.start && pending.contains(value) {
                let text = format!("Entry {value} was acknowledged and is pending again.");
                found.push(Anomaly::loss("resurrected", text, ack, &[ack, audit]));
            }
        } else if !pending.contains(value) && !undelivered.contains(value) {
            let text =
                format!("The group has passed entry {value}, which is neither pending nor acknowledged.");
            found.push(Anomaly::corruption("skipped", text, &[add, audit]));
        }
    }
    Ok(())
}
