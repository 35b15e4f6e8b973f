//! `capstan standby`: pairs this cluster with another, shows the pair, and changes which one accepts writes.
//!
//! The nodes drive everything from their cluster's pairing, so a subcommand only checks, commits an intention,
//! and watches. It talks to one meta group, and reaches the other cluster through its own cluster's nodes
//! ([`ask`]). An operator therefore needs no credential for the other cluster, and a check uses the same route
//! and login as the links.

mod ask;
mod concerns;
mod detach;
pub(super) mod findings;
#[cfg(test)]
pub(super) mod fixtures;
mod follow;
mod promote;
mod report;
pub(super) mod side;
mod stop;
mod switchover;
mod unfinished;

pub(super) use ask::{complete_before, is_source_restoring};

use super::client::{Client, connect};
use super::view::View;
use super::{change, stale};
use crate::args::standby::{StandbyArgs, StandbyCommand};
use crate::output::{self, Ended};
use capstan_proto::pairing::PairGeneration;
use capstan_proto::rpc::v1::pairing_change::Change;
use capstan_proto::rpc::v1::{self, verb::Verb};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const UNPAIRED: &str = "this cluster has no standby and follows no source";

pub(super) async fn run(args: StandbyArgs) -> Result<Ended, Ended> {
    match &args.command {
        None => {
            let mut client = stale::connect(&args.options)?;
            let view = stale::view(&mut client).await?;
            show(&mut client, &view, args.options.json).await
        }
        Some(StandbyCommand::Follow(flags)) => follow::run(connect(&args.options)?, flags, &args).await,
        Some(StandbyCommand::Switchover) => switchover::run(connect(&args.options)?, &args).await,
        Some(StandbyCommand::Promote(flags)) => promote::run(connect(&args.options)?, flags, &args).await,
        Some(StandbyCommand::Detach) => detach::run(connect(&args.options)?, &args).await,
    }
}

async fn show(client: &mut Client, view: &View, json: bool) -> Result<Ended, Ended> {
    let report = ask::report(&client.inspector().await?, view).await;
    if json {
        stale::json(&report, view.stale);
    } else {
        report.print();
    }
    Ok(Ended::Success)
}

/// Ends a subcommand that has succeeded: prints `said`, or with `--json` the state of the pair.
async fn finish(client: &mut Client, view: &View, said: &str, json: bool) -> Result<Ended, Ended> {
    if json {
        return show(client, view, json).await;
    }
    output::line(said);
    Ok(Ended::Success)
}

/// Ends a subcommand that has nothing to do, for the reason `why`.
fn print_nothing_to_do(why: &str, json: bool) -> Ended {
    if json {
        output::json(&serde_json::json!({ "done": false, "said": why }));
    } else {
        output::line(format!("{}: {why}", super::prompt::NOTHING_TO_DO));
    }
    Ended::Success
}

/// Commits `change`. The meta group rejects it unless the cluster's pairing is still `expected`.
async fn commit(
    client: &mut Client,
    expected: Option<PairGeneration>,
    change: Change,
) -> Result<v1::ProposeReply, Ended> {
    let (pair, generation) = expected.map_or((0, 0), |expected| (expected.pair, expected.number));
    let verb = Verb::Pairing(v1::PairingChange { pair, generation, change: Some(change) });
    change::ask(client, None, verb).await
}
