//! The history of a run: each client's operations and results, the faults, and the cluster's topology. It is
//! stored as JSON lines.
//!
//! Times are nanoseconds since the start of the run, on one monotonic clock.

use crate::query::Search;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::{self, BufRead, Read, Write};

/// Maximum length of a line in a history file.
const LINE_BYTES_MAX: u64 = 16 << 20;
pub(crate) const SECOND: u64 = 1_000_000_000;
/// The latest accepted time (146 years), so that sums of times cannot overflow.
const TIME_MAX: u64 = 1 << 62;

/// How an operation ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Outcome {
    /// The operation took effect between its start and its end.
    Ok,
    /// The operation had no effect.
    Failed,
    /// The operation may take effect at any time after its start, or never.
    Unknown,
}

/// One step of a transaction over lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Step {
    Append(u32, i64),
    Read(u32, Vec<i64>),
}

/// An operation's request, and its result if the outcome is ok. Except in registers, each value is written to
/// a key only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "kebab-case")]
pub(crate) enum Action {
    Read {
        value: Option<i64>,
    },
    Write {
        value: i64,
    },
    /// Sets `to` if the register holds `from`; `found` is what it held.
    Cas {
        from: Option<i64>,
        to: i64,
        found: Option<i64>,
    },
    Txn {
        steps: Vec<Step>,
    },
    Add {
        value: i64,
    },
    Remove {
        value: i64,
    },
    Members {
        values: Vec<i64>,
    },
    /// `value` is the counter after the increment.
    Incr {
        value: Option<i64>,
    },
    Count {
        value: Option<i64>,
    },
    Push {
        value: i64,
    },
    Pop {
        value: Option<i64>,
    },
    /// The elements left in a queue at the end of the run.
    Rest {
        values: Vec<i64>,
    },
    Publish {
        value: i64,
    },
    Deliver {
        value: Option<i64>,
    },
    Ack {
        value: i64,
    },
    /// The state of a stream and its consumer group at the end of the run.
    Audit {
        entries: Vec<i64>,
        pending: Vec<i64>,
        undelivered: Vec<i64>,
    },
    /// Writes an indexed hash, or deletes it if there is no value.
    Store {
        document: i64,
        value: Option<i64>,
    },
    Search(Search),
}

/// The kind of object that an action works on; each has its checker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, clap::ValueEnum)]
pub(crate) enum Model {
    Register,
    Append,
    Set,
    Counter,
    Queue,
    Stream,
    #[value(skip)]
    Search,
}

impl Action {
    pub(crate) fn model(&self) -> Model {
        match self {
            Self::Read { .. } | Self::Write { .. } | Self::Cas { .. } => Model::Register,
            Self::Txn { .. } => Model::Append,
            Self::Add { .. } | Self::Remove { .. } | Self::Members { .. } => Model::Set,
            Self::Incr { .. } | Self::Count { .. } => Model::Counter,
            Self::Push { .. } | Self::Pop { .. } | Self::Rest { .. } => Model::Queue,
            Self::Store { .. } | Self::Search(_) => Model::Search,
            Self::Publish { .. } | Self::Deliver { .. } | Self::Ack { .. } | Self::Audit { .. } => {
                Model::Stream
            }
        }
    }
}

/// One operation of one client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Op {
    pub(crate) process: u32,
    pub(crate) start: u64,
    /// The time when the client received the reply or timed out.
    pub(crate) end: u64,
    pub(crate) outcome: Outcome,
    pub(crate) key: String,
    #[serde(flatten)]
    pub(crate) action: Action,
    /// The node that the request was sent to, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    /// Whether the reply, though not an error, had a form that the command cannot return.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) malformed: bool,
}

impl Op {
    pub(crate) fn new(
        process: u32,
        (start, end): (u64, u64),
        outcome: Outcome,
        key: &str,
        action: Action,
    ) -> Self {
        Self {
            process,
            start,
            end,
            outcome,
            key: key.to_owned(),
            action,
            node: None,
            error: None,
            malformed: false,
        }
    }

    pub(crate) fn is_ok(&self) -> bool {
        self.outcome == Outcome::Ok
    }

    pub(crate) fn is_failed(&self) -> bool {
        self.outcome == Outcome::Failed
    }

    /// Whether its client was told that it has changed something.
    pub(crate) fn is_acknowledged_write(&self) -> bool {
        let writes = match &self.action {
            Action::Read { .. }
            | Action::Members { .. }
            | Action::Count { .. }
            | Action::Rest { .. }
            | Action::Search(_)
            | Action::Audit { .. } => false,
            Action::Cas { from, found, .. } => from == found,
            Action::Txn { steps } => steps.iter().any(|step| matches!(step, Step::Append(..))),
            Action::Pop { value } | Action::Deliver { value } => value.is_some(),
            Action::Write { .. }
            | Action::Add { .. }
            | Action::Remove { .. }
            | Action::Incr { .. }
            | Action::Push { .. }
            | Action::Publish { .. }
            | Action::Store { .. }
            | Action::Ack { .. } => true,
        };
        writes && self.is_ok()
    }

    /// The latest time at which it can have taken effect.
    pub(crate) fn deadline(&self) -> u64 {
        if self.is_ok() { self.end } else { u64::MAX }
    }
}

/// A value that may be absent.
pub(crate) fn or_nil(value: Option<i64>) -> String {
    value.map_or_else(|| "nil".to_owned(), |value| value.to_string())
}

/// A list, or the end of a long one.
fn tail(values: &[i64]) -> String {
    let skipped = values.len().saturating_sub(6);
    let shown: Vec<String> = values[skipped..].iter().map(i64::to_string).collect();
    let more = if skipped > 0 { format!("({skipped} more) ") } else { String::new() };
    format!("[{more}{}]", shown.join(" "))
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result = |text: String| if self.is_ok() { format!(" -> {text}") } else { String::new() };
        let step = |step: &Step| match step {
            Step::Append(list, value) => format!("append {value} to list {list}"),
            Step::Read(list, values) => format!("read list {list}{}", result(tail(values))),
        };
        let text = match &self.action {
            Action::Read { value } | Action::Count { value } => format!("read{}", result(or_nil(*value))),
            Action::Write { value } => format!("write {value}"),
            Action::Cas { from, to, found } => {
                let found =
                    if found == from { "done".to_owned() } else { format!("found {}", or_nil(*found)) };
                format!("change {} to {to}{}", or_nil(*from), result(found))
            }
            Action::Txn { steps } => steps.iter().map(step).collect::<Vec<_>>().join(", "),
            Action::Add { value } => format!("add {value}"),
            Action::Remove { value } => format!("remove {value}"),
            Action::Members { values } | Action::Rest { values } => format!("read{}", result(tail(values))),
            Action::Incr { value } => format!("increment{}", result(or_nil(*value))),
            Action::Push { value } => format!("push {value}"),
            Action::Pop { value } => format!("pop{}", result(or_nil(*value))),
            Action::Publish { value } => format!("add entry {value}"),
            Action::Deliver { value } => format!("read as group{}", result(or_nil(*value))),
            Action::Ack { value } => format!("acknowledge {value}"),
            Action::Store { document, value } => format!("set document {document} to {}", or_nil(*value)),
            Action::Search(Search { query, total, hits }) => {
                format!("search {query:?}{}", result(format!("total {total}, {} returned", hits.len())))
            }
            Action::Audit { entries, pending, .. } => {
                format!("read stream{}", result(format!("{}, pending {}", tail(entries), tail(pending))))
            }
        };
        match self.outcome {
            Outcome::Ok => f.write_str(&text),
            Outcome::Failed => write!(f, "{text} (failed)"),
            Outcome::Unknown => write!(f, "{text} (unknown)"),
        }
    }
}

/// What a target promises, and so which anomalies fail a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Promise {
    /// No anomaly at all
    #[default]
    Linearizable,
    /// Writes are lost only where the cluster reports it, or by a power loss; a primary's reads are never
    /// stale
    Async,
    /// Around a fault, writes may be lost and reads may be stale
    BestEffort,
}

/// The metadata of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Run {
    pub(crate) target: String,
    pub(crate) hosts: String,
    pub(crate) seed: u64,
    /// The command that repeats the run.
    pub(crate) command: String,
    pub(crate) promise: Promise,
    pub(crate) failovers: usize,
    /// The faults and workloads that this target or these hosts do not support, each with the reason.
    pub(crate) unavailable: Vec<String>,
    /// Reasons why the evidence is incomplete. A run with any of these cannot pass.
    pub(crate) incomplete: Vec<String>,
}

/// Prefix of `Fault::detail` for a fault or change that did not complete.
pub(crate) const NOT_COMPLETED: &str = "not completed";

/// A fault or a planned change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fault {
    pub(crate) name: String,
    pub(crate) start: u64,
    pub(crate) end: u64,
    #[serde(default)]
    pub(crate) planned: bool,
    #[serde(default)]
    pub(crate) detail: String,
}

/// A time range in which the target's promise allows writes to some slots to be lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) start: u64,
    pub(crate) end: u64,
    pub(crate) slots: Vec<(u16, u16)>,
    pub(crate) why: String,
    /// Whether the window allows only the loss of unacknowledged writes, which a read may nevertheless have
    /// seen.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) unacknowledged_only: bool,
}

/// A shard in one version of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shard {
    pub(crate) id: String,
    pub(crate) number: u64,
    pub(crate) epoch: u64,
    pub(crate) primary: String,
    pub(crate) slots: Vec<(u16, u16)>,
}

/// One committed version of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Topology {
    pub(crate) index: u64,
    pub(crate) shards: Vec<Shard>,
}

/// The time from the first to the last command that a node executed as a shard's primary in one epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tenure {
    pub(crate) shard: String,
    pub(crate) epoch: u64,
    pub(crate) node: String,
    pub(crate) start: u64,
    pub(crate) end: u64,
}

/// A time in which one shard executed commands for a slot, and no other shard did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlotTenure {
    pub(crate) slot: u16,
    pub(crate) shard: String,
    pub(crate) start: u64,
    pub(crate) end: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
enum Line {
    Run(Run),
    Op(Op),
    Fault(Fault),
    Window(Window),
    Topology(Topology),
    Tenure(Tenure),
    SlotTenure(SlotTenure),
}

/// Everything that the checkers and the report need.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct History {
    pub(crate) run: Run,
    pub(crate) ops: Vec<Op>,
    pub(crate) faults: Vec<Fault>,
    pub(crate) windows: Vec<Window>,
    pub(crate) topologies: Vec<Topology>,
    pub(crate) tenures: Vec<Tenure>,
    pub(crate) slot_tenures: Vec<SlotTenure>,
}

impl History {
    /// Reads JSON lines. An error names the line.
    pub(crate) fn read(mut from: impl BufRead) -> Result<Self, String> {
        let (mut history, mut text) = (Self::default(), String::new());
        for number in 1_u64.. {
            text.clear();
            let read = from.by_ref().take(LINE_BYTES_MAX).read_line(&mut text);
            match read.map_err(|why| format!("line {number}: {why}"))? as u64 {
                0 => break,
                LINE_BYTES_MAX => return Err(format!("line {number} is longer than 16 MiB")),
                _ if text.trim().is_empty() => {}
                _ => history.add(&text).map_err(|why| format!("line {number}: {why}"))?,
            }
        }
        Ok(history)
    }

    fn add(&mut self, text: &str) -> Result<(), String> {
        let line = serde_json::from_str(text).map_err(|why| why.to_string())?;
        if let Line::Op(Op { start, end, .. })
        | Line::Fault(Fault { start, end, .. })
        | Line::Window(Window { start, end, .. })
        | Line::Tenure(Tenure { start, end, .. })
        | Line::SlotTenure(SlotTenure { start, end, .. }) = &line
            && (end < start || *end > TIME_MAX)
        {
            return Err(format!("`end` must lie between `start` and {TIME_MAX}"));
        }
        match line {
            Line::Run(run) => self.run = run,
            Line::Op(op) => self.ops.push(op),
            Line::Fault(fault) => self.faults.push(fault),
            Line::Window(window) => self.windows.push(window),
            Line::Topology(topology) => self.topologies.push(topology),
            Line::Tenure(tenure) => self.tenures.push(tenure),
            Line::SlotTenure(tenure) => self.slot_tenures.push(tenure),
        }
        Ok(())
    }

    pub(crate) fn write(&self, mut to: impl Write) -> io::Result<()> {
        let lines = std::iter::once(Line::Run(self.run.clone()))
            .chain(self.faults.iter().cloned().map(Line::Fault))
            .chain(self.windows.iter().cloned().map(Line::Window))
            .chain(self.topologies.iter().cloned().map(Line::Topology))
            .chain(self.tenures.iter().cloned().map(Line::Tenure))
            .chain(self.slot_tenures.iter().cloned().map(Line::SlotTenure))
            .chain(self.ops.iter().cloned().map(Line::Op));
        for line in lines {
            serde_json::to_writer(&mut to, &line)?;
            to.write_all(b"\n")?;
        }
        to.flush()
    }

    /// Returns the number of searches, and how many of them got an error or no reply.
    pub(crate) fn count_searches(&self) -> (usize, usize) {
        let searches = self.ops.iter().filter(|op| matches!(op.action, Action::Search(_)));
        (searches.clone().count(), searches.filter(|op| !op.is_ok()).count())
    }

    pub(crate) fn count(&self, outcome: Outcome) -> usize {
        self.ops.iter().filter(|op| op.outcome == outcome).count()
    }
}

/// A text from outside with its control characters spelled out, also those that turn the direction of writing
/// or have no width.
pub(crate) fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '\u{61c}'
            | '\u{200b}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{2069}'
            | '\u{feff}' => {
                shown.extend(letter.escape_unicode());
            }
            _ if letter.is_control() => shown.extend(letter.escape_default()),
            _ => shown.push(letter),
        }
    }
    shown
}

/// A time for people.
pub(crate) fn seconds(time: u64) -> String {
    format!("{:.3} s", time as f64 / SECOND as f64)
}

/// The name that the command line has for a value.
pub(crate) fn name_of(value: &impl clap::ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}
