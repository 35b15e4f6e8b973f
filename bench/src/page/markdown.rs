//! Formats results as Markdown. Pure.

use super::{Table, distinct, figure, label, ratio, server_name};
use crate::report::Report;
use crate::servers::Configuration;

const METHOD: &str = "Each figure is the median of its rounds. A ratio is Capstan's figure divided by the \
                      better peer's in the same round, and the median of those, so it can differ from the \
                      quotient of two columns.";

/// Describes the machines and the builds. A page from one machine and one build names each of them once.
pub(super) fn setup(reports: &[Report]) -> String {
    let build = |server: &Configuration| {
        let profile = server.profile.as_ref().map(|profile| format!(" (profile `{profile}`)"));
        format!("{} {}{}", server_name(&server.name), server.version, profile.unwrap_or_default())
    };
    let machines = distinct(reports.iter().map(|report| report.machine.hardware()));
    let builds = distinct(reports.iter().flat_map(|report| &report.servers).map(build));
    let (machines, builds) = (machines.join("; "), builds.join(", "));
    format!("# Results\n\n**Hardware:** {machines}.\n\n**Servers:** {builds}.\n\n**Method:** {METHOD}\n")
}

/// Formats one report: its command, its summary, and each table below a link to its chart.
pub(super) fn section(name: &str, report: &Report) -> String {
    let mut out = format!("\n## {name}\n\n`{}`\n", without_output_path(&report.command));
    let summary = report.rows.iter().filter(|row| row.capstan.is_empty() && !row.is_unlisted);
    let summary: String = summary.map(|row| line([row.name.clone(), figure(row.result)])).collect();
    if !summary.is_empty() {
        out +=
            &format!("\n| Summary: Capstan relative to the better peer | Ratio |\n| --- | ---: |\n{summary}");
    }
    for table in Table::all(report) {
        out += &format!("\n![{}]({})\n\n{}", table.title(), table.chart_file(name), figures(&table));
    }
    out
}

fn without_output_path(command: &str) -> String {
    let (mut words, mut kept) = (command.split(' '), Vec::new());
    while let Some(word) = words.next() {
        if word == "--out" {
            words.next();
        } else if !word.starts_with("--out=") {
            kept.push(word);
        }
    }
    kept.join(" ")
}

fn figures(table: &Table<'_>) -> String {
    let (servers, has_ratios) = (table.servers(), table.has_ratios());
    let direction = table.direction().map(|direction| format!(" ({direction} is better)"));
    let title = table.title() + &direction.unwrap_or_default();
    let mut out = line([title].into_iter().chain(servers.clone()).chain(has_ratios.then(|| "Ratio".into())));
    out += &format!("| --- |{}\n", " ---: |".repeat(servers.len() + usize::from(has_ratios)));
    for row in &table.rows {
        let values =
            servers.iter().map(|server| table.median_of(row, server)).chain(has_ratios.then(|| ratio(row)));
        let cells = values.map(|value| figure(value.unwrap_or(f64::NAN)));
        out += &line([label(row).to_owned()].into_iter().chain(cells));
    }
    out
}

fn line(cells: impl IntoIterator<Item = String>) -> String {
    format!("| {} |\n", cells.into_iter().collect::<Vec<_>>().join(" | "))
}
