//! Draws all slots as two lines of text: their owners, and a bar for each column.

use super::screen::Colours;
use crate::admin::live::slots::Measure;
use crate::admin::live::{Health, Picture};
use capstan_proto::slot::{SLOTS, Slot};
use capstan_proto::usage::RANGE_SLOTS;
use ratatui::style::Color;
use ratatui::text::{Line, Span};
use std::ops::Range;

const SHARD_COLOURS: [Color; 4] = [Color::Blue, Color::Cyan, Color::Magenta, Color::Green];
/// Neighbouring shards alternate between these, so that they differ without colour.
const FILLS: [char; 2] = ['█', '▒'];
const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Returns the slots that `column` of `width` columns stands for.
fn slots_of(column: usize, width: usize) -> Range<usize> {
    let first = |column| column * usize::from(SLOTS) / width;
    first(column)..first(column + 1).max(first(column) + 1)
}

/// Returns the line of owners. `!` marks slots that are not served, `?` those that may not be, `>` those that
/// move, and `.` those without an owner.
pub(super) fn owners(picture: &Picture, width: usize, colours: Colours) -> Line<'static> {
    let topology = &picture.view.topology;
    let owner = |index: usize| topology.shards.get(&topology.owner(Slot::new(index as u16)?)?);
    let shards = Vec::from_iter((0..width).map(|column| owner(slots_of(column, width).start)));
    let mut cells = Vec::with_capacity(width);
    for (number, run) in shards.chunk_by(|a, b| a.map(|it| it.id) == b.map(|it| it.id)).enumerate() {
        let label =
            run[0].map(|shard| format!(" {} ", shard.number)).filter(|label| label.len() + 2 <= run.len());
        let start = (run.len() - label.as_ref().map_or(0, String::len)) / 2;
        let letter = |at: usize| label.as_ref()?.chars().nth(at.checked_sub(start)?);
        let colour = SHARD_COLOURS[number % SHARD_COLOURS.len()];
        cells.extend((0..run.len()).map(|at| (letter(at).unwrap_or(FILLS[number % FILLS.len()]), colour)));
    }
    let moving = topology
        .migrations
        .values()
        .flat_map(|it| &it.slots)
        .map(|it| (it.first, it.last, ('>', Color::Yellow)));
    let troubled = topology.runs().into_iter().filter_map(|run| {
        match run.owner.and_then(|id| topology.shards.get(&id)) {
            None => Some((run.first, run.last, ('.', Color::Red))),
            Some(shard) => match picture.serving_status(shard) {
                Health::Bad => Some((run.first, run.last, ('!', Color::Red))),
                Health::Unknown => Some((run.first, run.last, ('?', Color::Yellow))),
                Health::Warning | Health::Good => None,
            },
        }
    });
    let column_of = |slot: Slot| slot.index() * width / usize::from(SLOTS);
    for (first, last, mark) in moving.chain(troubled) {
        cells.iter_mut().take(column_of(last) + 1).skip(column_of(first)).for_each(|cell| *cell = mark);
    }
    Line::from_iter(
        cells.into_iter().map(|(letter, colour)| Span::styled(letter.to_string(), colours.of(colour))),
    )
}

/// Returns the line of bars, each as high as the highest range in its column, and the highest range of all.
pub(super) fn bars(picture: &Picture, width: usize, measure: Measure) -> (String, u64) {
    let ranges = measure.ranges(picture);
    let peak = ranges.iter().copied().max().unwrap_or(0);
    let bar = |column| {
        let slots = slots_of(column, width);
        let highest =
            ranges.iter().take(slots.end.div_ceil(RANGE_SLOTS)).skip(slots.start / RANGE_SLOTS).max();
        let share = highest.copied().unwrap_or(0) as f64 / peak.max(1) as f64;
        BARS[(share * (BARS.len() - 1) as f64).ceil() as usize]
    };
    ((0..width).map(bar).collect(), peak)
}
