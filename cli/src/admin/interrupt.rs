//! The exit status and message after Ctrl-C or SIGTERM. Requests that were already sent continue in the cluster, so the
//! message explains how to resume or cancel them.

use crate::args::AdminCommand;
use crate::args::maintenance::MaintenanceCommand as Maintenance;
use crate::args::monitoring::MonitoringCommand as Monitoring;
use crate::args::recovery::{BackupCommand, RecoveryCommand as Recovery};
use crate::args::scaling::ScalingCommand as Scaling;
use crate::args::standby::StandbyCommand;
use crate::output::{self, Code, Ended};
use capstan_proto::env::UnixMs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Completes at the next Ctrl-C or SIGTERM. SIGTERM needs a handler, because the kernel drops it for PID 1 of a container.
///
/// If a handler cannot be installed, its signal terminates the process, which is acceptable.
pub(super) async fn signalled() {
    let next = async |kind| match signal(kind) {
        Ok(mut signals) => drop(signals.recv().await),
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        biased;
        () = next(SignalKind::interrupt()) => {}
        () = next(SignalKind::terminate()) => {}
    }
}

/// Ends the process soon after a signal if the subcommand's thread is blocked, as in a write to a pipe that nobody reads.
/// The subcommand sets the result once it has noticed the signal, and may then take its time to clean up.
pub(super) fn exit_if_signal_goes_unnoticed() -> Arc<AtomicBool> {
    const GRACE: Duration = Duration::from_secs(2);
    let is_noticed = Arc::new(AtomicBool::new(false));
    let shared = Arc::clone(&is_noticed);
    let watch = move || {
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return };
        runtime.block_on(async {
            signalled().await;
            tokio::time::sleep(GRACE).await;
        });
        if !shared.load(Ordering::SeqCst) {
            signal_hook::low_level::exit(Code::Interrupted as i32);
        }
    };
    // Without the thread, only a blocked subcommand outlasts a signal.
    let _ = std::thread::Builder::new().name("capstan-signals".to_owned()).spawn(watch);
    is_noticed
}

/// Returns the result to report if `command` is interrupted. `now` is the time at which it started.
pub(super) fn result_if_interrupted(command: &AdminCommand, now: UnixMs) -> Ended {
    let consequence = match command {
        AdminCommand::Monitoring(Monitoring::Status(args)) if args.watch => return Ended::Success,
        AdminCommand::Monitoring(Monitoring::History(args)) if args.follow => return Ended::Success,
        AdminCommand::Monitoring(Monitoring::Top(args)) if !args.once => return Ended::Success,
        AdminCommand::Monitoring(_)
        | AdminCommand::Maintenance(Maintenance::Outcome(_))
        | AdminCommand::Recovery(Recovery::Verify(_) | Recovery::Inspect(_) | Recovery::Aside(_)) => {
            return Ended::Reported { code: Code::Interrupted as u8 };
        }
        AdminCommand::Scaling(Scaling::Migrations(args)) if args.watch => return Ended::Success,
        AdminCommand::Scaling(Scaling::MoveSlots(_) | Scaling::Migrations(_)) => {
            "a migration that has started continues; `capstan migrations` shows it, and `--cancel` cancels it"
        }
        AdminCommand::Scaling(Scaling::Create(_)) | AdminCommand::Recovery(Recovery::Adopt(_)) => {
            "run the same command again to resume"
        }
        AdminCommand::Scaling(Scaling::Autopilot(_)) => {
            "a change that was sent stays in force; `capstan autopilot` shows it"
        }
        AdminCommand::Scaling(Scaling::AddNode(_) | Scaling::Replicate(_)) => {
            "a node that has joined continues its full sync; `capstan nodes` shows it"
        }
        AdminCommand::Scaling(
            Scaling::Rebalance(_) | Scaling::RemoveNode(_) | Scaling::Repair(_) | Scaling::Apply(_),
        ) => {
            "steps in progress continue (`capstan migrations`), and no others start; run the same command again to resume"
        }
        AdminCommand::Maintenance(Maintenance::Settings(args)) if args.node_setting().is_some() => {
            "`capstan settings nodes` shows the value of each node; it is safe to run the same command again"
        }
        AdminCommand::Scaling(Scaling::Join(_) | Scaling::AddSlots(_))
        | AdminCommand::Maintenance(
            Maintenance::Settings(_) | Maintenance::Access(_) | Maintenance::Meta(_),
        ) => "the change may have been applied: see `capstan history`",
        AdminCommand::Maintenance(Maintenance::Failover(_)) => {
            "a failover that has started continues; `capstan failover SHARD --end` cancels it"
        }
        AdminCommand::Maintenance(Maintenance::RollingRestart(args)) => &format!(
            "a restart in progress continues; resume with `capstan rolling-restart --since {}`",
            output::time(args.since.unwrap_or(now).0)
        ),
        AdminCommand::Maintenance(Maintenance::Drain(_)) => {
            "the node stays drained; `capstan drain NODE --end` ends that"
        }
        AdminCommand::Maintenance(Maintenance::Lost(_)) => {
            "the node is not declared lost unless `capstan history` shows it; run the same command again to resume"
        }
        AdminCommand::Maintenance(Maintenance::ConfirmStopped(_)) => {
            "the statement has no effect unless `capstan history` shows it; run the same command again to resume"
        }
        AdminCommand::Recovery(Recovery::Standby(args)) => match args.command {
            None => return Ended::Reported { code: Code::Interrupted as u8 },
            Some(StandbyCommand::Follow(_)) => {
                "a copy that has started continues; run the same command again to resume"
            }
            Some(StandbyCommand::Switchover) => {
                "a switchover that has started continues; `capstan standby` shows its outcome"
            }
            Some(StandbyCommand::Promote(_) | StandbyCommand::Detach) => {
                "the change may have been applied: see `capstan standby`"
            }
        },
        AdminCommand::Recovery(Recovery::Backup(args)) => match args.command {
            BackupCommand::Schedule(ref schedule) if !schedule.once => return Ended::Success,
            BackupCommand::Create(_) | BackupCommand::Schedule(_) => {
                "no backup was made, unless `capstan backup list` shows it"
            }
            BackupCommand::Unschedule(_) => "the change may have been applied: see `capstan history`",
            BackupCommand::Restore(_) => {
                "the backup may be partly restored; run the same command with --replace to complete it"
            }
            BackupCommand::AcceptPartial(_) => {
                "the partial restore may have been accepted: see `capstan check`"
            }
            BackupCommand::List { .. } | BackupCommand::Verify { .. } => "nothing was changed",
        },
    };
    Ended::Failure { code: Code::Interrupted, message: format!("interrupted: {consequence}") }
}
