//! Records slow commands for SLOWLOG and LATENCY, and large requests and replies for COMMANDLOG.
//!
//! A command that runs on a blocking thread is timed individually. Other commands are timed per chunk of a
//! pipeline, at almost no cost: a chunk can have lasted [`COARSE_TICK_MAX`] only if the kernel's coarse clock
//! advanced during it, so only then is the exact clock read. The entry for a slow chunk names the command
//! with the most estimated work, and the number of other commands in the chunk. Every command is timed if a
//! threshold is below [`COARSE_TICK_MAX`] or `latency-tracking` is on.
//!
//! The time covers execution and the wait for the keys' lock, but never any wait for the client.
//!
//! Timing a command individually costs about 40 ns.

use capstan_node_engine::config::{Config, Key};
use capstan_node_resp::args::Args;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The kernel's coarse clock, which is cheap to read, advances at least this often on every system.
const COARSE_TICK_MAX: Duration = Duration::from_millis(10);
/// Maximum number of arguments in a SLOWLOG or COMMANDLOG entry. If a command has more, the last one gives
/// the number omitted.
const ARGS_MAX: usize = 32;
/// Arguments in a SLOWLOG or COMMANDLOG entry are truncated to this many bytes.
const ARG_BYTES_MAX: usize = 128;
/// Replaces an argument that may be a password.
const REDACTED: &[u8] = b"(redacted)";
/// Maximum number of samples kept for each latency event.
const SAMPLES_MAX: usize = 160;

/// Why a command is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogKind {
    /// The command was slow.
    Slow,
    /// Its arguments were large.
    LargeRequest,
    /// Its reply was large.
    LargeReply,
}

/// An entry of SLOWLOG or COMMANDLOG.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// A sequence number, counted from 0 since the process started.
    pub id: u64,
    /// When it ended, in seconds since 1970.
    pub at: u64,
    /// The duration in microseconds for a slow command, or the size in bytes for a large request or reply.
    pub amount: u64,
    /// Its arguments, shortened.
    pub args: Vec<Vec<u8>>,
    /// The client's address and name.
    pub client: (String, String),
}

/// The latency of the slowest command in one second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// Seconds since 1970.
    pub at: u64,
    pub milliseconds: u64,
}

/// The history of one event of the latency monitor, such as `command`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Event {
    /// Oldest first.
    pub samples: VecDeque<Sample>,
    /// The highest latency since the last LATENCY RESET, in milliseconds.
    pub worst: u64,
}

/// A snapshot of the SLOWLOG, COMMANDLOG and latency settings, read once for each group of pipelined
/// commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Thresholds {
    log: Option<Duration>,
    latency: Option<Duration>,
    histograms: bool,
    /// The lower of the thresholds for large requests and large replies.
    pub large: u64,
}

impl Thresholds {
    /// Reads the thresholds from `config`.
    #[inline]
    #[must_use]
    pub(crate) fn of(config: &Config) -> Self {
        let (log, latency) =
            (config.number(Key::SlowlogLogSlowerThan), config.number(Key::LatencyMonitorThreshold));
        Self {
            log: u64::try_from(log).ok().map(Duration::from_micros),
            latency: (latency > 0).then(|| Duration::from_millis(latency.unsigned_abs())),
            histograms: config.number(Key::LatencyTracking) != 0,
            // -1, which turns a log off, becomes the largest size.
            large: (config.number(Key::CommandlogRequestLargerThan) as u64)
                .min(config.number(Key::CommandlogReplyLargerThan) as u64),
        }
    }

    /// Returns whether `latency-tracking` is on.
    #[inline]
    #[must_use]
    pub(crate) const fn want_histograms(self) -> bool {
        self.histograms
    }

    /// Returns whether every command must be timed individually: `latency-tracking` is on, or a threshold is
    /// too short for the kernel's coarse clock to detect.
    #[inline]
    #[must_use]
    pub(crate) fn must_time_each(self) -> bool {
        let is_short =
            |threshold: Option<Duration>| threshold.is_some_and(|threshold| threshold < COARSE_TICK_MAX);
        self.histograms || is_short(self.log) || is_short(self.latency)
    }

    /// Returns whether `spent` reaches the slow log threshold or the latency monitor threshold.
    #[inline]
    #[must_use]
    pub(crate) fn are_met(self, spent: Duration) -> bool {
        self.log.is_some_and(|least| spent >= least) || self.latency.is_some_and(|least| spent >= least)
    }
}

/// An executed command that may be recorded in SLOWLOG, COMMANDLOG or the latency monitor.
#[derive(Debug, Clone)]
pub struct LoggedCommand<'a> {
    /// The command's name, followed by `|` and the subcommand if there is one.
    pub name: String,
    /// Whether the command is flagged as fast.
    pub is_fast: bool,
    /// Whether the command is excluded from SLOWLOG and COMMANDLOG.
    pub is_skipped: bool,
    /// The indexes of the arguments that may be passwords.
    pub secrets: Vec<usize>,
    pub args: Args<'a>,
    /// The number of other commands that were timed together with this one.
    pub others: usize,
    /// The time that this command and the `others` took together.
    pub spent: Duration,
    /// When it ended, in seconds since 1970.
    pub at: u64,
}

#[derive(Debug, Default)]
struct Log {
    next: u64,
    /// Newest first.
    entries: VecDeque<Entry>,
}

/// The command logs and the latency events.
#[derive(Debug, Default)]
pub struct SlowCommands {
    /// Indexed by [`LogKind`].
    logs: [Mutex<Log>; 3],
    events: Mutex<BTreeMap<&'static str, Event>>,
}

impl SlowCommands {
    /// Records a command in the latency monitor if it reaches `latency-monitor-threshold`, and in the slow
    /// log if it reaches `slowlog-log-slower-than`.
    #[cold]
    pub fn note(&self, config: &Config, slow: &LoggedCommand<'_>, client: impl FnOnce() -> (String, String)) {
        let thresholds = Thresholds::of(config);
        if thresholds.latency.is_some_and(|least| slow.spent >= least) {
            let event = if slow.is_fast { "fast-command" } else { "command" };
            let milliseconds = u64::try_from(slow.spent.as_millis()).unwrap_or(u64::MAX);
            self.events.lock().entry(event).or_default().add(Sample { at: slow.at, milliseconds });
        }
        let micros = u64::try_from(slow.spent.as_micros()).unwrap_or(u64::MAX);
        self.log(config, LogKind::Slow, micros, slow, client);
    }

    /// Adds a command to the log of `kind`, if `amount` (microseconds or bytes) reaches that log's threshold.
    pub fn log(
        &self,
        config: &Config,
        kind: LogKind,
        amount: u64,
        command: &LoggedCommand<'_>,
        client: impl FnOnce() -> (String, String),
    ) {
        let (threshold, length) = match kind {
            LogKind::Slow => (Key::SlowlogLogSlowerThan, Key::SlowlogMaxLen),
            LogKind::LargeRequest => (Key::CommandlogRequestLargerThan, Key::CommandlogLargeRequestMaxLen),
            LogKind::LargeReply => (Key::CommandlogReplyLargerThan, Key::CommandlogLargeReplyMaxLen),
        };
        if !command.is_skipped && u64::try_from(config.number(threshold)).is_ok_and(|least| amount >= least) {
            let most = usize::try_from(config.size(length)).unwrap_or(usize::MAX);
            let (args, client) = (entry_args(command), client());
            let mut log = self.logs[kind as usize].lock();
            let id = log.next;
            log.next += 1;
            log.entries.push_front(Entry { id, at: command.at, amount, args, client });
            log.entries.truncate(most);
        }
    }

    /// Returns the newest `count` entries of a log, newest first.
    #[must_use]
    pub fn newest(&self, kind: LogKind, count: usize) -> Vec<Entry> {
        self.logs[kind as usize].lock().entries.iter().take(count).cloned().collect()
    }

    /// Returns the number of entries in a log.
    #[must_use]
    pub fn len(&self, kind: LogKind) -> usize {
        self.logs[kind as usize].lock().entries.len()
    }

    /// Empties a log.
    pub fn clear(&self, kind: LogKind) {
        self.logs[kind as usize].lock().entries.clear();
    }

    /// Returns a copy of all latency events, by name.
    #[must_use]
    pub fn events(&self) -> Vec<(&'static str, Event)> {
        self.events.lock().iter().map(|(name, event)| (*name, event.clone())).collect()
    }

    /// Removes the events for which `named` returns `true`, and returns their number.
    pub fn forget(&self, mut named: impl FnMut(&str) -> bool) -> usize {
        let mut events = self.events.lock();
        let before = events.len();
        events.retain(|name, _| !named(name));
        before - events.len()
    }
}

impl Event {
    fn add(&mut self, sample: Sample) {
        self.worst = self.worst.max(sample.milliseconds);
        match self.samples.back_mut().filter(|last| last.at == sample.at) {
            Some(last) => last.milliseconds = last.milliseconds.max(sample.milliseconds),
            None => {
                if self.samples.len() == SAMPLES_MAX {
                    self.samples.pop_front();
                }
                self.samples.push_back(sample);
            }
        }
    }
}

/// Returns the arguments for a log entry: truncated, and with possible passwords redacted.
fn entry_args(slow: &LoggedCommand<'_>) -> Vec<Vec<u8>> {
    let LoggedCommand { secrets, args, others, .. } = slow;
    let kept = if args.len() > ARGS_MAX { ARGS_MAX - 1 } else { args.len() };
    let arg = |(at, arg)| if secrets.contains(&at) { REDACTED.to_vec() } else { shortened(arg) };
    let mut shown: Vec<Vec<u8>> = args.from(0).take(kept).enumerate().map(arg).collect();
    if args.len() > kept {
        shown.push(format!("... ({} more arguments)", args.len() - kept).into());
    }
    if *others > 0 {
        shown.push(format!("(together with {others} other commands)").into());
    }
    shown
}

fn shortened(arg: &[u8]) -> Vec<u8> {
    let mut kept = arg[..arg.len().min(ARG_BYTES_MAX)].to_vec();
    if arg.len() > ARG_BYTES_MAX {
        kept.extend_from_slice(format!("... ({} more bytes)", arg.len() - ARG_BYTES_MAX).as_bytes());
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table;
    use capstan_node_resp::key::Span;

    fn note(slow: &SlowCommands, config: &Config, words: &[&str], at: u64, millis: u64) {
        let bytes = words.concat().into_bytes();
        let mut spans = Vec::new();
        for word in words {
            let at = spans.last().map_or(0, |last: &Span| last.at + last.len);
            spans.push(Span { at, len: word.len() as u32 });
        }
        let command = table().command(words[0].as_bytes()).expect("a command");
        let command =
            words.get(1).and_then(|sub| table().subcommand(command, sub.as_bytes())).unwrap_or(command);
        let (args, spent) = (Args::new(&bytes, &spans, &[]), Duration::from_millis(millis));
        let noted = crate::commands::framework::invoke::stopwatch::slow(command.spec, args, 0, spent, at);
        slow.note(config, &noted, || ("1.2.3.4:5".into(), "me".into()));
    }

    fn set(config: &Config, name: &str, value: &str) {
        config.apply(config.plan(&[(name.as_bytes(), value.as_bytes())]).expect("allowed"));
    }

    #[test]
    fn newest_slow_commands_are_kept_with_passwords_redacted() {
        let (slow, config) = (SlowCommands::default(), Config::default());
        set(&config, "slowlog-max-len", "3");
        note(&slow, &config, &["get", "quick"], 1, 9);
        for i in 0..4 {
            note(&slow, &config, &["get", &format!("k{i}")], 2, 10);
        }
        note(&slow, &config, &["config", "set", "requirepass", "secret"], 3, 10);
        let entries = slow.newest(LogKind::Slow, 10);
        assert_eq!(entries.iter().map(|entry| entry.id).collect::<Vec<_>>(), [4, 3, 2]);
        assert_eq!(entries[0].args, [&b"config"[..], b"set", b"requirepass", b"(redacted)"]);
        let line = [
            "migrate", "there", "1", "", "0", "5", "auth2", "me", "secret", "auth", "secret", "keys", "auth",
        ];
        note(&slow, &config, &line, 3, 10);
        let shown = slow.newest(LogKind::Slow, 1)[0].args.join(&b' ');
        let hidden = "auth2 (redacted) (redacted) auth (redacted) keys auth";
        assert_eq!(shown, format!("migrate there 1  0 5 {hidden}").as_bytes());
        let many: Vec<String> = (0..40).map(|i| "x".repeat(100 + i)).collect();
        let words: Vec<&str> = ["del"].into_iter().chain(many.iter().map(String::as_str)).collect();
        note(&slow, &config, &words, 4, 10);
        let args = &slow.newest(LogKind::Slow, 1)[0].args;
        assert_eq!((args.len(), &args[31][..]), (32, &b"... (10 more arguments)"[..]));
        assert!(args[30].ends_with(b"... (1 more bytes)"));
        slow.clear(LogKind::Slow);
        assert_eq!(slow.len(LogKind::Slow), 0);
    }

    #[test]
    fn latency_event_keeps_the_maximum_of_each_second() {
        let (slow, config) = (SlowCommands::default(), Config::default());
        note(&slow, &config, &["get", "k"], 1, 900);
        assert!(slow.events().is_empty(), "nobody has asked for it");
        set(&config, "latency-monitor-threshold", "5");
        for (at, millis) in [(1, 4), (1, 7), (1, 9), (1, 8), (2, 6)] {
            note(&slow, &config, &["set", "k", "v"], at, millis);
        }
        let events = slow.events();
        assert_eq!((events[0].0, events[0].1.worst), ("command", 9));
        let samples = [Sample { at: 1, milliseconds: 9 }, Sample { at: 2, milliseconds: 6 }];
        assert_eq!(events[0].1.samples, samples);
        assert_eq!((slow.forget(|name| name == "command"), slow.events().len()), (1, 0));
    }

    #[test]
    fn low_slowlog_threshold_times_every_command() {
        let config = Config::default();
        assert!(!Thresholds::of(&config).must_time_each());
        set(&config, "slowlog-log-slower-than", "-1");
        assert!(!Thresholds::of(&config).are_met(Duration::MAX));
        set(&config, "slowlog-log-slower-than", "0");
        assert!(Thresholds::of(&config).must_time_each() && Thresholds::of(&config).are_met(Duration::ZERO));
        set(&config, "slowlog-log-slower-than", "-1");
        set(&config, "latency-monitor-threshold", "1");
        assert!(Thresholds::of(&config).must_time_each());
    }
}
