//! Measures the work that no key accounts for: searches, commands without keys, and the process as a whole.

use crate::core::NodeCore;
use crate::metrics::process::Process;
use capstan_proto::rpc::v1;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum number of commands and indexes in an answer.
const LISTED_MAX: usize = 32;

/// The totals at one time.
pub(super) struct Totals {
    /// The calls and the nanoseconds, by whether the name is that of an index, and by name.
    by_name: BTreeMap<(bool, String), (u64, u64)>,
    cpu_ns: u64,
}

impl Totals {
    pub(super) fn read(core: &NodeCore) -> Self {
        let commands = crate::commands::table().all();
        let keyless = core.slot_loads.keyless().filter_map(|(id, load)| {
            Some((
                (false, commands.get(id)?.spec.full_name().to_string()),
                (load.commands, load.execution_nanos),
            ))
        });
        let searches =
            core.engine.indexes.search_totals().into_iter().map(|(name, totals)| ((true, name), totals));
        let Process { cpu_user, cpu_system, .. } = Process::now();
        Self { by_name: keyless.chain(searches).collect(), cpu_ns: (cpu_user + cpu_system).as_nanos() as u64 }
    }

    /// Returns the work since `earlier`, the longest first.
    pub(super) fn since(self, earlier: &Self) -> v1::OtherLoad {
        let added = self.by_name.into_iter().filter_map(|(key, (calls, time_ns))| {
            let (calls_before, ns_before) = earlier.by_name.get(&key).copied().unwrap_or_default();
            let (calls, time_ns) = (calls.saturating_sub(calls_before), time_ns.saturating_sub(ns_before));
            (calls > 0).then_some(v1::KeylessWork { name: key.1, is_index: key.0, calls, time_ns })
        });
        let mut work = Vec::from_iter(added);
        work.sort_by_key(|it| Reverse(it.time_ns));
        work.truncate(LISTED_MAX);
        v1::OtherLoad { work, cpu_ns: self.cpu_ns.saturating_sub(earlier.cpu_ns) }
    }
}
