//! The `process_*` metrics that Prometheus' client libraries export, from `/proc`.

use super::Page;
use crate::env::{RealNet, UnixMs};
use std::time::Duration;

/// Adds the process metrics to `page`, omitting any that cannot be read.
pub(super) fn collect(page: &mut Page, started: UnixMs) {
    let help = "When the server started, in Unix time";
    page.gauge("process_start_time_seconds", help, Duration::from_millis(started.0));
    if let Some((ticks, pages)) = std::fs::read_to_string("/proc/self/stat").ok().as_deref().and_then(usage) {
        let seconds = ticks as f64 / rustix::param::clock_ticks_per_second() as f64;
        page.counter("process_cpu_seconds_total", "User and system CPU time", seconds);
        let resident = pages.saturating_mul(rustix::param::page_size() as u64);
        page.gauge("process_resident_memory_bytes", "Resident size", resident);
    }
    if let Ok(descriptors) = std::fs::read_dir("/proc/self/fd") {
        page.gauge("process_open_fds", "Open files and sockets", descriptors.count());
    }
    page.gauge("process_max_fds", "Limit on open files and sockets", RealNet::descriptors());
}

/// Parses `/proc/self/stat` into CPU time in ticks and resident size in pages. Its second field, the process
/// name, may contain any character.
fn usage(stat: &str) -> Option<(u64, u64)> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let field = |number: usize| after_name.split_ascii_whitespace().nth(number - 3)?.parse::<u64>().ok();
    Some((field(14)?.saturating_add(field(15)?), field(24)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_and_resident_size_are_parsed_for_any_process_name() {
        let stat = "42 (a b) c) S 1 42 42 0 -1 4194304 1 2 3 4 150 50 7 8 20 0 4 0 100 8192 77 1";
        assert_eq!((usage(stat), usage("nonsense")), (Some((200, 77)), None));
    }
}
