//! The verdict on a history: the anomalies found, and whether the target's promise allows them.

use crate::check::{self, Anomaly, Cause};
use crate::history::{History, NOT_COMPLETED, Op, Outcome, Promise, Window, name_of, printable, seconds};
use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of undecided keys that a summary names.
const UNDECIDED_SHOWN: usize = 10;

/// The overall result, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verdict {
    Ok,
    Allowed,
    GaveUp,
    Broken,
}

impl Verdict {
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Self::Ok | Self::Allowed => 0,
            Self::Broken => 1,
            Self::GaveUp => 3,
        }
    }

    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Ok => "ok: no anomaly was found",
            Self::Allowed => "promise kept: anomalies were found, and the promise allows all of them",
            Self::GaveUp => "gave up: the history could not be judged completely",
            Self::Broken => "promise broken: anomalies were found that the promise rules out",
        }
    }
}

/// Anomalies with the same name that are either all allowed or all forbidden by the promise.
pub(crate) struct Group<'h> {
    pub(crate) count: usize,
    /// The anomaly with the fewest operations, with ties broken by duration.
    pub(crate) smallest: Anomaly<'h>,
    /// The window that allows `smallest`, if any.
    pub(crate) allowed_by: Option<&'h Window>,
}

pub(crate) struct Judgement<'h> {
    pub(crate) history: &'h History,
    pub(crate) verdict: Verdict,
    /// The anomalies by group. Groups that break the promise come first.
    pub(crate) groups: Vec<Group<'h>>,
    pub(crate) undecided: Vec<String>,
}

pub(crate) fn promised(promise: Promise) -> &'static str {
    match promise {
        Promise::Linearizable => "no anomaly at all",
        Promise::Async => {
            "an unplanned failover loses only writes in the range that the cluster reports, a power loss only the last ones; no read is stale"
        }
        Promise::BestEffort => "writes are lost and reads are stale only around a fault",
    }
}

fn excuse<'h>(anomaly: &Anomaly<'_>, history: &'h History) -> Option<&'h Window> {
    let may_be_allowed = match anomaly.cause {
        Cause::Loss => history.run.promise != Promise::Linearizable,
        Cause::Staleness => history.run.promise == Promise::BestEffort,
        Cause::Corruption => false,
    };
    let mut culprits = anomaly.culprit.into_iter().chain(anomaly.other_culprit).filter(|_| may_be_allowed);
    culprits.find_map(|culprit| check::window_of(culprit, &history.windows))
}

pub(crate) fn judge(history: &History, steps_max: u64) -> Judgement<'_> {
    let findings = check::check(history, steps_max);
    let size = |anomaly: &Anomaly<'_>| {
        let starts = anomaly.ops.iter().map(|op| op.start);
        (anomaly.ops.len(), starts.clone().max().unwrap_or(0) - starts.min().unwrap_or(0))
    };
    let mut groups: BTreeMap<(bool, &str), Group<'_>> = BTreeMap::new();
    for anomaly in findings.anomalies {
        let excuse = excuse(&anomaly, history);
        let new = || Group { count: 0, smallest: anomaly.clone(), allowed_by: excuse };
        let group = groups.entry((excuse.is_some(), anomaly.name)).or_insert_with(new);
        group.count += 1;
        if size(&anomaly) < size(&group.smallest) {
            (group.smallest, group.allowed_by) = (anomaly, excuse);
        }
    }
    let groups: Vec<_> = groups.into_values().collect();
    let mut undecided = history.run.incomplete.clone();
    if !history.ops.iter().any(Op::is_ok) {
        undecided.push("no operation was ok".to_owned());
    }
    let more = findings.gave_up.len().saturating_sub(UNDECIDED_SHOWN);
    undecided.extend(findings.gave_up.into_iter().take(UNDECIDED_SHOWN));
    undecided.extend((more > 0).then(|| format!("{more} more keys")));
    let verdict = match groups.first() {
        Some(group) if group.allowed_by.is_none() => Verdict::Broken,
        _ if !undecided.is_empty() => Verdict::GaveUp,
        Some(_) => Verdict::Allowed,
        None => Verdict::Ok,
    };
    Judgement { history, verdict, groups, undecided }
}

/// Who asked whom.
pub(crate) fn client_of(op: &Op) -> String {
    let node = op.node.as_ref().map(|node| format!(" at {node}")).unwrap_or_default();
    format!("client {}{node}", op.process)
}

impl Group<'_> {
    pub(crate) fn standing(&self) -> String {
        self.allowed_by
            .map_or_else(|| "breaks the promise".to_owned(), |window| format!("allowed by {}", window.why))
    }
}

impl Judgement<'_> {
    /// The facts that head the summary and the report.
    pub(crate) fn facts(&self) -> Vec<(&'static str, String)> {
        let (history, run) = (self.history, &self.history.run);
        let [ok, failed, unknown] =
            [Outcome::Ok, Outcome::Failed, Outcome::Unknown].map(|outcome| history.count(outcome));
        let list = |is_allowed: bool| {
            let groups = self.groups.iter().filter(|group| group.allowed_by.is_some() == is_allowed);
            let names: Vec<_> =
                groups.map(|group| format!("{} {}", group.count, group.smallest.name)).collect();
            if names.is_empty() { "none".to_owned() } else { names.join(", ") }
        };
        let mut facts = Vec::new();
        if !run.target.is_empty() {
            facts.push(("target", format!("{}; {}", run.target, run.hosts)));
            facts.push(("seed", run.seed.to_string()));
            facts.push(("repeat", run.command.clone()));
            let open = history.faults.iter().filter(|fault| fault.detail.starts_with(NOT_COMPLETED)).count();
            let open = if open > 0 { format!(" ({open} {NOT_COMPLETED})") } else { String::new() };
            let faults = format!("{} faults and changes{open}", history.faults.len());
            facts.push(("faults", format!("{faults}, {} failovers", run.failovers)));
        }
        facts.extend(run.unavailable.iter().map(|why| ("left out", why.clone())));
        facts.push(("operations", format!("{ok} ok, {failed} failed, {unknown} unknown")));
        if let (searches @ 1.., errors) = history.count_searches() {
            facts.push(("searches", format!("{searches}, of which {errors} got an error or no reply")));
        }
        if !history.topologies.is_empty() {
            let (versions, tenures) = (history.topologies.len(), history.tenures.len());
            facts.push((
                "topology",
                format!("{versions} versions and {tenures} tenures of primaries were checked"),
            ));
        }
        facts.push(("promise", format!("{}: {}", name_of(&run.promise), promised(run.promise))));
        facts.push(("allowed", list(true)));
        facts.push(("ruled out", list(false)));
        facts.extend(self.undecided.iter().map(|why| ("gave up", why.clone())));
        facts
    }
}

impl fmt::Display for Judgement<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keys and errors come from outside, and must not control the terminal.
        let mut line = |text: String| writeln!(f, "{}", printable(&text));
        for group in &self.groups {
            let Anomaly { name, text, ops, edges, .. } = &group.smallest;
            let key = ops.first().map(|op| format!(" on {}", op.key)).unwrap_or_default();
            line(format!("{name}{key}, {}", group.standing()))?;
            line(format!("  {text}"))?;
            for (at, op) in ops.iter().enumerate() {
                let edge = edges
                    .get(at)
                    .map(|edge| format!("; {edge} {}", (at + 1) % ops.len() + 1))
                    .unwrap_or_default();
                line(format!(
                    "  {}. {} to {}, {}: {op}{edge}",
                    at + 1,
                    seconds(op.start),
                    seconds(op.end),
                    client_of(op)
                ))?;
            }
            line(String::new())?;
        }
        self.facts().into_iter().try_for_each(|(name, text)| line(format!("{name:<11}{text}")))?;
        line(format!("{:<11}{}", "verdict", self.verdict.words()))
    }
}
