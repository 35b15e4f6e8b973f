//! The replicas that a primary needs in order to accept writes: `min-replicas-to-write` and
//! `min-replicas-max-lag`.
//!
//! A replica counts if it has acknowledged a batch, and its last acknowledgement is within the allowed lag.
//! As in Redis, setting either to 0 disables the check, which then costs one atomic load.

use super::Log;
use super::follower::FollowerStatus;
use crate::config::{Config, Key};
use capstan_proto::env::BootInstant;
use parking_lot::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Duration;

/// The values of `min-replicas-to-write` and `min-replicas-max-lag`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MinReplicas {
    /// The minimum number of replicas.
    pub replicas: u64,
    /// The maximum age of a replica's last acknowledgement.
    pub lag_max: Duration,
}

impl MinReplicas {
    const fn is_off(&self) -> bool {
        self.replicas == 0 || self.lag_max.is_zero()
    }

    fn is_met(&self, followers: &[FollowerStatus], now: BootInstant) -> bool {
        let good = |follower: &&FollowerStatus| {
            follower.acked > 0 && follower.last_ack.is_some_and(|heard| now.since(heard) <= self.lag_max)
        };
        followers.iter().filter(good).count() as u64 >= self.replicas
    }
}

#[derive(Debug, Default)]
pub(super) struct Cells {
    replicas: AtomicU64,
    lag_max_ms: AtomicU64,
    /// Held while the settings are copied, so that older values never overwrite newer ones.
    copying: Mutex<()>,
}

impl Log {
    /// Applies the current `min-replicas-to-write` and `min-replicas-max-lag`.
    pub fn follow_required(&self, config: &Config) {
        let _copying = self.required.copying.lock();
        self.set_required(MinReplicas {
            replicas: config.size(Key::MinReplicasToWrite),
            lag_max: Duration::from_secs(config.size(Key::MinReplicasMaxLag)),
        });
    }

    /// Sets the replicas that writes require.
    pub fn set_required(&self, required: MinReplicas) {
        let replicas = if required.is_off() { 0 } else { required.replicas };
        self.required.lag_max_ms.store(required.lag_max.as_millis() as u64, Relaxed);
        // Publishes `lag_max_ms` to the Acquire in `lacks_replicas`.
        self.required.replicas.store(replicas, Release);
    }

    /// Returns whether there are too few replicas to accept writes, by `min-replicas-to-write` or by
    /// `min-in-sync`.
    #[inline]
    #[must_use]
    pub fn lacks_replicas(&self) -> bool {
        let replicas = self.required.replicas.load(Acquire);
        replicas != 0 && self.lacks(replicas) || self.in_sync.refuses_writes()
    }

    #[cold]
    fn lacks(&self, replicas: u64) -> bool {
        let lag_max = Duration::from_millis(self.required.lag_max_ms.load(Relaxed));
        !MinReplicas { replicas, lag_max }.is_met(&self.followers(), self.clock.boot())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::{Incarnation, NodeId, SpawnToken};

    #[test]
    fn only_replicas_with_a_recent_ack_count() {
        let standing = |acked, heard| FollowerStatus {
            node: NodeId([1; 20]),
            incarnation: Incarnation { counter: 1, token: SpawnToken([1; 16]) },
            sent: 9,
            acked,
            last_ack: heard,
            applied: 0,
            is_streaming: true,
            is_beyond_backlog: false,
        };
        let required = MinReplicas { replicas: 1, lag_max: Duration::from_nanos(10) };
        let now = BootInstant(100);
        assert!(!required.is_met(&[], now));
        assert!(!required.is_met(&[standing(0, Some(now))], now), "it is still being copied");
        assert!(!required.is_met(&[standing(5, None), standing(5, Some(BootInstant(89)))], now));
        assert!(required.is_met(&[standing(5, Some(BootInstant(90)))], now));
        assert!(MinReplicas { replicas: 3, lag_max: Duration::ZERO }.is_off());
    }
}
