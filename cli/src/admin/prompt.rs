//! The confirmation prompt of subcommands that take several steps.

use super::client::Client;
use super::view::View;
use crate::args::options::ConfirmOptions;
use crate::output::{Code, Ended};
use capstan_proto::slot::Slot;
use capstan_proto::topology::Topology;
use std::io::{IsTerminal, Write};

/// The last line of a dry run, and the start of the line that stands for an empty plan. The console reads
/// both.
pub(super) const DRY_RUN_END: &str = "nothing was done";
pub(super) const NOTHING_TO_DO: &str = "nothing to do";

/// Asks for confirmation on the terminal, unless `--yes` was given. Fails if there is no terminal.
pub(super) async fn confirm(steps: ConfirmOptions, question: &str) -> Result<(), Ended> {
    if steps.yes {
        return Ok(());
    }
    if !std::io::stdin().is_terminal() {
        return Err(Ended::refused(
            "nothing was done: there is no terminal to prompt on, so pass --yes (or --dry-run)",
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
        () = super::interrupt::signalled() => {
            let _ = writeln!(std::io::stderr());
            let message = "interrupted: nothing was done".to_owned();
            return Err(Ended::Failure { code: Code::Interrupted, message });
        }
        answer = asked => answer,
    };
    match answer {
        Ok(Ok(answer)) if ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) => Ok(()),
        Ok(_) | Err(_) => Err(Ended::refused("nothing was done")),
    }
}

/// Like [`confirm`], but also fails if the cluster has changed since `view`, on which the plan is based. The
/// operator may take hours to answer.
pub(super) async fn confirm_on(
    client: &mut Client,
    view: &View,
    steps: ConfirmOptions,
    question: &str,
) -> Result<(), Ended> {
    confirm(steps, question).await?;
    if steps.yes || is_as_planned(&view.topology, &View::fetch(client).await?.topology) {
        return Ok(());
    }
    Err(Ended::refused(format!(
        "nothing was done: the cluster has changed since this was shown (`capstan diff {}`); try again",
        view.topology.version
    )))
}

/// Returns whether everything that a plan may depend on is the same in `now` as in `then`. Completed
/// migrations, completed full syncs and newly registered nodes do not count as changes.
pub(super) fn is_as_planned(then: &Topology, now: &Topology) -> bool {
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
