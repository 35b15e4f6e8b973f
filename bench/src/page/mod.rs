//! Turns saved results into the Markdown tables and SVG charts of the benchmark page. They show no targets.

mod chart;
mod markdown;

use crate::report::{Better, Report, Row};
use crate::stats::{median, paired_ratio};
use std::io;
use std::path::{Path, PathBuf};

/// The rows of one report that have the same title.
struct Table<'a> {
    rows: Vec<&'a Row>,
    /// The name of the server whose figures are in `redis`, for rows that do not name their servers.
    peer: &'a str,
}

impl<'a> Table<'a> {
    /// Groups the rows that have figures, in the order in which their titles first appear.
    fn all(report: &'a Report) -> Vec<Self> {
        let peer = report.servers.iter().map(|server| server.name.as_str()).find(|name| *name != "capstan");
        let mut tables: Vec<Self> = Vec::new();
        for row in report.rows.iter().filter(|row| !row.capstan.is_empty() && !row.is_unlisted) {
            match tables.iter_mut().find(|table| table.title() == title(row)) {
                Some(table) => table.rows.push(row),
                None => tables.push(Self { rows: vec![row], peer: peer.unwrap_or("other") }),
            }
        }
        tables
    }

    fn title(&self) -> String {
        title(self.rows[0])
    }

    /// Returns which figures are better, if the table compares servers.
    fn direction(&self) -> Option<&'static str> {
        self.rows[0].better.map(|better| match better {
            Better::Lower => "lower",
            Better::Higher => "higher",
        })
    }

    fn has_ratios(&self) -> bool {
        self.rows.iter().any(|row| ratio(row).is_some())
    }

    /// Returns the names of the servers that have a figure in any row.
    fn servers(&self) -> Vec<String> {
        distinct(self.rows.iter().flat_map(|row| self.medians(row)).map(|(server, _)| server))
    }

    /// Returns the name and the median of each server that has figures in the row.
    fn medians(&self, row: &Row) -> Vec<(String, f64)> {
        let mut all: Vec<(&str, &[f64])> =
            row.by_server.iter().map(|series| (series.server.as_str(), &series.runs[..])).collect();
        if all.is_empty() {
            all = vec![("capstan", &row.capstan), (self.peer, &row.redis)];
        }

        let medians = all.into_iter().map(|(server, runs)| (server_name(server), median(runs)));
        medians.filter(|(_, median)| median.is_finite()).collect()
    }

    fn median_of(&self, row: &Row, server: &str) -> Option<f64> {
        self.medians(row).into_iter().find(|(name, _)| name == server).map(|(_, median)| median)
    }

    fn chart_file(&self, report_name: &str) -> String {
        let name = self.rows[0].caption.as_ref().map_or(self.rows[0].unit, |caption| &caption.chart);
        let words = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        format!("{report_name}-{}.svg", words.collect::<Vec<_>>().join("-").to_lowercase())
    }
}

/// Returns the title of the row's table.
fn title(row: &Row) -> String {
    match (&row.caption, row.unit.strip_prefix("us ")) {
        (Some(caption), _) => caption.title.clone(),
        (None, Some(rest)) => format!("Microseconds {rest}"),
        (None, None) => capitalized(row.unit),
    }
}

fn label(row: &Row) -> &str {
    row.caption.as_ref().map_or(&row.name, |caption| &caption.label)
}

/// Returns Capstan's figure divided by the better peer's, if there is one.
fn ratio(row: &Row) -> Option<f64> {
    let ratio = match row.capstan.len() == row.redis.len() {
        true => paired_ratio(&row.capstan, &row.redis),
        false => median(&row.capstan) / median(&row.redis),
    };
    Some(ratio).filter(|ratio| ratio.is_finite())
}

/// Returns a server's name as it is spelled in prose.
pub(crate) fn server_name(name: &str) -> String {
    if matches!(name, "etcd" | "twemproxy") { name.to_owned() } else { capitalized(name) }
}

fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

fn distinct(texts: impl Iterator<Item = String>) -> Vec<String> {
    texts.fold(Vec::new(), |mut distinct, text| {
        if !distinct.contains(&text) {
            distinct.push(text);
        }
        distinct
    })
}

/// Formats a figure with three significant digits (two below 1), or as a whole number with separators.
fn figure(value: f64) -> String {
    match value.abs() {
        _ if !value.is_finite() => "-".into(),
        1000.0.. => {
            let mut digits = format!("{:.0}", value.abs());
            (1..digits.len()).rev().skip(2).step_by(3).for_each(|at| digits.insert(at, ','));
            if value < 0.0 { format!("-{digits}") } else { digits }
        }
        100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        0.1.. => format!("{value:.2}"),
        0.0 => "0".into(),
        small => format!("{value:.*}", (1.0 - small.log10().floor()) as usize),
    }
}

/// Formats a count for a label, with separators.
pub(crate) fn count(number: u64) -> String {
    if number < 1000 { number.to_string() } else { figure(number as f64) }
}

/// Draws all tables of a report into one SVG image.
pub(crate) fn overview(report: &Report) -> String {
    chart::draw(&Table::all(report))
}

/// Reads the JSON `files` of earlier runs, and writes `tables.md` and a chart for each table into `out`.
pub(crate) fn draw(files: &[PathBuf], out: &Path) -> io::Result<()> {
    let reports = files.iter().map(|file| Report::read(file)).collect::<io::Result<Vec<_>>>()?;
    std::fs::create_dir_all(out)?;
    let mut page = markdown::setup(&reports);
    for (file, report) in files.iter().zip(&reports) {
        let name = file.file_stem().unwrap_or_default().to_string_lossy();
        page += &markdown::section(&name, report);
        for table in Table::all(report) {
            std::fs::write(out.join(table.chart_file(&name)), chart::draw(&[table]))?;
        }
    }
    std::fs::write(out.join("tables.md"), page)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::Kind;

    #[test]
    fn figures_have_three_digits_or_separators() {
        let figures = [0.456, 12.34, 123.4, 1234.0, 123_456.0, 1_234_567.0, f64::NAN].map(figure);
        assert_eq!(figures, ["0.46", "12.3", "123", "1,234", "123,456", "1,234,567", "-"]);
    }

    #[test]
    fn small_figures_keep_two_digits() {
        assert_eq!([0.0, 0.0036, 0.052, 0.1].map(figure), ["0", "0.0036", "0.052", "0.10"]);
    }

    #[test]
    fn tables_show_captions_but_no_target_or_output_path() {
        let pause = Row { bound: Some(777.0), ..Row::single("hold".into(), "ms", 5.0) };
        let rows =
            vec![pause.clone().captioned(("pause", "Client pause, in ms"), "Median"), pause.unlisted()];
        let command = "capstan-bench moves --out some/where --log --out=else".into();
        let page = markdown::section("moves", &Report { command, ..Report::new("moves", Vec::new(), rows) });
        let expected = "\n## moves\n\n`capstan-bench moves --log`\n\n![Client pause, in ms](moves-pause.svg)\n\n\
                        | Client pause, in ms | Capstan |\n| --- | ---: |\n| Median | 5.00 |\n";
        assert_eq!(page, expected);
    }

    #[test]
    fn saved_results_become_tables_and_charts() {
        let peer = |binary: &str| Kind::Redis { binary: binary.into() };
        let kinds =
            [Kind::CapstanEmulated { binary: "capstan".into() }, peer("redis"), peer("valkey-server")];
        let row = |name: &str, figures: [f64; 3]| {
            Row::compared(
                name.into(),
                "us per GET",
                Better::Lower,
                &kinds,
                &figures.map(|figure| vec![figure]),
            )
        };
        let rows = vec![
            row("a < b", [1.0, 4.0, 2.0]),
            row("none", [0.0, 0.0, f64::NAN]),
            Row::summary("median".into(), 0.5, None),
        ];
        let dir = tempfile::tempdir().unwrap();
        Report::new("reads", Vec::new(), rows).write(dir.path()).unwrap();
        draw(&[dir.path().join("reads.json")], dir.path()).unwrap();
        let read = |name| std::fs::read_to_string(dir.path().join(name)).unwrap();
        let (page, chart) = (read("tables.md"), read("reads-us-per-get.svg"));
        assert!(page.contains("| a < b | 1.00 | 4.00 | 2.00 | 0.50 |"), "{page}");
        assert!(page.contains("| none | 0 | 0 | - | - |") && page.contains("| median | 0.50 |"), "{page}");
        assert!(
            chart.contains("a &lt; b") && chart.contains(">Valkey<") && chart.contains(">2.00<"),
            "{chart}"
        );
    }

    #[test]
    fn a_file_that_is_no_report_is_named_in_the_error() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("other.json"), "{}").unwrap();
        let error = draw(&[dir.path().join("other.json")], dir.path()).unwrap_err();
        assert!(error.to_string().contains("other.json"), "{error}");
    }
}
