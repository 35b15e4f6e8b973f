//! Reads this process's memory usage and CPU time from `/proc`.
//!
//! A missing or unparsable file yields zeros, so that INFO never fails because of it.

use std::time::Duration;

/// The kernel counts CPU time for user space in units of 10 ms on every architecture (USER_HZ is part of its
/// ABI).
const TICK: Duration = Duration::from_millis(10);
const KIB: u64 = 1024;

/// Memory and CPU time of this process, and the machine's memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Process {
    /// The resident set size, in bytes.
    pub resident: u64,
    /// The part of `resident` that is mapped from files or shared memory, mainly the program's code.
    pub code: u64,
    /// CPU time in user mode.
    pub cpu_user: Duration,
    /// CPU time in kernel mode.
    pub cpu_system: Duration,
    /// User and system CPU time of the child processes that have exited.
    pub cpu_children: (Duration, Duration),
    /// The machine's total memory, in bytes.
    pub machine_memory: u64,
}

impl Process {
    /// Reads the current values from `/proc`.
    #[must_use]
    pub(crate) fn now() -> Self {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let (cpu_user, cpu_system, cpu_children) = cpu_times(&read("/proc/self/stat"));
        let status = read("/proc/self/status");
        Self {
            resident: kib_of(&status, "VmRSS:"),
            code: kib_of(&status, "RssFile:") + kib_of(&status, "RssShmem:"),
            cpu_user,
            cpu_system,
            cpu_children,
            machine_memory: kib_of(&read("/proc/meminfo"), "MemTotal:"),
        }
    }
}

/// Returns the resident bytes that are not mapped from files, or `None` if they cannot be read just now, as
/// when no file descriptor is free. Much cheaper than [`Process::now`].
pub(crate) fn resident_heap() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages = |field| statm.split(' ').nth(field)?.parse::<u64>().ok();
    let (resident, shared) = (pages(1)?, pages(2)?);
    Some(resident.saturating_sub(shared) * capstan_node_store::raw::small_page_bytes() as u64)
}

/// Parses the CPU times in fields 14 to 17 (counted from 1) of `/proc/PID/stat`. Field 2 is the process name
/// in parentheses, which may contain any character.
fn cpu_times(stat: &str) -> (Duration, Duration, (Duration, Duration)) {
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let ticks = |field: usize| {
        let number =
            after_name.split_ascii_whitespace().nth(field - 3).and_then(|text| text.parse::<u32>().ok());
        TICK * number.unwrap_or(0)
    };
    (ticks(14), ticks(15), (ticks(16), ticks(17)))
}

/// Parses the line `name   123 kB` in `text`, and returns the amount in bytes.
fn kib_of(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|line| line.split_ascii_whitespace().next()).and_then(|n| n.parse().ok()).unwrap_or(0u64)
        * KIB
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_blanks_and_parentheses_does_not_shift_the_fields() {
        let stat = "42 (a b) c) S 1 42 42 0 -1 4194304 1 2 3 4 150 50 7 8 20 0 4 0 100 1 1";
        let seconds = Duration::from_millis;
        assert_eq!(cpu_times(stat), (seconds(1500), seconds(500), (seconds(70), seconds(80))));
        assert_eq!(cpu_times("nonsense"), Default::default());
    }

    #[test]
    fn this_process_occupies_memory() {
        let process = Process::now();
        assert!(process.resident > 0 && process.machine_memory > process.resident);
        assert!((1..process.machine_memory).contains(&resident_heap().unwrap()));
        assert_eq!(kib_of("VmRSS:\t  12 kB\n", "VmRSS:"), 12 * 1024);
    }
}
