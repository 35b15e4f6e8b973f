//! The 16,384 slots as a strip: their owners, or a bar for each range, with the migrations that run.

use super::parts;
use crate::admin::console::page_url::PageUrl;
use crate::admin::live::slots::Measure;
use crate::admin::live::{Health, Picture, figures};
use crate::admin::migration::MigrationProgress;
use crate::admin::view::{self, View};
use capstan_proto::slot::{SLOTS, Slot};
use capstan_proto::topology::{ShardRow, SlotRun};
use capstan_proto::usage::{RANGE_SLOTS, SLOT_RANGES};
use maud::{Html, html};
use std::collections::BTreeSet;

/// The number of colours that the shards take in turn.
const COLOURS: u32 = 8;
/// With more runs than this, the strip has no links, which would be too narrow and too many to tab through.
const LINKED_RUNS_MAX: usize = 32;
/// With more runs than this, all have shades of one colour, because many colours would blur into a pattern.
const COLOURED_RUNS_MAX: usize = 64;
/// The fewest slots of a run that has its shard's number on it, and of one that has the word "Shard" too.
const NUMBER_LABEL_SLOTS_MIN: usize = 900;
const FULL_LABEL_SLOTS_MIN: usize = 4000;
/// The narrowest mark of a migration or of an unserved run, in slots.
const MARK_SLOTS_MIN: usize = 48;
/// The number of migrations that are listed below the strip.
const MIGRATIONS_LISTED_MAX: usize = 6;

/// Formats a number of slots as a share of the strip's width.
fn percent(slots: usize) -> String {
    format!("{:.3}%", 100.0 * slots as f64 / f64::from(SLOTS))
}

/// Returns the runs to draw. If they are too many, the owner of its first slot stands for each range.
fn runs(view: &View) -> Vec<SlotRun> {
    let exact = view.topology.runs();
    if exact.len() <= 2 * SLOT_RANGES {
        return exact;
    }
    let bounds = Slot::all().step_by(RANGE_SLOTS).zip(Slot::all().skip(RANGE_SLOTS - 1).step_by(RANGE_SLOTS));
    bounds.map(|(first, last)| SlotRun { first, last, owner: view.topology.owner(first) }).collect()
}

/// Returns the strip of owners. `status` tells whether a shard serves, and `is_dimmed` whether to fade it.
pub(super) fn owners(
    view: &View,
    status: impl Fn(&ShardRow) -> Health,
    is_dimmed: impl Fn(&ShardRow) -> bool,
) -> Html {
    let runs = runs(view);
    let has_links = runs.len() <= LINKED_RUNS_MAX;
    let shard_of = |run: &SlotRun| run.owner.and_then(|id| view.topology.shards.get(&id));
    let trouble_of = |run: &SlotRun| trouble(shard_of(run).map_or(Health::Bad, &status));
    let moving = view.topology.migrations.values().flat_map(|migration| &migration.slots).take(SLOT_RANGES);
    let label = format!("The owners of the slots, in {} runs", runs.len());
    html! {
        svg.strip.owners.dense[!has_links].crowded[runs.len() > COLOURED_RUNS_MAX] role=(if has_links { "group" } else { "img" }) aria-label=(label) {
            (patterns())
            @for run in &runs {
                @let shard = shard_of(run);
                @let name = shard.map_or_else(|| "No owner".to_owned(), |shard| format!("Shard {}", shard.number));
                @let note = shard.and(trouble_of(run)).map(|(_, words)| format!(". {words}")).unwrap_or_default();
                @let title = format!("{name}: slots {}{note}", view::runs(std::slice::from_ref(run)));
                @let drawn = html! { g.dimmed[shard.is_some_and(&is_dimmed)] { title { (title) } (owner(run, shard)) } };
                @match shard.filter(|_| has_links) {
                    Some(shard) => a href=(PageUrl::Shard(shard.number)) aria-label=(title) { (drawn) },
                    None => (drawn),
                }
            }
            @if runs.len() > COLOURED_RUNS_MAX && view.topology.shards.values().any(&is_dimmed) {
                @for run in runs.iter().filter(|run| !shard_of(run).is_none_or(&is_dimmed)) { (mark("chosen", run.first, run.last)) }
            }
            @for run in &runs { @if let Some((class, _)) = trouble_of(run) { (mark(class, run.first, run.last)) } }
            @for range in moving { (mark("moving", range.first, range.last)) }
            @for run in &runs { (name(run, shard_of(run))) }
        }
    }
}

/// Returns the class of the mark and the legend for slots with this serving `status`, unless they are served.
const fn trouble(status: Health) -> Option<(&'static str, &'static str)> {
    match status {
        Health::Bad => Some(("down", "Not served")),
        Health::Unknown => Some(("doubtful", "May not be served")),
        Health::Warning | Health::Good => None,
    }
}

fn owner(run: &SlotRun, shard: Option<&ShardRow>) -> Html {
    let class =
        shard.map_or_else(|| "unowned".to_owned(), |shard| format!("shard-{}", shard.number % COLOURS));
    html! { rect class=(class) x=(percent(run.first.index())) width=(percent(view::count(std::slice::from_ref(run)))) height="100%" {} }
}

fn name(run: &SlotRun, shard: Option<&ShardRow>) -> Html {
    let slots = view::count(std::slice::from_ref(run));
    html! {
        @if let Some(shard) = shard.filter(|_| slots >= NUMBER_LABEL_SLOTS_MIN) {
            text x=(percent(run.first.index() + slots / 2)) y="50%" aria-hidden="true" {
                @if slots >= FULL_LABEL_SLOTS_MIN { "Shard " }
                (shard.number)
            }
        }
    }
}

/// Returns a patterned mark over the slots from `first` to `last`.
fn mark(class: &str, first: Slot, last: Slot) -> Html {
    let slots = (last.index() - first.index() + 1).max(MARK_SLOTS_MIN);
    let start = first.index().min(usize::from(SLOTS) - slots);
    html! { rect.mark.(class) x=(percent(start)) width=(percent(slots)) height="100%" {} }
}

fn patterns() -> Html {
    html! {
        defs {
            pattern #down width="8" height="8" patternUnits="userSpaceOnUse" {
                rect width="8" height="8" {} path d="M0 0l8 8M8 0l-8 8" {}
            }
            pattern #doubtful width="8" height="8" patternUnits="userSpaceOnUse" {
                rect width="8" height="8" {} circle cx="4" cy="4" r="1.3" {}
            }
            pattern #moving width="12" height="14" patternUnits="userSpaceOnUse" {
                rect width="12" height="14" {} path d="M3 2l5 5-5 5" {}
            }
        }
    }
}

/// Returns the strip of bars for `measure`.
fn bars(picture: &Picture, measure: Measure) -> Html {
    let ranges = measure.ranges(picture);
    let (highest, peak) =
        ranges.iter().copied().enumerate().max_by_key(|(_, amount)| *amount).unwrap_or_default();
    let slots_of = |range: usize| format!("slots {}-{}", range * RANGE_SLOTS, (range + 1) * RANGE_SLOTS - 1);
    let caption = match peak {
        0 => format!("No node reports any {} yet.", measure.name()),
        _ => format!(
            "One bar for {RANGE_SLOTS} slots. The highest is {}, in {}.",
            measure.format(peak),
            slots_of(highest)
        ),
    };
    html! {
        p.muted.caption { (caption) }
        svg.strip.bars role="img" aria-label=(caption) {
            @for (range, amount) in ranges.iter().enumerate().filter(|(_, amount)| **amount > 0) {
                @let share = *amount as f64 / peak as f64;
                @let height = (100.0 * share).max(3.0);
                rect class={ "heat-" ((share * 3.99) as u8) } x=(percent(range * RANGE_SLOTS)) width=(percent(RANGE_SLOTS))
                    y=(format!("{:.0}%", 100.0 - height)) height=(format!("{height:.0}%")) {
                    title { (measure.format(*amount)) " in " (slots_of(range)) }
                }
            }
        }
    }
}

/// Returns the slot numbers below a strip.
pub(super) fn axis() -> Html {
    html! { div.axis.ticks aria-hidden="true" { @for slot in [0, 4096, 8192, 12_288, SLOTS - 1] { span { (slot) } } } }
}

/// Returns the present strip, with bars for `measure` if there is one, and the migrations that run.
pub(super) fn current(
    picture: &Picture,
    measure: Option<Measure>,
    is_dimmed: impl Fn(&ShardRow) -> bool,
) -> Html {
    let view = &picture.view;
    let status = |shard: &ShardRow| picture.serving_status(shard);
    let unowned = (view.unassigned_slots() > 0).then_some(Health::Bad);
    let statuses = BTreeSet::from_iter(view.topology.shards.values().map(status).chain(unowned));
    let migrations = &view.topology.migrations;
    html! {
        @if let Some(measure) = measure { (bars(picture, measure)) }
        div.thin[measure.is_some()] { (owners(view, status, is_dimmed)) }
        (axis())
        @for (class, words) in statuses.into_iter().filter_map(trouble) {
            p.legend { svg aria-hidden="true" { rect.mark.(class) width="100%" height="100%" {} } (words) }
        }
        @for progress in migrations.values().take(MIGRATIONS_LISTED_MAX).map(|it| MigrationProgress::of(view, it)) {
            div.migration {
                p.legend {
                    svg aria-hidden="true" { rect.mark.moving width="100%" height="100%" {} }
                    span { (parts::prose(&progress.sentence())) }
                }
                progress max="100" value=(progress.percent) aria-label={ "Migration " (progress.name) } {}
                p.muted { (parts::prose(&format!("It {}", progress.line()))) }
            }
        }
        @if migrations.len() > MIGRATIONS_LISTED_MAX {
            p.muted { (figures::exact((migrations.len() - MIGRATIONS_LISTED_MAX) as u64)) " more migrations run or wait." }
        }
    }
}
