//! Draws one frame of `capstan top`. It does no I/O.

use super::strip;
use crate::admin::history_text;
use crate::admin::live::nodes::{self, NodeLine, Totals};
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
use ratatui::widgets::{Paragraph, Row, Table, Widget};

/// The columns of figures, with their headers and widths.
const FIGURES: [(NodeColumn, &str, u16); 5] = [
    (NodeColumn::Commands, "CMD/S", 6),
    (NodeColumn::Latency, "P99", 7),
    (NodeColumn::Memory, "MEMORY", 8),
    (NodeColumn::Lag, "LAG", 7),
    (NodeColumn::Disk, "DISK", 7),
];
/// The most findings and migrations on a screen, and the fewest events.
const NOTES_MAX: usize = 3;
const EVENTS_MIN: usize = 3;
/// The number of events in a frame that is printed as text.
const TEXT_EVENTS: usize = 5;
const HELP: &str = "q quit   s ← → sort   r reverse   ↑ ↓ scroll   m keys, memory or load";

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

    fn of_health(self, health: Health) -> Style {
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
        let (head, mut notes) = (self.head(picture, area.width.into()), self.notes(picture));
        if notes.len() > NOTES_MAX {
            let more = notes.len() - (NOTES_MAX - 1);
            notes.truncate(NOTES_MAX - 1);
            notes.push(Line::from(format!("and {more} more: `capstan top --once` lists them all")));
        }
        // Beside these: two empty lines, the table's header and the help.
        let room = usize::from(area.height).saturating_sub(head.len() + notes.len() + 4);
        let rows = picture.nodes.len().min(room.saturating_sub(EVENTS_MIN).max(1));
        self.first_row = self.first_row.min(picture.nodes.len() - rows);
        let lengths = [head.len() + notes.len() + 1, rows + 2].map(|lines| Constraint::Length(lines as u16));
        let [top, middle, bottom, last] =
            Layout::vertical([lengths[0], lengths[1], Constraint::Fill(1), Constraint::Length(1)])
                .areas(area);
        Paragraph::new([head, notes].concat()).render(top, buffer);
        self.table(picture, rows).render(middle, buffer);
        Paragraph::new(Vec::from_iter(events(picture, bottom.height.into()).map(Line::from)))
            .render(bottom, buffer);
        Line::from(HELP).dim().render(last, buffer);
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
        let area = Rect::new(0, 0, output::WIDTH as u16, picture.nodes.len() as u16 + 1);
        let mut buffer = Buffer::empty(area);
        self.table(picture, picture.nodes.len()).render(area, &mut buffer);
        let table =
            buffer.content.chunks(output::WIDTH).map(|row| row.iter().map(|cell| cell.symbol()).collect());
        let head = self
            .head(picture, output::WIDTH)
            .into_iter()
            .chain(self.notes(picture))
            .map(|line| line.to_string());
        let lines = head
            .chain([String::new()])
            .chain(table)
            .chain([String::new()])
            .chain(events(picture, TEXT_EVENTS));
        lines.map(|line: String| line.trim_end().to_owned()).collect()
    }

    /// Returns the verdict, the totals and the strip.
    fn head(&self, picture: &Picture, width: usize) -> Vec<Line<'static>> {
        let (totals, (health, verdict)) = (Totals::of(&picture.nodes), &picture.verdict);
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
        let (bars, peak) = strip::bars(picture, width, self.measure);
        let scale = format!(
            "slots 0-16383; bars: {}, up to {} in {RANGE_SLOTS} slots",
            self.measure.name(),
            self.measure.format(peak)
        );
        let mut lines =
            vec![Line::styled(verdict.clone(), self.colours.of_health(*health).bold()), Line::from(summary)];
        lines.extend(
            picture
                .staleness
                .iter()
                .map(|text| Line::styled(printable(text), self.colours.of_health(Health::Bad))),
        );
        lines.extend([
            Line::from(bars),
            strip::owners(picture, width, self.colours),
            Line::from(scale).dim(),
        ]);
        lines
    }

    /// Returns one line for each finding and each migration.
    fn notes(&self, picture: &Picture) -> Vec<Line<'static>> {
        let note = |label: &'static str, health, text: &str| {
            Line::from_iter([Span::styled(label, self.colours.of_health(health)), Span::raw(printable(text))])
        };
        let label = |health| if health == Health::Bad { "error    " } else { "warning  " };
        let findings =
            picture.findings.iter().map(|(health, finding)| note(label(*health), *health, &finding.what));
        let progress =
            picture.view.topology.migrations.values().map(|it| MigrationProgress::of(&picture.view, it));
        findings.chain(progress.map(|it| note("moving   ", Health::Unknown, &it.sentence()))).collect()
    }

    /// Returns the table with `rows` nodes.
    fn table(&self, picture: &Picture, rows: usize) -> Table<'static> {
        let mut lines = nodes::sorted(picture, self.order);
        if self.is_reversed {
            lines.reverse();
        }
        let heading = |column: NodeColumn, text: &str| match column == self.order {
            true => Line::from(format!("{text}{}", if self.is_reversed { '^' } else { '*' })).underlined(),
            false => Line::from(text.to_owned()),
        };
        let named =
            [(NodeColumn::Address, "NODE"), (NodeColumn::Shard, "SHARD"), (NodeColumn::State, "STATE")];
        let header = named.into_iter().map(|(column, text)| heading(column, text));
        let header = header.chain(FIGURES.map(|(column, text, _)| heading(column, text).right_aligned()));
        let address_width =
            lines.iter().map(|line| line.address.len()).max().unwrap_or(0).clamp(5, 30) as u16;
        let widths = [Constraint::Max(address_width), Constraint::Length(11), Constraint::Min(11)];
        let widths = widths.into_iter().chain(FIGURES.map(|(.., width)| Constraint::Length(width)));
        let shown = lines.into_iter().skip(self.first_row).take(rows);
        Table::new(shown.map(|line| self.row(line)), widths).header(Row::new(header).bold())
    }

    fn row(&self, line: &NodeLine) -> Row<'static> {
        let part = line
            .shard
            .map_or_else(|| figures::UNKNOWN.to_owned(), |shard| format!("{shard} {}", line.role.name()));
        let state = Line::styled(line.state.clone(), self.colours.of_health(line.health));
        let figures = FIGURES.map(|(column, ..)| Line::from(line.cell(column)).right_aligned());
        Row::new([Line::from(line.address.clone()), Line::from(part), state].into_iter().chain(figures))
    }
}

/// Returns the last `count` events, newest first.
fn events(picture: &Picture, count: usize) -> impl Iterator<Item = String> {
    picture.events.iter().rev().take(count).map(|event| {
        let time = time::time_of_day(history_text::time_ms(event));
        format!("{} {}", time.trim_end_matches(" UTC"), history_text::event(&picture.view, event))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, free, node};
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
        assert_eq!(text.matches("a\\u{1b}[2J\\n\\u{202e}").count(), 3, "{text}");
        assert!(!text.contains(char::is_control));
    }
}
