//! Subcommands that form a cluster and change its shards, nodes and slots.

pub(super) mod autopilot;
mod create;
mod evictions;
mod join;
mod migrations;
mod move_slots;
mod replicas;
mod reshape;

pub(super) use reshape::rebalance;

use super::client::connect;
use crate::args::scaling::ScalingCommand;
use crate::output::Ended;

pub(super) async fn run(command: ScalingCommand) -> Result<Ended, Ended> {
    match command {
        ScalingCommand::Create(args) => create::run(args).await,
        ScalingCommand::Autopilot(args) if args.command.is_none() && args.wait.is_none() => {
            autopilot::run(super::stale::connect(&args.options)?, args).await
        }
        ScalingCommand::Autopilot(args) => autopilot::run(connect(&args.options)?, args).await,
        ScalingCommand::AddNode(args) => replicas::add(args).await,
        ScalingCommand::RemoveNode(args) => reshape::remove::run(args).await,
        ScalingCommand::Replicate(args) => replicas::replicate(args).await,
        ScalingCommand::Rebalance(args) => rebalance::run(connect(&args.reshape.options)?, args).await,
        ScalingCommand::MoveSlots(args) => move_slots::run(args).await,
        ScalingCommand::Migrations(args) => migrations::run(args).await,
        ScalingCommand::Apply(args) => reshape::apply::run(args).await,
        ScalingCommand::Repair(args) => reshape::repair::run(args).await,
        ScalingCommand::Join(args) => join::join(args).await,
        ScalingCommand::AddSlots(args) => join::add_slots(args).await,
    }
}
