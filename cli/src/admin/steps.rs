//! What verbs of several steps share: the question before, and a line for each step.

use super::admission;
use super::client::Client;
use super::view::View;
use crate::args::operator::Steps;
use crate::output::{self, Code, Ended};
use capstan_proto::env::Env;
use capstan_proto::ids::NodeId;
use capstan_proto::slot::Slot;
use capstan_proto::topology::Topology;
use std::io::{IsTerminal, Write};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Asks the person at the terminal. Without one nothing is done unless `--yes` says so.
pub(super) async fn confirm(steps: Steps, question: &str) -> Result<(), Ended> {
    if steps.yes {
        return Ok(());
    }
    if !std::io::stdin().is_terminal() {
        return Err(Ended::refused(
            "nothing was done: there is no terminal to ask at, so say --yes (or --dry-run)",
        ));
    }
    let question = format!("{question} [y/N] ");
    let asked = tokio::task::spawn_blocking(move || {
        let mut answer = String::new();
        let _ = write!(std::io::stderr(), "{question}");
        std::io::stdin().read_line(&mut answer).map(|_| answer)
    });
    let answer = tokio::select! {
        biased;
        Ok(()) = tokio::signal::ctrl_c() => {
            let _ = writeln!(std::io::stderr());
            let message = "interrupted: nothing was done".to_owned();
            return Err(Ended::Badly { code: Code::Interrupted, message });
        }
        answer = asked => answer,
    };
    match answer {
        Ok(Ok(answer)) if ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) => Ok(()),
        Ok(_) | Err(_) => Err(Ended::refused("nothing was done")),
    }
}

/// The same for a plan that rests on a view: the answer may come hours later.
pub(super) async fn confirm_on(
    client: &mut Client,
    view: &View,
    steps: Steps,
    question: &str,
) -> Result<(), Ended> {
    confirm(steps, question).await?;
    if steps.yes || is_as_planned(&view.topology, &View::now(client).await?.topology) {
        return Ok(());
    }
    Err(Ended::refused(format!(
        "nothing was done: the cluster has changed since this was shown (`capstan diff {}`); ask again",
        view.topology.version
    )))
}

/// Whether all is as it was that a plan may rest on. Slots may have arrived, copies be complete, and further nodes be there.
fn is_as_planned(then: &Topology, now: &Topology) -> bool {
    let shape = |of: &Topology| {
        let goal = |slot| of.migration_of(slot).map_or(of.owner(slot), |migration| migration.target);
        let node = |id| of.nodes.get(id).map(|row| (row.incarnation, row.dead));
        let shards = of.shards.values().map(|row| (row.id, row.epoch, row.replicas.clone()));
        (
            Vec::from_iter(Slot::all().map(goal)),
            Vec::from_iter(then.nodes.keys().map(node)),
            Vec::from_iter(shards),
        )
    };
    shape(then) == shape(now)
        && (&then.open, &then.settings, &then.drained) == (&now.open, &now.settings, &now.drained)
}

/// Says each thing once, to people only.
pub(super) struct Progress {
    last: String,
    json: bool,
}

impl Progress {
    pub(super) fn new(json: bool) -> Self {
        Self { last: String::new(), json }
    }

    /// What was said last.
    pub(super) fn last(&self) -> &str {
        &self.last
    }

    pub(super) fn say(&mut self, what: &str) {
        if !self.json && self.last != what {
            output::line(format!("  {what}"));
            what.clone_into(&mut self.last);
        }
    }
}

/// Waits until a replica holds a complete copy of its shard; the copying goes on without this program.
pub(super) async fn until_whole(
    client: &mut Client,
    node: NodeId,
    seconds: u64,
    json: bool,
) -> Result<(), Ended> {
    let clock = Env::real().clock;
    let until = clock.boot().after(Duration::from_secs(seconds));
    let mut progress = Progress::new(json);
    loop {
        let view = View::now(client).await?;
        let Some(row) = view.topology.nodes.get(&node) else {
            return Err(Ended::refused("the node is gone"));
        };
        if view.is_whole(row) && view.reports.contains_key(&node) {
            return Ok(());
        }
        row.shard.map_or(Ok(()), |shard| admission::must_have_copy(&view, shard)).map_err(Ended::refused)?;
        let address = view.address(node);
        let unserved = view
            .topology
            .shards
            .values()
            .find(|it| Some(it.id) == row.shard && !view.holds_lease(it.primary));
        let doing = match unserved {
            Some(shard) => format!("waiting for shard {} to be served (`capstan check`)", shard.number),
            None => "being copied to".to_owned(),
        };
        if clock.boot() >= until {
            let message =
                format!("{address} is a replica, and still {doing}: `capstan nodes` shows when it is done");
            return Err(Ended::Badly { code: Code::Unknown, message });
        }
        progress.say(&format!("{address} is {doing}"));
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
