//! Formats results as Markdown. Pure.

use super::{Table, capitalized, distinct, figure, medians, ratio};
use crate::report::{Report, Row};
use crate::servers::Configuration;

const METHOD: &str = "Each figure is the median of its rounds. A ratio is Capstan's figure divided by the \
                      better peer's in the same round, and the median of those, so it can differ from the \
                      quotient of two columns.";

/// Describes the machines and the builds. A page from one machine and one build names each of them once.
pub(super) fn setup(reports: &[Report]) -> String {
    let build = |server: &Configuration| {
        let profile = server.profile.as_ref().map(|profile| format!(" (profile `{profile}`)"));
        format!("{} {}{}", capitalized(&server.name), server.version, profile.unwrap_or_default())
    };
    let machines = distinct(reports.iter().map(|report| report.machine.hardware()));
    let builds = distinct(reports.iter().flat_map(|report| &report.servers).map(build));
    let (machines, builds) = (machines.join("; "), builds.join(", "));
    format!("# Results\n\n**Hardware:** {machines}.\n\n**Servers:** {builds}.\n\n**Method:** {METHOD}\n")
}

/// Formats one report: its command, its summary, and each table below a link to its chart.
pub(super) fn section(name: &str, report: &Report) -> String {
    let mut out = format!("\n## {name}\n\n`{}`\n", report.command);
    let summary = report.rows.iter().filter(|row| row.capstan.is_empty());
    let summary: String = summary.map(|row| line([row.name.clone(), figure(row.result)])).collect();
    if !summary.is_empty() {
        out += &format!("\n| Summary | Result |\n| --- | ---: |\n{summary}");
    }
    for table in Table::all(report) {
        let (title, servers) = (table.title(), table.servers());
        out += &format!("\n![{title}]({})\n\n", table.chart_file(name));
        out += &line([title].into_iter().chain(servers.clone()).chain(["Ratio".into()]));
        out += &format!("| --- |{}\n", " ---: |".repeat(servers.len() + 1));
        out.extend(table.rows.iter().map(|row| figures(table.label(row), row, &servers)));
    }
    out
}

fn figures(label: &str, row: &Row, servers: &[String]) -> String {
    let medians = medians(row);
    let median = |server: &String| medians.iter().find(|(name, _)| name == server).map(|(_, median)| *median);
    let cells = servers.iter().map(median).chain([ratio(row)]).map(|value| figure(value.unwrap_or(f64::NAN)));
    line([label.to_owned()].into_iter().chain(cells))
}

fn line(cells: impl IntoIterator<Item = String>) -> String {
    format!("| {} |\n", cells.into_iter().collect::<Vec<_>>().join(" | "))
}
