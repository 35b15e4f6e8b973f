//! The answer to the search box, which is that of `capstan why`.

use super::{Context, Page, lists, parts};
use crate::admin::console::page_url::{PageUrl, SearchQuery};
use crate::admin::live::nodes::{NodeLine, Renamer};
use crate::admin::live::{Picture, timeline};
use crate::admin::monitoring::why::{self, Subject};
use crate::admin::names;
use crate::output::printable;
use capstan_proto::slot::Slot;
use maud::{Html, html};

/// What the text of a search stands for.
#[derive(Debug, PartialEq, Eq)]
enum Sought {
    /// A shard, a node or a slot, or why there is no such thing.
    Named(Result<Subject, String>),
    /// The host of some nodes.
    Host(String),
    Key,
}

/// Returns what `text` stands for. It makes no DNS lookup, which would leak keys such as `user:1000`.
fn interpret(picture: &Picture, text: &str) -> Sought {
    let (view, nodes) = (&picture.view, &picture.view.topology.nodes);
    let is_node = |name: &str| nodes.values().any(|node| names::is_named(node, name));
    let is_port = |port: u16| nodes.values().any(|node| node.addresses.has_port(port));
    let host = |name: &str| {
        let is_on = |line: &&NodeLine| {
            [&line.host, &line.host_name].iter().any(|host| host.eq_ignore_ascii_case(name))
        };
        picture
            .nodes
            .iter()
            .find(is_on)
            .filter(|_| !name.is_empty())
            .map(|line| Sought::Host(line.host.clone()))
    };
    let (word, name) = text.split_once(' ').unwrap_or((text, ""));
    let name = name.trim().trim_start_matches('#');
    match word.to_ascii_lowercase().as_str() {
        "slot" if !name.is_empty() => {
            let slot = name.parse().ok().and_then(Slot::new).map(Subject::Slot);
            Sought::Named(slot.ok_or_else(|| format!("'{name}' is not a slot: slots range from 0 to 16383")))
        }
        "shard" if !name.is_empty() => Sought::Named(names::shard(view, name).map(Subject::Shard)),
        "node" if is_node(name) => Sought::Named(names::node(view, name).map(Subject::Node)),
        "node" if name.parse().is_ok_and(is_port) => {
            Sought::Named(names::node(view, &format!(":{name}")).map(Subject::Node))
        }
        "node" | "host" if !name.is_empty() => host(name)
            .unwrap_or_else(|| Sought::Named(Err(format!("the cluster has no node or host '{name}'")))),
        _ if text.parse().is_ok_and(|number| Slot::new(number).is_some() || is_port(number))
            || names::shard(view, text).is_ok()
            || is_node(text) =>
        {
            Sought::Named(why::resolve_subject(view, text))
        }
        _ => host(text).unwrap_or(Sought::Key),
    }
}

pub(in crate::admin::console) fn page(context: Context<'_>, query: &SearchQuery) -> Page {
    let Some(text) = query.key.as_deref().or(query.q.as_deref()) else {
        let sought =
            if context.is_plain() { "a node or a host" } else { "a key, a slot, a shard, a node or a host" };
        return Page::new(
            "Search",
            [html! { h1 { "Search" } p { "Type " (sought) " into the search box." } }],
        );
    };
    let sought = if query.key.is_some() { Sought::Key } else { interpret(context.picture, text.trim()) };
    let key_slot = Slot::of_key(text.as_bytes());
    let as_key = PageUrl::Search(SearchQuery { q: None, key: Some(text.to_owned()) });
    let other_slot = text
        .trim()
        .parse()
        .ok()
        .and_then(Slot::new)
        .filter(|slot| sought != Sought::Named(Ok(Subject::Slot(*slot))));
    let heading = html! {
        h1.sentence {
            @if sought == Sought::Key {
                "A key named " code { (printable(text)) }
                @if context.is_plain() { " would be on the primary" } @else { " would be in slot " (key_slot) }
            } @else {
                "Search for " code { (printable(text)) }
            }
        }
        p.muted {
            @if sought == Sought::Key { "The console does not read keys, so it cannot tell whether this one exists. " }
            @if !context.is_plain() {
                @if sought != Sought::Key { a href=(as_key) { "Search for it as a key" } ". " }
                @if let Some(slot) = other_slot { a href={ "/search?q=slot+" (slot) } { "Search for it as a slot" } "." }
            }
        }
    };
    let answer = match sought {
        Sought::Key => answer(context, Subject::Slot(key_slot)),
        Sought::Named(Ok(subject)) => answer(context, subject),
        Sought::Named(Err(why)) => {
            html! { div.card { @for line in parts::capitalised(&why).lines() { p { (parts::prose(line)) } } } }
        }
        Sought::Host(host) => nodes_on(context.picture, &host),
    };
    Page::new("Search", [heading, answer])
}

fn nodes_on(picture: &Picture, host: &str) -> Html {
    let rows = html! { @for line in picture.nodes.iter().filter(|line| line.host == host) { (lists::node_row(line)) } };
    let link = html! { a href=(parts::host_page(host)) { "Show the host" } };
    parts::card(
        "Nodes on this host",
        &link,
        &parts::table("Nodes on this host", &lists::node_head(None), &rows),
    )
}

fn answer(context: Context<'_>, subject: Subject) -> Html {
    let view = &context.picture.view;
    // The primary of a plain group has all keys, so the answer need not mention slots.
    let subject = match (subject, view.topology.shards.values().next().filter(|_| context.is_plain())) {
        (Subject::Shard(_) | Subject::Slot(_), Some(group)) => Subject::Node(group.primary),
        (Subject::Node(_), _) | (_, None) => subject,
    };
    let explanation = why::answer(view, subject, &context.picture.events);
    let of_shard =
        |id| view.topology.shards.get(&id).map(|shard| (PageUrl::Shard(shard.number), "Show the shard"));
    let link = match subject {
        Subject::Node(id) => Some((PageUrl::Node(id), "Show the node")),
        Subject::Shard(id) => of_shard(id),
        Subject::Slot(slot) => view.topology.owner(slot).and_then(of_shard),
    };
    let renamer = Renamer::of(context.picture);
    let now = html! { p.lead { (parts::prose(&renamer.apply(&parts::capitalised(&explanation.now)))) } };
    html! {
        (parts::card("Now", &html! { @if let Some((address, text)) = link { a href=(address) { (text) } } }, &now))
        @for (number, cause) in explanation.because.iter().enumerate() {
            @let title = if number == 0 { "Because" } else { "And because" };
            @let rows = html! {
                dl.rows {
                    @for (name, text) in cause.rows(view) {
                        dt { (parts::capitalised(name)) }
                        dd { @for line in text.lines() { p { (renamer.apply(line)) } } }
                    }
                }
            };
            (parts::card(title, &html! { a href=(PageUrl::Event(timeline::index(&cause.event))) { "Show the event" } }, &rows))
        }
        @if explanation.forgotten > 0 { p.muted { "Earlier decisions are no longer in the history." } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, SHARD};
    use crate::admin::live::nodes::tests::pods;
    use crate::admin::live::tests::picture;

    #[test]
    fn search_resolves_displayed_names_instead_of_treating_them_as_keys() {
        let picture = picture(pods());
        let named = |subject| Sought::Named(Ok(subject));
        for (text, expected) in [
            ("Shard 1", named(Subject::Shard(SHARD))),
            ("SHARD  #1", named(Subject::Shard(SHARD))),
            ("Slot 77", named(Subject::Slot(Slot::new(77).unwrap()))),
            ("Node 10.42.0.0:6379", named(Subject::Node(PRIMARY))),
            ("shop-data-1", named(Subject::Node(REPLICA))),
            ("Worker-1", Sought::Host("worker-1".to_owned())),
            ("host worker-0", Sought::Host("worker-0".to_owned())),
        ] {
            assert_eq!(interpret(&picture, text), expected, "{text}");
        }
        for missing in ["Shard 9", "slot 16384", "node nobody", "Host nowhere"] {
            assert!(matches!(interpret(&picture, missing), Sought::Named(Err(_))), "{missing}");
        }
        for key in ["nosuchkey", "user:1000", "shard", "slot:5", "two words", ""] {
            assert_eq!(interpret(&picture, key), Sought::Key, "{key}");
        }
    }
}
