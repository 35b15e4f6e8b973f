//! Finds out for each registered type how to make a value large, and which writes leave it large.

use super::{EXAMPLE_NUMBER, pipeline, run, run_samples};
use capstan_node_datatype::command::Flags;
use capstan_node_datatype::{Descriptor, Samples};
use capstan_node_store::registered::TYPES;
use capstan_tests::process::capstan_node;
use capstan_tests::wire::Wire;
use std::ops::Range;
use std::sync::LazyLock;

/// A value that uses this much memory is copied in several parts, and counts as large in a checkpoint.
const LARGE_BYTES: usize = 260 << 10;
/// The number of calls of the `grow` sample in one pipeline.
const GROWTH_BATCH: u64 = 250;
/// Smaller growth, as by longer names in a value of a fixed size, is not worth its steps.
const GROWTH_BYTES_MIN: usize = 1024;
/// A type whose value is not large after this many calls of the `grow` sample has no large values.
const GROWTH_STEPS_MAX: u64 = 30_000;

/// The plans of all registered types. They are measured once, on a standalone node.
pub(super) static PLANS: LazyLock<Vec<Plan>> = LazyLock::new(|| {
    let node = capstan_node(&[]).expect("the node starts");
    let mut wire = node.connect().expect("the node listens");
    let plans = Vec::from_iter(TYPES.iter().map(|data_type| Plan::measure(&mut wire, data_type)));
    assert!(plans.iter().any(|plan| plan.large_bytes >= LARGE_BYTES), "no type has a large value");
    plans
});

/// How to build and change the values of one type.
pub(super) struct Plan {
    pub(super) data_type: &'static Descriptor,
    /// The number of calls of the `grow` sample that make the large value.
    growth_steps: u64,
    /// The memory that the large value uses.
    pub(super) large_bytes: usize,
    /// The examples of all writes.
    pub(super) writes: Vec<&'static str>,
    /// The examples that leave the large value at least half of its size.
    pub(super) gentle_writes: Vec<&'static str>,
}

impl Plan {
    fn measure(wire: &mut Wire, data_type: &'static Descriptor) -> Self {
        let samples = data_type.samples;
        run(wire, "FLUSHALL");
        run_samples(wire, samples.create_large, "large");
        run_samples(wire, samples.create, "trial:other");
        // Steps after which the value no longer grows are left out of the plan.
        let (mut growth_steps, mut large_bytes) = (0, 0);
        for first in (0..GROWTH_STEPS_MAX).step_by(GROWTH_BATCH as usize) {
            grow(wire, samples, "large", first..first + GROWTH_BATCH);
            let bytes = memory(wire, "large");
            if growth_steps == 0 || bytes >= (large_bytes + GROWTH_BYTES_MIN).min(LARGE_BYTES) {
                (growth_steps, large_bytes) = (first + GROWTH_BATCH, bytes);
            }
            if bytes >= LARGE_BYTES {
                break;
            }
        }
        println!("{}: {large_bytes} bytes after {growth_steps} steps", data_type.name);

        let commands = data_type.commands.iter().filter(|command| command.flags.contains(Flags::WRITE));
        let writes = Vec::from_iter(commands.flat_map(|command| command.examples).copied());
        let mut gentle_writes = writes.clone();
        gentle_writes.retain(|example| {
            run(wire, "COPY large trial REPLACE");
            wire.call(&Samples::words(example, "trial", EXAMPLE_NUMBER)).expect("a reply");
            memory(wire, "trial") >= large_bytes / 2
        });
        Self { data_type, growth_steps, large_bytes, writes, gentle_writes }
    }

    /// Creates the large value at `key`.
    pub(super) fn create_large(&self, wire: &mut Wire, key: &str) {
        run_samples(wire, self.data_type.samples.create_large, key);
        for first in (0..self.growth_steps).step_by(GROWTH_BATCH as usize) {
            grow(wire, self.data_type.samples, key, first..first + GROWTH_BATCH);
        }
    }
}

/// Calls the `grow` sample once for each of `steps`. Only the first batch must succeed, because a filter can
/// become full.
fn grow(wire: &mut Wire, samples: Samples, key: &str, steps: Range<u64>) {
    let must_succeed = steps.start == 0;
    let commands = Vec::from_iter(steps.map(|step| Samples::words(samples.grow, key, 1 + step)));
    for reply in pipeline(wire, &commands).expect("the replies") {
        assert!(!must_succeed || reply.error().is_none(), "{}: {reply:?}", samples.grow);
    }
}

/// Returns the bytes that `key` uses, or 0 if it is missing.
fn memory(wire: &mut Wire, key: &str) -> usize {
    run(wire, &format!("MEMORY USAGE {key}")).integer().unwrap_or(0) as usize
}
