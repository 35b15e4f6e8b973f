//! Subcommands that only read the cluster state.

mod check;
mod history;
mod loss;
mod nodes;
mod past;
mod primaries;
mod shards;
mod slots;
mod status;
mod watch;
mod why;

use crate::args::monitoring::MonitoringCommand;
use crate::output::Ended;

pub(super) async fn run(command: MonitoringCommand) -> Result<Ended, Ended> {
    match command {
        MonitoringCommand::Status(args) if args.watch => watch::run(args).await,
        MonitoringCommand::Status(args) => status::run(args).await,
        MonitoringCommand::Check(args) => check::run(args).await,
        MonitoringCommand::Nodes(args) => nodes::run(args).await,
        MonitoringCommand::Shards(args) => shards::run(args).await,
        MonitoringCommand::Slots(args) => slots::run(args).await,
        MonitoringCommand::History(args) => history::run(args).await,
        MonitoringCommand::Why(args) => why::run(args).await,
        MonitoringCommand::Topology(args) => past::topology(args).await,
        MonitoringCommand::Diff(args) => past::diff(args).await,
    }
}
