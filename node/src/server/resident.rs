//! Gives free memory back to the system early when the resident size is far above `maxmemory`.
//!
//! The allocator normally keeps free pages for a minute. An operator who sets `maxmemory` has sized the
//! machine by it, and when values change their sizes the free pages can be several times the limit.

use crate::config::Key;
use crate::core::NodeCore;
use crate::metrics::process::Process;

/// Free memory is returned to the system when the heap exceeds `maxmemory`, or the data size if that is
/// larger, by more than `1 / SLACK_DIVISOR` of it.
const SLACK_DIVISOR: u64 = 4;
/// The heap may exceed its allowed size by at least this many bytes before free memory is returned, for
/// stacks, buffers and partly used pages.
const SLACK_BYTES_MIN: u64 = 32 << 20;

/// Asks the background `Reclaimer` to return free memory to the system if the process is much larger than
/// `maxmemory`.
pub(super) fn trim(core: &NodeCore) {
    let maxmemory = core.config().size(Key::Maxmemory);
    if maxmemory == 0 {
        return;
    }
    let process = Process::now();
    let heap = process.resident.saturating_sub(process.code + core.engine.log.backlog().1 as u64);
    if is_excessive(heap, maxmemory.max(core.lanes().memory() as u64)) {
        core.lanes().give_memory_back();
    }
}

fn is_excessive(heap_bytes: u64, allowed_bytes: u64) -> bool {
    heap_bytes.saturating_sub(allowed_bytes) > (allowed_bytes / SLACK_DIVISOR).max(SLACK_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_goes_back_a_quarter_above_the_limit_and_later_on_a_small_node() {
        let judged = [(10, 400), (500, 400), (501, 400), (40, 8), (41, 8)]
            .map(|(heap_mib, allowed_mib): (u64, u64)| is_excessive(heap_mib << 20, allowed_mib << 20));
        assert_eq!(judged, [false, false, true, false, true]);
    }
}
