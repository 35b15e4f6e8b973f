//! The page of a shard and the page of a node: their charts, hot slots, slow commands and events.

use super::{Context, Page, history, lists, parts, strip, usage_charts};
use crate::admin::console::actions::{Action, Verb};
use crate::admin::console::page_url::{HistoryQuery, PageUrl};
use crate::admin::finding::Subject;
use crate::admin::inspect::text::escaped;
use crate::admin::live::nodes::NodeLine;
use crate::admin::live::timeline;
use crate::admin::live::{Health, Picture, figures};
use crate::admin::view::{self, Role};
use crate::output::printable;
use crate::time;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use capstan_proto::usage::{HOT_SLOTS_MAX, SLOW_COMMANDS_MAX};
use maud::{Html, html};
use std::cmp::Reverse;
use std::collections::BTreeMap;

const EVENTS_SHOWN: usize = 8;
/// The number of slot runs that are written out.
const RUNS_SHOWN: usize = 6;

/// The detailed usage reports of a page's nodes.
type Reports = BTreeMap<NodeId, v1::NodeUsage>;
/// The nodes of a page that have a report, with that report. A primary comes first.
type Measured<'a> = [(&'a NodeLine, &'a v1::NodeUsage)];

pub(in crate::admin::console) fn shard(context: Context<'_>, number: u32, reports: &Reports) -> Page {
    let (picture, topology) = (context.picture, &context.picture.view.topology);
    let Some(shard) = topology.shards.values().find(|shard| shard.number == number) else {
        return Page::missing("The cluster has no such shard.");
    };
    let members = Vec::from_iter(picture.nodes.iter().filter(|line| line.shard == Some(number)).cloned());
    let ((health, words), runs) = (lists::shard_state(picture, shard, &members), topology.runs_of(shard.id));
    let title = if context.is_plain() { "Plain group".to_owned() } else { format!("Shard {number}") };
    let heading = html! {
        div.heading {
            div {
                h1 { (title) }
                p.muted {
                    (parts::state(health, &words)) " · epoch " (shard.epoch.0)
                    @if !context.is_plain() {
                        " · " (figures::exact(view::count(&runs) as u64)) " slots: "
                        (view::runs(&runs[..runs.len().min(RUNS_SHOWN)])) @if runs.len() > RUNS_SHOWN { " …" }
                    }
                }
            }
            div.tools {
                a.button href={ "/search?q=" (shard.id) } { "Why this primary?" }
                @if !shard.replicas.is_empty() {
                    (parts::action(context, "Fail over", Action { shard: Some(number), ..Action::new(Verb::Failover) }))
                }
            }
        }
    };
    let is_about = |subject: &Subject| {
        *subject == Subject::Shard(number) || members.iter().any(|line| subject.is_node(line.id))
    };
    let rows = html! { @for line in &members { (lists::node_row(line)) } };
    let nodes = html! {
        @if !context.is_plain() { div.thin { (strip::current(picture, None, |other| other.id != shard.id)) } }
        (parts::table("Nodes of the shard", &lists::node_head(None), &rows))
    };
    let own = picture.findings.iter().filter(|(_, finding)| is_about(&finding.subject));
    let findings = parts::findings(picture, own, &PageUrl::Shard(number));
    let top = [
        heading,
        findings,
        parts::card(if context.is_plain() { "Nodes" } else { "Slots and nodes" }, &html! {}, &nodes),
    ];
    let rest =
        measurements(context, &members, reports).into_iter().chain([events(picture, &shard.id.to_string())]);
    Page::new(title, Vec::from_iter(top.into_iter().chain(rest)))
}

pub(in crate::admin::console) fn node(context: Context<'_>, id: NodeId, reports: &Reports) -> Page {
    let picture = context.picture;
    let Some(line) = picture.nodes.iter().find(|line| line.id == id) else {
        return Page::missing("The cluster has no such node.");
    };
    let with_node = |verb| Action { node: Some(id.to_string()), ..Action::new(verb) };
    let heading = html! {
        div.heading {
            div {
                h1 { "Node " (line.name) }
                p.muted {
                    (parts::state(line.health, &line.state)) " · " (lists::role(line))
                    @if line.name != line.address { " · " (line.address) }
                    " · on "
                    a href=(parts::host_page(&line.host)) { (line.host) }
                    @if !line.host_name.is_empty() { " (" (line.host_name) ")" }
                    @if !line.zone.is_empty() { " in zone " (line.zone) }
                    " · version " (line.software) " · id " code { (view::short(id)) }
                }
            }
            div.tools {
                a.button href={ "/search?q=" (id) } { "Why this role?" }
                @if line.role == Role::Replica && line.health != Health::Bad {
                    (parts::action(context, "Promote", Action { shard: line.shard, ..with_node(Verb::Failover) }))
                }
                @if picture.view.topology.drained.contains(&id) {
                    (parts::action(context, "End the drain", with_node(Verb::EndDrain)))
                } @else {
                    (parts::action(context, "Drain", with_node(Verb::Drain)))
                }
            }
        }
    };
    let figure = |of: fn(v1::UsageSample) -> u64, format| figures::or_unknown(line.sample.map(of), format);
    let limit = reports.get(&id).map(|usage| usage.memory_max_bytes);
    let limit_text = |bytes| if bytes == 0 { "none".to_owned() } else { figures::bytes(bytes) };
    let memory_bytes = line.sample.map(|sample| sample.memory_bytes);
    let saved_bytes = reports.get(&id).map(|usage| usage.compression_saved_bytes).filter(|bytes| *bytes > 0);
    let tiles = parts::tiles(&[
        parts::tile("Keys", &figure(|sample| sample.keys, figures::count)),
        parts::memory_tile("Memory", memory_bytes, line.memory_percent(), "of the limit"),
        html! { @if let Some(bytes) = saved_bytes { (parts::tile("Saved by compression", &figures::bytes(bytes))) } },
        parts::tile("Memory limit", &figures::or_unknown(limit, limit_text)),
        parts::tile("Clients", &figure(|sample| sample.clients, figures::count)),
        parts::tile("Lease", line.lease),
    ]);
    let own = picture.findings.iter().filter(|(_, finding)| {
        finding.subject.is_node(id) || finding.subject == Subject::Host(line.host.clone())
    });
    let top = [heading, parts::findings(picture, own, &PageUrl::Node(id)), tiles];
    let rest = measurements(context, std::slice::from_ref(line), reports)
        .into_iter()
        .chain([events(picture, &id.to_string())]);
    Page::new(format!("Node {}", line.name), Vec::from_iter(top.into_iter().chain(rest)))
}

/// Returns the sections that are made from the usage reports of `lines`.
fn measurements(context: Context<'_>, lines: &[NodeLine], reports: &Reports) -> [Html; 2] {
    let measured = Vec::from_iter(lines.iter().filter_map(|line| Some((line, reports.get(&line.id)?))));
    if measured.is_empty() {
        let text = "No meta server has returned figures from the last 15 minutes.";
        return [html! { p.card.muted.blank { (text) } }, html! {}];
    }
    let commands = match context.is_plain() {
        true => slow_commands(context, &measured),
        false => {
            html! { div.pair { (hot_slots(context.picture, &measured)) (slow_commands(context, &measured)) } }
        }
    };
    [usage_charts::of_nodes(context.picture, lines, &measured), commands]
}

fn hot_slots(picture: &Picture, measured: &Measured<'_>) -> Html {
    let mut by_slot: BTreeMap<u32, v1::SlotUsage> = BTreeMap::new();
    for slot in
        measured.iter().filter(|(line, _)| picture.usage(line.id).is_some()).flat_map(|(_, usage)| &usage.hot)
    {
        let sum = by_slot.entry(slot.first).or_insert(v1::SlotUsage { commands: 0, ..*slot });
        sum.commands = sum.commands.saturating_add(slot.commands);
    }
    let mut slots = Vec::from_iter(by_slot.into_values());
    slots.sort_by_key(|slot| Reverse(slot.commands));
    let head = html! { th { "Slot" } th.figure { "Commands/s" } th.figure { "Keys" } th.figure { "Memory" } };
    let rows = html! {
        @for slot in slots.iter().take(HOT_SLOTS_MAX) {
            tr {
                td { a href={ "/search?q=slot+" (slot.first) } { (slot.first) } } td.figure { (figures::count(slot.commands)) }
                td.figure { (figures::count(slot.keys)) } td.figure { (figures::bytes(slot.bytes)) }
            }
        }
    };
    let content = match slots.is_empty() {
        true => html! { p.muted.blank { "No commands with keys are running." } },
        false => parts::table("Busiest slots", &head, &rows),
    };
    parts::card(
        "Busiest slots",
        &html! { span.muted { "estimated from samples" } a href=(PageUrl::HotKeys) { "Find the hot keys" } },
        &content,
    )
}

fn slow_commands(context: Context<'_>, measured: &Measured<'_>) -> Html {
    let mut commands = Vec::from_iter(
        measured.iter().flat_map(|(line, usage)| usage.slow.iter().map(move |it| (*line, it))),
    );
    commands.sort_by_key(|(_, command)| Reverse(command.time_ms));
    let words =
        |command: &v1::SlowCommand| Vec::from_iter(command.args.iter().map(|arg| escaped(arg))).join(" ");
    let head = html! { th { "Time" } th.figure { "Took" } th { "Command" } };
    let rows = html! {
        @for (line, command) in commands.iter().take(SLOW_COMMANDS_MAX) {
            tr {
                td title=(time::date_and_time(command.time_ms)) { (time::time_of_day(command.time_ms)) }
                td.figure { (figures::micros(command.duration_us)) }
                td.text {
                    code { (words(command)) }
                    span.muted {
                        @if measured.len() > 1 { " on " (line.name) }
                        @if !command.client.is_empty() { " from " (printable(&command.client)) }
                    }
                }
            }
        }
    };
    let content = match commands.is_empty() {
        true => html! { p.muted.blank { "The slow log is empty." } },
        false => parts::table("Slow log", &head, &rows),
    };
    let note = html! {
        @if !context.user.may_act() { span.muted { "viewers see no arguments" } }
        @else if context.picture.staleness.is_some() { span.muted { "arguments need a current state" } }
        a href="/slow-log" { "All slow commands" }
    };
    parts::card("Slow log", &note, &content)
}

/// Returns the latest events about the shard or node with this id.
fn events(picture: &Picture, id: &str) -> Html {
    let own = picture.events.iter().rev().filter(|event| timeline::is_about(event, id)).take(EVENTS_SHOWN);
    let all = PageUrl::History(HistoryQuery { about: Some(id.to_owned()), ..HistoryQuery::default() });
    parts::card("Latest events", &html! { a href=(all) { "All its events" } }, &history::events(picture, own))
}
