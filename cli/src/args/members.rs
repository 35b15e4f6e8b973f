//! The verbs that change who belongs to the meta group.

use super::{Ask, Step};
use capstan_proto::ids::RequestId;
use clap::{Args, Subcommand};

#[derive(Args)]
pub(crate) struct MembersArgs {
    #[command(subcommand)]
    pub(crate) change: Option<MembersChange>,
    #[command(flatten)]
    pub(crate) step: Step,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

#[derive(Subcommand)]
pub(crate) enum MembersChange {
    /// Adds a running server: it copies the state first, then votes
    Add {
        /// Its number, never used before
        id: u64,
        /// Where it listens
        address: String,
        /// Repeats an earlier request
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
    },
    /// Removes a server, dead or alive
    Remove {
        /// Its number
        id: u64,
        /// Repeats an earlier request
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
    },
    /// Puts a fresh server in the place of one whose folder is lost
    Replace {
        /// The number of the lost one
        old: u64,
        /// The number of the fresh one, never used before
        id: u64,
        /// Where the fresh one listens
        address: String,
        /// Repeats an earlier request
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
    },
}
