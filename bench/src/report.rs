//! Formats the results as text, and saves them as JSON and as a chart.

use crate::proc::Machine;
use crate::servers::{Configuration, Named};
use crate::stats::{median, paired_ratio};
use serde::{Deserialize, Deserializer, Serialize};
use std::fmt::Write as _;
use std::io;
use std::path::Path;

/// Whether lower or higher figures are better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Better {
    Lower,
    Higher,
}

/// One server's figures in a row.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Series {
    pub(crate) server: String,
    /// The value of each run.
    #[serde(deserialize_with = "saved_figures")]
    pub(crate) runs: Vec<f64>,
}

/// The unit of a row. The alias keeps serde from borrowing it from the JSON text.
type Unit = &'static str;

/// A table of the benchmark page: the short name of its chart, and a title with the measure and its unit.
pub(crate) type Topic = (&'static str, &'static str);

/// Where and under which label a row appears in the tables and charts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Caption {
    /// The ending of the chart's file name.
    pub(crate) chart: String,
    pub(crate) title: String,
    pub(crate) label: String,
}

/// One measurement on the servers, with all its runs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Row {
    /// The name of the measurement, such as `SET pipeline 16`.
    pub(crate) name: String,
    /// The unit of the values.
    #[serde(deserialize_with = "saved_unit")]
    pub(crate) unit: Unit,
    /// Capstan's value in each run.
    #[serde(deserialize_with = "saved_figures")]
    pub(crate) capstan: Vec<f64>,
    /// The better peer's value in each run, paired with `capstan`.
    #[serde(deserialize_with = "saved_figures")]
    pub(crate) redis: Vec<f64>,
    /// The value that is compared with `bound`: the median of the paired ratios, or of Capstan's values if
    /// the bound is absolute.
    #[serde(deserialize_with = "saved_figure")]
    pub(crate) result: f64,
    /// The highest acceptable `result`.
    pub(crate) bound: Option<f64>,
    /// Additional details, such as latencies and operations per second.
    pub(crate) notes: Vec<String>,
    /// The figures of every server, Capstan's first. Empty if the scenario records only `capstan` and
    /// `redis`.
    pub(crate) by_server: Vec<Series>,
    /// How the better peer was chosen, if the row has `by_server`.
    pub(crate) better: Option<Better>,
    /// Without a caption, tables and charts show the row's unit and name.
    pub(crate) caption: Option<Caption>,
    /// Whether tables and charts leave the row out, because other rows show its figures better.
    #[serde(default)]
    pub(crate) is_unlisted: bool,
}

/// Reads a figure. JSON has `null` in place of a figure that is not finite.
fn saved_figure<'de, D: Deserializer<'de>>(json: D) -> Result<f64, D::Error> {
    Ok(Option::deserialize(json)?.unwrap_or(f64::NAN))
}

fn saved_figures<'de, D: Deserializer<'de>>(json: D) -> Result<Vec<f64>, D::Error> {
    Ok(Vec::<Option<f64>>::deserialize(json)?.into_iter().map(|figure| figure.unwrap_or(f64::NAN)).collect())
}

/// Reads a unit, and leaks it: saved rows are needed until the program exits.
fn saved_unit<'de, D: Deserializer<'de>>(json: D) -> Result<Unit, D::Error> {
    Ok(String::deserialize(json)?.leak())
}

impl Row {
    /// Compares the first server's runs with those of the best other server. `figures` has the runs of each
    /// server, and the result is the median of the paired ratios.
    pub(crate) fn compared(
        name: String,
        unit: Unit,
        better: Better,
        servers: &[impl Named],
        figures: &[Vec<f64>],
    ) -> Self {
        let peers = figures[1..].iter().filter(|runs| !median(runs).is_nan());
        let by_median = |a: &&Vec<f64>, b: &&Vec<f64>| median(a).total_cmp(&median(b));
        let best = match better {
            Better::Lower => peers.min_by(by_median),
            Better::Higher => peers.max_by(by_median),
        };
        let (capstan, redis) = (figures[0].clone(), best.cloned().unwrap_or_default());
        let result = paired_ratio(&capstan, &redis);
        let row = Self { name, unit, capstan, redis, result, better: Some(better), ..Self::default() };
        servers
            .iter()
            .zip(figures)
            .fold(row, |row, (server, runs)| row.with_reference(server.label(), runs.clone()))
    }

    /// Adds a server's runs to the row without changing its result.
    pub(crate) fn with_reference(mut self, server: &str, runs: Vec<f64>) -> Self {
        // `--beside` and `--null` run two servers of one name.
        let is_taken = self.by_server.iter().any(|series| series.server == server);
        let server = if is_taken { format!("other {server}") } else { server.to_owned() };
        self.notes.push(format!("{server}: {}", short(median(&runs))));
        self.by_server.push(Series { server, runs });
        self
    }

    /// Puts the row into the table of `topic`.
    pub(crate) fn captioned(self, (chart, title): Topic, label: impl Into<String>) -> Self {
        Self {
            caption: Some(Caption { chart: chart.into(), title: title.into(), label: label.into() }),
            ..self
        }
    }

    /// Leaves the row out of tables and charts.
    pub(crate) fn unlisted(self) -> Self {
        Self { is_unlisted: true, ..self }
    }

    /// Names the columns of `capstan` and `redis`, in a row that does not compare those two servers.
    pub(crate) fn with_columns(self, names: [&str; 2]) -> Self {
        let series = |(name, runs): (&str, &Vec<f64>)| Series { server: name.into(), runs: runs.clone() };
        Self { by_server: names.into_iter().zip([&self.capstan, &self.redis]).map(series).collect(), ..self }
    }

    /// Returns a row with one figure of Capstan, and no peer.
    pub(crate) fn single(name: String, unit: Unit, figure: f64) -> Self {
        Self { name, unit, capstan: vec![figure], result: figure, ..Self::default() }
    }

    /// Returns a row that sums up other rows, and has no runs of its own.
    pub(crate) fn summary(name: String, result: f64, bound: Option<f64>) -> Self {
        Self { name, result, bound, ..Self::default() }
    }

    /// Describes the row in one line, while the scenario is still running.
    pub(crate) fn progress(&self) -> String {
        format!("{}: {:.2} ({})", self.name, self.result, self.notes.join(", "))
    }

    /// Whether it is within its bound.
    pub(crate) fn holds(&self) -> bool {
        self.bound.is_none_or(|bound| self.result <= bound)
    }
}

/// The results of one invocation of the benchmark.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) scenario: String,
    /// The command line of the benchmark.
    pub(crate) command: String,
    pub(crate) machine: Machine,
    /// The configuration of each server.
    pub(crate) servers: Vec<Configuration>,
    pub(crate) rows: Vec<Row>,
}

/// The settings that are printed. The JSON file has all of them.
const SHOWN_SETTINGS: [&str; 12] = [
    "appendonly",
    "cluster-enabled",
    "cluster-node-timeout",
    "cluster-require-full-coverage",
    "databases",
    "hz",
    "io-threads",
    "lanes",
    "lazyfree-lazy-user-flush",
    "maxmemory",
    "save",
    "worker-threads",
];

impl Report {
    /// Returns the report of this invocation, on this machine.
    pub(crate) fn new(scenario: &str, servers: Vec<Configuration>, rows: Vec<Row>) -> Self {
        let arguments = std::env::args_os().skip(1).map(|word| format!(" {}", word.display()));
        let command = format!("capstan-bench{}", arguments.collect::<String>());
        Self { scenario: scenario.to_owned(), command, machine: Machine::look(), servers, rows }
    }

    /// Reads the JSON file of an earlier invocation.
    pub(crate) fn read(file: &Path) -> io::Result<Self> {
        let report = std::fs::read(file).and_then(|json| Ok(serde_json::from_slice(&json)?));
        report.map_err(|why| {
            io::Error::other(format!(
                "cannot read {}: {why}; name a JSON file that this version wrote",
                file.display()
            ))
        })
    }

    /// The table.
    pub(crate) fn text(&self) -> String {
        let mut out = format!("\n== {} ==\nmachine: {}\n", self.scenario, self.machine);
        for server in &self.servers {
            let shown = server.settings.iter().filter(|(name, _)| SHOWN_SETTINGS.contains(&name.as_str()));
            let settings: Vec<String> = shown.map(|(name, value)| format!("{name}={value:?}")).collect();
            let _ = writeln!(
                out,
                "{} {}: {}\n    {}",
                server.name,
                server.version,
                server.command,
                settings.join(" ")
            );
        }
        let figures = |all: &[f64]| all.iter().map(|f| short(*f)).collect::<Vec<_>>().join(" ");
        for row in self.rows.iter().filter(|row| !row.capstan.is_empty() || !row.notes.is_empty()) {
            let _ = writeln!(
                out,
                "{:<28} capstan [{}] redis [{}] {}",
                row.name,
                figures(&row.capstan),
                figures(&row.redis),
                row.unit
            );
            for note in &row.notes {
                let _ = writeln!(out, "{:<28}   {note}", "");
            }
        }
        out.push('\n');
        let width = self.rows.iter().map(|row| row.name.len()).fold(28, usize::max);
        for row in &self.rows {
            let verdict = match row.bound {
                // A run without peers has figures, but no ratio.
                None if row.result.is_nan() && row.redis.is_empty() => continue,
                None if row.better == Some(Better::Higher) => "of the rate of the better peer".to_owned(),
                None => String::new(),
                Some(bound) if row.holds() => format!("at most {} asked: reached", short(bound)),
                Some(bound) => format!("at most {} asked: MISSED", short(bound)),
            };
            let _ = writeln!(out, "{:<width$} {:>8}  {verdict}", row.name, short(row.result));
        }
        out
    }

    /// Writes `NAME.json` and `NAME.svg`.
    pub(crate) fn write(&self, dir: &Path) -> io::Result<()> {
        std::fs::create_dir_all(dir)?;
        let json = serde_json::to_vec_pretty(self).map_err(io::Error::other)?;
        std::fs::write(dir.join(format!("{}.json", self.scenario)), json)?;
        std::fs::write(dir.join(format!("{}.svg", self.scenario)), crate::page::overview(self))
    }
}

/// Three digits or so.
pub(crate) fn short(figure: f64) -> String {
    match figure.abs() {
        f if f >= 1000.0 => format!("{figure:.0}"),
        f if f >= 10.0 => format!("{figure:.1}"),
        _small => format!("{figure:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(result: f64, bound: f64) -> Row {
        let (capstan, redis) = (vec![1.0, 2.0], vec![2.0, 4.0]);
        Row {
            name: "SET".into(),
            unit: "us",
            capstan,
            redis,
            result,
            bound: Some(bound),
            notes: vec![],
            ..Row::default()
        }
    }

    #[test]
    fn missed_bound_is_reported() {
        let rows = vec![row(0.5, 0.85), row(0.5, 0.4)];
        let report = Report::new("ratios", vec![], rows);
        let text = report.text();
        assert!(text.contains("reached") && text.contains("MISSED"), "{text}");
    }

    #[test]
    fn row_without_a_ratio_shows_its_figures_but_reaches_no_bound() {
        let text = |row| Report::new("ratios", vec![], vec![row]).text();
        let unbounded = text(Row { bound: None, redis: vec![], ..row(f64::NAN, 1.0) });
        assert!(unbounded.contains("[1.000 2.000]") && !unbounded.contains("NaN"), "{unbounded}");
        assert!(text(row(f64::NAN, 1.0)).contains("MISSED"));
        let with_peer = text(Row { bound: None, ..row(f64::NAN, 1.0) });
        assert!(with_peer.contains("NaN"), "{with_peer}");
    }

    #[test]
    fn the_better_peer_depends_on_the_direction() {
        let kinds =
            ["a", "b", "valkey-server"].map(|binary| crate::servers::Kind::Redis { binary: binary.into() });
        let row =
            |better| Row::compared("GET".into(), "", better, &kinds, &[vec![2.0], vec![4.0], vec![1.0]]);
        assert_eq!([Better::Lower, Better::Higher].map(|better| row(better).result), [2.0, 0.5]);
        assert_eq!(row(Better::Lower).notes, ["redis: 2.000", "other redis: 4.000", "valkey: 1.000"]);
    }
}
