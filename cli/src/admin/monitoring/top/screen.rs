//! Draws one frame of `capstan top`. It does no I/O.

use super::table::NodeTable;
use super::{fit, strip};
use crate::admin::history_text;
use crate::admin::live::nodes::{self, Renamer, Sentinels, Totals};
use crate::admin::live::slots::Measure;
use crate::admin::live::{Health, Picture, figures};
use crate::admin::migration::MigrationProgress;
use crate::args::monitoring::NodeColumn;
use crate::output::{self, printable};
use crate::time;
use capstan_proto::usage::RANGE_SLOTS;
use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Widget};

/// The most findings and migrations on a screen, and the fewest events.
const NOTES_MAX: usize = 3;
const EVENTS_MIN: usize = 3;
/// The most lines that a sentence above the table may take.
const SENTENCE_LINES_MAX: usize = 2;
/// The width of the label before a finding or a migration.
const LABEL_WIDTH: usize = 9;
/// The number of events in a frame that is printed as text.
const TEXT_EVENTS: usize = 5;
/// The greatest width of the table in such a frame.
const TEXT_WIDTH_MAX: usize = 400;
const HELP: &str = "q quit   s ← → sort   r reverse   ↑ ↓ scroll";
const STRIP_HELP: &str = "   m keys, memory or load";

/// A finding or a migration, with texts that are safe to print.
struct Note {
    label: &'static str,
    health: Health,
    text: String,
    /// What to do about it, or nothing.
    remedy: String,
}

/// Whether the screen may use colours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Colours {
    On,
    Off,
}

impl Colours {
    pub(super) fn of(self, colour: Color) -> Style {
        if self == Self::On { Style::new().fg(colour) } else { Style::new() }
    }

    pub(super) fn of_health(self, health: Health) -> Style {
        match health {
            Health::Bad => self.of(Color::Red).bold(),
            Health::Warning => self.of(Color::Yellow),
            Health::Unknown => Style::new(),
            Health::Good => self.of(Color::Green),
        }
    }
}

/// The user's choices.
pub(super) struct Screen {
    pub(super) order: NodeColumn,
    pub(super) is_reversed: bool,
    pub(super) measure: Measure,
    /// The number of nodes that have been scrolled past.
    pub(super) first_row: usize,
    colours: Colours,
}

impl Screen {
    pub(super) const fn new(order: NodeColumn, colours: Colours) -> Self {
        Self { order, is_reversed: false, measure: Measure::Load, first_row: 0, colours }
    }

    pub(super) const fn sort_by(&mut self, order: NodeColumn) {
        (self.order, self.is_reversed, self.first_row) = (order, false, 0);
    }

    /// Draws a frame that fills `area`.
    pub(super) fn draw(&mut self, picture: &Picture, area: Rect, buffer: &mut Buffer) {
        let width = usize::from(area.width);
        let head = [self.head(picture, width, width), self.first_notes(picture, width)].concat();
        // Beside these: two empty lines, the table's header and the help.
        let room = usize::from(area.height).saturating_sub(head.len() + 4);
        let rows = picture.nodes.len().min(room.saturating_sub(EVENTS_MIN).max(1));
        self.first_row = self.first_row.min(picture.nodes.len() - rows);
        let lengths = [head.len() + 1, rows + 2].map(|lines| Constraint::Length(lines as u16));
        let [top, middle, bottom, last] =
            Layout::vertical([lengths[0], lengths[1], Constraint::Fill(1), Constraint::Length(1)])
                .areas(area);
        Paragraph::new(head).render(top, buffer);
        self.table(picture).widget(width, self.first_row..self.first_row + rows).render(middle, buffer);
        let events = events(picture, bottom.height.into());
        Paragraph::new(Vec::from_iter(
            events.iter().flat_map(|text| fit::wrap(text, width, 1)).map(Line::from),
        ))
        .render(bottom, buffer);
        let strip_help = if nodes::is_plain_group(&picture.view.topology) { "" } else { STRIP_HELP };
        Line::from(format!("{HELP}{strip_help}")).dim().render(last, buffer);
        if rows < picture.nodes.len() && middle.height > 0 {
            let range =
                format!("nodes {}-{} of {}", self.first_row + 1, self.first_row + rows, picture.nodes.len());
            Line::from(range)
                .dim()
                .right_aligned()
                .render(Rect { y: middle.bottom() - 1, height: 1, ..middle }, buffer);
        }
    }

    /// Returns a frame as plain text, with all findings and all nodes.
    pub(super) fn as_text(&self, picture: &Picture) -> Vec<String> {
        let table = self.table(picture);
        let width = table.full_width().clamp(output::WIDTH, TEXT_WIDTH_MAX);
        let mut buffer = Buffer::empty(Rect::new(0, 0, width as u16, picture.nodes.len() as u16 + 1));
        table.widget(width, 0..picture.nodes.len()).render(buffer.area, &mut buffer);
        let table = buffer.content.chunks(width).map(|row| row.iter().map(|cell| cell.symbol()).collect());
        let notes = notes(picture);
        let notes = notes.iter().flat_map(|note| self.explained(note, usize::MAX));
        let head = self
            .head(picture, output::WIDTH, usize::MAX)
            .into_iter()
            .chain(notes)
            .map(|line| line.to_string());
        let lines = head
            .chain([String::new()])
            .chain(table)
            .chain([String::new()])
            .chain(events(picture, TEXT_EVENTS));
        lines.map(|line: String| line.trim_end().to_owned()).collect()
    }

    /// Returns the verdict, the totals, and the strip or what the clients of a plain group need.
    fn head(&self, picture: &Picture, strip_width: usize, text_width: usize) -> Vec<Line<'static>> {
        let (totals, (health, verdict)) = (Totals::of(&picture.nodes), &picture.verdict);
        let sentence = |text: &str, style: Style| {
            fit::wrap(text, text_width, SENTENCE_LINES_MAX)
                .into_iter()
                .map(move |line| Line::styled(line, style))
        };
        let summary = format!(
            "{} of {} nodes up   {} commands/s   {} keys   {}   meta {} of {}",
            totals.nodes_up,
            picture.nodes.len(),
            figures::or_unknown(totals.commands, figures::count),
            figures::or_unknown(totals.keys, figures::count),
            figures::or_unknown(totals.memory_bytes, figures::bytes),
            picture.group.members.iter().filter(|member| member.reachable).count(),
            picture.group.members.len(),
        );
        let verdict = Renamer::of(picture).apply(&printable(verdict));
        let mut lines = Vec::from_iter(sentence(&verdict, self.colours.of_health(*health).bold()));
        lines.extend(sentence(&summary, Style::new()));
        if let Some(text) = &picture.pair {
            lines.extend(sentence(&printable(text), Style::new()));
        }
        if let Some(text) = &picture.staleness {
            lines.extend(sentence(&printable(text), self.colours.of_health(Health::Bad)));
        }
        match Sentinels::of(&picture.view.topology) {
            Some(Sentinels { addresses, .. }) if addresses.is_empty() => {
                lines.push(Line::from("plain group without Sentinel ports"));
            }
            Some(Sentinels { primary_name, addresses }) => {
                let text = format!("plain group {primary_name}, Sentinel at {}", addresses.join(" "));
                lines.extend(sentence(&text, Style::new()));
            }
            None => lines.extend(self.strip(picture, strip_width)),
        }
        lines
    }

    fn strip(&self, picture: &Picture, width: usize) -> [Line<'static>; 3] {
        let (bars, peak) = strip::bars(picture, width, self.measure);
        let scale = format!(
            "slots 0-16383; bars: {}, up to {} in {RANGE_SLOTS} slots",
            self.measure.name(),
            self.measure.format(peak)
        );
        [Line::from(bars), strip::owners(picture, width, self.colours), Line::from(scale).dim()]
    }

    /// Returns the notes that a screen has room for: the most serious with its remedy, and a line for others.
    fn first_notes(&self, picture: &Picture, width: usize) -> Vec<Line<'static>> {
        let notes = notes(picture);
        let shown = if notes.len() > NOTES_MAX { NOTES_MAX - 1 } else { notes.len() };
        let mut lines = Vec::from_iter(notes.iter().take(1).flat_map(|note| self.explained(note, width)));
        for note in notes.iter().take(shown).skip(1) {
            lines.extend(self.labelled(note, fit::wrap(&note.text, width.saturating_sub(LABEL_WIDTH), 1)));
        }
        if shown < notes.len() {
            lines.push(Line::from(format!(
                "and {} more: `capstan top --once` lists them all",
                notes.len() - shown
            )));
        }
        lines
    }

    /// Returns the lines of `note` and of its remedy.
    fn explained(&self, note: &Note, width: usize) -> Vec<Line<'static>> {
        let wrap = |text: &str| fit::wrap(text, width.saturating_sub(LABEL_WIDTH), SENTENCE_LINES_MAX);
        self.labelled(note, [wrap(&note.text), wrap(&note.remedy)].concat())
    }

    /// Puts the label of `note` before the first of `texts`, and indents the others.
    fn labelled(&self, note: &Note, texts: Vec<String>) -> Vec<Line<'static>> {
        let labels = [note.label].into_iter().chain(std::iter::repeat(""));
        let line = |(label, text): (&str, String)| {
            let label = Span::styled(format!("{label:LABEL_WIDTH$}"), self.colours.of_health(note.health));
            Line::from_iter([label, Span::raw(text)])
        };
        labels.zip(texts).map(line).collect()
    }

    fn table<'a>(&self, picture: &'a Picture) -> NodeTable<'a> {
        let table = NodeTable::new(picture, self.order, self.colours);
        if self.is_reversed { table.reversed() } else { table }
    }
}

/// Returns a note for each finding and each migration.
fn notes(picture: &Picture) -> Vec<Note> {
    let renamer = Renamer::of(picture);
    let shown = |text: &str| renamer.apply(&printable(text));
    let findings = picture.findings.iter().map(|(health, finding)| Note {
        label: if *health == Health::Bad { "error" } else { "warning" },
        health: *health,
        text: shown(&finding.what),
        remedy: if finding.advice.is_empty() {
            String::new()
        } else {
            format!("-> {}", shown(&finding.advice))
        },
    });
    let migrations = picture.view.topology.migrations.values().map(|migration| Note {
        label: "moving",
        health: Health::Unknown,
        text: shown(&MigrationProgress::of(&picture.view, migration).sentence()),
        remedy: String::new(),
    });
    findings.chain(migrations).collect()
}

/// Returns the last `count` events, newest first.
fn events(picture: &Picture, count: usize) -> Vec<String> {
    let renamer = Renamer::of(picture);
    let lines = picture.events.iter().rev().take(count).map(|event| {
        let time = time::time_of_day(history_text::time_ms(event));
        format!(
            "{} {}",
            time.trim_end_matches(" UTC"),
            renamer.apply(&history_text::event(&picture.view, event))
        )
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, free, node};
    use crate::admin::live::nodes::tests::plain_group;
    use crate::admin::live::tests::{healthy, picture};
    use capstan_proto::ids::NodeId;
    use capstan_proto::rpc::v1;
    use capstan_proto::topology::Row;

    #[test]
    fn frame_fits_any_size_and_keeps_its_help_with_many_nodes() {
        let mut answers = healthy();
        (10..200)
            .for_each(|n| answers.view.topology.set(Row::Node(free(NodeId([n; 20]), "10.0.0.1", n.into()))));
        let (picture, mut screen) = (picture(answers), Screen::new(NodeColumn::State, Colours::Off));
        let mut draw = |width, height| {
            let mut buffer = Buffer::empty(Rect::new(0, 0, width, height));
            screen.first_row = usize::MAX;
            screen.draw(&picture, buffer.area, &mut buffer);
            assert!(buffer.content.iter().all(|cell| cell.fg == Color::Reset));
            String::from_iter(buffer.content.iter().map(|cell| cell.symbol()))
        };
        for (width, height) in [(0, 0), (1, 1), (5, 40), (300, 3)] {
            draw(width, height);
        }
        let frame = draw(80, 24);
        assert!(
            frame.contains("-192 of 192") && frame.contains("q quit") && frame.contains("DISK"),
            "{frame}"
        );
    }

    #[test]
    fn control_characters_in_host_names_and_reasons_stay_text() {
        let (mut answers, hostile) = (healthy(), "a\x1b[2J\n\u{202e}");
        let row = node(&mut answers.view, PRIMARY);
        (row.addresses.ip, row.addresses.hostname, row.dead) = (String::new(), hostile.to_owned(), true);
        answers.view.reports.remove(&PRIMARY);
        answers.events = vec![v1::HistoryEvent { why: hostile.to_owned(), ..Default::default() }].into();
        let text = Screen::new(NodeColumn::Shard, Colours::On).as_text(&picture(answers)).concat();
        assert!(text.matches("a\\u{1b}[2J\\n\\u{202e}").count() >= 3, "{text}");
        assert!(!text.contains(char::is_control));
    }

    #[test]
    fn plain_group_has_its_sentinels_in_place_of_the_slots() {
        let text = Screen::new(NodeColumn::Shard, Colours::Off).as_text(&picture(plain_group())).join("\n");
        assert!(
            text.contains("plain group mymaster, Sentinel at shop-data-0.shop-data.default.svc:26379 "),
            "{text}"
        );
        assert!(text.contains("\nshop-data-0 primary ") && !text.contains("slots 0-"), "{text}");
    }

    #[test]
    fn most_serious_finding_keeps_its_remedy_however_long_it_is() {
        let mut answers = healthy();
        node(&mut answers.view, REPLICA).dead = true;
        let mut picture = picture(answers);
        (picture.findings[0].1.what, picture.findings[0].1.advice) =
            ("word ".repeat(100), "restart it".to_owned());
        let lines = Screen::new(NodeColumn::Shard, Colours::Off).first_notes(&picture, 80);
        assert!(lines.iter().all(|line| line.width() <= 80));
        assert_eq!(lines[SENTENCE_LINES_MAX].to_string().trim(), "-> restart it");
    }
}
