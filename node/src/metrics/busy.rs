//! Tracks the running long commands, so that heartbeats can report what keeps a node busy.

use capstan_proto::env::BootInstant;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// The running long commands, in the order in which they started.
#[derive(Debug, Default)]
pub struct Busy {
    running: Mutex<BTreeMap<u64, (&'static str, BootInstant)>>,
}

/// A guard that keeps a command listed as running until it is dropped.
#[derive(Debug)]
pub struct Running<'a> {
    of: &'a Busy,
    number: u64,
}

impl Busy {
    /// Lists the command `name` as running.
    pub fn begin(&self, name: &'static str, now: BootInstant) -> Running<'_> {
        let mut running = self.running.lock();
        let number = running.last_key_value().map_or(0, |(last, _)| last + 1);
        running.insert(number, (name, now));
        Running { of: self, number }
    }

    /// Returns the name and elapsed time of the longest-running command.
    #[must_use]
    pub fn longest(&self, now: BootInstant) -> Option<(&'static str, Duration)> {
        let running = self.running.lock();
        running.first_key_value().map(|(_, (name, since))| (*name, now.since(*since)))
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.of.running.lock().remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_that_has_run_for_longest_is_named_until_it_ends() {
        let busy = Busy::default();
        assert_eq!(busy.longest(BootInstant(9)), None);
        let first = busy.begin("sort", BootInstant(10));
        let _second = busy.begin("keys", BootInstant(20));
        assert_eq!(busy.longest(BootInstant(50)), Some(("sort", Duration::from_nanos(40))));
        drop(first);
        assert_eq!(busy.longest(BootInstant(50)), Some(("keys", Duration::from_nanos(30))));
    }
}
