//! Exit codes and printing: tables for people, JSON for programs.

pub(crate) use crate::time::{duration, time};

use comfy_table::{ColumnConstraint, Table, Width, presets};
use serde::Serialize;
use std::io::{IsTerminal, Write};
use std::rc::Rc;

tokio::task_local! {
    /// Takes the lines that a subcommand prints while the console runs it.
    static CAPTURE: Rc<dyn Fn(&str)>;
}

/// Maximum line width on a terminal.
pub(crate) const WIDTH: usize = 100;
/// Minimum width of a table's last column.
const LAST_COLUMN_WIDTH_MIN: usize = 20;
/// Number of spaces between columns.
const GAP: usize = 2;

/// The exit codes. Scripts rely on them (docs/reference/cli.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Code {
    /// The request was refused or could not be sent. Nothing has changed.
    Refused = 1,
    /// The command line is invalid. clap uses the same code.
    Usage = 2,
    /// The request was sent but not answered. It may have taken effect.
    Unknown = 3,
    /// Interrupted by Ctrl-C or SIGTERM. A request that was already sent is not cancelled. Shells use the same code for
    /// a program killed by SIGINT.
    Interrupted = 130,
}

/// How a subcommand ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ended {
    /// Exit code 0.
    Success,
    /// A non-zero exit code, with a message to print.
    Failure { code: Code, message: String },
    /// Exit with this code without a message, because the reason has already been printed, for example by a
    /// child process.
    Reported { code: u8 },
    /// Instead of exiting, re-execute the binary that is now installed at this program's path.
    Reexec,
}

impl Ended {
    pub(crate) fn refused(why: impl ToString) -> Self {
        Self::Failure { code: Code::Refused, message: why.to_string() }
    }

    /// Returns the failure message, or an empty string if there is none.
    pub(crate) fn why(&self) -> &str {
        match self {
            Self::Failure { message, .. } => message,
            Self::Success | Self::Reported { .. } | Self::Reexec => "",
        }
    }

    pub(crate) fn usage(why: impl ToString) -> Self {
        Self::Failure { code: Code::Usage, message: why.to_string() }
    }
}

/// Prints a line, wrapped on a terminal. A closed pipe (`capstan nodes | head -1`) is not an error.
pub(crate) fn line(text: impl AsRef<str>) {
    verbatim(wrap(text.as_ref(), width()));
}

/// Prints a line without wrapping it, for text that programs parse or users copy.
pub(crate) fn verbatim(text: impl AsRef<str>) {
    let _ = write(text.as_ref(), "\n");
}

/// Prints a line without wrapping it. Returns `Err(Ended::Success)` if the write fails, so that the caller
/// stops when the reader has gone.
pub(crate) fn try_line(text: impl AsRef<str>) -> Result<(), Ended> {
    write(text.as_ref(), "\n").map_err(|_| Ended::Success)
}

/// Prints text unchanged, without a trailing newline.
pub(crate) fn text(text: &str) -> Result<(), Ended> {
    write(text, "").map_err(|_| Ended::Success)
}

/// Runs `subcommand`, and passes what it prints to `take` instead of stdout.
pub(crate) async fn capture<T>(take: impl Fn(&str) + 'static, subcommand: impl Future<Output = T>) -> T {
    CAPTURE.scope(Rc::new(take), subcommand).await
}

fn write(text: &str, end: &str) -> std::io::Result<()> {
    if CAPTURE.try_with(|take| take(text)).is_ok() {
        return Ok(());
    }
    let mut out = std::io::stdout().lock();
    write!(out, "{text}{end}")?;
    out.flush()
}

/// Returns whether what is printed goes to a terminal.
pub(crate) fn on_a_terminal() -> bool {
    CAPTURE.try_with(|_| ()).is_err() && std::io::stdout().is_terminal()
}

/// Prints an explanation below a table, on a terminal only: a script gets the rows alone.
pub(crate) fn legend(text: &str) {
    if on_a_terminal() {
        line(format!("\n{text}"));
    }
}

/// Prints a value as JSON, over several lines.
pub(crate) fn json(value: &impl Serialize) {
    match serde_json::to_string_pretty(value) {
        Ok(text) => verbatim(text),
        Err(why) => drop(writeln!(std::io::stderr(), "capstan: cannot encode the result as JSON: {why}")),
    }
}

/// Prints a value as one line of JSON. Returns an error if the reader has gone.
pub(crate) fn json_line(value: &impl Serialize) -> Result<(), Ended> {
    let text = serde_json::to_string(value)
        .map_err(|why| Ended::refused(format!("cannot encode the result as JSON: {why}")))?;
    try_line(text)
}

/// Prints a table without borders, so that it works with `awk` and `grep`.
pub(crate) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) {
    // A closed pipe is not an error.
    let _ = continue_table(header, rows, 0);
}

/// Prints a table, skipping the first `known` lines, which were printed earlier. Returns an error if the
/// reader has gone.
pub(crate) fn continue_table(
    header: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
    known: usize,
) -> Result<(), Ended> {
    let header = header.iter().map(|name| (*name).to_owned()).collect();
    let rows: Vec<Vec<String>> = std::iter::once(header).chain(rows).collect();
    lay_out(&rows, width()).iter().skip(known).try_for_each(try_line)
}

/// Formats pairs of a name and a text as two columns, wrapped if stdout is a terminal.
pub(crate) fn lay_out_pairs(rows: impl IntoIterator<Item = (&'static str, String)>) -> Vec<String> {
    let rows: Vec<Vec<String>> = rows.into_iter().map(|(name, text)| vec![name.to_owned(), text]).collect();
    lay_out(&rows, width())
}

fn width() -> usize {
    if on_a_terminal() { WIDTH } else { usize::MAX }
}

/// Formats `rows` as the lines of a table. Only the last column wraps or may have multi-line cells.
fn lay_out(rows: &[Vec<String>], width: usize) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    for (last, others) in rows.iter().filter_map(|row| row.split_last()) {
        table.add_row(others.iter().map(|cell| printable(cell)).chain([wrap(last, usize::MAX)]));
    }
    let before: usize =
        table.column_max_content_widths().iter().rev().skip(1).map(|it| usize::from(*it) + GAP).sum();
    let room = width.saturating_sub(before).max(LAST_COLUMN_WIDTH_MIN).try_into().unwrap_or(u16::MAX);
    table.column_iter_mut().for_each(|column| _ = column.set_padding((0, GAP as u16)));
    if let Some(last) = table.column_iter_mut().last() {
        last.set_padding((0, 0)).set_constraint(ColumnConstraint::UpperBoundary(Width::Fixed(room)));
    }
    table.lines().map(|line| line.trim_end().to_owned()).collect()
}

/// Escapes control characters, so that the text cannot break a row, control the terminal or change the
/// direction of the text after it.
pub(crate) fn printable(text: &str) -> String {
    let is_control =
        |c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let escaped = |c: char| if is_control(c) { c.escape_default().to_string() } else { c.to_string() };
    text.chars().map(escaped).collect()
}

/// Wraps each line at `width`, with a hanging indent, and makes it [`printable`].
pub(crate) fn wrap(text: &str, width: usize) -> String {
    let fit = |line: &str| {
        if line.chars().count() <= width {
            return line.to_owned();
        }
        let indent = " ".repeat(line.len() - line.trim_start().len());
        let parts = split_at_width(line, width.saturating_sub(indent.len() + GAP));
        format!("{indent}{}", parts.join(&format!("\n{indent}{:GAP$}", "")))
    };
    text.split('\n').map(|line| fit(&printable(line))).collect::<Vec<_>>().join("\n")
}

/// Splits `text` at spaces into lines of at most `width` characters. A longer word is not split.
pub(crate) fn split_at_width(text: &str, width: usize) -> Vec<String> {
    let (mut lines, mut line) = (Vec::new(), String::new());
    for word in text.split(' ') {
        if !line.is_empty() && line.chars().count() + 1 + word.chars().count() > width {
            lines.push(std::mem::take(&mut line));
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);
    }
    lines.push(line);
    lines
}

/// Formats a clause on how long clients were paused (`us` microseconds), or an empty string for `None`.
pub(crate) fn paused(us: Option<u64>) -> String {
    us.map(|us| format!("; clients were paused for {:.1} ms", us as f64 / 1000.0)).unwrap_or_default()
}

/// Formats a count with its noun, in the plural unless the count is 1.
pub(crate) fn counted(count: u64, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

/// Formats a size in B, KiB, MiB or GiB.
pub(crate) fn bytes(count: u64) -> String {
    match count {
        0..1024 => format!("{count} B"),
        1024..1_048_576 => format!("{} KiB", count >> 10),
        1_048_576..10_737_418_240 => format!("{} MiB", count >> 20),
        _ => format!("{} GiB", count >> 30),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_fits_the_width_by_wrapping_its_last_column() {
        let row = |cells: &[&str]| cells.iter().map(|cell| (*cell).to_owned()).collect::<Vec<_>>();
        let rows = [row(&["A", "WHY"]), row(&["1", "one two three four five"]), row(&["22", "x\ny"])];
        assert_eq!(lay_out(&rows, 24), ["A   WHY", "1   one two three four", "    five", "22  x", "    y"]);
        assert_eq!(lay_out(&rows[..2], usize::MAX)[1], "1  one two three four five");
        let rows = [row(&["a\nb", "\x1b[2J"]), row(&["日本", "x"])];
        assert_eq!(lay_out(&rows, 80), ["a\\nb  \\u{1b}[2J", "日本  x"]);
    }

    #[test]
    fn a_size_changes_its_unit() {
        assert_eq!(
            (bytes(1023), bytes(2048), bytes(5 << 20)),
            ("1023 B".into(), "2 KiB".into(), "5 MiB".into())
        );
    }

    #[test]
    fn only_long_lines_are_wrapped() {
        assert_eq!(wrap("a   b\n one two three four", 13), "a   b\n one two\n   three four");
    }
}
