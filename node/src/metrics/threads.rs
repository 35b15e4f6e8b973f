//! Reads from `/proc` whether the threads of this process want a CPU.

use capstan_proto::env::BootInstant;
use parking_lot::Mutex;
use std::fs;
use std::time::Duration;

/// How long an answer is reused. If a process runs many nodes, each would read the threads of all.
const REUSED_FOR: Duration = Duration::from_millis(50);

/// Like [`is_another_runnable`], but may repeat a recent answer.
pub(crate) fn was_another_runnable(now: BootInstant) -> bool {
    static LATEST: Mutex<Option<(BootInstant, bool)>> = Mutex::new(None);
    let recent = LATEST.lock().filter(|(at, _)| now.since(*at) < REUSED_FOR);
    let (at, answer) = recent.unwrap_or_else(|| (now, is_another_runnable()));
    *LATEST.lock() = Some((at, answer));
    answer
}

/// Returns whether any thread of this process, other than the caller, runs or waits for a CPU. That includes
/// a thread that its cgroup has throttled. Returns `false` if `/proc` cannot be read.
fn is_another_runnable() -> bool {
    let (Ok(caller), Ok(threads)) = (fs::read_link("/proc/thread-self"), fs::read_dir("/proc/self/task"))
    else {
        return false;
    };
    let mut others = threads.flatten().filter(|thread| !caller.ends_with(thread.file_name()));
    others.any(|thread| fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| is_runnable(&stat)))
}

/// Parses a thread's `stat` file. The state follows the thread's name, which may contain any character.
fn is_runnable(stat: &str) -> bool {
    stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with('R'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    #[test]
    fn state_is_read_after_the_thread_name() {
        assert!(is_runnable("17 (capstan-worker) R 1 17"));
        assert!(!is_runnable("17 (a) R (b) D 1 17") && !is_runnable(""));
    }

    #[test]
    fn spinning_thread_is_found() {
        let is_done = AtomicBool::new(false);
        let is_found = std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Relaxed) {
                    std::hint::spin_loop();
                }
            });
            let is_found = (0..100_000).any(|_| is_another_runnable());
            is_done.store(true, Relaxed);
            is_found
        });
        assert!(is_found);
    }
}
