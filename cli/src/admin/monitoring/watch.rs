//! `capstan status --watch`: redraws the status in place on a terminal, and otherwise prints each change as
//! it happens.
//!
//! A change is a new state, a new meta leader, or a problem that appears or disappears. A problem whose text
//! changes, such as a growing duration, is not a change.

use super::primaries;
use super::status::{self, Patience, StatusReport};
use crate::admin::finding::Finding;
use crate::args::monitoring::StatusArgs;
use crate::output::{self, Ended};
use capstan_proto::env::Env;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const CURSOR_HOME: &str = "\x1b[H";
const ERASE_TO_END_OF_LINE: &str = "\x1b[K";
const ERASE_BELOW: &str = "\x1b[J";

pub(super) async fn run(StatusArgs { options, data_nodes, .. }: StatusArgs) -> Result<Ended, Ended> {
    let (client, json) = (&mut primaries::connect(&options, &data_nodes)?, options.json);
    let mut before = Observation::default();
    let mut has_reported = false;
    loop {
        let fetched = match status::fetch(client, &data_nodes, Patience::None).await {
            // A login that is refused from the start stays wrong, so exit. A later refusal may be temporary,
            // and is shown as a change.
            Err(failed) if failed.is_refusal && !has_reported => return Err(failed.ended),
            fetched => fetched,
        };
        has_reported |= fetched.is_ok();
        let time = output::time(Env::real().clock.wall().0);
        if output::on_a_terminal() && !json {
            let shown = match fetched {
                Ok(report) => report.lines(),
                Err(failed) => [vec![failed.ended.why().to_owned()], failed.lines()].concat(),
            };
            output::text(&in_place(&time, &shown))?;
        } else {
            let now = fetched.as_ref().map_or_else(|it| Observation::unknown(&it.ended), Observation::of);
            let changes = now.since(&before);
            match fetched {
                Ok(report) if json && !changes.is_empty() => output::json_line(&report)?,
                Ok(_) | Err(_) if json => {}
                Ok(_) | Err(_) => {
                    changes.iter().try_for_each(|change| output::try_line(format!("{time}  {change}")))?
                }
            }
            before = now;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Renders a screen that overwrites the previous one.
fn in_place(time: &str, lines: &[String]) -> String {
    let lines = std::iter::once(time).chain(lines.iter().map(String::as_str));
    let drawn: String = lines.map(|line| format!("{line}{ERASE_TO_END_OF_LINE}\n")).collect();
    format!("{CURSOR_HOME}{drawn}{ERASE_BELOW}")
}

/// The parts of a status report that are compared between polls.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Observation {
    state: String,
    leader: u64,
    problems: Vec<Finding>,
}

impl Observation {
    fn of(report: &StatusReport) -> Self {
        let StatusReport { state, problems, meta, .. } = report;
        Self { state: (*state).to_owned(), leader: meta.leader, problems: problems.clone() }
    }

    fn unknown(ended: &Ended) -> Self {
        Self { state: format!("unknown: {}", ended.why()), ..Self::default() }
    }

    /// Returns one line for each change since `before`.
    fn since(&self, before: &Self) -> Vec<String> {
        let mut changes = Vec::new();
        if self.state != before.state {
            changes.push(format!("state    {}", self.state));
        }
        if self.leader != before.leader && self.leader != 0 {
            changes.push(format!("leader   meta server {}", self.leader));
        }
        let only_in = |one: &'_ [Finding], other: &[Finding]| -> Vec<String> {
            let fresh = one.iter().filter(|found| other.iter().all(|known| known.key() != found.key()));
            fresh.map(Finding::line).collect()
        };
        changes
            .extend(only_in(&self.problems, &before.problems).iter().map(|line| format!("problem  {line}")));
        changes
            .extend(only_in(&before.problems, &self.problems).iter().map(|line| format!("solved   {line}")));
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::finding::{Kind, Subject};

    #[test]
    fn problem_is_reported_once_even_if_its_text_changes() {
        let silent =
            |ms: u64| Finding::new(Kind::Silent, Subject::Shard(1), format!("a:1 is silent for {ms} ms"));
        let seen = |state: &str, problems| Observation { state: state.to_owned(), leader: 2, problems };
        let (well, first) = (seen("ok", Vec::new()), seen("degraded", vec![silent(1)]));
        assert_eq!(well.since(&Observation::default()), ["state    ok", "leader   meta server 2"]);
        assert_eq!(first.since(&well), ["state    degraded", "problem  a:1 is silent for 1 ms"]);
        let later = seen("degraded", vec![silent(900)]);
        assert!(later.since(&first).is_empty());
        assert_eq!(well.since(&later), ["state    ok", "solved   a:1 is silent for 900 ms"]);
    }

    #[test]
    fn a_screen_is_drawn_over_the_last_one_without_leaving_any_of_it() {
        let drawn = in_place("now", &["state    ok".to_owned()]);
        assert_eq!(drawn, "\x1b[Hnow\x1b[K\nstate    ok\x1b[K\n\x1b[J");
    }
}
