//! `client-output-buffer-limit`: how many bytes of replies may be pending before a client is disconnected.
//! This bounds the memory that a slow reader can occupy (I12).
//!
//! Each of three client classes has a hard limit, and a soft limit that may be exceeded for some seconds.
//! This module does no I/O; the connection calls [`Limit::check`] whenever a write leaves bytes unsent.

use super::memory;
use super::units::Unit;
use capstan_proto::env::BootInstant;
use std::time::Duration;

/// The class names, as CONFIG GET spells and orders them.
const CLASSES: [&str; 3] = ["normal", "slave", "pubsub"];

/// The limits of one client class, in bytes. 0 means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Limit {
    /// A client with this many bytes of unsent replies is disconnected immediately.
    pub hard: u64,
    /// A client whose unsent replies stay at or above this many bytes for longer than `soft_seconds` is
    /// disconnected.
    pub soft: u64,
    pub soft_seconds: u32,
}

/// The result of checking a client against its limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitVerdict {
    /// Below both limits.
    WithinLimits,
    /// At or above the soft limit since this time. The caller must check again later.
    AboveSoftLimit(BootInstant),
    /// The client must be disconnected.
    Disconnect,
}

impl Limit {
    /// Checks `waiting` pending bytes against the limits. `since` is the time at which the soft limit was
    /// first exceeded, from the previous verdict.
    #[must_use]
    pub fn check(&self, waiting: u64, since: Option<BootInstant>, now: BootInstant) -> LimitVerdict {
        if self.hard != 0 && waiting >= self.hard {
            return LimitVerdict::Disconnect;
        }
        if self.soft == 0 || waiting < self.soft {
            return LimitVerdict::WithinLimits;
        }
        let since = since.unwrap_or(now);
        if now.since(since) > Duration::from_secs(self.soft_seconds.into()) {
            return LimitVerdict::Disconnect;
        }
        LimitVerdict::AboveSoftLimit(since)
    }
}

/// The limits of all classes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OutputLimits {
    /// Ordinary clients.
    pub normal: Limit,
    pub replica: Limit,
    /// Pub/sub subscribers.
    pub pubsub: Limit,
}

impl OutputLimits {
    /// Returns the limit of a gateway's link whose class has the limit `of_class`: none if the class has none, and otherwise
    /// that of a replica. A link carries the output of many clients, and their gateway applies their limits.
    #[must_use]
    pub fn for_link(&self, of_class: Limit) -> Limit {
        if of_class == Limit::default() { of_class } else { self.replica }
    }

    /// Returns these limits, updated for the classes that `text` names (`normal 0 0 0 pubsub 32mb 8mb 60`).
    pub fn changed(mut self, text: &str) -> Result<Self, &'static str> {
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        if words.is_empty() || !words.len().is_multiple_of(4) {
            return Err("Wrong number of arguments in buffer limit configuration.");
        }
        for four in words.as_chunks::<4>().0 {
            let class = match four[0].to_ascii_lowercase().as_str() {
                "normal" => &mut self.normal,
                "slave" | "replica" => &mut self.replica,
                "pubsub" => &mut self.pubsub,
                _ => return Err("Invalid client class specified in buffer limit configuration."),
            };
            let bytes = |text| memory::read(text).map(i64::unsigned_abs);
            let seconds = Unit::Seconds.parse(four[3]).ok().and_then(|seconds| u32::try_from(seconds).ok());
            let limit = bytes(four[1]).zip(bytes(four[2])).zip(seconds);
            let Some(((hard, soft), soft_seconds)) = limit.filter(|(_, s)| *s <= i32::MAX as u32) else {
                return Err("Error in hard, soft or soft_seconds setting in buffer limit configuration.");
            };
            *class = Limit { hard, soft, soft_seconds };
        }
        Ok(self)
    }
}

impl std::fmt::Display for OutputLimits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (i, (name, limit)) in CLASSES.iter().zip([self.normal, self.replica, self.pubsub]).enumerate() {
            let gap = if i == 0 { "" } else { " " };
            write!(f, "{gap}{name} {} {} {}", limit.hard, limit.soft, limit.soft_seconds)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_classes_change() {
        let base = OutputLimits::default().changed("slave 256mb 64mb 60 pubsub 32mb 8mb 60").expect("valid");
        assert_eq!(base.to_string(), "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60");
        let changed = base.changed("replica 1 2 3").expect("valid");
        assert_eq!(changed.to_string(), "normal 0 0 0 slave 1 2 3 pubsub 33554432 8388608 60");
        for bad in ["", "normal 1 2", "other 1 2 3", "normal x 2 3", "normal 1 2 -3", "normal 1 2 4294967295"]
        {
            assert!(base.changed(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn hard_limit_applies_at_once_and_soft_limit_after_its_delay() {
        let limit = Limit { hard: 100, soft: 10, soft_seconds: 5 };
        let at = |s: u64| BootInstant(s * 1_000_000_000);
        assert_eq!(limit.check(100, None, at(0)), LimitVerdict::Disconnect);
        assert_eq!(limit.check(9, Some(at(0)), at(50)), LimitVerdict::WithinLimits);
        assert_eq!(limit.check(10, None, at(1)), LimitVerdict::AboveSoftLimit(at(1)));
        assert_eq!(limit.check(10, Some(at(1)), at(6)), LimitVerdict::AboveSoftLimit(at(1)));
        assert_eq!(limit.check(10, Some(at(1)), at(7)), LimitVerdict::Disconnect);
        assert_eq!(Limit::default().check(u64::MAX, None, at(0)), LimitVerdict::WithinLimits);
    }
}
