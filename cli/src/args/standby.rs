//! Arguments of `capstan standby`.

use super::amounts::duration;
use super::options::{AdminOptions, ConfirmOptions, host_and_port};
use capstan_node::config::units::Unit;
use clap::{Args, Subcommand};

#[derive(Args)]
pub(crate) struct StandbyArgs {
    #[command(subcommand)]
    pub(crate) command: Option<StandbyCommand>,
    /// Show what would be done, and change nothing
    #[arg(long, global = true)]
    dry_run: bool,
    /// Do not prompt for confirmation; required without a terminal
    #[arg(long, short, global = true)]
    yes: bool,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

impl StandbyArgs {
    pub(crate) const fn confirm_options(&self) -> ConfirmOptions {
        ConfirmOptions { dry_run: self.dry_run, yes: self.yes }
    }
}

#[derive(Subcommand)]
pub(crate) enum StandbyCommand {
    /// Make this empty cluster the standby of another, or let a former source rejoin its pair
    Follow(FollowArgs),
    /// On the standby: become the source without losing a write, and make the source the standby
    Switchover,
    /// On the standby: accept writes although the source is gone; its last writes may be lost
    Promote(PromoteArgs),
    /// End the pairing; a standby keeps its data, and accepts writes
    Detach,
}

#[derive(Args)]
pub(crate) struct FollowArgs {
    /// The client address of any node of the source, as this cluster's nodes reach it
    #[arg(value_name = "HOST:PORT", value_parser = address)]
    pub(crate) source: String,
    /// How long to wait for the first copy, which continues afterwards
    #[arg(long, value_name = "SECONDS", default_value = "24h", value_parser = duration(Unit::Seconds, 1..=604_800))]
    pub(crate) wait: u64,
    /// Do not wait for the first copy
    #[arg(long, conflicts_with = "wait")]
    pub(crate) no_wait: bool,
}

#[derive(Args)]
pub(crate) struct PromoteArgs {
    /// Accept that writes which have not reached the standby are lost
    #[arg(long)]
    pub(crate) force: bool,
    /// Also accept that slots without a first copy lack their keys
    #[arg(long, requires = "force")]
    pub(crate) allow_missing_slots: bool,
}

fn address(text: &str) -> Result<String, String> {
    host_and_port(text).map(|()| text.to_owned())
}
