//! The overview. Its first screen has the cluster's health, nodes and latest events. Below are the slots, the
//! charts, the hosts, the search indexes, autopilot and the meta group.

use super::{Context, Page, history, indexes, lists, parts, strip, usage_charts};
use crate::admin::console::actions::{Action, Verb};
use crate::admin::console::page_url::{PageUrl, StripQuery};
use crate::admin::console::trend::AgedSample;
use crate::admin::live::nodes::{self, NodeLine, Renamer, Sentinels, Totals};
use crate::admin::live::slots::Measure;
use crate::admin::live::{Health, Picture, figures};
use crate::admin::monitoring::check::backups::BackupReport;
use crate::admin::monitoring::gateways::Gateways;
use crate::admin::scaling::autopilot::report::Report;
use crate::admin::view::{DISK_STALL_MS, Role};
use crate::args::monitoring::NodeColumn;
use crate::output::{counted, printable};
use capstan_proto::autopilot::Mode;
use capstan_proto::rpc::v1;
use maud::{Html, html};

/// The number of nodes on the first screen. A larger cluster also gets a tile for each host.
const NODE_ROWS_MAX: usize = 9;
/// The number of hosts that have a tile. Those with problems come first.
const HOST_TILES_MAX: usize = 24;
const EVENTS_SHOWN: usize = 6;

/// Returns the overview. `samples` are those of the whole cluster, and `running` are the number and the title
/// of each action that runs.
pub(in crate::admin::console) fn page(
    context: Context<'_>,
    query: StripQuery,
    samples: &[AgedSample],
    running: &[(u64, String)],
) -> Page {
    let picture = context.picture;
    let running = html! {
        @for (number, title) in running.iter().filter(|_| context.user.may_act()) {
            p.banner { span { "This console is running an action: " a href=(PageUrl::Job(*number)) { (title) } } }
        }
    };
    let latest = history::events(picture, picture.events.iter().rev().take(EVENTS_SHOWN));
    let latest = parts::card("Latest events", &html! { a href="/history" { "All events" } }, &latest);
    let findings = parts::findings(picture, picture.findings.iter(), &PageUrl::Overview(query));
    let sections = [
        verdict(context),
        running,
        html! { @if !picture.findings.is_empty() { div.brief { (findings) } } },
        totals(picture),
        html! { div.glance { (first_nodes(picture)) (latest) } },
        match Sentinels::of(&picture.view.topology) {
            Some(sentinels) => plain_group(context, &sentinels),
            None => slots(context, query.by),
        },
        gateway(picture),
        usage_charts::of_cluster(picture, samples),
        hosts(context),
        indexes::card(picture),
        autopilot(context),
        meta_group(picture),
    ];
    Page::new("Overview", sections)
}

fn verdict(context: Context<'_>) -> Html {
    let picture = context.picture;
    let (health, sentence) = &picture.verdict;
    let topology = &picture.view.topology;
    html! {
        div.verdict.(parts::class(*health)) {
            (parts::symbol(*health))
            div {
                h1 aria-live="polite" { (Renamer::of(picture).apply(sentence)) }
                // The benchmarks read from this attribute how soon a change is shown.
                p.muted data-version=(topology.version.index) {
                    @if context.is_plain() { "Plain group" } @else { (counted(topology.shards.len() as u64, "shard")) }
                    " · "
                    (counted(topology.nodes.len() as u64, "node")) " on "
                    (counted(nodes::by_host(picture).len() as u64, "host"))
                }
                @if let Some(pair) = &picture.pair { p { (printable(pair)) } }
            }
        }
    }
}

fn totals(picture: &Picture) -> Html {
    let totals = Totals::of(&picture.nodes);
    let memory =
        if picture.view.topology.shards.len() == 1 { "Memory of the primary" } else { "Memory of primaries" };
    parts::tiles(&[
        parts::tile("Commands/s", &figures::or_unknown(totals.commands, figures::count)),
        parts::tile("Highest p99", &figures::or_unknown(totals.p99_ns, figures::nanos)),
        parts::tile("Keys", &figures::or_unknown(totals.keys, figures::count)),
        parts::memory_tile(memory, totals.memory_bytes, totals.fullest_percent, "on the fullest node"),
        parts::tile("Nodes up", &format!("{} of {}", totals.nodes_up, picture.nodes.len())),
        backup_tile(&BackupReport::of(picture.view.topology.backups(), picture.now)),
    ])
}

fn backup_tile(backup: &BackupReport) -> Html {
    html! {
        div {
            dt { "Last backup" }
            dd.words { (backup.age()) }
            @if let Some(schedule) = backup.schedule() {
                dd.note { @if backup.overdue { (parts::state(Health::Warning, "overdue")) } @else { (schedule) } }
            }
        }
    }
}

/// Returns the card with the nodes that fit on the first screen. Those with problems come first.
fn first_nodes(picture: &Picture) -> Html {
    let lines = nodes::sorted(picture, NodeColumn::State);
    let head = html! {
        th { "Node" } th { "State" } th { "Role" } th.figure.wide { "Commands/s" } th.figure.wide { "Memory" }
    };
    let rows = html! {
        @for line in lines.iter().take(NODE_ROWS_MAX) {
            tr {
                td { a href=(PageUrl::Node(line.id)) { (line.name) } }
                td { (parts::state(line.health, &line.state)) }
                td { (lists::role(line)) }
                td.figure.wide { (line.cell(NodeColumn::Commands)) }
                td.figure.wide { (line.cell(NodeColumn::Memory)) (lists::use_of_limit(line.memory_percent())) }
            }
        }
    };
    let tools = html! {
        @if lines.len() > NODE_ROWS_MAX {
            span.muted { (NODE_ROWS_MAX) " of " (figures::exact(lines.len() as u64)) ", problems first" }
        }
        a href="/nodes" { "All nodes" }
    };
    parts::card("Nodes", &tools, &parts::table("Nodes", &head, &rows))
}

fn slots(context: Context<'_>, chosen: Option<Measure>) -> Html {
    let tools = html! {
        nav.switch aria-label="What the strip shows" {
            @for by in [None].into_iter().chain(Measure::ALL.map(Some)) {
                a href={ (PageUrl::Overview(StripQuery { by })) "#slots" } aria-current=[(by == chosen).then_some("true")] {
                    (parts::capitalised(by.map_or("shards", Measure::name)))
                }
            }
        }
        (parts::action(context, "Rebalance", Action::new(Verb::Rebalance)))
    };
    html! { div #slots { (parts::card("Slots", &tools, &strip::current(context.picture, chosen, |_| false))) } }
}

/// Returns the card that says how clients find the primary of a plain group.
fn plain_group(context: Context<'_>, sentinels: &Sentinels) -> Html {
    let primary = context.picture.nodes.iter().find(|line| line.role == Role::Primary);
    let can_fail_over = context.picture.nodes.iter().any(|line| line.role == Role::Replica);
    let tools = html! {
        @if !sentinels.addresses.is_empty() {
            button.quiet type="button" data-copy=(sentinels.addresses.join(",")) { "Copy the addresses" }
        }
        @if let Some(primary) = primary.filter(|_| can_fail_over) {
            (parts::action(context, "Fail over", Action { shard: primary.shard, ..Action::new(Verb::Failover) }))
        }
    };
    let rows = html! {
        dl.rows {
            dt { "Primary" }
            dd { @if let Some(line) = primary { a href=(PageUrl::Node(line.id)) { (line.name) } } @else { "None yet" } }
            @if !sentinels.addresses.is_empty() { dt { "Name" } dd { code { (sentinels.primary_name) } } }
            dt { "Sentinels" }
            dd {
                @for address in &sentinels.addresses { code { (address) } " " }
                @if sentinels.addresses.is_empty() { "No node has a " code { "sentinel-port" } "." }
            }
        }
    };
    parts::card("How clients find the primary", &tools, &rows)
}

/// Returns the card of the gateway, or nothing if no node has a gateway port.
fn gateway(picture: &Picture) -> Html {
    let Some(all) = Gateways::of(&picture.view, &picture.usage) else { return html! {} };
    let tools =
        html! { button.quiet type="button" data-copy=(all.addresses.join(",")) { "Copy the addresses" } };
    let rows = html! {
        dl.rows {
            dt { "Addresses" }
            dd {
                @for address in all.addresses.iter().take(NODE_ROWS_MAX) { code { (address) } " " }
                @if all.addresses.len() > NODE_ROWS_MAX { "and " (all.addresses.len() - NODE_ROWS_MAX) " more" }
            }
            dt { "Clients" } dd { (figures::exact(all.clients)) }
            dt { "Commands" } dd { (figures::exact(all.commands)) " since the nodes started" }
            dt { "Retries" } dd { (figures::exact(all.retries)) }
            dt { "Errors" } dd { (all.errors()) }
        }
    };
    parts::card("Gateway", &tools, &rows)
}

fn hosts(context: Context<'_>) -> Html {
    let mut hosts = nodes::by_host(context.picture);
    if context.picture.nodes.len() <= NODE_ROWS_MAX {
        return html! {};
    }
    let worst = |lines: &[&NodeLine]| lines.iter().map(|line| line.health).min().unwrap_or(Health::Good);
    hosts.sort_by_key(|lines| worst(lines));
    let tiles = html! {
        ul.hosts {
            @for lines in hosts.iter().take(HOST_TILES_MAX) {
                @let troubled = lines.iter().filter(|line| line.health < Health::Unknown).count();
                @let commands = lines.iter().filter_map(|line| line.figure(NodeColumn::Commands)).fold(0, u64::saturating_add);
                li.(parts::class(worst(lines))) {
                    (parts::symbol(worst(lines))) (host_name(lines[0]))
                    span.muted {
                        @if troubled > 0 { (troubled) " of " (lines.len()) " nodes in trouble" }
                        @else { (counted(lines.len() as u64, "node")) " · " (figures::count(commands)) "/s" }
                    }
                }
            }
        }
        @if hosts.len() > HOST_TILES_MAX {
            p.muted { (hosts.len() - HOST_TILES_MAX) " more hosts are not shown. Hosts with problems come first." }
        }
    };
    parts::card("Hosts", &html! {}, &tiles)
}

fn host_name(line: &NodeLine) -> Html {
    html! { a href=(parts::host_page(&line.host)) { (line.host) @if !line.host_name.is_empty() { " (" (line.host_name) ")" } } @if !line.zone.is_empty() { " in zone " (line.zone) } }
}

fn autopilot(context: Context<'_>) -> Html {
    let view = &context.picture.view;
    let report = Report::of(view, &view.topology.autopilot, view.autopilot.as_ref());
    let (health, label, verb) = match view.topology.autopilot.mode {
        Mode::Off => return html! {},
        Mode::On => (Health::Good, "Pause", Verb::PauseAutopilot),
        Mode::Paused => (Health::Warning, "Resume", Verb::ResumeAutopilot),
    };
    let content = html! {
        p { (parts::state(health, report.mode)) " · for " (report.shape()) }
        @if let Some(balance) = &report.chosen_balance { p { "It keeps " (balance) "." } }
        p.muted { (parts::prose(&Renamer::of(context.picture).apply(&parts::capitalised(&report.activity())))) "." }
    };
    parts::card("Autopilot", &parts::action(context, label, Action::new(verb)), &content)
}

fn meta_group(picture: &Picture) -> Html {
    let group = &picture.group;
    let state = |member: &v1::Member| match member {
        v1::Member { reachable: false, .. } => (Health::Bad, "unreachable".to_owned()),
        v1::Member { disk_hangs_ms: DISK_STALL_MS.., .. } => (Health::Bad, "disk stalled".to_owned()),
        _ if !group.quorum => (Health::Warning, "no quorum".to_owned()),
        v1::Member { lag: lag @ 1.., .. } => (Health::Warning, format!("{lag} behind")),
        _ => (Health::Good, "up to date".to_owned()),
    };
    let role = |member: &v1::Member| match (member.leader && group.quorum, member.voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "learner",
    };
    let head = html! { th { "Server" } th { "Address" } th { "Role" } th { "State" } th.wide { "Version" } };
    let rows = html! {
        @for member in &group.members {
            @let (health, words) = state(member);
            @let zone = member.location.as_ref().map_or("", |location| &location.zone);
            tr {
                td { (member.id) } td { (printable(&member.address)) @if !zone.is_empty() { " in zone " (printable(zone)) } } td { (role(member)) }
                td { (parts::state(health, &words)) } td.wide { (printable(&member.software)) }
            }
        }
    };
    let note =
        html! { span.muted { "term " (group.term) " · feature level " (picture.view.topology.level) } };
    parts::card("Meta group", &note, &parts::table("Meta servers", &head, &rows))
}
