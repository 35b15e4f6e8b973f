//! Subcommands for failovers, restarts, settings and the meta group's members.

mod access;
mod drain;
mod failover;
mod lost;
mod members;
mod outcome;
mod restart;
pub(super) mod settings;

use crate::args::maintenance::{MaintenanceCommand, MetaCommand};
use crate::output::Ended;

pub(super) async fn run(command: MaintenanceCommand) -> Result<Ended, Ended> {
    match command {
        MaintenanceCommand::Failover(args) => failover::run(args).await,
        MaintenanceCommand::Drain(args) => drain::run(args).await,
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
