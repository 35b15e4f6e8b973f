//! The verbs that move slots from shard to shard.

use super::{Ask, Request, Step};
use clap::Args;

#[derive(Args)]
pub(crate) struct MoveSlotsArgs {
    /// The shard that has the slots: its number, its id, or the start of it
    pub(crate) from: String,
    /// The shard that is to have them
    pub(crate) to: String,
    /// Slots: `77`, `0-5460`, `1,5-9`
    #[arg(value_name = "SLOT|FIRST-LAST", value_delimiter = ',', required_unless_present = "count")]
    pub(crate) slots: Vec<String>,
    /// As many slots as this, whichever: the last ones of the shard
    #[arg(long, value_name = "N", conflicts_with = "slots", value_parser = clap::value_parser!(u16).range(1..=16384))]
    pub(crate) count: Option<u16>,
    /// Does not wait for the end: `capstan migrations` shows how far it is
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) step: Step,
    #[command(flatten)]
    pub(crate) request: Request,
}

#[derive(Args)]
pub(crate) struct MigrationsArgs {
    /// Shows them again and again, until there are none
    #[arg(long, conflicts_with = "cancel")]
    pub(crate) watch: bool,
    /// Gives one up, by the name that stands in the first column: its slots stay where they are
    #[arg(long, value_name = "SHARD.ATTEMPT")]
    pub(crate) cancel: Option<String>,
    #[command(flatten)]
    pub(crate) step: Step,
    #[command(flatten)]
    pub(crate) ask: Ask,
}
