//! Subcommands for backups, data checks and disaster recovery.

mod adopt;
mod aside;
mod backup;
mod inspect;
mod verify;

use super::standby;
use crate::args::recovery::RecoveryCommand;
use crate::output::Ended;

pub(super) async fn run(command: RecoveryCommand) -> Result<Ended, Ended> {
    match command {
        RecoveryCommand::Backup(args) => backup::run(args).await,
        RecoveryCommand::Standby(args) => standby::run(args).await,
        RecoveryCommand::Verify(args) => verify::run(args).await,
        RecoveryCommand::Adopt(args) => adopt::run(args).await,
        RecoveryCommand::Inspect(args) => Ok(inspect::run(args)),
        RecoveryCommand::Aside(args) => Ok(aside::run(args)),
    }
}
