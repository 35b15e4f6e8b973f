//! `--trace-serving FILE`: records when this node executed client commands, in which lanes and under which
//! epoch. A checker uses this to detect two nodes serving the same slots at the same instant (I4; see
//! `jepsen/src/serving.rs`).
//!
//! Each incarnation first writes `node ID lanes COUNT`. Each chunk of commands then writes one line for each
//! lane that it accessed: `SHARD EPOCH LANE FROM TO served|late`, with times in nanoseconds of
//! `CLOCK_BOOTTIME`. `FROM` is the time used for the lease check, and `TO` is read after the last command.
//! `late` means that the lease had expired by `TO`. The replies are then not sent (rule `reply-under-lease`),
//! so only `FROM` counts as serving.
//!
//! Each line is passed to the kernel before the replies are, so it survives any exit of the process. That
//! costs one system call per chunk, or one load without the flag.

use capstan_node_engine::engine::Engine;
use capstan_node_resp::key::KeyAt;
use capstan_node_store::Lanes;
use capstan_node_store::lanes::LANES_MAX;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{ShardEpoch, ShardId};
use parking_lot::Mutex;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

/// The file of `--trace-serving`, which records when this node executed commands, and whether this
/// incarnation has written its header line.
#[derive(Debug)]
pub struct ServingTrace {
    file: Mutex<(File, bool)>,
}

impl ServingTrace {
    /// Opens `path` for appending.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        Ok(Self { file: Mutex::new((file, false)) })
    }

    fn write(&self, core: &Engine, lines: &str) {
        let mut file = self.file.lock();
        let (file, introduced) = &mut *file;
        let head = match (*introduced, core.id()) {
            (false, Some(node)) => format!("node {node} lanes {}\n", core.lanes.count()),
            (true, _) | (false, None) => String::new(),
        };
        // Write with one call, so that a killed process leaves only complete lines.
        match file.write_all((head + lines).as_bytes()) {
            Ok(()) => *introduced = true,
            Err(error) => tracing::error!(%error, "cannot write the serving trace: it is incomplete"),
        }
    }
}

/// The lanes that a group of commands has accessed so far, to be written to the `--trace-serving` file.
pub(crate) struct TracedChunk<'c> {
    core: &'c Engine,
    trace: &'c ServingTrace,
    primary_role: (ShardId, ShardEpoch),
    from: BootInstant,
    lanes: [bool; LANES_MAX],
    all_lanes: bool,
}

impl<'c> TracedChunk<'c> {
    /// Starts tracing a chunk. Returns `None` if there is no trace or this node is not a primary.
    #[inline]
    pub(crate) fn begin(
        core: &'c Engine,
        trace: Option<&'c ServingTrace>,
        from: BootInstant,
    ) -> Option<Self> {
        trace.and_then(|trace| Self::on(core, trace, from))
    }

    #[cold]
    fn on(core: &'c Engine, trace: &'c ServingTrace, from: BootInstant) -> Option<Self> {
        let topology = core.topology();
        let shard = topology.led_by(*core.id()?)?;
        let primary_role = (shard.id, shard.epoch);
        Some(Self { core, trace, primary_role, from, lanes: [false; LANES_MAX], all_lanes: false })
    }

    /// Moves the start time to `from`, for a command whose lease check came later because it waited for its
    /// lanes.
    pub(crate) const fn set_start(&mut self, from: BootInstant) {
        self.from = from;
    }

    /// Records that a command on `keys` was executed under the lease. A command without keys may have
    /// accessed any lane.
    pub(crate) fn add(&mut self, lanes: &Lanes, keys: &[KeyAt]) {
        self.all_lanes |= keys.is_empty();
        keys.iter().for_each(|key| self.lanes[lanes.of(key.slot)] = true);
    }

    /// Writes the chunk's lines to the trace.
    pub(crate) fn end(self) {
        let to = self.core.env.clock.boot();
        let kind = if self.core.serving.covers(to) { "served" } else { "late" };
        let ((shard, epoch), from) = (self.primary_role, self.from.0);
        let mut lines = String::new();
        let mut line = |lane: &dyn std::fmt::Display| {
            // Writing to a `String` cannot fail.
            let _ = writeln!(lines, "{shard} {epoch} {lane} {from} {} {kind}", to.0);
        };
        if self.all_lanes {
            line(&'*');
        } else {
            let touched = self.lanes.iter().enumerate().filter(|(_, touched)| **touched);
            touched.for_each(|(lane, _)| line(&lane));
        }
        if !lines.is_empty() {
            self.trace.write(self.core, &lines);
        }
    }
}
