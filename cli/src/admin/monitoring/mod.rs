//! Subcommands that only read the cluster state.

pub(super) mod check;
pub(super) mod gateways;
pub(super) mod history;
mod keys;
mod loss;
pub(super) mod nodes;
mod past;
mod primaries;
mod sentinels;
mod shards;
mod slots;
mod slowlog;
pub(super) mod status;
mod top;
mod watch;
pub(super) mod why;

use crate::args::monitoring::MonitoringCommand;
use crate::output::Ended;

pub(super) async fn run(command: MonitoringCommand) -> Result<Ended, Ended> {
    match command {
        MonitoringCommand::Status(args) if args.watch => watch::run(args).await,
        MonitoringCommand::Status(args) => status::run(args).await,
        MonitoringCommand::Top(args) => top::run(args).await,
        MonitoringCommand::Check(args) => check::run(args).await,
        MonitoringCommand::Nodes(args) => nodes::run(args).await,
        MonitoringCommand::Shards(args) => shards::run(args).await,
        MonitoringCommand::Slots(args) => slots::run(args).await,
        MonitoringCommand::Keys(args) => keys::run(args).await,
        MonitoringCommand::Slowlog(args) => slowlog::run(args).await,
        MonitoringCommand::History(args) => history::run(args).await,
        MonitoringCommand::Why(args) => why::run(args).await,
        MonitoringCommand::Topology(args) => past::topology(args).await,
        MonitoringCommand::Diff(args) => past::diff(args).await,
    }
}
