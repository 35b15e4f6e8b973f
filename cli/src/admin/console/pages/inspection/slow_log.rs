//! The page with the slow commands of all nodes, and the time by command.

use super::{age_of, missed_nodes, node_in_shard, sections_of, share, why_hidden};
use crate::admin::console::page_url::{PageUrl, SlowLogQuery};
use crate::admin::console::pages::{Context, Page, parts};
use crate::admin::console::reports::Report;
use crate::admin::inspect::commands::{Commands, NO_SLOW_COMMANDS, SlowCommand};
use crate::admin::inspect::text::quoted;
use crate::admin::live::figures;
use crate::args::monitoring::SlowCommandOrder;
use crate::output::printable;
use crate::time;
use maud::{Html, html};

/// The number of rows of the time by command.
const COMMANDS_SHOWN: usize = 20;

pub(in crate::admin::console) fn page(
    context: Context<'_>,
    query: SlowLogQuery,
    report: Option<&Report<Commands>>,
) -> Page {
    let heading = html! {
        h1 { "Slow log" }
        p.muted { "The slow logs of all nodes, as in " code { "capstan slowlog" } ". " (age_of(context.picture, report)) }
    };
    let mut sections = vec![heading];
    sections.extend(sections_of(report, |found| {
        vec![missed_nodes(context, &found.missed), slow_commands(context, query, found), times(found)]
    }));
    Page::new("Slow log", sections)
}

fn slow_commands(context: Context<'_>, query: SlowLogQuery, found: &Commands) -> Html {
    let shows_arguments = context.shows_user_data();
    let words = |slow: &SlowCommand| {
        let shown = slow.args.iter().take(if shows_arguments { usize::MAX } else { 1 });
        Vec::from_iter(shown.map(|arg| quoted(arg))).join(" ")
    };
    let head = html! { th.figure { "Took" } th { "Command" } th { "Time" } th { "Node" } };
    let rows = html! {
        @for slow in &found.slow {
            tr {
                td.figure { (figures::micros(slow.duration_us)) }
                td.text {
                    span.name { (words(slow)) }
                    @if let Some(client) = slow.client.as_ref().filter(|_| shows_arguments) {
                        span.muted { " from " (printable(client)) }
                    }
                }
                td title=(time::date_and_time(slow.time_ms)) { (time::time_of_day(slow.time_ms)) }
                td { (node_in_shard(context, &slow.node)) }
            }
        }
    };
    let content = html! {
        @if found.slow.is_empty() { p.muted.blank { (NO_SLOW_COMMANDS) } } @else { (parts::table("Slow commands", &head, &rows)) }
        @if let Some(why) = why_hidden(context, "Arguments and clients") { p.muted.footnote { (why) } }
    };
    let chosen = query.sort.unwrap_or_default();
    let orders = html! {
        nav.switch aria-label="Which commands come first" {
            @for (order, name) in [(SlowCommandOrder::Newest, "Newest"), (SlowCommandOrder::Slowest, "Slowest")] {
                a href=(PageUrl::SlowLog(SlowLogQuery { sort: Some(order) })) aria-current=[(order == chosen).then_some("true")] { (name) }
            }
        }
    };
    parts::card("Slow commands", &orders, &content)
}

fn times(found: &Commands) -> Html {
    let head = html! {
        th { "Command" } th.figure { "Total" } th.figure { "Share" } th.figure { "Calls" } th.figure { "Mean" }
    };
    let rows = html! {
        @for row in found.commands.iter().take(COMMANDS_SHOWN) {
            tr {
                td { span.name { (printable(&row.command)) } }
                td.figure { (figures::micros(row.total_us)) }
                td.figure { (share(row.percent)) }
                td.figure { (figures::exact(row.calls)) }
                td.figure { (figures::nanos(row.mean_ns)) }
            }
        }
    };
    let (note, table) =
        (html! { span.muted { (found.period()) } }, parts::table("Time by command", &head, &rows));
    html! { @if !found.commands.is_empty() { (parts::card("Time by command", &note, &table)) } }
}
