//! How a verb ends and what it prints: tables for people, JSON for programs, one exit code for each kind of end.

use capstan_proto::env::UnixMs;
use serde::Serialize;
use std::io::{IsTerminal, Write};

/// No line is wider on a terminal.
pub(crate) const WIDTH: usize = 100;
/// A last column is not made narrower than this.
const LAST_MIN: usize = 20;
/// Between two columns.
const GAP: usize = 2;

/// The exit codes; a contract with scripts (docs/operations.md).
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

/// How a verb ended.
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

/// Prints a value as JSON, over several lines.
pub(crate) fn json(value: &impl Serialize) {
    match serde_json::to_string_pretty(value) {
        Ok(text) => verbatim(text),
        Err(why) => crate::logging::error(&format!("this answer has no form in JSON: {why}")),
    }
}

/// Prints a value as JSON in one line, for a reader who is to go on reading.
pub(crate) fn json_line(value: &impl Serialize) -> Result<(), Ended> {
    let text = serde_json::to_string(value)
        .map_err(|why| Ended::refused(format!("this answer has no form in JSON: {why}")))?;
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

/// The lines of a table. A last column that would pass the width goes on below itself, as does one of several lines.
fn lay_out(rows: &[Vec<String>], width: usize) -> Vec<String> {
    let columns = rows.iter().map(Vec::len).max().unwrap_or_default();
    let wide = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or_default()
    };
    let widths: Vec<usize> = (0..columns.saturating_sub(1)).map(|column| wide(column) + GAP).collect();
    let before: usize = widths.iter().sum();
    let room = width.saturating_sub(before).max(LAST_MIN);
    let mut lines = Vec::new();
    for row in rows {
        let cells = row.iter().zip(&widths);
        let mut begin: String = cells.map(|(cell, width)| format!("{cell:width$}")).collect();
        for part in row.last().into_iter().flat_map(|last| folded(last, room)) {
            lines.push(format!("{begin}{part}").trim_end().to_owned());
            begin = " ".repeat(before);
        }
    }
    lines
}

/// A text whose lines go on below themselves, indented, where they would pass the width.
pub(crate) fn within(text: &str, width: usize) -> String {
    let fit = |line: &str| {
        if line.chars().count() <= width {
            return line.to_owned();
        }
        let indent = " ".repeat(line.len() - line.trim_start().len());
        let parts = folded(line, width.saturating_sub(indent.len() + GAP));
        format!("{indent}{}", parts.join(&format!("\n{indent}{:GAP$}", "")))
    };
    text.split('\n').map(fit).collect::<Vec<_>>().join("\n")
}

/// A text in lines of at most this many characters, cut at spaces; a longer word stays whole.
fn folded(text: &str, width: usize) -> Vec<String> {
    let mut lines = Vec::new();
    for paragraph in text.split('\n') {
        let mut line = String::new();
        for word in paragraph.split(' ') {
            if !line.is_empty() && line.chars().count() + 1 + word.chars().count() > width {
                lines.push(std::mem::take(&mut line));
            }
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
        lines.push(line);
    }
    lines
}

/// Milliseconds since 1970 as `2026-11-22T20:07:44.123Z`.
pub(crate) fn time(ms: u64) -> String {
    let (days, of_day) = (ms / 86_400_000, ms % 86_400_000);
    // Days since 0000-03-01, in years that end with February (Howard Hinnant's civil_from_days).
    let shifted = days + 719_468;
    let (era, of_era) = (shifted / 146_097, shifted % 146_097);
    let year_of_era = (of_era - of_era / 1460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * of_year + 2) / 153;
    let day = of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = era * 400 + year_of_era + u64::from(month <= 2);
    let (hour, minute) = (of_day / 3_600_000, of_day / 60_000 % 60);
    format!(
        "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{:02}.{:03}Z",
        of_day / 1000 % 60,
        of_day % 1000
    )
}

/// Reads such a time; the milliseconds may be missing.
pub(crate) fn read_time(text: &str) -> Result<UnixMs, String> {
    let bad = || format!("'{text}' is no time like 2026-11-22T20:07:44Z");
    let (date, clock) = text.strip_suffix('Z').and_then(|text| text.split_once('T')).ok_or_else(bad)?;
    let numbers = |text: &str, gap: char| -> Option<[u64; 3]> {
        let all: Option<Vec<u64>> = text.split(gap).map(|part| part.parse().ok()).collect();
        all?.try_into().ok()
    };
    let (clock, ms) = clock.split_once('.').unwrap_or((clock, "0"));
    let [year, month, day] = numbers(date, '-').ok_or_else(bad)?;
    let [hour, minute, second] = numbers(clock, ':').ok_or_else(bad)?;
    let ms: u64 = ms.parse().ok().filter(|ms| *ms < 1000).ok_or_else(bad)?;
    let sane = (1970..=9999).contains(&year) && (1..=12).contains(&month) && (1..=31).contains(&day);
    if !sane || hour > 23 || minute > 59 || second > 59 {
        return Err(bad());
    }
    // The reverse of `time`.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 1 - 719_468;
    Ok(UnixMs((((days * 24 + hour) * 60 + minute) * 60 + second) * 1000 + ms))
}

/// A duration as people read it: `850 ms`, `4.2 s`, `3 min`.
pub(crate) fn duration(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms} ms"),
        1000..120_000 => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
        _ => format!("{} min", ms / 60_000),
    }
}

/// So many of a thing.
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
    fn times_are_printed_as_utc_through_leap_years_and_year_ends() {
        assert_eq!(time(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(time(951_782_400_000), "2000-02-29T00:00:00.000Z");
        assert_eq!(time(1_767_225_599_999), "2025-12-31T23:59:59.999Z");
        assert_eq!(time(1_795_378_064_001), "2026-11-22T20:07:44.001Z");
    }

    #[test]
    fn a_time_that_was_printed_reads_back_and_nothing_else_does() {
        for ms in [0, 951_782_400_000, 951_868_800_000, 1_767_225_599_999, 1_795_378_064_001] {
            assert_eq!(read_time(&time(ms)), Ok(UnixMs(ms)), "{}", time(ms));
        }
        assert_eq!(read_time("1970-01-02T00:00:01Z"), Ok(UnixMs(86_401_000)));
        for text in [
            "",
            "now",
            "2026-13-01T00:00:00Z",
            "2026-11-22 20:07:44",
            "2026-11-22T24:00:00Z",
            "-1-1-1T1:1:1Z",
        ] {
            assert!(read_time(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_table_is_as_wide_as_it_may_be_and_its_last_column_goes_on_below_itself() {
        let row = |cells: &[&str]| cells.iter().map(|cell| (*cell).to_owned()).collect::<Vec<_>>();
        let rows = [row(&["A", "WHY"]), row(&["1", "one two three four five"]), row(&["22", "x\ny"])];
        assert_eq!(lay_out(&rows, 24), ["A   WHY", "1   one two three four", "    five", "22  x", "    y"]);
        assert_eq!(lay_out(&rows[..2], usize::MAX)[1], "1  one two three four five");
    }

    #[test]
    fn durations_and_sizes_change_their_unit_where_a_person_would() {
        assert_eq!(
            (duration(999), duration(1250), duration(600_000)),
            ("999 ms".into(), "1.2 s".into(), "10 min".into())
        );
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
