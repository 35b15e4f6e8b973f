//! Executes a series of runs with consecutive seeds, several at a time. Decides which runs count, and totals
//! their results.

use crate::check::STEPS_DEFAULT;
use crate::commands::{self, Progress};
use crate::history::{NOT_COMPLETED, Outcome};
use crate::trial::Interrupt;
use crate::trial::flags::Flags;
use crate::verdict::{Judgement, Verdict, judge};
use clap::value_parser;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use tokio::task::{JoinSet, LocalSet};

/// A series gives up after this many tries per required run.
const TRIES_PER_RUN: u64 = 3;

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct Series {
    /// Number of runs that must count; with faults, a run counts if it had a failover and half of its
    /// operations were ok
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..=100_000))]
    runs: u64,
    /// Number of runs at the same time; above 1, each writes its progress into its file progress.log
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..=64))]
    jobs: u64,
    /// Start further runs after one that did not pass
    #[arg(long)]
    keep_going: bool,
}

/// The sums over all runs that have a history.
#[derive(Debug, Default)]
struct Totals {
    runs: u64,
    counted: u64,
    operations: usize,
    ok: usize,
    failovers: usize,
    /// How often each fault and change was carried out.
    faults: BTreeMap<String, usize>,
    allowed: usize,
    ruled_out: usize,
}

impl Totals {
    /// Adds a run, and returns its line.
    fn add(&mut self, judgement: &Judgement<'_>) -> String {
        let history = judgement.history;
        let (ok, all, failovers) = (history.count(Outcome::Ok), history.ops.len(), history.run.failovers);
        let counts = judgement.verdict != Verdict::GaveUp
            && 2 * ok >= all
            && (failovers > 0 || history.faults.is_empty());
        self.runs += 1;
        self.counted += u64::from(counts);
        self.operations += all;
        self.ok += ok;
        self.failovers += failovers;
        for fault in history.faults.iter().filter(|fault| !fault.detail.starts_with(NOT_COMPLETED)) {
            *self.faults.entry(fault.name.clone()).or_default() += 1;
        }
        for group in &judgement.groups {
            *(if group.allowed_by.is_some() { &mut self.allowed } else { &mut self.ruled_out }) +=
                group.count;
        }
        let note = if counts { "" } else { " (does not count)" };
        let (seed, verdict) = (history.run.seed, judgement.verdict.words());
        let searches = match history.count_searches() {
            (0, _) => String::new(),
            (searches, errors) => format!("{errors} of {searches} searches failed, "),
        };
        format!("seed {seed}: {ok} of {all} operations ok, {searches}{failovers} failovers{note}; {verdict}")
    }

    fn summary(&self, wanted: u64, verdict: Verdict) -> String {
        let Self { runs, counted, operations, ok, failovers, faults, allowed, ruled_out } = self;
        let kinds: Vec<_> = faults.iter().map(|(name, count)| format!("{count} {name}")).collect();
        let listed = if kinds.is_empty() { String::new() } else { format!("faults: {}\n", kinds.join(", ")) };
        format!(
            "{listed}{counted} of {wanted} runs counted ({runs} ran), {operations} operations ({ok} ok), {failovers} failovers, \
             {} kinds of fault, {ruled_out} anomalies ruled out and {allowed} allowed; {}",
            kinds.len(),
            verdict.words()
        )
    }
}

/// Keeps the history and the report of every run, and all files of those that did not pass.
pub(crate) async fn soak(flags: &Flags, series: Series, interrupt: &Interrupt) -> Result<Verdict, String> {
    if series.jobs > 1 && flags.port.is_some() {
        return Err("runs at the same time cannot share --port; leave it out".to_owned());
    }
    let (first, top) = commands::seed_and_dir(flags)?;
    let progress = if series.jobs > 1 { Progress::File } else { Progress::Terminal };
    let mut seeds = (0..TRIES_PER_RUN * series.runs).map(|number| first.wrapping_add(number));
    let (mut totals, mut worst, mut error) = (Totals::default(), Verdict::Ok, None);
    // The servers die with the thread that starts their run, so all runs stay on this one.
    let (local, mut running) = (LocalSet::new(), JoinSet::new());
    loop {
        let has_failed = worst > Verdict::Allowed || error.is_some();
        let goes_on = !interrupt.is_set() && (series.keep_going || !has_failed);
        let wanted = if goes_on { series.jobs.min(series.runs.saturating_sub(totals.counted)) } else { 0 };
        for seed in seeds.by_ref().take((wanted as usize).saturating_sub(running.len())) {
            let (flags, dir, interrupt) = (flags.clone(), top.join(seed.to_string()), interrupt.clone());
            let run = async move { (commands::record(&flags, seed, &dir, progress, &interrupt).await, dir) };
            running.spawn_local_on(run, &local);
        }
        let Some(ended) = local.run_until(running.join_next()).await else { break };
        let (history, dir) = ended.map_err(|why| format!("a run crashed: {why}"))?;
        match history.and_then(|history| conclude(&judge(&history, STEPS_DEFAULT), &dir, &mut totals)) {
            Ok(verdict) => worst = worst.max(verdict),
            Err(why) => {
                error.replace(why).into_iter().for_each(|earlier| eprintln!("capstan-jepsen: {earlier}"))
            }
        }
    }
    if totals.counted < series.runs || error.is_some() {
        worst = worst.max(Verdict::GaveUp);
    }
    println!("{}", totals.summary(series.runs, worst));
    match error {
        // A finding matters more than another run's error.
        Some(why) if worst == Verdict::Broken => eprintln!("capstan-jepsen: {why}"),
        Some(why) => return Err(why),
        None => {}
    }
    Ok(worst)
}

fn conclude(judgement: &Judgement<'_>, dir: &Path, totals: &mut Totals) -> Result<Verdict, String> {
    let report = commands::write_report(judgement, dir)?;
    if judgement.verdict > Verdict::Allowed {
        commands::write_edn(judgement.history, dir)?;
        println!("{judgement}{:<11}{}", "report", report.display());
    } else {
        // They are large, and a failure to remove them is harmless.
        let _ = fs::remove_dir_all(dir.join("hosts"));
    }
    println!("{}", totals.add(judgement));
    Ok(judgement.verdict)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, Fault, History, Op};

    #[test]
    fn a_run_counts_only_with_a_failover_and_half_of_its_operations_ok() {
        let mut totals = Totals::default();
        for (failovers, failed, counts) in [(1, 1, true), (0, 1, false), (2, 2, false)] {
            let op = |outcome| Op::new(0, (1, 2), outcome, "k", Action::Read { value: None });
            let ops = [vec![op(Outcome::Ok)], vec![op(Outcome::Failed); failed]].concat();
            let fault = |name: &str, detail: &str| Fault {
                name: name.to_owned(),
                start: 0,
                end: 1,
                planned: false,
                detail: detail.to_owned(),
            };
            let faults = vec![fault("pause", "paused"), fault("move-slot", NOT_COMPLETED)];
            let mut history = History { ops, faults, ..History::default() };
            history.run.failovers = failovers;
            assert_eq!(totals.add(&judge(&history, 10)).contains("does not count"), !counts);
        }
        let summary = totals.summary(5, Verdict::GaveUp);
        let sums = "faults: 3 pause\n1 of 5 runs counted (3 ran), 7 operations (3 ok), 3 failovers, 1 kinds of fault, 0 anomalies";
        assert!(summary.starts_with(sums), "{summary}");
    }
}
