//! The admin subcommands. Each prints its result and exits with a code for scripts.
//!
//! There is one directory for each group of `capstan --help`. The files beside them are shared: [`client`]
//! calls the meta group, [`peer`] and [`client_port`] call a data node's two ports, [`view`] holds the
//! cluster state, and [`names`] resolves the names that users type. [`live`] follows the cluster for
//! `capstan top` and for the web [`console`], which is built from the same parts as the subcommands.

pub(crate) mod admission;
pub(crate) mod change;
mod cleanup;
pub(crate) mod client;
mod client_port;
pub(crate) mod console;
mod finding;
#[cfg(test)]
pub(crate) mod fixtures;
pub(crate) mod formation;
mod health;
pub(crate) mod history_text;
mod in_sync;
mod inspect;
mod interrupt;
mod labels;
mod levels;
mod live;
mod login;
mod maintenance;
mod migration;
mod monitoring;
pub(crate) mod names;
mod peer;
pub(crate) mod plan;
mod powered_off;
mod prompt;
mod readiness;
mod recovery;
mod resolve;
mod scaling;
mod stale;
mod standby;
mod unexplained;
pub(crate) mod view;
mod witnesses;

use crate::args::AdminCommand;
use crate::args::maintenance::{MaintenanceCommand, MetaCommand};
use crate::args::scaling::ScalingCommand;
use crate::output::Ended;
use capstan_proto::env::Env;
use client::{Scope, warning_of_autopilot};

/// Runs a subcommand to completion.
pub(crate) fn run(command: AdminCommand) -> Ended {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(why) => return Ended::refused(format!("cannot start the async runtime: {why}")),
    };
    let interrupted = interrupt::result_if_interrupted(&command, Env::real().clock.wall());
    let is_signal_noticed = interrupt::exit_if_signal_goes_unnoticed();
    let ended = runtime.block_on(async {
        let ended = tokio::select! {
            biased;
            ended = dispatch(command) => ended.unwrap_or_else(|ended| ended),
            () = interrupt::signalled() => interrupted,
        };
        is_signal_noticed.store(true, std::sync::atomic::Ordering::SeqCst);
        tokio::select! {
            biased;
            () = cleanup::finish() => {}
            () = interrupt::signalled() => {}
        }
        ended
    });
    // A prompt may still be waiting for its answer.
    runtime.shutdown_background();
    ended
}

async fn dispatch(command: AdminCommand) -> Result<Ended, Ended> {
    match command {
        AdminCommand::Monitoring(command) => monitoring::run(command).await,
        AdminCommand::Scaling(command @ ScalingCommand::Autopilot(_)) => scaling::run(command).await,
        AdminCommand::Scaling(command) => {
            warning_of_autopilot(Scope::Placement, Box::pin(scaling::run(command))).await
        }
        AdminCommand::Maintenance(command) => {
            let scope = match command {
                MaintenanceCommand::Failover(_) => Scope::Placement,
                MaintenanceCommand::Meta(MetaCommand::Members(_)) => Scope::MetaMembers,
                _ => Scope::Other,
            };
            warning_of_autopilot(scope, Box::pin(maintenance::run(command))).await
        }
        AdminCommand::Recovery(command) => {
            warning_of_autopilot(Scope::Other, Box::pin(recovery::run(command))).await
        }
    }
}
