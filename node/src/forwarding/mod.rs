//! What the gateway does with its clients' commands. `connection/gateway/` performs the I/O.
//!
//! [`route`] classifies a command, and [`plan`] turns a client's input into the next [`Step`](plan::Step). Most
//! steps are a [`pipeline`] of commands, whose parts a [`batch`] sends and retries, and whose replies [`merge`]
//! combines. [`database`] and [`algebra`] answer from the data of several shards.

pub(crate) mod algebra;
pub(crate) mod batch;
pub(crate) mod database;
pub(crate) mod merge;
pub(crate) mod pipeline;
pub(crate) mod plan;
mod route;
mod transaction;
pub(crate) mod written;

use crate::commands::framework::session::Session;
use crate::core::NodeCore;
use crate::gateway::pool::Borrowed;
use crate::gateway::wire::Caller;
use bytes::Bytes;
use capstan_node_resp::{Error, Reply, Resp};
use capstan_proto::slot::{SLOTS, Slot};
use std::time::Duration;
use written::WrittenPositions;

/// Maximum size of a reply that the gateway assembles from those of several slots or shards.
const GATHERED_BYTES_MAX: usize = 512 << 20;

/// What the gateway keeps for a client between commands, apart from its `Session`.
#[derive(Debug, Default)]
pub(crate) struct ClientState {
    pub(crate) written: WrittenPositions,
    pub(crate) watch: Option<Box<Watch>>,
    /// Whether the last step was so slow that the client may have timed out, and disconnected with commands unanswered.
    pub(crate) was_slow: bool,
    /// Whether the client may cache the reply of a script in the current step.
    pub(crate) may_cache_script_reply: bool,
}

/// A client's watched keys, which are all in one slot.
#[derive(Debug)]
pub(crate) struct Watch {
    pub(crate) slot: Slot,
    /// The link on which the keys are watched, once the first WATCH has run.
    pub(crate) link: Option<Borrowed>,
    /// Whether a WATCH has not reached that link's node, so that EXEC must answer null.
    pub(crate) is_lost: bool,
    /// Whether the client has also tried to watch a key in another slot.
    pub(crate) spans_slots: bool,
}

/// Returns the caller for the commands of a gateway client.
pub(crate) fn caller_of(session: &Session) -> Caller {
    Caller {
        user: Some(session.login.user_id()),
        address: session.client.as_ref().map(|client| client.from),
        db: session.db,
        is_resp3: session.resp == Resp::Three,
        no_touch: session.no_touch,
        is_tracking: session.tracking.is_some(),
        ..Caller::default()
    }
}

/// Returns the slot whose primary runs a client's commands that have no keys. In database 0 it depends on the
/// client, which spreads searches over the shards.
pub(crate) fn default_slot(core: &NodeCore, session: &Session) -> Slot {
    /// Odd, and about `SLOTS` divided by the golden ratio, so that consecutive ids lie far apart.
    const STRIDE: u16 = 10_125;
    let of_client = || Slot::new((session.client.as_ref()?.id as u16).wrapping_mul(STRIDE) % SLOTS);
    let slot = core.engine.is_sharded.then(|| core.lanes().home(session.db).or_else(of_client));
    slot.flatten().unwrap_or(Slot::FIRST)
}

/// Returns the reply that `write` produces.
pub(crate) fn encoded(resp: Resp, write: impl FnOnce(&mut Reply)) -> Bytes {
    let mut out = Reply::over(Vec::new(), resp);
    write(&mut out);
    out.into_bytes().into()
}

pub(crate) fn error_reply(error: &Error) -> Bytes {
    encoded(Resp::Two, |out| out.error(error))
}

/// Returns the error for a command that has had no effect, because no node could run it within `timeout`.
fn timed_out(timeout: Duration, cause: &str) -> Error {
    let millis = timeout.as_millis();
    let text = format!("TRYAGAIN The command could not run within {millis} ms: {cause}. See `capstan check`");
    Error::Custom(text.into())
}

/// Returns the error for a command that has had no effect, and is not retried because the server closes its connection.
fn closing() -> Error {
    Error::Custom(
        "TRYAGAIN The gateway is closing this connection: send the command again on a new one".into(),
    )
}

/// Returns the error for a write that has changed some slots, and has failed in others with `cause`.
fn partial(cause: &str) -> Error {
    Error::Custom(
        format!("PARTIAL The command has changed some slots and not others; send it again. Cause: {cause}")
            .into(),
    )
}

fn too_large() -> Error {
    let mebibytes = GATHERED_BYTES_MAX >> 20;
    Error::err(format!(
        "the reply from several slots exceeds {mebibytes} MiB: ask for fewer keys, or use SCAN"
    ))
}
