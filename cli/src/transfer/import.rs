//! `capstan import`. With `--json` it prints one object a line, each with an `event` field.

use crate::args::transfer::{self as args, ImportArgs};
use crate::output::{self, Code, Ended, counted};
use capstan_import::import::{
    Conflict, Cutover, Event, Import, Method, Options, Outcome, Phase, Progress, Until,
};
use capstan_proto::env::{BootInstant, Clock, RealClock};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;
use serde_json::json;
use std::path::Path;
use std::time::Duration;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const TERMINAL_PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
const FOLLOWING: &str =
    "in sync, and following the source; to finish, press Ctrl-C and run the same command with --cutover";

fn options(args: &ImportArgs) -> Result<Options, Ended> {
    let (source, target, selection) = super::read(&args.sides)?;
    if args.cutover && args.method == args::Method::Scan {
        return Err(Ended::usage(
            "--cutover needs the replication stream, which --method scan does not read",
        ));
    }
    let name = format!("{}-to-{}", source.address, target.address).replace([':', '[', ']'], "-");
    let cutover =
        Cutover { max_pause: Duration::from_millis(args.max_pause), hold: Duration::from_secs(args.hold) };
    Ok(Options {
        source,
        target,
        selection,
        state: args.state.clone().unwrap_or_else(|| Path::new("capstan-import").join(name)),
        method: match args.method {
            args::Method::Auto => Method::Auto,
            args::Method::Psync => Method::Psync,
            args::Method::Scan => Method::Scan,
        },
        conflict: match args.on_conflict {
            args::Conflict::Stop => Conflict::Stop,
            args::Conflict::Keep => Conflict::Keep,
            args::Conflict::Replace => Conflict::Replace,
        },
        until: match (args.cutover, args.once) {
            (true, _) => Until::Cutover(cutover),
            (false, true) => Until::CaughtUp,
            (false, false) => Until::Interrupted,
        },
        allows_target_writes: args.allow_target_writes,
        allows_eviction: args.allow_eviction,
        skips_unsupported: args.skip_unsupported,
        skipped_commands: args.skip_command.clone(),
        copies_functions: !args.no_functions,
        copies_indexes: !args.no_indexes,
        copies_users: !args.no_users,
    })
}

/// Prints events above a status line, which is hidden unless the output is a terminal.
#[derive(Clone)]
struct Screen {
    status: ProgressBar,
    json: bool,
}

impl Screen {
    fn new(json: bool) -> Self {
        let target = if json { ProgressDrawTarget::hidden() } else { ProgressDrawTarget::stdout() };
        let style =
            ProgressStyle::with_template("{wide_msg}").unwrap_or_else(|_| ProgressStyle::default_spinner());
        Self { status: ProgressBar::with_draw_target(None, target).with_style(style), json }
    }

    fn print_event(&self, event: &str, text: &str, fields: impl Serialize) {
        #[derive(Serialize)]
        struct Line<'a, T> {
            event: &'a str,
            message: &'a str,
            #[serde(flatten)]
            fields: T,
        }
        if self.json {
            // The import continues even if stdout is closed.
            let _ = output::json_line(&Line { event, message: text, fields });
        } else {
            self.status.suspend(|| output::line(text));
        }
    }
}

/// The progress counters, with the rate and estimates derived from two samples.
#[derive(Serialize)]
struct Status {
    #[serde(flatten)]
    progress: Progress,
    /// Number of keys in the source when the import started.
    total: u64,
    /// Keys and commands per second.
    rate: u64,
    eta_ms: Option<u64>,
    lag_ms: Option<u64>,
}

impl Status {
    fn new(progress: Progress, total: u64, before: &(BootInstant, Progress), now: BootInstant) -> Self {
        let ms = (now.since(before.0).as_millis() as u64).max(1);
        let done = |it: &Progress| it.written + it.deleted + it.replayed;
        let (rate, read) =
            ((done(&progress) - done(&before.1)) * 1000 / ms, progress.read.saturating_sub(before.1.read));
        let eta_ms =
            total.checked_sub(progress.read).and_then(|left| left.saturating_mul(ms).checked_div(read));
        let lag_ms = progress.synced_at.map(|at| now.since(at).as_millis() as u64);
        Self { progress, total, rate, eta_ms, lag_ms }
    }

    fn text(&self) -> String {
        let Self { progress, total, rate, .. } = self;
        match progress.phase {
            Phase::Receiving if progress.snapshot_bytes == 0 => {
                "waiting for the source to start sending".into()
            }
            Phase::Receiving => format!("receiving snapshots: {}", output::bytes(progress.snapshot_bytes)),
            Phase::Copying => {
                let left = self
                    .eta_ms
                    .map(|ms| format!(", about {} left", output::duration(ms)))
                    .unwrap_or_default();
                format!("copying: {} of about {total} keys, {rate} a second{left}", progress.read)
            }
            Phase::Sweeping => {
                format!("looking for keys that the source has deleted: {} so far", progress.deleted)
            }
            Phase::Following => format!(
                "following: lag {} ({}), {rate} changes a second, {} written",
                output::duration(self.lag_ms.unwrap_or_default()),
                progress.lag_bytes.map_or_else(|| "a primary is not connected".into(), output::bytes),
                counted(progress.written, "key")
            ),
        }
    }
}

pub(super) async fn run(args: ImportArgs) -> Result<Ended, Ended> {
    let (options, began) = (options(&args)?, RealClock.boot());
    let (state, follows) = (options.state.clone(), matches!(options.until, Until::Interrupted));
    let import = Import::prepare(options).await.map_err(Ended::refused)?;
    let (screen, survey, counters) =
        (Screen::new(args.sides.json), import.survey.clone(), import.progress.clone());
    let plan = format!(
        "source: {} on {}; target: {} on {}; state: {}",
        counted(survey.source_keys, "key"),
        counted(survey.source_primaries.len() as u64, "shard"),
        counted(survey.target_keys, "key"),
        counted(survey.target_primaries.len() as u64, "shard"),
        state.display()
    );
    screen.print_event("plan", &plan, &survey);
    if args.step.dry_run {
        screen.print_event("dry_run", "dry run: nothing was changed", json!({}));
        return Ok(Ended::Success);
    }
    let printer = screen.clone();
    let on_event = move |event| match event {
        Event::Notice(text) => printer.print_event("notice", &text, json!({})),
        Event::InSync => {
            printer.print_event("in_sync", if follows { FOLLOWING } else { "in sync" }, json!({}))
        }
        Event::LeftOut(items) => {
            let text = format!("check these before you switch:\n* {}", items.join("\n* "));
            printer.print_event("left_out", &text, json!({ "items": items }));
        }
    };
    let mut running = import.run(Box::new(on_event), Box::pin(super::interruption()?));
    let every = if screen.status.is_hidden() { PROGRESS_INTERVAL } else { TERMINAL_PROGRESS_INTERVAL };
    let mut before = (began, Progress::default());
    let outcome = loop {
        if let Ok(outcome) = tokio::time::timeout(every, &mut running).await {
            break outcome;
        }
        let (progress, now) = (counters.lock().clone(), RealClock.boot());
        let status = Status::new(progress.clone(), survey.source_keys, &before, now);
        before = (now, progress);
        if screen.status.is_hidden() {
            screen.print_event("progress", &status.text(), &status);
        } else {
            screen.status.set_message(status.text());
        }
    };
    screen.status.finish_and_clear();
    let progress = counters.lock().clone();
    conclude(&screen, outcome.map_err(Ended::refused)?, &progress, RealClock.boot().since(began), args.hold)
}

fn conclude(
    screen: &Screen,
    outcome: Outcome,
    progress: &Progress,
    took: Duration,
    hold: u64,
) -> Result<Ended, Ended> {
    let took_ms = took.as_millis() as u64;
    let mut text = format!("wrote {} in {}", counted(progress.written, "key"), output::duration(took_ms));
    let others = [
        (progress.deleted, "deleted"),
        (progress.kept, "kept as they were"),
        (progress.skipped, "left out"),
        (progress.unconfirmed, "unconfirmed and not deleted"),
    ];
    text.extend(
        others.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!(", {count} {what}")),
    );
    let name = match outcome {
        Outcome::CaughtUp => "caught_up",
        Outcome::Scanned => "scanned",
        Outcome::Interrupted => "interrupted",
        Outcome::CutOver(paused) => {
            let paused_ms = paused.as_micros() as f64 / 1000.0;
            let advice = format!(
                "switch your clients to the target now: it has every write, after a pause of {paused_ms:.1} ms\n\
                 The source blocks writes for {}. To go back to it, run CLIENT UNPAUSE on each of its primaries.",
                output::duration(hold * 1000)
            );
            screen.print_event("switch", &advice, json!({ "paused_ms": paused_ms, "hold_seconds": hold }));
            "cut_over"
        }
    };
    screen.print_event("done", &text, json!({ "outcome": name, "took_ms": took_ms, "progress": progress }));
    if outcome == Outcome::Interrupted {
        let message = "interrupted: run the same command again to resume".into();
        return Err(Ended::Failure { code: Code::Interrupted, message });
    }
    Ok(Ended::Success)
}
