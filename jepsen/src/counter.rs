//! The checker behind `capstan-jepsen count`: one client that increments keys in turn, and tracks the
//! expected value of each.
//!
//! The client is the only writer. A value below the acknowledged count is therefore a loss, and a value above
//! the count sent is a surplus. An unanswered increment may take effect at any later time, or never. A wrong
//! value is counted once, and then becomes the new baseline.

use crate::cluster::ClusterClient;
use crate::resp::Value;
use std::fmt;

/// The running totals of a `Counter`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    /// Reads that were answered.
    pub reads: u64,
    /// Increments that were acknowledged.
    pub writes: u64,
    /// Refusals (CLUSTERDOWN, TRYAGAIN) that the cluster client retried.
    pub retried: u64,
    /// Commands that failed or got no reply.
    pub errors: u64,
    /// The most recent error.
    pub last_error: String,
    /// Increments that were acknowledged or observed, and later disappeared.
    pub lost: u64,
    /// Increments that were observed but never sent.
    pub surplus: u64,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reads, writes, retried, errors, lost, surplus, last_error: _ } = self;
        write!(
            f,
            "{reads} reads, {writes} writes, {retried} retried, {errors} errors, {lost} lost, {surplus} surplus"
        )
    }
}

/// The increments of one key, which bound the value that it may have.
#[derive(Debug, Clone, Copy, Default)]
pub struct Account {
    /// Increments that were acknowledged, or seen by a read.
    pub acknowledged: u64,
    /// Increments that got no reply and have not been seen since.
    pub unknown: u64,
}

impl Account {
    /// Returns how many acknowledged increments are certainly missing from `value`.
    #[must_use]
    pub const fn lost(self, value: u64) -> u64 {
        self.acknowledged.saturating_sub(value)
    }

    /// Returns how many increments in `value` were never sent.
    #[must_use]
    pub const fn surplus(self, value: u64) -> u64 {
        value.saturating_sub(self.acknowledged).saturating_sub(self.unknown)
    }

    /// Adds any error of `value` to `tally`, and makes `value` the new baseline.
    const fn see(&mut self, value: u64, tally: &mut Tally) {
        tally.lost = tally.lost.saturating_add(self.lost(value));
        tally.surplus = tally.surplus.saturating_add(self.surplus(value));
        let unknown = self.unknown.saturating_sub(value.saturating_sub(self.acknowledged));
        *self = Self { acknowledged: value, unknown };
    }
}

/// A client that increments keys and checks their values.
pub struct Counter {
    client: ClusterClient,
    /// Each key with its expected value, which is `None` until the first read sets it.
    keys: Vec<(String, Option<Account>)>,
    next: usize,
    tally: Tally,
}

impl Counter {
    /// A counter of these keys, which nobody else may write.
    pub fn new(client: ClusterClient, keys: impl IntoIterator<Item = String>) -> Self {
        let keys = keys.into_iter().map(|key| (key, None)).collect();
        Self { client, keys, next: 0, tally: Tally::default() }
    }

    /// What it has seen so far.
    #[must_use]
    pub fn tally(&self) -> Tally {
        Tally { retried: self.client.refusals(), ..self.tally.clone() }
    }

    /// Reads the next key, and counts it up.
    pub async fn step(&mut self) {
        let at = self.next;
        self.next = (at + 1) % self.keys.len().max(1);
        let Some(mut expected) = self.read(at).await else { return };
        match self.ask("INCR", at).await {
            Ok(value) => {
                self.tally.writes += 1;
                expected.acknowledged = expected.acknowledged.saturating_add(1);
                expected.see(value, &mut self.tally);
            }
            Err(FailureKind::Unknown) => expected.unknown += 1,
            Err(FailureKind::NoEffect) => {}
        }
        self.keys[at].1 = Some(expected);
    }

    /// Reads every key once more, so that the last increments are checked too. Ends at the first that cannot
    /// be read.
    pub async fn read_all(&mut self) -> Result<(), String> {
        for at in 0..self.keys.len() {
            if self.read(at).await.is_none() {
                return Err(format!("{} cannot be read: {}", self.keys[at].0, self.tally.last_error));
            }
        }
        Ok(())
    }

    async fn read(&mut self, at: usize) -> Option<Account> {
        let value = self.ask("GET", at).await.ok()?;
        self.tally.reads += 1;
        let expected = self.keys[at].1.get_or_insert(Account { acknowledged: value, unknown: 0 });
        expected.see(value, &mut self.tally);
        Some(*expected)
    }

    async fn ask(&mut self, command: &str, at: usize) -> Result<u64, FailureKind> {
        let (key, _) = self.keys.get(at).ok_or(FailureKind::NoEffect)?;
        let (failed, why) = match self.client.call(key.as_bytes(), &[command, key]).await {
            Ok(reply) => match number(&reply) {
                Some(value) => return Ok(value),
                None => (FailureKind::NoEffect, format!("{reply:?}")),
            },
            Err(why) if why.may_have_happened() => (FailureKind::Unknown, why.to_string()),
            Err(why) => (FailureKind::NoEffect, why.to_string()),
        };
        self.tally.errors += 1;
        self.tally.last_error = format!("{command} {key}: {why}");
        // Whoever has failed may have been replaced.
        let _ = self.client.refresh().await;
        Err(failed)
    }
}

enum FailureKind {
    NoEffect,
    Unknown,
}

fn number(reply: &Value) -> Option<u64> {
    if matches!(reply, Value::Null) {
        return Some(0);
    }
    reply.integer().map_or_else(|| reply.text()?.parse().ok(), |value| value.try_into().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_value_is_counted_once_and_an_unknown_increment_may_come_late() {
        for (values, lost, surplus) in
            [([5, 5], 0, 0), ([5, 7], 0, 0), ([3, 3], 2, 0), ([7, 8], 0, 1), ([6, 5], 1, 0)]
        {
            let (mut expected, mut tally) = (Account { acknowledged: 5, unknown: 2 }, Tally::default());
            values.into_iter().for_each(|value| expected.see(value, &mut tally));
            assert_eq!((tally.lost, tally.surplus), (lost, surplus), "{values:?}");
        }
    }
}
