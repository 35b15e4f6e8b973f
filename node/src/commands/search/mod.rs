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
use tokio::runtime::{Handle, RuntimeFlavor};

/// Fails while the cluster may have nodes that do not know `feature`.
fn require_extended_search(ctx: &Ctx<'_>, feature: &str) -> Outcome {
    level::require(ctx.core, &ctx.data, ctx.within, Level::EXTENDED_SEARCH, feature)
}

/// Runs `work`, which may block, for a command that holds lanes and so cannot move to another thread. If this is a
/// worker thread, its other tasks move instead.
fn block_holding_lanes<T>(ctx: &mut Ctx<'_>, work: impl FnOnce(&Ctx<'_>) -> T) -> T {
    ctx.data.keep_lanes();
    // This thread may be no worker afterwards, and would then never send the replies that it gathers.
    capstan_node_engine::engine::flush::suspend();
    ctx.session.scripts.must_yield = true;
    if Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        tokio::task::block_in_place(|| work(ctx))
    } else {
        work(ctx)
    }
}
