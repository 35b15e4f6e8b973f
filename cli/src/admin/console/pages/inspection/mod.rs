//! The pages that show what all nodes answer together: big keys, hot keys, slow commands and settings. This
//! file has the parts that they share.

pub(in crate::admin::console) mod big_keys;
pub(in crate::admin::console) mod hot_keys;
pub(in crate::admin::console) mod settings;
pub(in crate::admin::console) mod slow_log;
#[cfg(test)]
mod tests;

use super::{Context, Page, parts};
use crate::admin::console::measurements::Activity;
use crate::admin::console::page_url::{PageUrl, SearchQuery};
use crate::admin::console::reports::Report;
use crate::admin::inspect::text::KeyName;
use crate::admin::inspect::{MissedNode, NodeName};
use crate::admin::live::{Health, Picture, figures};
use crate::output::{self, printable};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::NodeId;
use capstan_proto::slot::SLOTS;
use maud::{Html, html};

/// The number of missed nodes or shards that are listed before the rest is folded away.
const MISSED_OPEN_MAX: usize = 5;

/// Returns the reason that the user may not see `what`, or `None` if the user may.
fn why_hidden(context: Context<'_>, what: &str) -> Option<String> {
    (!context.shows_user_data()).then(|| match context.user.may_act() {
        true => format!("{what} are hidden until the console has a current cluster state."),
        false => format!(
            "{what} need the role operator, and your token has the role {}.",
            context.user.role.word()
        ),
    })
}

/// Returns the page that replaces one with names of keys, or `None` if the user may see those.
fn page_without_keys(context: Context<'_>, title: &str) -> Option<Page> {
    let why = why_hidden(context, "Names of keys")?;
    Some(Page::new(title, [html! { h1 { (title) } }, banner(Health::Unknown, &html! { (why) })]))
}

/// Returns the answer to a form that has started nothing. `back` is the form's page.
pub(in crate::admin::console) fn not_started(why: &str, back: &PageUrl) -> Page {
    let section = html! {
        h1 { "Nothing was started" }
        (banner(Health::Warning, &sentence(why)))
        p { a.button href=(back) { "Go back" } }
    };
    Page::new("Nothing was started", [section])
}

fn banner(health: Health, content: &Html) -> Html {
    html! { div.banner.(parts::class(health)) { (parts::symbol(health)) div { (content) } } }
}

fn sentence(message: &str) -> Html {
    html! { (parts::prose(&parts::capitalised(message))) "." }
}

/// Formats the time since `then` in whole seconds.
fn since(picture: &Picture, then: UnixMs) -> String {
    match picture.now.0.saturating_sub(then.0) / 1000 {
        seconds @ 0..60 => format!("{seconds} s"),
        seconds => output::duration(seconds * 1000),
    }
}

/// Returns the card that starts a measurement on `page`, or shows its progress. `name` is what the page calls
/// the measurement, and `fields` are those of its form.
fn controls(picture: &Picture, page: &PageUrl, name: &str, activity: &Activity, fields: &Html) -> Html {
    let form = html! { form.card.start method="post" action={ (page) "/start" } { (fields) } };
    match activity {
        Activity::Idle => form,
        Activity::Interrupted => {
            html! { (form) (banner(Health::Unknown, &html! { "The last " (name) " was interrupted." })) }
        }
        Activity::Failed(why) => {
            html! { (form) (banner(Health::Bad, &sentence(&format!("the last {name} has failed: {why}")))) }
        }
        Activity::Running { began, progress } => html! {
            form.card.start method="post" action={ (page) "/interrupt" } {
                div.running {
                    p {
                        "The " (name) " has been running for " (since(picture, *began))
                        @if let Some(progress) = progress { ", and has read " (figures::exact(progress.keys)) " keys" }
                        ". It goes on if you leave this page."
                    }
                    progress aria-label="Progress" max=(SLOTS) value=[progress.map(|it| it.slots)] {}
                }
                a.button href=(page) { "Refresh" }
                button { "Interrupt" }
            }
        },
    }
}

/// Returns the sections that `render` makes of `report`, or one that says why there are none.
fn sections_of<T>(report: Option<&Report<T>>, render: impl FnOnce(&T) -> Vec<Html>) -> Vec<Html> {
    match report.map(|report| &report.outcome) {
        Some(Ok(found)) => render(found),
        Some(Err(why)) => vec![banner(Health::Bad, &sentence(&format!("the nodes cannot be asked: {why}")))],
        None => {
            vec![html! { p.card.muted.blank { "Asking the nodes… Reload the page if it does not update." } }]
        }
    }
}

/// Returns a sentence on the age of `report`.
fn age_of<T>(picture: &Picture, report: Option<&Report<T>>) -> Html {
    html! { @if let Some(report) = report { "The nodes were asked " (since(picture, report.asked)) " ago." } }
}

/// Returns the banner that lists what a result lacks, or nothing if it is complete.
fn incomplete(missed: &[Html]) -> Html {
    let (open, folded) = missed.split_at(missed.len().min(MISSED_OPEN_MAX));
    let list = |items: &[Html]| html! { ul.facts { @for item in items { li { (item) } } } };
    let content = html! {
        p { "The result is incomplete." }
        (list(open))
        @if !folded.is_empty() { details { summary { (folded.len()) " more" } (list(folded)) } }
    };
    html! { @if !missed.is_empty() { (banner(Health::Warning, &content)) } }
}

fn missed_nodes(context: Context<'_>, missed: &[MissedNode]) -> Html {
    let item = |it: &MissedNode| html! { "No answer from node " (node_in_shard(context, &it.node)) ": " (printable(&it.why)) };
    incomplete(&Vec::from_iter(missed.iter().map(item)))
}

/// Returns links to a node and to its shard. A node that has left the cluster has no link.
fn node_in_shard(context: Context<'_>, node: &NodeName) -> Html {
    let id = node.node.parse::<NodeId>().ok();
    let line = context.picture.nodes.iter().find(|line| Some(line.id) == id);
    html! {
        @if let Some(line) = line { a.inline href=(PageUrl::Node(line.id)) { (line.name) } } @else { (printable(&node.address)) }
        @if let Some(number) = node.shard.filter(|_| !context.is_plain()) {
            " of " a.inline href=(PageUrl::Shard(number)) { "shard " (number) }
        }
    }
}

/// Returns the name of a key. It is a link to the search if it is whole and needs no escapes.
fn key_link(name: &KeyName) -> Html {
    let is_exact = !name.shortened && !name.key.is_empty() && !name.key.contains('\\');
    let search = PageUrl::Search(SearchQuery { q: None, key: Some(name.key.clone()) });
    html! { @if is_exact { a.name href=(search) { (name.to_string()) } } @else { span.name { (name.to_string()) } } }
}

fn slot_link(slot: u32) -> Html {
    html! { a href={ "/search?q=slot+" (slot) } { (slot) } }
}

/// Returns a share as a bar and a percentage.
fn share(percent: f64) -> Html {
    let text = format!("{percent:.1}%");
    html! { span.share { svg.gauge.wide aria-hidden="true" { rect width=(text) height="100%" {} } (text) } }
}
