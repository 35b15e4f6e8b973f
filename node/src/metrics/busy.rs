//! Which long commands run at this moment, so that the meta group, and whoever asks it, can say what keeps a node busy.

use capstan_proto::env::Boot;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// The long commands that run, by the order in which they began.
#[derive(Debug, Default)]
pub struct Busy {
    running: Mutex<BTreeMap<u64, (&'static str, Boot)>>,
}

/// One that runs until this is dropped.
#[derive(Debug)]
pub struct Running<'a> {
    of: &'a Busy,
    number: u64,
}

impl Busy {
    /// A long command begins.
    pub fn begin(&self, name: &'static str, now: Boot) -> Running<'_> {
        let mut running = self.running.lock();
        let number = running.last_key_value().map_or(0, |(last, _)| last + 1);
        running.insert(number, (name, now));
        Running { of: self, number }
    }

    /// The one that has run for longest, and for how long.
    #[must_use]
    pub fn longest(&self, now: Boot) -> Option<(&'static str, Duration)> {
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
        assert_eq!(busy.longest(Boot(9)), None);
        let first = busy.begin("sort", Boot(10));
        let _second = busy.begin("keys", Boot(20));
        assert_eq!(busy.longest(Boot(50)), Some(("sort", Duration::from_nanos(40))));
        drop(first);
        assert_eq!(busy.longest(Boot(50)), Some(("keys", Duration::from_nanos(30))));
    }
}
