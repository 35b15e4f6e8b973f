//! The page with the settings of all nodes side by side. It changes nothing, but shows the command that does.

use super::{age_of, missed_nodes, sections_of};
use crate::admin::console::page_url::{PageUrl, SettingsQuery};
use crate::admin::console::pages::{Context, Page, parts};
use crate::admin::console::reports::Report;
use crate::admin::finding::{Kind, Subject};
use crate::admin::live::nodes::NodeLine;
use crate::admin::live::{Health, Picture};
use crate::admin::maintenance::settings::survey::{Group, Selection, Setting, Survey, readable};
use crate::output::{counted, printable};
use capstan_node::config::rows;
use maud::{Html, html};
use std::collections::BTreeMap;

/// The number of values that are shown of one setting, and of nodes that are named for one value.
const VALUES_SHOWN: usize = 8;
const NODES_SHOWN: usize = 6;

/// How the nodes compare in a setting, in the order of the page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Agreement {
    Finding,
    Differs,
    /// The nodes agree, or are expected to differ.
    AsExpected,
}

impl Agreement {
    fn of(picture: &Picture, setting: &Setting) -> Self {
        let subject = Subject::Setting(setting.name.clone());
        if picture.findings.iter().any(|(_, finding)| finding.subject == subject) {
            Self::Finding
        } else if setting.values.len() > 1 && !setting.per_node {
            Self::Differs
        } else {
            Self::AsExpected
        }
    }
}

/// The nodes by their addresses, with which a survey names them.
struct Addresses<'a>(BTreeMap<&'a str, &'a NodeLine>);

impl<'a> Addresses<'a> {
    fn of(picture: &'a Picture) -> Self {
        let mut lines = Vec::from_iter(&picture.nodes);
        // Of two nodes with one address, the one that runs has answered.
        lines.sort_by_key(|line| line.is_up());
        Self(lines.into_iter().map(|line| (line.address.as_str(), line)).collect())
    }

    /// Returns a link to the node at `address`, with its role and its shard.
    fn link(&self, address: &str) -> Html {
        let address = printable(address);
        let Some(line) = self.0.get(address.as_str()) else { return html! { (address) } };
        html! {
            a href=(PageUrl::Node(line.id)) { (line.name) }
            " (" (line.role.name())
            @if let Some(number) = line.shard.filter(|_| !line.is_plain) {
                " of " a href=(PageUrl::Shard(number)) { "shard " (number) }
            }
            ")"
        }
    }
}

pub(in crate::admin::console) fn page(
    context: Context<'_>,
    query: &SettingsQuery,
    report: Option<&Report<Survey>>,
) -> Page {
    let picture = context.picture;
    let heading = html! {
        div.heading {
            div.grow {
                h1 { "Settings" }
                p.muted {
                    "Each node's own settings, as in " code { "capstan settings nodes" } ". "
                    code { "capstan settings" } " lists the cluster-wide ones. " (age_of(picture, report))
                }
            }
            form.filter role="search" aria-label="Filter the settings" action="/settings" {
                input type="search" name="q" value=[&query.q] aria-label="Part of a name" placeholder="Part of a name";
                button { "Filter" }
            }
        }
    };
    let kinds = [Kind::SettingDiffers, Kind::SettingConflict, Kind::PasswordDiffers];
    let own = picture.findings.iter().filter(|(_, finding)| kinds.contains(&finding.kind));
    let mut sections =
        vec![heading, parts::findings(picture, own, &PageUrl::Settings(SettingsQuery::default()))];
    sections.extend(sections_of(report, |survey| {
        let addresses = Addresses::of(picture);
        vec![missed_nodes(context, &survey.missed), card(picture, query, survey, &addresses)]
    }));
    Page::new("Settings", sections)
}

/// Returns the settings that `query` selects. Findings come first, and then the other differences.
fn selected<'a>(
    picture: &Picture,
    query: &SettingsQuery,
    survey: &'a Survey,
) -> Vec<(Agreement, &'a Setting)> {
    let wanted = query.q.as_deref().map(|text| text.trim().to_lowercase());
    let mut settings = Vec::from_iter(survey.settings.iter().map(|it| (Agreement::of(picture, it), it)));
    settings.retain(|(agreement, setting)| match &wanted {
        Some(text) => setting.name.contains(text.as_str()),
        None => {
            query.all == Some(true)
                || *agreement == Agreement::Finding
                || Selection::Notable.includes(setting)
        }
    });
    settings.sort_by_key(|(agreement, _)| *agreement);
    settings
}

fn card(picture: &Picture, query: &SettingsQuery, survey: &Survey, addresses: &Addresses<'_>) -> Html {
    let settings = selected(picture, query, survey);
    let head = html! { th { "Setting" } th { "Values" } th.wide { "Default" } };
    let rows = html! { @for (agreement, setting) in &settings { (row(setting, *agreement, survey.nodes, addresses)) } };
    let content = html! {
        @if !settings.is_empty() { div.settings { (parts::table("Settings of the nodes", &head, &rows)) } }
        @else if survey.settings.is_empty() { p.muted.blank { "No node has answered." } }
        @else if query.q.is_some() { p.muted.blank { "No setting of the nodes has this in its name." } }
        @else { p.muted.blank { "The nodes have the default settings." } }
    };
    let shows_all = query.q.is_none().then_some(query.all == Some(true));
    let switch = html! {
        nav.switch aria-label="Which settings are listed" {
            @for (all, name) in [(false, "Different or changed"), (true, "All")] {
                a href=(PageUrl::Settings(SettingsQuery { q: None, all: all.then_some(true) }))
                    aria-current=[(shows_all == Some(all)).then_some("true")] { (name) }
            }
        }
    };
    parts::card(&counted(settings.len() as u64, "setting"), &switch, &content)
}

fn row(setting: &Setting, agreement: Agreement, node_count: usize, addresses: &Addresses<'_>) -> Html {
    let name = printable(&setting.name);
    let value = |value: &str| printable(&readable(&setting.name, value));
    let mark = match agreement {
        Agreement::Finding => html! { p { (parts::state(Health::Warning, "needs attention")) } },
        Agreement::Differs => html! { p { (parts::state(Health::Unknown, "differs")) } },
        Agreement::AsExpected => html! {},
    };
    html! {
        tr {
            td { p.name { (name) } (mark) }
            td.text {
                @for group in setting.values.iter().take(VALUES_SHOWN) {
                    p { code { (value(&group.value)) } " on " (nodes(group, node_count, addresses)) }
                }
                @if setting.values.len() > VALUES_SHOWN {
                    p.muted { code { "capstan settings get " (name) } " lists all " (setting.values.len()) " values." }
                }
                (how_to_change(setting, agreement))
            }
            td.wide { @if let Some(default) = setting.default { (value(default)) } }
        }
    }
}

fn nodes(group: &Group, node_count: usize, addresses: &Addresses<'_>) -> Html {
    let shown = if group.nodes.len() > NODES_SHOWN + 1 { NODES_SHOWN } else { group.nodes.len() };
    if group.nodes.len() == node_count && node_count > 1 {
        return html! { (group.listed(node_count)) };
    }
    html! {
        @for (at, address) in group.nodes.iter().take(shown).enumerate() {
            @if at > 0 { ", " }
            (addresses.link(address))
        }
        @if group.nodes.len() > shown { " and " (group.nodes.len() - shown) " more" }
    }
}

/// Returns the meaning of `setting`, and the command that changes it or the reason that none does.
fn how_to_change(setting: &Setting, agreement: Agreement) -> Html {
    let Some(known) = rows::find(&setting.name) else { return html! {} };
    html! {
        details open[agreement == Agreement::Finding] {
            summary { "How to change it" }
            p.muted { (parts::prose(setting.about)) }
            @if let Err(why) = known.check_changeable_on_all_nodes() { p { (parts::prose(&why)) } }
            @else { p { code { "capstan settings set " (known.name) " VALUE" } } }
        }
    }
}
