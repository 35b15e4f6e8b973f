//! Reads process and machine statistics from the kernel.

use capstan_testkit::process::children;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// A process's CPU time, and its threads at the time of the sample.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cpu {
    /// Nanoseconds on a CPU, summed over the threads.
    pub(crate) nanos: u64,
    threads: BTreeSet<String>,
    /// CPU time of the whole process, including exited threads, in ticks.
    ticks: u64,
}

/// Length of a tick of `utime` and `stime` (`USER_HZ`).
const TICK_NANOS: u64 = 10_000_000;

impl Cpu {
    /// Reads `/proc/PID/task/*/schedstat`: exact to the nanosecond, where `utime` counts ticks.
    pub(crate) fn of(pid: u32) -> io::Result<Self> {
        let (mut nanos, mut threads) = (0, BTreeSet::new());
        for task in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            let task = task?;
            // A thread may end between the listing and the reading: `since` then says so.
            let Ok(text) = std::fs::read_to_string(task.path().join("schedstat")) else { continue };
            nanos += first_number(&text)?;
            threads.insert(task.file_name().to_string_lossy().into_owned());
        }
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
        Ok(Self { nanos, threads, ticks: ticks(&stat)? })
    }

    /// The nanoseconds since an earlier reading. If a thread ended meanwhile, its own count is lost: then the
    /// whole process' is taken, which is coarser (10 ms) and misses nothing.
    pub(crate) fn since(&self, earlier: &Self) -> u64 {
        match self.nanos.checked_sub(earlier.nanos) {
            Some(nanos) if earlier.threads.is_subset(&self.threads) => nanos,
            Some(_) | None => self.ticks.saturating_sub(earlier.ticks) * TICK_NANOS,
        }
    }
}

/// `utime` and `stime` of `/proc/PID/stat`, which the kernel keeps exact as a sum. The name of the process
/// before them may hold blanks and brackets.
fn ticks(stat: &str) -> io::Result<u64> {
    let bad = || io::Error::new(io::ErrorKind::InvalidData, format!("no times in {stat:?}"));
    let (_, fields) = stat.rsplit_once(')').ok_or_else(bad)?;
    let mut times = fields.split_ascii_whitespace().skip(11).map(str::parse::<u64>);
    match (times.next(), times.next()) {
        (Some(Ok(user)), Some(Ok(system))) => Ok(user + system),
        _ => Err(bad()),
    }
}

fn first_number(text: &str) -> io::Result<u64> {
    let number = text.split_ascii_whitespace().next().and_then(|word| word.parse().ok());
    number.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("no number in {text:?}")))
}

/// Returns the CPU time of a process in steps of about 10 ms. Unlike [`Cpu`], it includes threads that have ended.
pub(crate) fn lifetime_cpu_seconds(pid: u32) -> io::Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    Ok(ticks(&stat)? as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// Resident bytes of a process, exact (`VmRSS` of `status` lags behind by some pages a thread).
pub(crate) fn resident_bytes(pid: u32) -> io::Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
    rollup_bytes(&text, "Rss:")
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("no Rss in {text:?}")))
}

/// The most resident bytes that a process has had since it started.
pub(crate) fn peak_resident_bytes(pid: u32) -> io::Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    rollup_bytes(&text, "VmHWM:")
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("no VmHWM in {text:?}")))
}

/// Resident bytes of a process and of the copies of itself that it forked: what they share is counted once.
pub(crate) fn family_bytes(pid: u32) -> io::Result<u64> {
    let mut bytes = resident_bytes(pid)?;
    for child in children(pid) {
        // It may have ended since.
        let text = std::fs::read_to_string(format!("/proc/{child}/smaps_rollup")).unwrap_or_default();
        let alone = ["Private_Clean:", "Private_Dirty:"];
        bytes += alone.iter().filter_map(|name| rollup_bytes(&text, name)).sum::<u64>();
    }
    Ok(bytes)
}

fn rollup_bytes(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    first_number(line).ok().map(|kib| kib * 1024)
}

/// The load of this machine over the last minute.
pub(crate) fn load_average() -> f64 {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_ascii_whitespace().next().and_then(|word| word.parse().ok()).unwrap_or(f64::NAN)
}

/// A description of the machine that the benchmark ran on.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Machine {
    cpu: String,
    cores: usize,
    memory_mib: u64,
    kernel: String,
    transparent_huge_pages: String,
    load_average: f64,
    profile: String,
}

impl Machine {
    /// Looks.
    pub(crate) fn look() -> Self {
        let read = |path: &str| std::fs::read_to_string(Path::new(path)).unwrap_or_default();
        let field = |text: &str, name: &str| -> String {
            let line = text.lines().find(|line| line.starts_with(name)).unwrap_or_default();
            line.split_once(':').map(|(_, value)| value.trim().to_owned()).unwrap_or_default()
        };
        Self {
            cpu: field(&read("/proc/cpuinfo"), "model name"),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            memory_mib: first_number(&field(&read("/proc/meminfo"), "MemTotal")).unwrap_or(0) / 1024,
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            transparent_huge_pages: read("/sys/kernel/mm/transparent_hugepage/enabled").trim().to_owned(),
            load_average: load_average(),
            profile: profile(std::process::id()).unwrap_or_else(|| "unknown".to_owned()),
        }
    }

    /// Describes what stays the same from run to run.
    pub(crate) fn hardware(&self) -> String {
        let Self { cores, cpu, memory_mib, kernel, transparent_huge_pages, .. } = self;
        format!("{cores} x {cpu}, {memory_mib} MiB, Linux {kernel}, huge pages {transparent_huge_pages}")
    }
}

/// The directory that cargo has built a process's program into: `debug`, `release` or `dist`.
pub(crate) fn profile(pid: u32) -> Option<String> {
    Some(std::fs::read_link(format!("/proc/{pid}/exe")).ok()?.parent()?.file_name()?.to_str()?.to_owned())
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, load {}, generator built as {}", self.hardware(), self.load_average, self.profile)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_has_cpu_time_and_memory() {
        let before = Cpu::of(std::process::id()).unwrap();
        assert!(before.nanos > 0);
        assert!(resident_bytes(std::process::id()).unwrap() > 100 << 10);
    }

    #[test]
    fn memory_of_a_process_family_includes_its_children() {
        let me = std::process::id();
        let mut child = std::process::Command::new("/bin/sleep").arg("60").spawn().unwrap();
        assert!(children(me).contains(&child.id()));
        assert!(capstan_testkit::process::wait_until(std::time::Duration::from_secs(10), || {
            family_bytes(me).unwrap() > resident_bytes(me).unwrap()
        }));
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn the_time_of_a_thread_that_ended_is_taken_from_the_whole_process() {
        let cpu = |nanos, threads: &[&str], ticks| Cpu {
            nanos,
            threads: threads.iter().map(|t| (*t).to_owned()).collect(),
            ticks,
        };
        assert_eq!(cpu(9, &["1", "2"], 3).since(&cpu(4, &["1"], 1)), 5);
        assert_eq!(cpu(9, &["1"], 3).since(&cpu(4, &["1", "2"], 1)), 2 * TICK_NANOS);
        assert_eq!(ticks("7 (a) b) S 1 2 3 4 5 6 7 8 9 10 11 12 13").unwrap(), 23);
    }
}
