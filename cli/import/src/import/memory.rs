//! Watches the memory of the target's primaries, so that the import loses no key to eviction.
//!
//! A payload does not tell how much memory its key and the key's index entries will take. So the import measures:
//! it writes a small fraction of the free memory, reads INFO again, and stops just below `maxmemory`. Other
//! clients, a new index or a large value can still cause evictions, which `evicted_keys` then reveals.

use super::state::Checkpoint;
use crate::client::{Client, check_reply};
use crate::{Error, Result, resp};
use std::collections::BTreeMap;

/// The bytes of memory that one byte of a payload is assumed to take at most. Payloads are compressed.
const EXPANSION_MAX: u64 = 128;
/// The share of `maxmemory` that the import leaves free on a primary that evicts, because tables grow in steps.
const RESERVE_PERCENT: u64 = 2;
pub(super) const ADVICE: &str = "Raise maxmemory or add shards, so that the keys fit with their search indexes, \
                                 and run the import again. For a cache that may lose keys, pass --allow-eviction";

/// The `evicted_keys` of the target's primaries, by run id. A primary that is not listed counts as 0.
pub(super) type Evictions = BTreeMap<String, u64>;

struct Primary {
    label: String,
    run_id: String,
    /// The memory that counts against `maxmemory`.
    used_bytes: u64,
    limit_bytes: Option<u64>,
    may_evict: bool,
    evicted_keys: u64,
}

impl Primary {
    fn from_info(label: String, info: &str) -> Self {
        let number = |name: &str| resp::field(info, name).and_then(|it| it.parse::<u64>().ok()).unwrap_or(0);
        Self {
            label,
            run_id: resp::field(info, "run_id").unwrap_or_default().to_owned(),
            used_bytes: number("used_memory").saturating_sub(number("mem_not_counted_for_evict")),
            limit_bytes: Some(number("maxmemory")).filter(|limit| *limit > 0),
            may_evict: resp::field(info, "maxmemory_policy") != Some("noeviction"),
            evicted_keys: number("evicted_keys"),
        }
    }

    /// Returns the bytes that are free below `maxmemory` less `reserve_percent`. Fails if the primary uses more.
    fn free_bytes(&self, reserve_percent: u64) -> Result<u64> {
        let Some(limit) = self.limit_bytes else { return Ok(u64::MAX) };
        (limit - limit / 100 * reserve_percent).checked_sub(self.used_bytes).ok_or_else(|| {
            Error::Refused(format!(
                "{} is full: it uses {} bytes, and its maxmemory is {limit}. {ADVICE}",
                self.label, self.used_bytes
            ))
        })
    }
}

/// The memory of all primaries of the target at one time.
pub(super) struct Sample(Vec<Primary>);

impl Sample {
    async fn read(client: &mut Client) -> Result<Self> {
        if let Some(nodes) = &mut client.behind_gateway {
            // A retry refreshes only the gateway's client.
            nodes.refresh().await?;
        }
        let client = client.direct();
        let (nodes, mut primaries) = (client.layout.serving(), Vec::new());
        let replies = client.call_each(&nodes, 0, &resp::encode(&["INFO"])).await;
        for (node, reply) in nodes.iter().zip(replies) {
            let label = client.label(node);
            let info = check_reply(reply?, "INFO", &label)?.text();
            primaries.push(Primary::from_info(label, &info));
        }
        Ok(Self(primaries))
    }

    pub(super) fn has_limit(&self) -> bool {
        self.0.iter().any(|primary| primary.limit_bytes.is_some())
    }

    /// Fails if a primary exceeds its `maxmemory`, whatever its policy.
    pub(super) fn check_limits(&self) -> Result<()> {
        self.0.iter().try_for_each(|primary| primary.free_bytes(0).map(drop))
    }

    /// Returns the least free memory of the primaries that may evict. The others refuse writes by themselves.
    fn free_bytes(&self, reserve_percent: u64) -> Result<u64> {
        let mut evicting = self.0.iter().filter(|primary| primary.may_evict);
        evicting.try_fold(u64::MAX, |least, primary| Ok(least.min(primary.free_bytes(reserve_percent)?)))
    }

    /// Returns a primary that has evicted keys since `before`. CONFIG RESETSTAT may have lowered its count.
    fn evicted_since(&self, before: &Evictions) -> Option<&Primary> {
        self.0.iter().find(|it| it.evicted_keys > 0 && before.get(&it.run_id) != Some(&it.evicted_keys))
    }
}

/// Stops an import whose target is about to evict keys, or has done so.
pub(super) struct MemoryGuard {
    /// The counts at the start of this run.
    baseline: Evictions,
    /// The bytes of keys and payloads that may be written before the next sample.
    allowance_bytes: u64,
}

impl MemoryGuard {
    /// Records the current counts in `checkpoint`. If keys were evicted since it was saved, also clears its
    /// stream positions, because only a new snapshot brings those keys back.
    pub(super) async fn start(client: &mut Client, checkpoint: &mut Checkpoint) -> Result<Self> {
        let sample = client.retry(Sample::read).await?;
        if sample.evicted_since(&checkpoint.evictions).is_some() {
            checkpoint.positions.clear();
        }
        checkpoint.evictions =
            sample.0.into_iter().map(|primary| (primary.run_id, primary.evicted_keys)).collect();
        Ok(Self { baseline: checkpoint.evictions.clone(), allowance_bytes: 0 })
    }

    /// Takes a sample. Fails if a primary has evicted keys during this run, or will at its next write.
    pub(super) async fn check(&mut self, client: &mut Client) -> Result<Sample> {
        let sample = client.retry(Sample::read).await?;
        if let Some(Primary { label, .. }) = sample.evicted_since(&self.baseline) {
            return Err(Error::Refused(format!(
                "{label} has evicted keys at its maxmemory, so the copy may be incomplete. {ADVICE}"
            )));
        }
        sample.free_bytes(0)?;
        self.allowance_bytes = sample.free_bytes(RESERVE_PERCENT).unwrap_or(0) / EXPANSION_MAX;
        Ok(sample)
    }

    /// Returns how many of the writes with these `sizes` in bytes may be sent now, which is at least the first.
    /// Fails if the target is full.
    pub(super) async fn admit(&mut self, client: &mut Client, sizes: &[u64]) -> Result<usize> {
        if sizes.first().is_some_and(|size| *size > self.allowance_bytes) {
            self.check(client).await?.free_bytes(RESERVE_PERCENT)?;
        }
        for (count, size) in sizes.iter().enumerate() {
            if count > 0 && *size > self.allowance_bytes {
                return Ok(count);
            }
            self.allowance_bytes = self.allowance_bytes.saturating_sub(*size);
        }
        Ok(sizes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(fields: &str) -> Sample {
        let info = format!("run_id:a used_memory:1090 mem_not_counted_for_evict:100 {fields} ");
        Sample(vec![Primary::from_info("the target".into(), &info.replace(' ', "\r\n"))])
    }

    #[test]
    fn only_a_primary_that_may_evict_needs_a_reserve() {
        let cache = sample("maxmemory:1000 maxmemory_policy:volatile-lru");
        assert_eq!(cache.free_bytes(0), Ok(10));
        assert!(cache.free_bytes(RESERVE_PERCENT).is_err());
        let store = sample("maxmemory:900 maxmemory_policy:noeviction");
        assert!(store.free_bytes(RESERVE_PERCENT).is_ok() && store.check_limits().is_err());
        assert_eq!(
            sample("maxmemory:0 maxmemory_policy:allkeys-lru").free_bytes(RESERVE_PERCENT),
            Ok(u64::MAX)
        );
    }

    #[test]
    fn evictions_are_noticed_after_a_restart_or_a_reset_of_the_count() {
        for (run_id, count, expected) in
            [("a", 5, false), ("a", 6, true), ("a", 0, false), ("a", 2, true), ("b", 5, true)]
        {
            let before = Evictions::from([(run_id.to_owned(), 5)]);
            assert_eq!(sample(&format!("evicted_keys:{count}")).evicted_since(&before).is_some(), expected);
        }
    }
}
