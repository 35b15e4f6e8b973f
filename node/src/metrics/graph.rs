//! Draws the samples of a latency event as text, in the layout of Redis' LATENCY GRAPH.

use super::slow::Event;

/// The width of the graph in samples. Further samples continue in another block below.
const COLUMNS: usize = 80;
/// The height of the highest sample, in lines.
const ROWS: usize = 4;
/// The characters for the top of a column, from low to high within its line.
const TOPS: [char; 3] = ['_', 'o', '#'];

/// Draws one column for each sample, with the sample's age written vertically below it. `now` is in seconds
/// since the Unix epoch.
#[must_use]
pub(crate) fn draw(name: &str, event: &Event, now: u64) -> String {
    let times = || event.samples.iter().map(|sample| sample.milliseconds);
    let (low, high) = (times().min().unwrap_or(0), times().max().unwrap_or(0));
    let mut text = format!("{name} - high {high} ms, low {low} ms (all time high {} ms)\n", event.worst);
    text.push_str(&"-".repeat(COLUMNS));
    let levels = ROWS * TOPS.len();
    let level = |time: u64| ((time - low).saturating_mul(levels as u64) / (high - low).max(1)) as usize;
    let columns: Vec<(usize, String)> = event
        .samples
        .iter()
        .map(|sample| (level(sample.milliseconds).min(levels - 1), age(now.saturating_sub(sample.at))))
        .collect();
    for block in columns.chunks(COLUMNS) {
        text.push('\n');
        for row in (0..ROWS).rev() {
            text.extend(block.iter().map(|(level, _)| match level.checked_sub(row * TOPS.len()) {
                None => ' ',
                Some(above) => TOPS.get(above).copied().unwrap_or('|'),
            }));
            text.push('\n');
        }
        text.push_str(&" ".repeat(block.len()));
        text.push('\n');
        for at in 0..block.iter().map(|(_, age)| age.len()).max().unwrap_or(0) {
            text.extend(block.iter().map(|(_, age)| age.chars().nth(at).unwrap_or(' ')));
            text.push('\n');
        }
    }
    text
}

fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::super::slow::Sample;
    use super::*;

    #[test]
    fn latency_graph_matches_redis() {
        let samples = [(7, 10), (8, 50), (9, 30)].map(|(at, milliseconds)| Sample { at, milliseconds });
        let event = Event { samples: samples.into(), worst: 50 };
        let heading = "command - high 50 ms, low 10 ms (all time high 50 ms)";
        let wanted = format!("{heading}\n{}\n # \n |_\n ||\n_||\n   \n321\nsss\n", "-".repeat(80));
        assert_eq!(draw("command", &event, 10), wanted);
        assert_eq!([59, 60, 7200, 86_400].map(age), ["59s", "1m", "2h", "1d"]);
    }
}
