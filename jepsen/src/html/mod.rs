//! The report of a run: one HTML file without scripts or outside resources. Every text from a history goes
//! through [`escape`].

mod charts;
pub(crate) mod plot;

use crate::history::{printable, seconds};
use crate::verdict::{Group, Judgement, Verdict, client_of};

const HEAD: &str = r#"<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>Consistency report</title><style>
body { font: 15px/1.45 system-ui, sans-serif; color: #1c2430; background: #fff; max-width: 1000px; margin: 2em auto; padding: 0 1em }
h1 { font-size: 1.35em; padding: .6em .8em; border-left: 8px solid }
h2 { margin-top: 1.8em; border-bottom: 1px solid #d5dae1 } h3 { margin: 1.6em 0 .2em } p { margin: .4em 0 }
.good { background: #e6f4ea; border-color: #1e7b3c } .mixed { background: #fdf3d9; border-color: #b57b00 }
.bad { background: #fde7e5; border-color: #c22f21 } h3 span { font-size: .8em; font-weight: 400; padding: .15em .5em }
table { border-collapse: collapse; width: 100% } td, th { text-align: left; vertical-align: top; padding: .2em 1em .2em 0 }
th, .tight { white-space: nowrap; width: 1% } td, p { overflow-wrap: anywhere } tr + tr { border-top: 1px solid #edf0f3 }
.name { width: 17em } .name.short { min-width: 9em } th.wide { width: auto } code { font-size: .9em; white-space: pre-wrap; background: #f3f5f7 }
svg { width: 100%; font-size: 12px } svg text { fill: #1c2430 }
</style></head><body>
"#;

/// A text as HTML or SVG shows it, in an element or a quoted attribute.
fn escape(text: &str) -> String {
    let text = printable(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    text.replace('"', "&quot;").replace('\'', "&#39;")
}

pub(crate) fn render(judgement: &Judgement<'_>) -> String {
    let class = match judgement.verdict {
        Verdict::Ok => "good",
        Verdict::Allowed | Verdict::GaveUp => "mixed",
        Verdict::Broken => "bad",
    };
    let mut page = format!("{HEAD}<h1 class=\"{class}\">{}</h1>\n<table>\n", judgement.verdict.words());
    for (name, text) in judgement.facts() {
        let text = if name == "repeat" { format!("<code>{}</code>", escape(&text)) } else { escape(&text) };
        page += &format!("<tr><th>{name}</th><td>{text}</td></tr>\n");
    }
    page += "</table>\n<h2>Over time</h2>\n<p>Faults are shaded red and planned changes blue, with their numbers from the table below.</p>\n";
    page += &charts::over_time(judgement.history);
    page += "<h2>Faults and changes</h2>\n<table>\n<tr><th>No.</th><th>Name</th><th>From</th><th>To</th><th class=\"wide\">What was done</th></tr>\n";
    for (number, fault) in (1..).zip(&judgement.history.faults) {
        let cells =
            [escape(&fault.name), seconds(fault.start), seconds(fault.end)].join("</td><td class=\"tight\">");
        page += &format!(
            "<tr><td class=\"tight\">{number}</td><td class=\"name short\">{cells}</td><td>{}</td></tr>\n",
            escape(&fault.detail)
        );
    }
    page += "</table>\n";
    if !judgement.groups.is_empty() {
        page += "<h2>The smallest counterexample of each kind</h2>\n";
        page.extend(judgement.groups.iter().map(counterexample));
    }
    page + "</body></html>\n"
}

fn counterexample(group: &Group<'_>) -> String {
    let anomaly = &group.smallest;
    let class = if group.allowed_by.is_some() { "mixed" } else { "bad" };
    let standing = escape(&group.standing());
    let mut part =
        format!("<h3>{} ({}) <span class=\"{class}\">{standing}</span></h3>\n", anomaly.name, group.count);
    let key =
        anomaly.ops.first().map(|op| format!("Key <code>{}</code>. ", escape(&op.key))).unwrap_or_default();
    part += &format!("<p>{key}{}</p>\n", escape(&anomaly.text));
    if anomaly.ops.is_empty() {
        return part;
    }
    part += &charts::operations(anomaly);
    part += "<table>\n";
    for (at, op) in anomaly.ops.iter().enumerate() {
        let next = (at + 1) % anomaly.ops.len() + 1;
        let edge = anomaly.edges.get(at).map(|edge| format!("; <b>{edge} {next}</b>")).unwrap_or_default();
        let cells = format!(
            "{} to {}</td><td class=\"name\">{}",
            seconds(op.start),
            seconds(op.end),
            escape(&client_of(op))
        );
        part += &format!(
            "<tr><th>{}</th><td class=\"tight\">{cells}</td><td>{}{edge}</td></tr>\n",
            at + 1,
            escape(&op.to_string())
        );
    }
    part + "</table>\n"
}

#[cfg(test)]
mod tests {
    use crate::history::{Action, Fault, History, Op, Outcome};

    #[test]
    fn keys_errors_and_names_stay_text() {
        let text = || "</svg><script>alert(\"&\")</script>\u{202e}\n".to_owned();
        let read = Op::new(0, (1, 2), Outcome::Ok, &text(), Action::Read { value: Some(1) });
        let ops = vec![Op { node: Some(text()), error: Some(text()), malformed: true, ..read }];
        let faults = vec![Fault { name: text(), start: 0, end: 1, planned: false, detail: text() }];
        let mut history = History { ops, faults, ..History::default() };
        (history.run.target, history.run.command, history.run.incomplete) = (text(), text(), vec![text()]);
        let page = super::render(&crate::verdict::judge(&history, 10));
        assert!(!page.contains("<script") && !page.contains("alert(\""), "{page}");
        assert!(!page.contains('\u{202e}') && page.contains(r"\u{202e}\n</code>"), "{page}");
        assert!(page.contains("Key <code>&lt;/svg&gt;&lt;script&gt;alert(&quot;&amp;&quot;)"), "{page}");
    }
}
