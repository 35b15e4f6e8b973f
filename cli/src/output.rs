//! Exit codes and printing: tables for people, JSON for programs.

pub(crate) use crate::time::{duration, time};

use comfy_table::{ColumnConstraint, Table, Width, presets};
use serde::Serialize;
use std::io::{IsTerminal, Write};

/// No line is wider on a terminal.
pub(crate) const WIDTH: usize = 100;
/// A last column is not made narrower than this.
const LAST_MIN: usize = 20;
/// Between two columns.
const GAP: usize = 2;

/// The exit codes; a contract with scripts (docs/reference/cli.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Code {
    /// It was refused, or could not be asked: nothing has changed.
    Refused = 1,
    /// The command line makes no sense. clap uses the same number.
    Usage = 2,
    /// It was asked for and no answer came: it may have been done.
    Unknown = 3,
    /// Somebody pressed Ctrl-C: what was asked for goes on. Shells say the same of a program that did not survive it.
    Interrupted = 130,
}

/// How a subcommand ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ended {
    /// Exit code 0.
    Well,
    /// Another exit code, and why.
    Badly { code: Code, message: String },
    /// This exit code; why was said already, by a process that this one started.
    Said { code: u8 },
    /// Not at all: the process goes on as the program that now lies at its path.
    Anew,
}

impl Ended {
    pub(crate) fn refused(why: impl ToString) -> Self {
        Self::Badly { code: Code::Refused, message: why.to_string() }
    }

    /// Why it did not end well.
    pub(crate) fn why(&self) -> &str {
        match self {
            Self::Badly { message, .. } => message,
            Self::Well | Self::Said { .. } | Self::Anew => "",
        }
    }

    pub(crate) fn usage(why: impl ToString) -> Self {
        Self::Badly { code: Code::Usage, message: why.to_string() }
    }
}

/// Prints a line. A reader that went away (`capstan nodes | head -1`) is no error.
pub(crate) fn line(text: impl AsRef<str>) {
    verbatim(within(text.as_ref(), width()));
}

/// The same for what is read by programs or copied by people: it stays one line on a terminal, too.
pub(crate) fn verbatim(text: impl AsRef<str>) {
    let _ = write(text.as_ref(), "\n");
}

/// Prints a line for a reader who is to go on reading; an error if he has gone.
pub(crate) fn line_for_a_reader(text: impl AsRef<str>) -> Result<(), Ended> {
    write(text.as_ref(), "\n").map_err(|_| Ended::Well)
}

/// Prints a text as it is.
pub(crate) fn text(text: &str) -> Result<(), Ended> {
    write(text, "").map_err(|_| Ended::Well)
}

fn write(text: &str, end: &str) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    write!(out, "{text}{end}")?;
    out.flush()
}

/// Whether a person looks at what is printed.
pub(crate) fn on_a_terminal() -> bool {
    std::io::stdout().is_terminal()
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

/// Prints a value as JSON in one line, for a reader who is to go on reading.
pub(crate) fn json_line(value: &impl Serialize) -> Result<(), Ended> {
    let text = serde_json::to_string(value)
        .map_err(|why| Ended::refused(format!("cannot encode the result as JSON: {why}")))?;
    line_for_a_reader(text)
}

/// A table without lines: the columns stay apart, `awk` and `grep` stay useful.
pub(crate) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) {
    // Whoever reads no further has seen enough.
    let _ = more_of_a_table(header, rows, 0);
}

/// A table for a reader who is to go on reading, without its first lines: they were printed before.
pub(crate) fn more_of_a_table(
    header: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
    known: usize,
) -> Result<(), Ended> {
    let header = header.iter().map(|name| (*name).to_owned()).collect();
    let rows: Vec<Vec<String>> = std::iter::once(header).chain(rows).collect();
    lay_out(&rows, width()).iter().skip(known).try_for_each(line_for_a_reader)
}

/// Lines of a name and a text each, as wide as whoever reads them wants them.
pub(crate) fn lay_out_here(rows: impl IntoIterator<Item = (&'static str, String)>) -> Vec<String> {
    let rows: Vec<Vec<String>> = rows.into_iter().map(|(name, text)| vec![name.to_owned(), text]).collect();
    lay_out(&rows, width())
}

fn width() -> usize {
    if on_a_terminal() { WIDTH } else { usize::MAX }
}

/// The lines of a table. Only the last column wraps, or has cells of several lines.
fn lay_out(rows: &[Vec<String>], width: usize) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    for (last, others) in rows.iter().filter_map(|row| row.split_last()) {
        table.add_row(others.iter().map(|cell| printable(cell)).chain([within(last, usize::MAX)]));
    }
    let before: usize =
        table.column_max_content_widths().iter().rev().skip(1).map(|it| usize::from(*it) + GAP).sum();
    let room = width.saturating_sub(before).max(LAST_MIN).try_into().unwrap_or(u16::MAX);
    table.column_iter_mut().for_each(|column| _ = column.set_padding((0, GAP as u16)));
    if let Some(last) = table.column_iter_mut().last() {
        last.set_padding((0, 0)).set_constraint(ColumnConstraint::UpperBoundary(Width::Fixed(room)));
    }
    table.lines().map(|line| line.trim_end().to_owned()).collect()
}

/// A text with its control characters escaped, so that it cannot break a row or steer a terminal.
pub(crate) fn printable(text: &str) -> String {
    let escaped = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    text.chars().map(escaped).collect()
}

/// Wraps each line at the width, with a hanging indent, and makes it [`printable`].
pub(crate) fn within(text: &str, width: usize) -> String {
    let fit = |line: &str| {
        if line.chars().count() <= width {
            return line.to_owned();
        }
        let indent = " ".repeat(line.len() - line.trim_start().len());
        let parts = folded(line, width.saturating_sub(indent.len() + GAP));
        format!("{indent}{}", parts.join(&format!("\n{indent}{:GAP$}", "")))
    };
    text.split('\n').map(|line| fit(&printable(line))).collect::<Vec<_>>().join("\n")
}

/// A text in lines of at most this many characters, cut at spaces; a longer word stays whole.
fn folded(text: &str, width: usize) -> Vec<String> {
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

/// A clause on how long clients were paused, if the node has reported that.
pub(crate) fn paused(us: Option<u64>) -> String {
    us.map(|us| format!("; clients were paused for {:.1} ms", us as f64 / 1000.0)).unwrap_or_default()
}

/// A count with its noun, in the plural unless it is 1.
pub(crate) fn counted(count: u64, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

/// Bytes as people read them.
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
    fn a_table_is_as_wide_as_it_may_be_and_its_last_column_goes_on_below_itself() {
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
    fn a_long_line_goes_on_below_itself_and_others_stay_as_they_are() {
        assert_eq!(within("a   b\n one two three four", 13), "a   b\n one two\n   three four");
    }
}
