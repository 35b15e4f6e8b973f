//! The lists of all shards and of all nodes.

use super::{Context, Page, parts};
use crate::admin::console::actions::{Action, Verb};
use crate::admin::console::page_url::{ListQuery, PageUrl};
use crate::admin::live::nodes::{self, NodeLine, Totals};
use crate::admin::live::{Health, Picture, figures};
use crate::admin::names;
use crate::admin::view::{self, Role};
use crate::args::monitoring::NodeColumn;
use crate::output::printable;
use capstan_proto::topology::ShardRow;
use maud::{Html, html};

/// The number of rows on one page of a list.
pub(super) const ROWS_PER_PAGE: usize = 50;

/// The columns of figures, with their headers, and whether a narrow screen leaves them out.
const FIGURES: [(NodeColumn, &str, bool); 5] = [
    (NodeColumn::Commands, "Commands/s", false),
    (NodeColumn::Latency, "p99", true),
    (NodeColumn::Memory, "Memory", true),
    (NodeColumn::Lag, "Lag", false),
    (NodeColumn::Disk, "Disk", true),
];

/// Returns the header of a table of nodes. With a `query`, its cells are links that sort.
pub(super) fn node_head(query: Option<&ListQuery>) -> Html {
    let cell = |column: NodeColumn, name: &str, (is_figure, is_hidden_when_narrow): (bool, bool)| {
        let is_sorted = query.is_some_and(|query| query.sort.unwrap_or_default() == column);
        let direction = if is_figure { "descending" } else { "ascending" };
        html! {
            th.figure[is_figure].wide[is_hidden_when_narrow] aria-sort=[is_sorted.then_some(direction)] {
                @match query {
                    Some(query) => a href=(PageUrl::Nodes(ListQuery { sort: Some(column), from: None, ..query.clone() })) { (name) },
                    None => (name),
                }
            }
        }
    };
    html! {
        @for (column, name) in [(NodeColumn::Address, "Node"), (NodeColumn::State, "State"), (NodeColumn::Shard, "Role")] {
            (cell(column, name, (false, false)))
        }
        th.wide { "Lease" }
        @for (column, name, is_hidden_when_narrow) in FIGURES { (cell(column, name, (true, is_hidden_when_narrow))) }
        th.figure.wide { "Version" }
    }
}

pub(super) fn node_row(line: &NodeLine) -> Html {
    html! {
        tr {
            td { a href=(PageUrl::Node(line.id)) title=[(line.name != line.address).then_some(&line.address)] { (line.name) } }
            td { (parts::state(line.health, &line.state)) }
            td { (role(line)) }
            td.wide { (line.lease) }
            @for (column, _, is_hidden_when_narrow) in FIGURES {
                td.figure.wide[is_hidden_when_narrow] {
                    (line.cell(column))
                    @if column == NodeColumn::Memory { (use_of_limit(line.memory_percent())) }
                }
            }
            td.figure.wide { (line.software) }
        }
    }
}

/// Returns what follows an amount of memory in a table: the use of its limit, if there is one.
pub(super) fn use_of_limit(percent: Option<u64>) -> Html {
    html! { @if let Some(percent) = percent { " " span.of-limit title="Use of maxmemory" { (parts::gauge(percent)) } } }
}

/// Returns a node's role, with a link to its shard.
pub(super) fn role(line: &NodeLine) -> Html {
    html! {
        span.primary[line.role == Role::Primary] { (line.role.name()) }
        @if let Some(number) = line.shard.filter(|_| !line.is_plain) {
            span.wide { " of " } span.narrow { ", " }
            a.inline href=(PageUrl::Shard(number)) { span.wide { "shard " } span.narrow { "#" } (number) }
        }
    }
}

pub(in crate::admin::console) fn nodes(context: Context<'_>, query: &ListQuery) -> Page {
    let wanted = query.q.as_deref().unwrap_or_default().trim().to_lowercase();
    let is_wanted = |line: &&NodeLine| {
        let texts = [
            &line.name,
            &line.address,
            &line.host,
            &line.host_name,
            &line.zone,
            &line.state,
            &line.software,
            &line.id.to_string(),
        ];
        query.host.as_ref().is_none_or(|host| *host == line.host)
            && texts
                .into_iter()
                .map(String::as_str)
                .chain([line.role.name()])
                .any(|it| it.to_lowercase().contains(&wanted))
    };
    let lines = Vec::from_iter(
        nodes::sorted(context.picture, query.sort.unwrap_or_default()).into_iter().filter(is_wanted),
    );
    let title = query
        .host
        .as_ref()
        .map_or_else(|| "Nodes".to_owned(), |host| format!("Nodes on {}", printable(host)));
    let heading = html! {
        div.heading {
            h1 { (title) }
            div.tools {
                form.filter role="search" aria-label="Filter the nodes" action="/nodes" {
                    input type="search" name="q" value=[&query.q] aria-label="Name, zone, state or role" placeholder="Name, zone, state or role";
                    input type="hidden" name="host" value=[&query.host];
                    button { "Filter" }
                }
                @if query.host.is_some() && !lines.is_empty() {
                    @let is_drained = lines.iter().all(|line| context.picture.view.topology.drained.contains(&line.id));
                    @let (label, verb) = if is_drained { ("End the drain", Verb::EndDrain) } else { ("Drain the host", Verb::Drain) };
                    (parts::action(context, label, Action { host: query.host.clone(), ..Action::new(verb) }))
                }
            }
        }
    };
    let rows = html! { @for line in page_of(&lines, query.from) { (node_row(line)) } };
    let address = |from| PageUrl::Nodes(ListQuery { from: Some(from), ..query.clone() });
    let table = html! {
        section.card { (parts::table("Nodes", &node_head(Some(query)), &rows)) (pager(lines.len(), query.from, address)) }
    };
    Page::new(title, [heading, table])
}

/// Returns the state of a shard whose nodes are `members`.
pub(super) fn shard_state(picture: &Picture, shard: &ShardRow, members: &[NodeLine]) -> (Health, String) {
    let worst = members.iter().filter(|line| line.health < Health::Unknown).min_by_key(|line| line.health);
    match (picture.serving_status(shard), worst) {
        _ if shard.phase.planned().is_some() => (Health::Warning, "failing over".to_owned()),
        (Health::Bad, _) => (Health::Bad, "not served".to_owned()),
        (Health::Good, None) => (Health::Good, "served".to_owned()),
        (Health::Good, Some(line)) => (Health::Warning, format!("{}: {}", line.role.name(), line.state)),
        (Health::Warning | Health::Unknown, _) => (Health::Unknown, "may be served".to_owned()),
    }
}

pub(in crate::admin::console) fn shards(context: Context<'_>, query: &ListQuery) -> Page {
    let (picture, topology) = (context.picture, &context.picture.view.topology);
    let with_state = |members| {
        let members: &[NodeLine] = members;
        let shard = topology.shards.get(&topology.nodes.get(&members.first()?.id)?.shard?)?;
        Some((shard_state(picture, shard, members), shard, members))
    };
    let mut shards = Vec::from_iter(picture.nodes.chunk_by(|a, b| a.shard == b.shard).filter_map(with_state));
    let is_paged = shards.len() > ROWS_PER_PAGE;
    if is_paged {
        shards.sort_by_key(|((health, _), ..)| *health);
    }
    let names = names::of_nodes(&picture.view);
    let head = html! {
        th { "Shard" } th { "State" } th { "Primary" } th.figure.wide { "Replicas up" } th.figure { "Slots" }
        th.figure { "Commands/s" } th.figure.wide { "Keys" } th.figure.wide { "Memory" } th.figure.wide { "Epoch" }
    };
    let rows = html! {
        @for ((health, words), shard, members) in page_of(&shards, query.from) {
            @let totals = Totals::of(members);
            @let up = members.iter().filter(|line| line.role != Role::Primary && line.is_up()).count();
            tr {
                td { a href=(PageUrl::Shard(shard.number)) { "Shard " (shard.number) } }
                td { (parts::state(*health, words)) }
                td { (parts::node_link(&names, shard.primary)) }
                td.figure.wide { @if up < shard.replicas.len() { (up) " of " } (shard.replicas.len()) }
                td.figure { (figures::exact(view::count(&topology.runs_of(shard.id)) as u64)) }
                td.figure { (figures::or_unknown(totals.commands, figures::count)) }
                td.figure.wide { (figures::or_unknown(totals.keys, figures::count)) }
                td.figure.wide { (figures::or_unknown(totals.memory_bytes, figures::bytes)) (use_of_limit(totals.fullest_percent)) }
                td.figure.wide { (shard.epoch.0) }
            }
        }
    };
    let heading = html! {
        div.heading {
            div { h1 { "Shards" } @if is_paged { p.muted { "Shards with problems come first." } } }
            div.tools { @if !context.is_plain() { (parts::action(context, "Rebalance", Action::new(Verb::Rebalance))) } }
        }
    };
    let address = |from| PageUrl::Shards(ListQuery { from: Some(from), ..query.clone() });
    let table = html! { section.card { (parts::table("Shards", &head, &rows)) (pager(shards.len(), query.from, address)) } };
    Page::new("Shards", [heading, table])
}

/// Returns the index of the first row on the page, which is the last page if `from` is beyond it.
fn first_row(count: usize, from: Option<usize>) -> usize {
    from.unwrap_or(0).min(count.saturating_sub(1)) / ROWS_PER_PAGE * ROWS_PER_PAGE
}

pub(super) fn page_of<T>(rows: &[T], from: Option<usize>) -> impl Iterator<Item = &T> {
    rows.iter().skip(first_row(rows.len(), from)).take(ROWS_PER_PAGE)
}

/// Returns the links to the other pages of a list with `count` rows. `address` gives the page that
/// begins with a row.
pub(super) fn pager(count: usize, from: Option<usize>, address: impl Fn(usize) -> PageUrl) -> Html {
    let first = first_row(count, from);
    let link = |from: usize, text: &str| html! { a.button href=(address(from)) { (text) } };
    html! {
        @if count == 0 { p.muted.blank { "There is nothing to list." } }
        @if count > ROWS_PER_PAGE {
            div.pager {
                span.muted { (first + 1) " to " (count.min(first + ROWS_PER_PAGE)) " of " (count) }
                @if first > 0 { (link(first - ROWS_PER_PAGE, "Previous")) }
                @if first + ROWS_PER_PAGE < count { (link(first + ROWS_PER_PAGE, "Next")) }
            }
        }
    }
}
