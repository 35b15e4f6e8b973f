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
        RecoveryCommand::Inspect(args) => off_thread(move || inspect::run(args)).await,
        RecoveryCommand::Aside(args) => off_thread(move || aside::run(args)).await,
    }
}

/// Runs a subcommand that blocks, so that a signal can still end it.
async fn off_thread(run: impl FnOnce() -> Ended + Send + 'static) -> Result<Ended, Ended> {
    tokio::task::spawn_blocking(run).await.map_err(Ended::refused)
}
