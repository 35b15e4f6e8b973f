//! Checks the metrics reference, the alert rules and the dashboard against real scrapes.

use super::{Scrape, program};
use capstan_tests::admin::run;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const REFERENCE_HEAD: &str = "# Metrics

<!-- Generated from scrapes of a cluster: run `CAPSTAN_UPDATE_DOCS=1 tests/second-tier suites reference`. -->

These are all metrics on `/metrics`. [Monitoring](../operate/monitor.md) shows how to turn them on. A metric that does not apply to a server,
such as a lease on a replica, is absent.
";

fn file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

fn read(path: &str) -> String {
    std::fs::read_to_string(file(path)).expect(path)
}

/// Runs promtool, which must succeed.
fn promtool(args: &[&str], input: Stdio) {
    let promtool = program("promtool");
    let output = Command::new(promtool)
        .args(args)
        .current_dir(file("."))
        .stdin(input)
        .output()
        .expect("promtool runs");
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "promtool {args:?}: {}", String::from_utf8_lossy(&said));
}

pub(super) fn check_with_promtool(page: &Scrape) {
    let mut input = tempfile::tempfile().expect("a file");
    input.write_all(page.0.as_bytes()).and_then(|()| input.rewind()).expect("it is written");
    promtool(&["check", "metrics"], input.into());
}

/// The row of the reference for each metric on these pages.
fn rows(pages: &[Scrape]) -> BTreeMap<String, String> {
    let row = |family: &str| {
        let mut lines = family.lines();
        let (name, help) = lines.next()?.split_once(' ')?;
        let kind = lines.next()?.rsplit(' ').next()?;
        let pairs = lines.next()?.split_once('{').map_or("", |(_, pairs)| pairs);
        let labels = pairs.split("\",").filter_map(|pair| Some(pair.split_once('=')?.0));
        let labels: Vec<_> =
            labels.filter(|label| *label != "le").map(|label| format!("`{label}`")).collect();
        Some((name.to_owned(), format!("| `{name}` | {kind} | {} | {help}. |\n", labels.join(", "))))
    };
    pages
        .iter()
        .flat_map(|page| page.0.split("# HELP ").skip(1))
        .map(|family| row(family).expect(family))
        .collect()
}

/// Compares the reference with what these pages have, or writes it.
pub(super) fn check_reference(nodes: &[Scrape], metas: &[Scrape]) {
    let (mut nodes, mut metas) = (rows(nodes), rows(metas));
    let shared: BTreeMap<_, _> = nodes.extract_if(.., |name, _| metas.remove(name).is_some()).collect();
    let mut page = REFERENCE_HEAD.to_owned();
    for (title, rows) in [("All servers", shared), ("Data nodes", nodes), ("Meta servers", metas)] {
        page += &format!("\n## {title}\n\n| Metric | Type | Labels | Meaning |\n| --- | --- | --- | --- |\n");
        page.extend(rows.into_values());
    }
    capstan_testkit::reference::assert_current("metrics.md", &page);
}

/// Fails if the rules, the dashboard or the manual name a metric that is on none of these pages.
pub(super) fn check_names<'a>(pages: impl Iterator<Item = &'a Scrape>) {
    let samples = pages.flat_map(|page| page.0.lines()).filter(|line| !line.starts_with('#'));
    let exported: BTreeSet<&str> = samples.filter_map(|line| line.split(['{', ' ']).next()).collect();
    for path in
        ["packaging/monitoring/alerts.yml", "packaging/monitoring/dashboard.json", "docs/operate/monitor.md"]
    {
        let text = read(path);
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let named: Vec<_> =
            words.filter(|word| word.starts_with("capstan_") || word.starts_with("process_")).collect();
        assert!(!named.is_empty(), "{path} names no metric");
        let is_exported = |name: &str| {
            exported.contains(name) || exported.contains(&*format!("{name}_bucket")) && path.ends_with(".md")
        };
        let missing: Vec<_> = named.into_iter().filter(|name| !is_exported(name)).collect();
        assert!(missing.is_empty(), "{path} names metrics that are not exported: {missing:?}");
    }
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_alert_rules_and_they_fire_when_they_should() {
    promtool(&["check", "rules", "packaging/monitoring/alerts.yml"], Stdio::null());
    promtool(&["check", "config", "packaging/monitoring/prometheus.yml"], Stdio::null());
    promtool(&["test", "rules", "tests/cluster/metrics/alerts_test.yml"], Stdio::null());
}

#[test]
#[ignore = "needs promtool"]
fn every_query_of_the_dashboard_is_valid() {
    let dashboard: Value = serde_json::from_str(&read("packaging/monitoring/dashboard.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter().filter(|panel| panel["type"] != "row");
    let queries = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    let rule = |(number, query): (usize, &Value)| {
        let expression = query["expr"].as_str().unwrap().replace("$__rate_interval", "1m");
        json!({"record": format!("query:{number}"), "expr": expression})
    };
    let rules: Vec<Value> = queries.enumerate().map(rule).collect();
    assert!(rules.len() > 20, "{rules:?}");
    let promtool = program("promtool");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json!({"groups": [{"name": "dashboard", "rules": rules}]}).to_string()).unwrap();
    let (code, out, err) = run(Command::new(promtool).args(["check", "rules"]).arg(file.path()));
    assert_eq!(code, 0, "{out}{err}");
}
