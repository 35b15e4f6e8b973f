//! The 16,384 slots as a strip: their owners, or a bar for each cell, with the migrations that run.

use super::parts;
use crate::admin::console::address::Address;
use crate::admin::live::slots::Measure;
use crate::admin::live::{Picture, Tone, figures};
use crate::admin::migration::MigrationProgress;
use crate::admin::view::{self, View};
use capstan_proto::slot::{SLOTS, Slot};
use capstan_proto::topology::{ShardRow, SlotRun};
use capstan_proto::usage::{CELL_SLOTS, CELLS};
use maud::{Markup, html};

/// The number of colours that the shards take in turn.
const COLOURS: u32 = 8;
/// With more runs than this, the strip has no links, which would be too narrow and too many to tab through.
const LINKED_RUNS_MAX: usize = 32;
/// With more runs than this, all have shades of one colour, because many colours would blur into a pattern.
const COLOURED_RUNS_MAX: usize = 64;
/// The fewest slots of a run that has its shard's number on it, and of one that has the word "Shard" too.
const NUMBERED_SLOTS_MIN: usize = 900;
const NAMED_SLOTS_MIN: usize = 4000;
/// The narrowest mark of a migration or of an unserved run, in slots.
const MARK_SLOTS_MIN: usize = 48;
/// The number of migrations that are listed below the strip.
const MIGRATIONS_LISTED_MAX: usize = 6;

/// Formats a number of slots as a share of the strip's width.
fn percent(slots: usize) -> String {
    format!("{:.3}%", 100.0 * slots as f64 / f64::from(SLOTS))
}

/// Returns the runs to draw. If there are more runs than cells, the first slot of a cell stands for it.
fn runs(view: &View) -> Vec<SlotRun> {
    let exact = view.topology.runs();
    if exact.len() <= 2 * CELLS {
        return exact;
    }
    let bounds = Slot::all().step_by(CELL_SLOTS).zip(Slot::all().skip(CELL_SLOTS - 1).step_by(CELL_SLOTS));
    bounds.map(|(first, last)| SlotRun { first, last, owner: view.topology.owner(first) }).collect()
}

/// Returns the strip of owners. `is_down` tells which shards do not serve, and `is_dimmed` which to fade.
pub(super) fn owners(
    view: &View,
    is_down: impl Fn(&ShardRow) -> bool,
    is_dimmed: impl Fn(&ShardRow) -> bool,
) -> Markup {
    let runs = runs(view);
    let has_links = runs.len() <= LINKED_RUNS_MAX;
    let shard_of = |run: &SlotRun| run.owner.and_then(|id| view.topology.shards.get(&id));
    let troubled = runs.iter().filter(|run| shard_of(run).is_none_or(&is_down));
    let moving = view.topology.migrations.values().flat_map(|migration| &migration.slots).take(CELLS);
    let label = format!("The owners of the slots, in {} runs", runs.len());
    html! {
        svg.strip.owners.dense[!has_links].crowded[runs.len() > COLOURED_RUNS_MAX] role=(if has_links { "group" } else { "img" }) aria-label=(label) {
            (patterns())
            @for run in &runs {
                @let shard = shard_of(run);
                @let name = shard.map_or_else(|| "No owner".to_owned(), |shard| format!("Shard {}", shard.number));
                @let note = if shard.is_some_and(&is_down) { ", not served" } else { "" };
                @let title = format!("{name}: slots {}{note}", view::runs(std::slice::from_ref(run)));
                @let drawn = html! { g.dimmed[shard.is_some_and(&is_dimmed)] { title { (title) } (owner(run, shard)) } };
                @match shard.filter(|_| has_links) {
                    Some(shard) => a href=(Address::Shard(shard.number)) aria-label=(title) { (drawn) },
                    None => (drawn),
                }
            }
            @if runs.len() > COLOURED_RUNS_MAX && view.topology.shards.values().any(&is_dimmed) {
                @for run in runs.iter().filter(|run| !shard_of(run).is_none_or(&is_dimmed)) { (mark("chosen", run.first, run.last)) }
            }
            @for run in troubled { (mark("down", run.first, run.last)) }
            @for range in moving { (mark("moving", range.first, range.last)) }
            @for run in &runs { (name(run, shard_of(run))) }
        }
    }
}

fn owner(run: &SlotRun, shard: Option<&ShardRow>) -> Markup {
    let class =
        shard.map_or_else(|| "unowned".to_owned(), |shard| format!("shard-{}", shard.number % COLOURS));
    html! { rect class=(class) x=(percent(run.first.index())) width=(percent(view::count(std::slice::from_ref(run)))) height="100%" {} }
}

fn name(run: &SlotRun, shard: Option<&ShardRow>) -> Markup {
    let slots = view::count(std::slice::from_ref(run));
    html! {
        @if let Some(shard) = shard.filter(|_| slots >= NUMBERED_SLOTS_MIN) {
            text x=(percent(run.first.index() + slots / 2)) y="50%" aria-hidden="true" {
                @if slots >= NAMED_SLOTS_MIN { "Shard " }
                (shard.number)
            }
        }
    }
}

/// Returns a patterned mark over the slots from `first` to `last`.
fn mark(class: &str, first: Slot, last: Slot) -> Markup {
    let slots = (last.index() - first.index() + 1).max(MARK_SLOTS_MIN);
    let start = first.index().min(usize::from(SLOTS) - slots);
    html! { rect.mark.(class) x=(percent(start)) width=(percent(slots)) height="100%" {} }
}

fn patterns() -> Markup {
    html! {
        defs {
            pattern #down width="8" height="8" patternUnits="userSpaceOnUse" {
                rect width="8" height="8" {} path d="M0 0l8 8M8 0l-8 8" {}
            }
            pattern #moving width="12" height="14" patternUnits="userSpaceOnUse" {
                rect width="12" height="14" {} path d="M3 2l5 5-5 5" {}
            }
        }
    }
}

/// Returns the strip of bars for `measure`.
fn bars(picture: &Picture, measure: Measure) -> Markup {
    let cells = measure.cells(picture);
    let (highest, peak) =
        cells.iter().copied().enumerate().max_by_key(|(_, amount)| *amount).unwrap_or_default();
    let range = |cell: usize| format!("slots {}-{}", cell * CELL_SLOTS, (cell + 1) * CELL_SLOTS - 1);
    let caption = match peak {
        0 => format!("No node reports any {} yet.", measure.name()),
        _ => format!(
            "One bar for {CELL_SLOTS} slots. The highest is {}, in {}.",
            measure.format(peak),
            range(highest)
        ),
    };
    html! {
        p.muted.caption { (caption) }
        svg.strip.bars role="img" aria-label=(caption) {
            @for (cell, amount) in cells.iter().enumerate().filter(|(_, amount)| **amount > 0) {
                @let share = *amount as f64 / peak as f64;
                @let height = (100.0 * share).max(3.0);
                rect class={ "heat-" ((share * 3.99) as u8) } x=(percent(cell * CELL_SLOTS)) width=(percent(CELL_SLOTS))
                    y=(format!("{:.0}%", 100.0 - height)) height=(format!("{height:.0}%")) {
                    title { (measure.format(*amount)) " in " (range(cell)) }
                }
            }
        }
    }
}

/// Returns the slot numbers below a strip.
pub(super) fn axis() -> Markup {
    html! { div.axis.slots aria-hidden="true" { @for slot in [0, 4096, 8192, 12_288, SLOTS - 1] { span { (slot) } } } }
}

/// Returns the present strip, with bars for `measure` if there is one, and the migrations that run.
pub(super) fn current(
    picture: &Picture,
    measure: Option<Measure>,
    is_dimmed: impl Fn(&ShardRow) -> bool,
) -> Markup {
    let view = &picture.view;
    let is_down = |shard: &ShardRow| picture.service(shard) == Tone::Bad;
    let has_trouble = view.topology.shards.values().any(is_down) || view.unassigned_slots() > 0;
    let migrations = &view.topology.migrations;
    html! {
        @if let Some(measure) = measure { (bars(picture, measure)) }
        div.thin[measure.is_some()] { (owners(view, is_down, is_dimmed)) }
        (axis())
        @if has_trouble { p.legend { svg aria-hidden="true" { rect.mark.down width="100%" height="100%" {} } "Not served" } }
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
