//! `capstan compare`: compares the keys of two servers or clusters, and prints the differences.

use crate::args::transfer::CompareArgs;
use crate::output::{self, Code, Ended, counted};
use crate::progress::Meter;
use capstan_import::compare::{self, IndexReport, Options, Report};
use std::time::Duration;

pub(super) async fn run(args: CompareArgs) -> Result<Ended, Ended> {
    let (source, target, selection) = super::read(&args.sides)?;
    let (tolerance, recheck) =
        (Duration::from_millis(args.ttl_tolerance), Duration::from_millis(args.recheck));
    let options = Options {
        source,
        target,
        selection,
        tolerance,
        recheck,
        listed: args.show,
        compares_indexes: args.indexes,
    };
    let (mut meter, json) = (None, args.sides.json);
    let mut show = |done, all| meter.get_or_insert_with(|| Meter::new("comparing", all, json)).at(done);
    let interruption = super::interruption()?;
    let report = tokio::select! {
        report = compare::run(&options, &mut show) => report,
        () = interruption => return Ok(Ended::Reported { code: Code::Interrupted as u8 }),
    };
    drop(meter);
    let report = report.map_err(|why| Ended::Failure { code: Code::Unknown, message: why.to_string() })?;
    if json {
        output::json(&report);
    } else {
        print(&report);
        report.indexes.iter().for_each(print_indexes);
    }
    let different_indexes = report.indexes.as_ref().map_or(0, |indexes| indexes.differences.len() as u64);
    let undecided = report.changing + report.indexes.as_ref().map_or(0, |indexes| indexes.unreadable);
    Ok(match (report.different + different_indexes, undecided) {
        (0, 0) => Ended::Success,
        (0, _) => Ended::Reported { code: Code::Unknown as u8 },
        _ => Ended::Reported { code: Code::Refused as u8 },
    })
}

fn print(report: &Report) {
    if !report.differences.is_empty() {
        let rows =
            report.differences.iter().map(|it| vec![it.db.to_string(), it.key.clone(), it.kind.to_string()]);
        output::table(&["DB", "KEY", "DIFFERENCE"], rows);
    }
    if report.same_server {
        output::line("warning: both addresses lead to the same server or cluster");
    }
    if report.protection_unchecked {
        output::line(
            "not compared: protection from eviction, because one side forbids BLESS GET. Allow +bless|get",
        );
    }
    let verdict = match (report.different, report.changing) {
        (0, 0) => "no difference".to_owned(),
        (different, 0) => counted(different, "difference"),
        (different, changing) => format!(
            "{}, and {} kept changing; compare again when the writers are paused",
            counted(different, "difference"),
            counted(changing, "key")
        ),
    };
    let keys = counted(report.source_keys, "key");
    output::line(format!("{keys} at the source, {} at the target: {verdict}", report.target_keys));
}

fn print_indexes(report: &IndexReport) {
    if !report.differences.is_empty() {
        let rows = report.differences.iter().map(|it| vec![it.name.clone(), it.message.clone()]);
        output::table(&["INDEX", "DIFFERENCE"], rows);
    }
    for unchecked in &report.unchecked {
        output::line(format!("not compared in the search index {unchecked}"));
    }
    let verdict = match report.differences.len() as u64 {
        0 if report.unreadable > 0 => "no verdict".to_owned(),
        0 => "no difference".to_owned(),
        different => counted(different, "difference"),
    };
    let (source, target) = (report.source_indexes, report.target_indexes);
    output::line(format!("search indexes: {source} at the source, {target} at the target: {verdict}"));
}
