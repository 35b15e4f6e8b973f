//! The parts that several pages have.

use super::Context;
use crate::admin::console::actions::Action;
use crate::admin::console::page_url::{ListQuery, PageUrl, SettingsQuery, SlowLogQuery};
use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::live::nodes::Renamer;
use crate::admin::live::{Health, Picture, figures};
use crate::admin::view;
use crate::output::{counted, printable};
use capstan_proto::ids::NodeId;
use maud::{Html, html};
use std::collections::BTreeMap;

/// The number of findings of one kind that are shown before the rest is folded away.
const FINDINGS_OPEN_MAX: usize = 2;
/// The number of findings of one kind that are listed at all.
const FINDINGS_LISTED_MAX: usize = 50;
/// Memory above this percentage of its limit is shown as a problem. A full cache hovers around 100%.
const MEMORY_PERCENT_MAX: u64 = 105;

/// Returns the style class for `health`.
pub(super) const fn class(health: Health) -> &'static str {
    match health {
        Health::Bad => "bad",
        Health::Warning => "warning",
        Health::Unknown => "unknown",
        Health::Good => "good",
    }
}

/// Returns the symbol for `health`. Each has its own shape.
pub(super) fn symbol(health: Health) -> Html {
    let (outline, mark) = match health {
        Health::Bad => ("M5 1h6l4 4v6l-4 4H5l-4-4V5z", "M5.5 5.5l5 5m0-5l-5 5"),
        Health::Warning => ("M8 1l7.5 13.5H.5z", "M8 6v3.5M8 12v.1"),
        Health::Unknown => ("M3 2h10l1 1v10l-1 1H3l-1-1V3z", "M5.5 8h5"),
        Health::Good => ("M8 1a7 7 0 100 14A7 7 0 008 1z", "M5 8.2l2.1 2.1L11 6"),
    };
    html! { svg.symbol.(class(health)) viewBox="0 0 16 16" aria-hidden="true" { path d=(outline) {} path.mark d=(mark) {} } }
}

/// Returns a state in words, after the symbol for `health`.
pub(super) fn state(health: Health, words: &str) -> Html {
    html! { span.state.(class(health)) { (symbol(health)) (words) } }
}

/// Returns a message of the subcommands, with what it has in backticks as code.
pub(super) fn prose(text: &str) -> Html {
    html! {
        @for (number, part) in printable(text).split('`').enumerate() {
            @if number % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// Returns `text` with a capital first letter.
pub(super) fn capitalised(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect()
}

/// Returns a titled card. `tools` are links or notes beside the title.
pub(super) fn card(title: &str, tools: &Html, content: &Html) -> Html {
    html! { section.card { div.heading { h2 { (title) } div.tools { (tools) } } (content) } }
}

/// Returns a table that scrolls sideways on a narrow screen.
pub(super) fn table(label: &str, head: &Html, rows: &Html) -> Html {
    html! {
        div.scroll role="group" aria-label=(label) tabindex="0" { table { thead { tr { (head) } } tbody { (rows) } } }
    }
}

/// Returns a row of `tiles`.
pub(super) fn tiles(tiles: &[Html]) -> Html {
    html! { dl.tiles { @for tile in tiles { (tile) } } }
}

/// Returns a large figure with its name.
pub(super) fn tile(name: &str, figure: &str) -> Html {
    html! { div { dt { (name) } dd { (figure) } } }
}

/// Returns a tile for an amount of memory. `percent` is the use of a limit, which `limit` names.
pub(super) fn memory_tile(name: &str, bytes: Option<u64>, percent: Option<u64>, limit: &str) -> Html {
    html! {
        div {
            dt { (name) }
            dd { (figures::or_unknown(bytes, figures::bytes)) }
            @if let Some(percent) = percent { dd.note { (gauge(percent)) " " (limit) } }
        }
    }
}

/// Returns the use of a memory limit as a bar and a percentage. A full bar is not alarming, because a
/// cache is meant to be full, but memory well above the limit is.
pub(super) fn gauge(percent: u64) -> Html {
    let text = figures::percent(percent);
    html! {
        svg.gauge aria-hidden="true" {
            rect.over[percent > MEMORY_PERCENT_MAX] width=(figures::percent(percent.min(100))) height="100%" {}
        }
        @if percent > MEMORY_PERCENT_MAX { (state(Health::Bad, &text)) } @else { (text) }
    }
}

/// Returns a link to `node`, which has its name in `names`.
pub(super) fn node_link(names: &BTreeMap<NodeId, String>, node: NodeId) -> Html {
    let name = names.get(&node).map_or_else(|| view::short(node), |name| printable(name));
    html! { a href=(PageUrl::Node(node)) { (name) } }
}

pub(super) fn host_page(host: &str) -> PageUrl {
    PageUrl::Nodes(ListQuery { host: Some(host.to_owned()), ..ListQuery::default() })
}

/// Returns the button that leads to the plan of `action`, or nothing for a viewer.
pub(super) fn action(context: Context<'_>, label: &str, action: Action) -> Html {
    html! { @if context.user.may_act() { a.button href=(PageUrl::Plan(action)) { (label) "…" } } }
}

/// Returns the banner on the age of the state, or nothing if the state is current.
pub(in crate::admin::console) fn staleness(picture: &Picture) -> Html {
    html! { @if let Some(text) = &picture.staleness { p.banner.warning { (symbol(Health::Warning)) span { (prose(text)) } } } }
}

/// Returns a card with `findings` and their remedies, or nothing if there are none. It is shown on `page`.
pub(super) fn findings<'a>(
    picture: &Picture,
    findings: impl Iterator<Item = &'a (Health, Finding)>,
    page: &PageUrl,
) -> Html {
    let mut kinds: Vec<Vec<&(Health, Finding)>> = Vec::new();
    for found in findings {
        match kinds.iter_mut().find(|kind| kind[0].1.kind == found.1.kind) {
            Some(kind) => kind.push(found),
            None => kinds.push(vec![found]),
        }
    }
    let list = html! {
        @for kind in &kinds {
            @let open = if kind.len() == FINDINGS_OPEN_MAX + 1 { kind.len() } else { kind.len().min(FINDINGS_OPEN_MAX) };
            @for found in &kind[..open] { (finding(picture, found, page)) }
            @if kind.len() > open {
                details.more {
                    summary { (kind.len() - open) " more of this kind" }
                    @for found in kind[open..].iter().take(FINDINGS_LISTED_MAX) { (finding(picture, found, page)) }
                    @if kind.len() > open + FINDINGS_LISTED_MAX { p.muted { code { "capstan top --once" } " lists them all." } }
                }
            }
        }
    };
    let count =
        html! { span.muted { (counted(kinds.iter().map(Vec::len).sum::<usize>() as u64, "finding")) } };
    html! { @if !kinds.is_empty() { (card("Needs attention", &count, &html! { div.findings { (list) } })) } }
}

/// Returns the name of the search index that `finding` is about.
pub(super) fn index_of<'a>(picture: &'a Picture, finding: &Finding) -> Option<&'a str> {
    let Subject::Node { id, .. } = &finding.subject else { return None };
    let health = &picture.view.reports.get(id)?.health;
    if finding.kind == Kind::IndexPaused {
        return health.paused_index.as_deref();
    }
    let is_build = matches!(finding.kind, Kind::IndexBuilding | Kind::IndexRebuilding);
    health.index_build.as_ref().filter(|_| is_build).map(|build| build.name.as_str())
}

/// Returns the page that shows the cause of a finding of this kind, and the text of its link.
fn cause_of(kind: Kind) -> Option<(PageUrl, &'static str)> {
    let causes: [(&[Kind], PageUrl, &'static str); 4] = [
        (&[Kind::OutOfMemory, Kind::SmallReplica, Kind::IndexPaused], PageUrl::BigKeys, "Find the big keys"),
        (&[Kind::HotSlot], PageUrl::HotKeys, "Find the hot keys"),
        (&[Kind::Busy], PageUrl::SlowLog(SlowLogQuery::default()), "Show the slow log"),
        (
            &[Kind::SettingDiffers, Kind::PasswordDiffers],
            PageUrl::Settings(SettingsQuery::default()),
            "Compare the settings",
        ),
    ];
    causes.into_iter().find(|(kinds, ..)| kinds.contains(&kind)).map(|(_, page, text)| (page, text))
}

fn finding(picture: &Picture, (health, finding): &(Health, Finding), page: &PageUrl) -> Html {
    let about = printable(&finding.subject.to_string());
    let subject = match &finding.subject {
        Subject::Shard(number) => Some(PageUrl::Shard(*number)),
        Subject::Node { id, .. } => Some(PageUrl::Node(*id)),
        Subject::Host(_) => picture.nodes.iter().any(|line| line.host == about).then(|| host_page(&about)),
        Subject::Cluster | Subject::MetaServer(_) | Subject::Zone(_) | Subject::Setting(_) => None,
    };
    let subject = subject.filter(|url| url != page);
    let index = index_of(picture, finding).map(PageUrl::index).filter(|url| url != page);
    let cause = cause_of(finding.kind).filter(|(url, _)| url != page);
    let manual = PageUrl::Manual(finding.manual.split_once('#').unwrap_or_default().1.to_owned());
    let renamer = Renamer::of(picture);
    html! {
        div.finding {
            (state(*health, if *health == Health::Bad { "Error" } else { "Warning" }))
            div {
                p { (prose(&renamer.apply(&capitalised(&finding.what)))) }
                @if !finding.advice.is_empty() { p.muted { (prose(&renamer.apply(&capitalised(&finding.advice)))) } }
                p.muted {
                    @if let Some(index) = index { a href=(index) { "Show the index" } " · " }
                    @if let Some((url, text)) = cause { a href=(url) { (text) } " · " }
                    a href=(manual) { "Read the remedy in the manual" }
                }
            }
            @if let Some(subject) = subject { a href=(subject) aria-label={ "Show " (about) } { "Show" } }
        }
    }
}
