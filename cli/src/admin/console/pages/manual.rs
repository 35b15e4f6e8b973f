//! The manual's entry for a finding, so that its remedy can be read without the internet.
//!
//! The binary contains only that one page of the manual, through a symbolic link, which `cargo package`
//! follows. This module renders the little Markdown that the page uses. A link to another page becomes its
//! path.

use super::{Page, parts};
use crate::admin::console::page_url::PageUrl;
use maud::{Html, html};

const FINDINGS: &str = include_str!("../assets/findings.md");

/// Iterates over the heading and the text of each entry.
fn entries() -> impl Iterator<Item = (&'static str, &'static str)> {
    FINDINGS.split("\n## ").skip(1).filter_map(|entry| entry.split_once('\n'))
}

fn anchor_of(heading: &str) -> String {
    heading.to_lowercase().replace(' ', "-")
}

pub(in crate::admin::console) fn page(anchor: &str) -> Page {
    let Some((heading, text)) = entries().find(|(heading, _)| anchor_of(heading) == anchor) else {
        return Page::missing("The manual has no such entry.");
    };
    let content = html! {
        @for (number, part) in text.split("```").enumerate() {
            // The first line of a fenced block names its language.
            @if number % 2 == 1 { pre { (part.split_once('\n').unwrap_or_default().1) } }
            @else { @for lines in part.split("\n\n") { (block(lines.trim())) } }
        }
    };
    let source = html! {
        "From " code { "docs/troubleshoot/findings.md" } ". The whole manual is in a checkout of the source, or under "
        code { "/usr/share/doc/capstan" } "."
    };
    Page::new(
        heading,
        [html! { h1 { (heading) } p.muted { (source) } }, html! { div.card.manual { (content) } }],
    )
}

/// Renders a table, a list or a paragraph.
fn block(text: &str) -> Html {
    if text.starts_with('|') {
        let mut rows = text.lines().map(|line| line.trim_matches('|').split('|').map(inline));
        let head = html! { @for cell in rows.next().into_iter().flatten() { th { (cell) } } };
        let body = html! { @for row in rows.skip(1) { tr { @for cell in row { td { (cell) } } } } };
        return parts::table("Table of the manual", &head, &body);
    }
    let mut items: Vec<String> = Vec::new();
    for line in text.lines() {
        match (list_item(line), items.last_mut()) {
            (None, Some(last)) => last.extend([" ", line]),
            (item, _) => items.push(item.unwrap_or(line).to_owned()),
        }
    }
    html! {
        @if text.starts_with("* ") { ul { @for item in &items { li { (inline(item)) } } } }
        @else if text.starts_with("1. ") { ol { @for item in &items { li { (inline(item)) } } } }
        @else { @for item in &items { p { (inline(item)) } } }
    }
}

/// Returns the text of `line` if it begins an item of a list.
fn list_item(line: &str) -> Option<&str> {
    let (marker, text) = line.split_once(' ')?;
    let is_numbered = marker.strip_suffix('.').is_some_and(|number| number.parse::<u8>().is_ok());
    (marker == "*" || is_numbered).then_some(text)
}

/// Renders bold text, links and code.
fn inline(text: &str) -> Html {
    html! {
        @for (number, part) in text.trim().split("**").enumerate() {
            @if number % 2 == 1 { strong { (with_links(part)) } } @else { (with_links(part)) }
        }
    }
}

fn with_links(text: &str) -> Html {
    let link =
        text.split_once("](").and_then(|(left, right)| left.rsplit_once('[').zip(right.split_once(')')));
    let Some(((before, label), (target, after))) = link else { return parts::prose(text) };
    let link = match target.strip_prefix('#') {
        Some(anchor) => html! { a href=(PageUrl::Manual(anchor.to_owned())) { (parts::prose(label)) } },
        None => {
            let path = format!("docs/troubleshoot/{target}").replace("troubleshoot/../", "");
            html! { (parts::prose(label)) " (" code { (path) } ")" }
        }
    };
    html! { (parts::prose(before)) (link) (with_links(after)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_is_rendered_without_leftover_markdown() {
        assert!(entries().any(|(heading, _)| anchor_of(heading) == "no-quorum"));
        for (heading, _) in entries() {
            let page = page(&anchor_of(heading));
            assert!(page.status.is_success(), "{heading}");
            let text = String::from_iter(page.sections.into_iter().map(Html::into_string));
            for markdown in ["`", "](", "**", "---", "<p>#", "<p>|"] {
                assert!(!text.contains(markdown), "{markdown} in {text}");
            }
        }
    }

    #[test]
    fn link_to_another_page_becomes_its_path() {
        assert_eq!(
            block("* See [this](#no-quorum)\nand [that](../operate/scale.md).\n* **Wait.**").into_string(),
            "<ul><li>See <a href=\"/manual/no-quorum\">this</a> and that (<code>docs/operate/scale.md</code>).</li>\
             <li><strong>Wait.</strong></li></ul>"
        );
    }
}
