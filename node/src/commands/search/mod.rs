//! The FT commands. [`define`] changes the definitions of indexes, [`describe`] shows them, and [`query`] reads
//! the indexes.

mod config;
mod define;
mod describe;
mod query;
mod rows;

pub(crate) use define::drop_all_for_flush;
pub(crate) use rows::ROWS;

use crate::commands::framework::level;
use crate::commands::{Ctx, Outcome};
use capstan_proto::level::Level;

/// Fails while the cluster may have nodes that do not know `feature`.
fn require_extended_search(ctx: &Ctx<'_>, feature: &str) -> Outcome {
    level::require(ctx.core, &ctx.data, ctx.within, Level::EXTENDED_SEARCH, feature)
}
