//! The timeline of events, and the page of one event with the slot map at its version.

use super::{Context, Page, parts, strip};
use crate::admin::console::page_url::{HistoryQuery, PageUrl};
use crate::admin::live::nodes::Renamer;
use crate::admin::live::timeline::{self, FailoverStep, Topic};
use crate::admin::live::{Health, Picture, figures};
use crate::admin::monitoring::history::who_in_text;
use crate::admin::view::{self, View};
use crate::admin::{history_text, names};
use crate::output::{self, printable};
use crate::time;
use capstan_proto::event::{Facts, Loss, Subject};
use capstan_proto::rpc::v1;
use maud::{Html, html};

const EVENTS_PER_PAGE: usize = 50;
/// The number of shards that are listed below a past slot map.
const PAST_SHARDS_MAX: usize = 12;
/// A first command later than this after the promotion only shows that no client came, and gets no bar.
const FIRST_COMMAND_MS_MAX: u64 = 3000;

/// Returns a timeline of `events`, which come newest first.
pub(super) fn events<'a>(picture: &Picture, events: impl Iterator<Item = &'a v1::HistoryEvent>) -> Html {
    let dated =
        Vec::from_iter(events.map(|event| (time::day_and_clock(history_text::time_ms(event)), event)));
    let renamer = Renamer::of(picture);
    html! {
        @if dated.is_empty() { p.muted.blank { "There are no such events." } }
        @for of_day in dated.chunk_by(|a, b| a.0.0 == b.0.0) {
            p.day { (of_day[0].0.0) ", in UTC" }
            ol.events {
                @for ((_, clock), event) in of_day {
                    @let topic = Topic::of(event, &picture.events).name();
                    @let (sentence, author) = (renamer.apply(&sentence(&picture.view, event)), author(&picture.view, event));
                    li.key-event[timeline::is_promotion(event)] {
                        time { (clock) }
                        span.topic.(topic) { (topic) }
                        div {
                            a href=(PageUrl::Event(timeline::index(event))) { (sentence) }
                            @if !sentence.ends_with(&format!("by {author}")) { span.muted.author { " · by " (author) } }
                            (loss(event))
                        }
                    }
                }
            }
        }
    }
}

fn sentence(view: &View, event: &v1::HistoryEvent) -> String {
    parts::capitalised(&history_text::event(view, event))
}

fn author(view: &View, event: &v1::HistoryEvent) -> String {
    printable(&who_in_text(view, event))
}

/// Returns what a promotion means for acknowledged writes, or nothing for any other event.
fn loss(event: &v1::HistoryEvent) -> Html {
    let Some((loss, text)) = Facts::of(event).loss.zip(history_text::loss(event)) else { return html! {} };
    let health = match loss {
        Loss::None => Health::Good,
        Loss::Possible { .. } => Health::Warning,
        Loss::All { .. } => Health::Bad,
    };
    html! { p.loss { (parts::state(health, &parts::capitalised(&text))) } }
}

pub(in crate::admin::console) fn list(context: Context<'_>, query: &HistoryQuery) -> Page {
    let (picture, view) = (context.picture, &context.picture.view);
    let wanted = query.q.as_deref().unwrap_or_default().trim().to_lowercase();
    let renamer = Renamer::of(picture);
    let text_of =
        |event| renamer.apply(&format!("{} {}", sentence(view, event), author(view, event))).to_lowercase();
    // An address finds the events that show its node's name.
    let wanted = renamer.apply(&wanted).to_lowercase();
    let texts = || picture.search_texts.get_or_init(|| picture.events.iter().map(text_of).collect());
    let is_wanted = |(at, event): &(usize, &v1::HistoryEvent)| {
        query.before.is_none_or(|before| timeline::index(event) < before)
            && query.about.as_ref().is_none_or(|id| timeline::is_about(event, id))
            && (wanted.is_empty() || texts().get(*at).is_some_and(|text| text.contains(&wanted)))
            && query.topic.is_none_or(|topic| topic == Topic::of(event, &picture.events))
    };
    let found = picture.events.iter().enumerate().rev().filter(is_wanted).map(|(_, event)| event);
    let mut found = Vec::from_iter(found.take(EVENTS_PER_PAGE + 1));
    let next_index = found.get(EVENTS_PER_PAGE).map(|event| timeline::index(event));
    found.truncate(EVENTS_PER_PAGE);
    let with = |topic, before| PageUrl::History(HistoryQuery { topic, before, ..query.clone() });
    let is_offered = |topic: &Option<Topic>| *topic != Some(Topic::Slots) || !context.is_plain();
    let subject = query.about.as_deref().map(|id| renamer.apply(&printable(&names::replace_ids(view, id))));
    let heading = html! {
        div.heading {
            h1 { "History" @if let Some(name) = subject { " of " @if name.parse::<u32>().is_ok() { "shard " } (name) } }
            div.tools {
                nav.switch aria-label="Topic" {
                    @for topic in [None].into_iter().chain(Topic::ALL.map(Some)).filter(is_offered) {
                        a href=(with(topic, None)) aria-current=[(topic == query.topic).then_some("true")] {
                            (parts::capitalised(topic.map_or("all", Topic::name)))
                        }
                    }
                }
                form.filter role="search" aria-label="Filter the events" action="/history" {
                    input type="search" name="q" value=[&query.q] aria-label="Words in the event" placeholder="Words in the event";
                    input type="hidden" name="topic" value=[query.topic.map(Topic::name)];
                    input type="hidden" name="about" value=[&query.about];
                    button { "Filter" }
                }
            }
        }
    };
    let timeline = html! {
        section.card {
            (events(picture, found.into_iter()))
            div.pager {
                @if query.before.is_some() { a.button href=(with(query.topic, None)) { "Newest" } }
                @if let Some(index) = next_index { a.button href=(with(query.topic, Some(index + 1))) { "Older" } }
            }
        }
    };
    Page::new("History", [heading, timeline])
}

/// Returns the page of the event at `index`. `past` is the cluster state right after it.
pub(in crate::admin::console) fn event(context: Context<'_>, index: u64, past: Result<View, String>) -> Page {
    let (picture, view) = (context.picture, &context.picture.view);
    let Some(at) = picture.events.iter().rposition(|event| timeline::index(event) == index) else {
        return Page::missing("The history does not have this event, or no longer has it.");
    };
    let (event, renamer) = (&picture.events[at], Renamer::of(picture));
    let neighbour = |at: Option<usize>, text: &str| {
        let found = at.and_then(|at| picture.events.get(at));
        html! { @if let Some(event) = found { a.button href=(PageUrl::Event(timeline::index(event))) { (text) } } }
    };
    let heading = html! {
        div.heading {
            div.grow {
                h1.sentence { (renamer.apply(&sentence(view, event))) }
                p.muted { (time::date_and_time(history_text::time_ms(event))) " · by " (author(view, event)) }
            }
            div.tools { (neighbour(at.checked_sub(1), "Earlier")) (neighbour(Some(at + 1), "Later")) }
        }
    };
    let steps = timeline::failover_steps(view, &picture.events, at);
    let facts = history_text::evidence(view, event);
    let evidence =
        html! { ul.facts { @for fact in &facts { li { (renamer.apply(&parts::capitalised(fact))) } } } };
    let sections = [
        heading,
        html! { @if !steps.is_empty() { (failover(event, &steps, &renamer)) } },
        if context.is_plain() { past_roles(past) } else { slot_map(event, past) },
        html! { @if !facts.is_empty() { (parts::card("Evidence", &html! {}, &evidence)) } },
    ];
    Page::new(format!("Event {index}"), sections)
}

/// Draws the steps of a failover, each with a bar for the time since the step before.
fn failover(promotion: &v1::HistoryEvent, steps: &[FailoverStep], renamer: &Renamer<'_>) -> Html {
    let start_ms = steps.first().map_or(0, |step| step.time_ms);
    let has_bar = |step: &&FailoverStep| step.time_ms <= promotion.time_ms + FIRST_COMMAND_MS_MAX;
    let span_ms = steps.iter().rfind(has_bar).map_or(0, |step| step.time_ms - start_ms).max(1);
    let percent = |time_ms: u64| format!("{:.1}%", 100.0 * (time_ms - start_ms) as f64 / span_ms as f64);
    let content = html! {
        (loss(promotion))
        ol.steps {
            @for (number, step) in steps.iter().enumerate() {
                li {
                    span.figure title=(time::date_and_time(step.time_ms)) { (format!("+{:.3} s", (step.time_ms - start_ms) as f64 / 1000.0)) }
                    div { b { (step.title) } p.muted { (renamer.apply(&parts::capitalised(&step.detail))) } }
                    svg aria-hidden="true" {
                        line.track x2="100%" y1="8" y2="8" {}
                        @if has_bar(&step) {
                            line.bar x1=(percent(steps[number.saturating_sub(1)].time_ms)) x2=(percent(step.time_ms)) y1="8" y2="8" {}
                            circle cx=(percent(step.time_ms)) cy="8" r="6" {}
                        }
                    }
                }
            }
        }
    };
    let took = output::duration(promotion.time_ms.saturating_sub(start_ms));
    parts::card("Steps of the failover", &html! { span.muted { (took) " until the promotion" } }, &content)
}

/// Returns the primary and the replicas of a plain group in the `past` state, or nothing if it had none.
fn past_roles(past: Result<View, String>) -> Html {
    let content = match &past {
        Ok(view) => {
            let Some(group) = view.topology.shards.values().next() else { return html! {} };
            let names = names::of_nodes(view);
            html! {
                dl.rows {
                    dt { "Primary" } dd { (parts::node_link(&names, group.primary)) }
                    dt { "Replicas" }
                    dd {
                        @for replica in &group.replicas { (parts::node_link(&names, *replica)) " " }
                        @if group.replicas.is_empty() { "None" }
                    }
                    dt { "Epoch" } dd { (group.epoch.0) }
                }
            }
        }
        Err(why) => html! { p.muted { "They cannot be shown: " (parts::prose(why)) } },
    };
    parts::card("Roles after this event", &html! {}, &content)
}

fn slot_map(event: &v1::HistoryEvent, past: Result<View, String>) -> Html {
    let view = match past {
        Ok(view) => view,
        Err(why) => {
            return parts::card(
                "Slot map",
                &html! {},
                &html! { p.muted { "It cannot be shown: " (parts::prose(&why)) } },
            );
        }
    };
    let (mut shards, names) = (view.shards(), names::of_nodes(&view));
    if shards.len() > PAST_SHARDS_MAX {
        let own = Subject::of(event).shard;
        shards.sort_by_key(|shard| Some(shard.id) != own);
    }
    let head = html! { th { "Shard" } th { "Primary" } th.wide { "Replicas" } th.figure { "Slots" } th.figure { "Epoch" } };
    let rows = html! {
        @for shard in shards.iter().take(PAST_SHARDS_MAX) {
            tr {
                td { a href=(PageUrl::Shard(shard.number)) { "Shard " (shard.number) } }
                td { (parts::node_link(&names, shard.primary)) }
                td.wide { @for replica in &shard.replicas { (parts::node_link(&names, *replica)) " " } }
                td.figure { (figures::exact(view::count(&view.topology.runs_of(shard.id)) as u64)) }
                td.figure { (shard.epoch.0) }
            }
        }
    };
    let command = format!("capstan topology --at {}", view.topology.version);
    let content = html! {
        (strip::owners(&view, |_| Health::Good, |_| false)) (strip::axis())
        @if !shards.is_empty() { (parts::table("Shards after this event", &head, &rows)) }
        @if shards.len() > PAST_SHARDS_MAX { p.muted { "The command above lists all " (shards.len()) " shards." } }
    };
    parts::card("Slot map after this event", &html! { code { (command) } }, &content)
}
