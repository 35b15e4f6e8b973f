//! Progress output for long subcommands: a bar on a terminal, otherwise periodic lines. Nothing is shown with
//! `--json`.

use crate::{logging, output};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::time::Duration;

const PRINT_INTERVAL: Duration = Duration::from_secs(2);

/// Prints a line whenever the status changes.
pub(crate) struct StatusLines {
    last: String,
    json: bool,
}

impl StatusLines {
    pub(crate) fn new(json: bool) -> Self {
        Self { last: String::new(), json }
    }

    /// The line that was printed last.
    pub(crate) fn last(&self) -> &str {
        &self.last
    }

    pub(crate) fn print(&mut self, what: &str) {
        if !self.json && self.last != what {
            output::line(format!("  {what}"));
            what.clone_into(&mut self.last);
        }
    }

    /// Prints a warning. With `--json` it goes to stderr, so that a script's log has it too.
    pub(crate) fn warn(&mut self, what: &str) {
        let warning = format!("warning: {what}");
        if self.json { logging::error(&warning) } else { self.print(&warning) }
    }
}

/// Shows how much of a total is done. Dropping it clears its bar.
pub(crate) struct Meter {
    bar: ProgressBar,
    what: &'static str,
    printed: Duration,
    json: bool,
}

impl Meter {
    pub(crate) fn new(what: &'static str, all: u64, json: bool) -> Self {
        let style = ProgressStyle::with_template("[{bar:20}] {percent:>3}% {wide_msg}");
        let style = style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("#.");
        let bar = ProgressBar::with_draw_target(Some(all), ProgressDrawTarget::stdout()).with_style(style);
        Self { bar, what, printed: Duration::ZERO, json }
    }

    /// Sets the progress to `done`, and shows an estimate of the remaining time.
    pub(crate) fn at(&mut self, done: u64) {
        let all = self.bar.length().unwrap_or_default();
        if (1..all).contains(&done) {
            let left = self.bar.elapsed().as_millis() * u128::from(all - done) / u128::from(done);
            self.show(done, format!("{}, about {} left", self.what, output::duration(left as u64)));
        }
    }

    /// Sets the progress to `done`, and shows `text`.
    pub(crate) fn show(&mut self, done: u64, text: String) {
        if self.json {
            return;
        }
        if !self.bar.is_hidden() {
            self.bar.set_message(output::printable(&text));
            self.bar.set_position(done);
        } else if self.bar.elapsed() >= self.printed + PRINT_INTERVAL {
            self.printed = self.bar.elapsed();
            let percent = done.saturating_mul(100) / self.bar.length().unwrap_or_default().max(1);
            output::line(format!("  {percent}% {text}"));
        }
    }
}
