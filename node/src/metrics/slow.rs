//! Commands that took long: what SLOWLOG and LATENCY tell. COMMANDLOG adds two logs of large commands.
//!
//! A command that runs off the I/O workers is timed for itself. The others are timed by the chunk in which they were
//! read, and at next to no cost: only a chunk during which the kernel's coarse clock has moved on can have lasted
//! [`COARSE`], so only then is the exact clock read. If such a chunk was slow, its entry names the command that may have
//! had most to do, and says with how many others it ran. Whoever asks for less than [`COARSE`], or for
//! `latency-tracking`, has every command timed.
//! The time is that of the command itself and of waiting for its keys' lock, never that of the client.

use crate::config::{Config, Key};
use crate::resp::args::Args;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The coarse clock of every kernel moves on within this.
const COARSE: Duration = Duration::from_millis(10);
/// So many arguments of a command are kept, the last of them telling how many there were more …
const ARGS_MAX: usize = 32;
/// … and so many bytes of each.
const ARG_MAX: usize = 128;
/// In the place of what may be a password.
const REDACTED: &[u8] = b"(redacted)";
/// So many samples of an event are kept.
const SAMPLES_MAX: usize = 160;

/// Why a command is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogKind {
    /// It took long.
    Slow,
    /// Its arguments were large.
    LargeRequest,
    /// Its reply was large.
    LargeReply,
}

/// A command in a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Counted from 0 since the process began.
    pub id: u64,
    /// When it ended, in seconds since 1970.
    pub at: u64,
    /// Microseconds in the slow log, bytes in the others.
    pub amount: u64,
    /// Its arguments, shortened.
    pub args: Vec<Vec<u8>>,
    /// The client's address and name.
    pub client: (String, String),
}

/// The slowest command of a second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// Seconds since 1970.
    pub at: u64,
    /// How long it took.
    pub milliseconds: u64,
}

/// The samples of one event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Event {
    /// Oldest first.
    pub samples: VecDeque<Sample>,
    /// The worst since the last LATENCY RESET.
    pub worst: u64,
}

/// What is asked for at this moment: read once a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Thresholds {
    log: Option<Duration>,
    latency: Option<Duration>,
    histograms: bool,
    /// The lower of the thresholds for large requests and large replies.
    pub large: u64,
}

impl Thresholds {
    /// As the settings have them.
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

    /// Whether `latency-tracking` is on.
    #[inline]
    #[must_use]
    pub(crate) const fn want_histograms(self) -> bool {
        self.histograms
    }

    /// Whether the coarse clock would miss what is asked for.
    #[inline]
    #[must_use]
    pub(crate) fn want_each(self) -> bool {
        let is_short = |threshold: Option<Duration>| threshold.is_some_and(|threshold| threshold < COARSE);
        self.histograms || is_short(self.log) || is_short(self.latency)
    }

    /// Whether anybody wants to know of this.
    #[inline]
    #[must_use]
    pub(crate) fn are_met(self, spent: Duration) -> bool {
        self.log.is_some_and(|least| spent >= least) || self.latency.is_some_and(|least| spent >= least)
    }
}

/// A command as it is noted.
#[derive(Debug, Clone)]
pub struct Slow<'a> {
    /// Its name, with that of its subcommand behind `|`.
    pub name: String,
    /// Whether it is flagged as fast.
    pub is_fast: bool,
    /// Whether it is kept out of SLOWLOG.
    pub is_skipped: bool,
    /// Which of its arguments are passwords.
    pub secrets: Vec<usize>,
    /// Its arguments.
    pub args: Args<'a>,
    /// How many others ran in the same time.
    pub others: usize,
    /// How long that was.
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

/// What is remembered of slow commands.
#[derive(Debug, Default)]
pub struct SlowCommands {
    /// By [`LogKind`].
    logs: [Mutex<Log>; 3],
    events: Mutex<BTreeMap<&'static str, Event>>,
}

impl SlowCommands {
    /// A command took long: it is remembered where its time is above the threshold.
    #[cold]
    pub fn note(&self, config: &Config, slow: &Slow<'_>, client: impl FnOnce() -> (String, String)) {
        let thresholds = Thresholds::of(config);
        if thresholds.latency.is_some_and(|least| slow.spent >= least) {
            let event = if slow.is_fast { "fast-command" } else { "command" };
            let milliseconds = u64::try_from(slow.spent.as_millis()).unwrap_or(u64::MAX);
            self.events.lock().entry(event).or_default().add(Sample { at: slow.at, milliseconds });
        }
        let micros = u64::try_from(slow.spent.as_micros()).unwrap_or(u64::MAX);
        self.log(config, (LogKind::Slow, micros), slow, client);
    }

    /// Adds a command to a log, if the amount reaches that log's threshold.
    pub fn log(
        &self,
        config: &Config,
        (kind, amount): (LogKind, u64),
        command: &Slow<'_>,
        client: impl FnOnce() -> (String, String),
    ) {
        let (threshold, length) = match kind {
            LogKind::Slow => (Key::SlowlogLogSlowerThan, Key::SlowlogMaxLen),
            LogKind::LargeRequest => (Key::CommandlogRequestLargerThan, Key::CommandlogLargeRequestMaxLen),
            LogKind::LargeReply => (Key::CommandlogReplyLargerThan, Key::CommandlogLargeReplyMaxLen),
        };
        if !command.is_skipped && u64::try_from(config.number(threshold)).is_ok_and(|least| amount >= least) {
            let most = usize::try_from(config.size(length)).unwrap_or(usize::MAX);
            let (args, client) = (shown(command), client());
            let mut log = self.logs[kind as usize].lock();
            let id = log.next;
            log.next += 1;
            log.entries.push_front(Entry { id, at: command.at, amount, args, client });
            log.entries.truncate(most);
        }
    }

    /// The newest entries of a log, newest first.
    #[must_use]
    pub fn newest(&self, kind: LogKind, count: usize) -> Vec<Entry> {
        self.logs[kind as usize].lock().entries.iter().take(count).cloned().collect()
    }

    /// How many entries a log has.
    #[must_use]
    pub fn len(&self, kind: LogKind) -> usize {
        self.logs[kind as usize].lock().entries.len()
    }

    /// Empties a log.
    pub fn clear(&self, kind: LogKind) {
        self.logs[kind as usize].lock().entries.clear();
    }

    /// What LATENCY remembers, by event.
    #[must_use]
    pub fn events(&self) -> Vec<(&'static str, Event)> {
        self.events.lock().iter().map(|(name, event)| (*name, event.clone())).collect()
    }

    /// Forgets the events that are named; says how many there were.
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

/// The arguments of an entry. What may be a password is not among them.
fn shown(slow: &Slow<'_>) -> Vec<Vec<u8>> {
    let Slow { secrets, args, others, .. } = slow;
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
    let mut kept = arg[..arg.len().min(ARG_MAX)].to_vec();
    if arg.len() > ARG_MAX {
        kept.extend_from_slice(format!("... ({} more bytes)", arg.len() - ARG_MAX).as_bytes());
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table;
    use crate::key::Span;

    fn note(slow: &SlowCommands, config: &Config, words: &[&str], (at, millis): (u64, u64)) {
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
        let noted = crate::commands::framework::invoke::stopwatch::slow((command.spec, args), 0, spent, at);
        slow.note(config, &noted, || ("1.2.3.4:5".into(), "me".into()));
    }

    fn set(config: &Config, name: &str, value: &str) {
        config.apply(config.plan(&[(name.as_bytes(), value.as_bytes())]).expect("allowed"));
    }

    #[test]
    fn the_newest_slow_commands_are_kept_without_what_may_be_a_password() {
        let (slow, config) = (SlowCommands::default(), Config::default());
        set(&config, "slowlog-max-len", "3");
        note(&slow, &config, &["get", "quick"], (1, 9));
        for i in 0..4 {
            note(&slow, &config, &["get", &format!("k{i}")], (2, 10));
        }
        note(&slow, &config, &["config", "set", "requirepass", "secret"], (3, 10));
        let entries = slow.newest(LogKind::Slow, 10);
        assert_eq!(entries.iter().map(|entry| entry.id).collect::<Vec<_>>(), [4, 3, 2]);
        assert_eq!(entries[0].args, [&b"config"[..], b"set", b"requirepass", b"(redacted)"]);
        let line = [
            "migrate", "there", "1", "", "0", "5", "auth2", "me", "secret", "auth", "secret", "keys", "auth",
        ];
        note(&slow, &config, &line, (3, 10));
        let shown = slow.newest(LogKind::Slow, 1)[0].args.join(&b' ');
        let hidden = "auth2 (redacted) (redacted) auth (redacted) keys auth";
        assert_eq!(shown, format!("migrate there 1  0 5 {hidden}").as_bytes());
        let many: Vec<String> = (0..40).map(|i| "x".repeat(100 + i)).collect();
        let words: Vec<&str> = ["del"].into_iter().chain(many.iter().map(String::as_str)).collect();
        note(&slow, &config, &words, (4, 10));
        let args = &slow.newest(LogKind::Slow, 1)[0].args;
        assert_eq!((args.len(), &args[31][..]), (32, &b"... (10 more arguments)"[..]));
        assert!(args[30].ends_with(b"... (1 more bytes)"));
        slow.clear(LogKind::Slow);
        assert_eq!(slow.len(LogKind::Slow), 0);
    }

    #[test]
    fn an_event_remembers_the_worst_of_each_second() {
        let (slow, config) = (SlowCommands::default(), Config::default());
        note(&slow, &config, &["get", "k"], (1, 900));
        assert!(slow.events().is_empty(), "nobody has asked for it");
        set(&config, "latency-monitor-threshold", "5");
        for sample in [(1, 4), (1, 7), (1, 9), (1, 8), (2, 6)] {
            note(&slow, &config, &["set", "k", "v"], sample);
        }
        let events = slow.events();
        assert_eq!((events[0].0, events[0].1.worst), ("command", 9));
        let samples = [Sample { at: 1, milliseconds: 9 }, Sample { at: 2, milliseconds: 6 }];
        assert_eq!(events[0].1.samples, samples);
        assert_eq!((slow.forget(|name| name == "command"), slow.events().len()), (1, 0));
    }

    #[test]
    fn only_who_asks_for_less_than_the_coarse_clock_tells_has_every_command_timed() {
        let config = Config::default();
        assert!(!Thresholds::of(&config).want_each());
        set(&config, "slowlog-log-slower-than", "-1");
        assert!(!Thresholds::of(&config).are_met(Duration::MAX));
        set(&config, "slowlog-log-slower-than", "0");
        assert!(Thresholds::of(&config).want_each() && Thresholds::of(&config).are_met(Duration::ZERO));
        set(&config, "slowlog-log-slower-than", "-1");
        set(&config, "latency-monitor-threshold", "1");
        assert!(Thresholds::of(&config).want_each());
    }
}
