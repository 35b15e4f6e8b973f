//! Creates small and large values of every registered type, changes them at random, and knows what they must be.
//!
//! Some commands draw random numbers, so no model can predict a value. Instead each write is a transaction that
//! also dumps the keys that it names. The expected values are thus those that the primary has acknowledged, and
//! do not depend on any copy.

use super::plan::PLANS;
use super::snapshot::{self, Snapshot};
use super::{keys_in, pipeline, run, run_samples, words};
use crate::talk::Talk;
use capstan_node_datatype::Samples;
use capstan_proto::env::{Random, RealRandom};
use capstan_tests::wire::Wire;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt, SeedableRng};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The hash tag of all keys, which puts them into slot 0.
const TAG: &str = "{afps}";
/// The values of `<n>` in random writes. Some repeat those with which a large value has grown.
const NUMBERS: std::ops::Range<u64> = 0..5000;
/// The pause between two writes in the background, which leaves the processor to the servers.
const WRITE_PAUSE: Duration = Duration::from_millis(2);

/// A key that the workload changes.
#[derive(Clone)]
struct Subject {
    key: String,
    /// The memory that the value used at first, or 0 for a small one.
    initial_bytes: usize,
    /// The samples and examples from which its writes are drawn.
    lines: Vec<&'static str>,
}

pub(crate) struct Workload {
    subjects: Vec<Subject>,
    rng: SmallRng,
    /// The keys as the primary has acknowledged them.
    pub(super) expected: Snapshot,
}

impl Workload {
    /// Creates three values of each type on the empty node at `port`: a small one, a large one, and a large one
    /// with a distant deadline.
    pub(crate) fn create(port: u16) -> Self {
        let seed =
            std::env::var("SEED").map_or_else(|_| RealRandom.u64(), |seed| seed.parse().expect("a number"));
        println!("SEED={seed}");
        let (Talk(mut wire), mut subjects) = (Talk::to(port), Vec::new());
        for plan in PLANS.iter() {
            let (name, samples) = (plan.data_type.name, plan.data_type.samples);
            let [small, large, volatile] =
                ["small", "large", "volatile"].map(|role| format!("{TAG}{name}:{role}"));
            run_samples(&mut wire, samples.create, &small);
            plan.create_large(&mut wire, &large);
            run(&mut wire, &format!("COPY {large} {volatile}"));
            run(&mut wire, &format!("EXPIRE {volatile} 3600"));
            // Some examples delete the small value, so it is also created again.
            let any_writes = [&plan.writes[..], samples.create].concat();
            for (key, initial_bytes, mut lines) in [
                (small, 0, any_writes),
                (large, plan.large_bytes, plan.gentle_writes.clone()),
                (volatile, plan.large_bytes, plan.gentle_writes.clone()),
            ] {
                run_samples(&mut wire, samples.create, &format!("{key}:other"));
                lines.extend(std::iter::repeat_n(samples.grow, 1 + lines.len() / 2));
                subjects.push(Subject { key, initial_bytes, lines });
            }
        }
        let expected = snapshot::take(port).expect("the keys can be read");
        assert_eq!(expected.len(), 2 * subjects.len(), "{expected:#?}");
        Self { subjects, rng: SmallRng::seed_from_u64(seed), expected }
    }

    /// Returns a workload with other random writes, whose results this one does not expect. It changes only
    /// the values that began with at most `bytes_max` bytes.
    pub(super) fn fork(&mut self, bytes_max: usize) -> Self {
        let subjects =
            self.subjects.iter().filter(|subject| subject.initial_bytes <= bytes_max).cloned().collect();
        Self { subjects, rng: SmallRng::seed_from_u64(self.rng.next_u64()), expected: self.expected.clone() }
    }

    /// Sends several random writes to each value, and returns the connection, on which WAITAOF covers them.
    pub(crate) fn write_to_all(&mut self, port: u16) -> Wire {
        let (Talk(mut wire), before) = (Talk::to(port), self.expected.clone());
        for index in (0..self.subjects.len()).flat_map(|index| [index; 6]) {
            self.write(&mut wire, index).unwrap_or_else(|why| panic!("node {port} takes no writes: {why}"));
        }
        assert_ne!(self.expected, before, "the writes have changed nothing");
        wire
    }

    /// Sends random writes to `port` while `action` runs, and returns every state that the keys had meanwhile.
    /// The node may begin to redirect the writes.
    pub(super) fn write_during(&mut self, port: u16, action: impl FnOnce()) -> Vec<Snapshot> {
        let (Talk(mut wire), mut states) = (Talk::to(port), vec![self.expected.clone()]);
        std::thread::scope(|scope| {
            // Dropping the sender stops the writer, also when `action` panics.
            let (_running, stopped) = mpsc::channel::<()>();
            let states = &mut states;
            scope.spawn(move || {
                while stopped.recv_timeout(WRITE_PAUSE) == Err(RecvTimeoutError::Timeout) {
                    let index = self.rng.random_range(0..self.subjects.len());
                    if self.write(&mut wire, index).is_ok() {
                        states.push(self.expected.clone());
                    }
                }
            });
            action();
        });
        states
    }

    /// Sends a random write for the subject at `index`. The command itself may fail, as when it creates a key
    /// that exists. Returns an error only if the node refuses the whole transaction.
    fn write(&mut self, wire: &mut Wire, index: usize) -> Result<(), String> {
        let Subject { key, lines, .. } = &self.subjects[index];
        let line = lines.choose(&mut self.rng).expect("the type has a write");
        let command = Samples::words(line, key, self.rng.random_range(NUMBERS));
        let mut keys = keys_in(&command, key);
        // An example may have linked that key to the subject.
        keys.push(format!("{key}:other"));
        let transaction =
            [vec![words("MULTI"), command], snapshot::queries(&keys), vec![words("EXEC")]].concat();
        let replies = pipeline(wire, &transaction).expect("the replies");
        let results =
            replies.last().and_then(|exec| exec.items()).ok_or_else(|| format!("{line}: {replies:?}"))?;
        snapshot::record(&mut self.expected, &keys, &results[1..]).expect("the keys can be read");
        Ok(())
    }
}
