//! Checks that the replacement of a silent primary loses no more than docs/start/guarantees.md says. Pure.
//!
//! The check reads the history, as an operator would. It does not read the record of a lag or the witness
//! list, on which the product bases its decision.

/// The prefix of a violation.
pub(crate) const LOST_TOO_MUCH: &str = "lost too much";

/// The longest span of writes that a failover may lose without saying `possible loss`. The primary notices
/// after 300 ms that no replica acknowledges. If it loses the meta group just then, it withholds replies 300
/// ms later. The rest allows for a slow clock, the interval between its checks, and latency.
const SPAN_MAX_MS: u64 = 800;

/// A write whose reply was released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Acknowledged {
    pub(crate) serial: u64,
    pub(crate) batch: u64,
    pub(crate) executed_ms: u64,
    /// Whether a replica's socket had accepted the write by the time of its reply.
    pub(crate) was_sent: bool,
}

/// What a primary has left behind when its successor opens the next epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Loss {
    /// The acknowledged writes that the successor lacks, and that no other replica has received.
    pub(crate) writes: Vec<Acknowledged>,
    /// The time since the primary last had a grant.
    pub(crate) waited_ms: u64,
    /// The least time that the failure timeout takes on any clock.
    pub(crate) failure_timeout_ms: u64,
}

impl Loss {
    /// Returns the time between the first and the last lost write.
    pub(crate) fn span_ms(&self) -> u64 {
        let times = || self.writes.iter().map(|write| write.executed_ms);
        times().max().unwrap_or(0) - times().min().unwrap_or(0)
    }

    /// Returns why this loss is not allowed after the primary's lease has expired. `is_admitted` is whether
    /// the history says `possible loss`.
    pub(crate) fn objection(&self, is_admitted: bool) -> Option<String> {
        let (count, span_ms, waited_ms) = (self.writes.len(), self.span_ms(), self.waited_ms);
        let unsent = self.writes.iter().filter(|write| !write.was_sent).count();
        if is_admitted {
            (count > 0 && waited_ms < self.failure_timeout_ms)
                .then(|| format!("{count} writes, although the primary got only {waited_ms} ms to return"))
        } else if span_ms > SPAN_MAX_MS {
            Some(format!("{count} writes of {span_ms} ms, and the history does not say so"))
        } else {
            (unsent > 0)
                .then(|| format!("{unsent} writes that were in no socket, and the history does not say so"))
        }
    }
}

#[test]
fn only_recent_writes_in_a_socket_may_be_lost_without_a_wait_and_a_warning() {
    for (span_ms, was_sent, waited_ms, is_admitted, is_allowed) in [
        (300, true, 200, false, true),
        (300, false, 200, false, false),
        (2_000, true, 9_000, false, false),
        (2_000, false, 5_000, true, true),
        (2_000, false, 4_000, true, false),
    ] {
        let write = |executed_ms| Acknowledged { serial: 1, batch: 1, executed_ms, was_sent };
        let loss = Loss { writes: vec![write(0), write(span_ms)], waited_ms, failure_timeout_ms: 5_000 };
        assert_eq!(loss.objection(is_admitted).is_none(), is_allowed, "{loss:?}, admitted: {is_admitted}");
    }
}
