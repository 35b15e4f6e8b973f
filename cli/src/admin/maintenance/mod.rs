//! Subcommands for failovers, restarts, settings and the meta group's members.

mod access;
pub(super) mod drain;
pub(super) mod failover;
mod lost;
mod members;
mod outcome;
mod password;
pub(super) mod restart;
pub(super) mod settings;

use super::client::connect;
use crate::args::maintenance::{MaintenanceCommand, MetaCommand};
use crate::output::Ended;

pub(super) async fn run(command: MaintenanceCommand) -> Result<Ended, Ended> {
    match command {
        MaintenanceCommand::Failover(args) => failover::run(connect(&args.request.options)?, args).await,
        MaintenanceCommand::Drain(args) => drain::run(connect(&args.request.options)?, args).await,
        MaintenanceCommand::RollingRestart(args) => restart::run(args).await,
        MaintenanceCommand::Settings(args) => settings::run(args).await,
        MaintenanceCommand::Access(args) => access::run(args).await,
        MaintenanceCommand::Lost(args) => lost::run(args).await,
        MaintenanceCommand::ConfirmStopped(args) => lost::confirm_stopped(args).await,
        MaintenanceCommand::Outcome(args) => outcome::run(args).await,
        MaintenanceCommand::Meta(MetaCommand::Members(args)) => members::run(args).await,
        MaintenanceCommand::Meta(MetaCommand::Transfer(args)) => members::transfer(args).await,
        MaintenanceCommand::Meta(MetaCommand::Move(args)) => members::relocate(args).await,
    }
}
