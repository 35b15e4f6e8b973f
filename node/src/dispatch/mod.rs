//! The hot path, which turns received bytes into replies and never waits.
//!
//! [`run`] processes the complete commands of one read in chunks. `chunk` parses the commands, finds their
//! table rows, keys, slots and hashes, and prefetches the memory that they will access. `execute` then checks
//! each command and locks its lanes, and `commands/framework/invoke/call.rs` runs it. When dispatch would
//! have to wait (for a lane held by a long command, a full reply buffer, or a command that must run on a
//! blocking thread), it returns a [`NextStep`] to the connection.

mod anchor;
pub(crate) mod chunk;
mod execute;
pub mod input;
pub(crate) mod link;
mod lock;
pub(crate) mod prefetch;
mod queue;
mod refusals;
mod script;
mod standby;

use crate::commands::Flags;
use crate::commands::framework::invoke::account::Account;
use crate::commands::framework::invoke::call::Call;
use crate::commands::framework::invoke::locks::{Now, WaitReason};
use crate::commands::framework::session::Session;
use crate::core::NodeCore;
use crate::metrics::trace::TracedChunk;
use capstan_node_engine::engine::outbox::ReplyConditions;
use capstan_node_engine::engine::output::FLUSH_BYTES;
use capstan_node_engine::view::serving::Tenure;
use capstan_node_resp::parse::{Limits, ProtocolError};
use capstan_node_resp::{Error, Reply};
use capstan_node_store::moving::KeyTransfer;
use capstan_node_store::{Busy, WaitPolicy, Written};
pub use chunk::Scratch;
pub use execute::{LongCall, Postponed};
pub use script::wait_for_lane;

use capstan_proto::env::BootInstant;
use chunk::{CHUNK_COMMANDS_MAX, Chunk, End};
use execute::Runner;
use input::Input;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a pipeline runs before it yields to the other tasks of its worker thread, such as other
/// connections and the batcher.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// The clock is read only between chunks, so a chunk ends early after this much estimated work.
const CHUNK_WORK_MAX: usize = 4 * crate::commands::framework::work::LARGE;

/// After finding a lane busy this many times in a row, a command moves to a blocking thread, where it queues
/// for its lanes. Otherwise it might never find all of them free at once, if long commands take them in turn.
const LANE_TRIES_MAX: u32 = 8;

/// The reason that [`run`] returned, which determines what the connection does next.
#[derive(Debug)]
pub enum NextStep {
    /// Every complete command was executed: read more.
    Drained,
    /// The reply buffer is full enough: send it, then run again.
    Flush,
    /// The time slice is used up: yield to the other tasks of the worker thread, then run again.
    Yield,
    /// A long command holds the lane of the next command: wait for the lane, then run again.
    Busy(Busy),
    /// A failover, a migration, a gap in the lease or CLIENT PAUSE has paused the next command: wait until
    /// the pause ends, then run again if the client is still connected.
    Paused,
    /// The next command would change a key that MIGRATE is transferring: wait until the transfer ends, then
    /// run again.
    Moving(Arc<KeyTransfer>),
    /// The next command may take long, and must run on a blocking thread. It has been removed from the input.
    Long(Box<LongCall>),
    /// The last command replies asynchronously: its future is in `session.later`.
    Later,
    /// Send the pending replies, then close the connection.
    Close,
}

impl NextStep {
    /// Returns whether a command is in progress whose client is waiting for the reply.
    #[must_use]
    pub const fn is_reply_pending(&self) -> bool {
        match self {
            Self::Busy(_) | Self::Paused | Self::Moving(_) | Self::Long(_) | Self::Later => true,
            Self::Drained | Self::Flush | Self::Yield | Self::Close => false,
        }
    }
}

/// A summary of the commands executed by one call of [`run`].
#[derive(Debug, Clone, Copy, Default)]
pub struct RunSummary {
    /// When the last group of commands that were parsed together began to execute.
    pub at: BootInstant,
    /// Whether any command accessed data under the lease. If so, the replies may be sent only while the lease
    /// holds (rule `reply-under-lease`).
    pub under_lease: bool,
    /// The index of the last command in the command table.
    pub last_command: Option<usize>,
    /// The newest batch that the replies must wait for, or 0 if there is none.
    pub batch: u64,
    /// The lease under which the first commands were executed.
    pub tenure: Tenure,
    /// How long to delay the replies, to throttle a client that writes faster than a slot migration or the
    /// disk can follow.
    pub reply_delay: Duration,
}

impl RunSummary {
    /// Returns the conditions that must be checked before the replies are sent.
    #[must_use]
    pub const fn reply_conditions(&self) -> ReplyConditions {
        ReplyConditions { batch: self.batch, under_lease: self.under_lease, tenure: self.tenure }
    }

    /// Returns the batch that the replies must wait for, on a node with a WAL or in strict mode. `flags` are those of
    /// the commands, which have logged effects up to `written_batch`.
    ///
    /// A write waits for the newest batch even if it changed nothing, because another client may just have made
    /// the same change. It does not if the disk has failed, because it was refused. A read does not wait, even if
    /// it expired a key, so `min-in-sync` applies only to writers.
    fn batch_to_await(&self, core: &NodeCore, flags: Flags, written_batch: u64) -> u64 {
        if !flags.contains(Flags::WRITE) {
            return if flags.contains(Flags::ADMIN) { written_batch } else { 0 };
        }
        if self.under_lease && !core.disk.has_disk_failed() && !core.engine.log.in_sync().refuses_writes() {
            return written_batch.max(core.lanes().open_batch().newest());
        }
        written_batch
    }

    /// Makes the replies to `calls` wait for what those have `written`, and the client's next command for its vectors.
    /// Delays a writer while the disk is far behind. Releases the pub/sub messages that were held for these writes.
    #[inline]
    fn add_writes<'a>(
        &mut self,
        core: &NodeCore,
        session: &mut Session,
        calls: impl Iterator<Item = Call<'a>>,
        written: Written,
    ) {
        let mut batch = written.batch;
        let may_await = core.engine.log.wal().is_on() || core.engine.log.in_sync().is_strict();
        if may_await || core.lanes().compression().awaits_first_conversion() {
            let of_nested_commands = std::mem::take(&mut session.executed);
            let flags = calls
                .filter_map(|call| Some(call.command?.spec.flags))
                .fold(of_nested_commands, Flags::union);
            if flags.contains(Flags::WRITE) {
                self.reply_delay = self.reply_delay.max(core.disk.throttle_delay());
            }
            if may_await {
                batch = self.batch_to_await(core, flags, batch);
            }
        }
        session.publishing = None;
        self.batch = self.batch.max(batch);
        session.note_written(self.tenure.epoch, self.batch);
        if written.linking_nanos > 0 {
            let debt = Duration::from_nanos(written.linking_nanos);
            session.throttled_until = Some(core.engine.indexes.throttle(debt));
        }
    }
}

/// Executes the complete commands in `input`. Never awaits, and blocks only while another worker thread
/// briefly holds a lane.
pub fn run(
    core: &NodeCore,
    session: &mut Session,
    input: &mut Input,
    out: &mut Reply,
    scratch: &mut Scratch,
    ran: &mut RunSummary,
) -> NextStep {
    capstan_node_engine::engine::flush::resume();
    let mut began = None;
    loop {
        if session.client.as_ref().is_some_and(|client| client.is_killed()) {
            return NextStep::Close;
        }
        let limits = limits(core, session);
        let (read, end) = scratch.read(core, session, input, &limits, CHUNK_COMMANDS_MAX);
        let chunk = scratch.chunk(input.pending());
        let all = chunk.len();
        let (done, step) = if all == 0 { (0, None) } else { run_chunk(core, session, out, chunk, ran) };
        if done == all {
            input.consume(read);
        } else {
            let executed = chunk.end_of(done);
            input.consume(executed);
            input.parser.reset();
        }
        if let Some(step) = step {
            return step;
        }
        match end {
            End::Full if ran.at.since(*began.get_or_insert(ran.at)) >= TIME_SLICE => return NextStep::Yield,
            End::Full => {}
            _ if done < all => {}
            End::Unfinished => return NextStep::Drained,
            End::Failed(error) => return protocol_error(core, session, input, out, error),
        }
    }
}

/// Like [`run`], for at most the next `count` commands, which a gateway runs itself.
pub(crate) fn run_next(
    core: &NodeCore,
    session: &mut Session,
    input: &mut Input,
    out: &mut Reply,
    scratch: &mut Scratch,
    ran: &mut RunSummary,
    count: usize,
) -> NextStep {
    capstan_node_engine::engine::flush::resume();
    scratch.read(core, session, input, &limits(core, session), count);
    let chunk = scratch.chunk(input.pending());
    let (done, step) = run_chunk(core, session, out, chunk, ran);
    let executed = chunk.end_of(done);
    input.consume(executed);
    input.parser.reset();
    step.unwrap_or(NextStep::Drained)
}

/// Removes the next command from `input` without running it.
pub(crate) fn skip_next(core: &NodeCore, session: &Session, input: &mut Input, scratch: &mut Scratch) {
    let (read, _) = scratch.read(core, session, input, &limits(core, session), 1);
    input.consume(read);
}

/// Counts the error of a command that failed after waiting. `command` is its index in the command table.
#[cold]
pub(crate) fn count_late_error(core: &NodeCore, command: Option<usize>, error: &Error) {
    core.note_error(error);
    let Some(stats) = command.map(|id| core.engine.stats.command(id)) else { return };
    // As in Redis, a command counts as rejected, not failed, if its ACL user lost the permission while it
    // waited.
    let is_rejected = matches!(error, Error::Custom(text) if text.starts_with("NOPERM "));
    let counter = if is_rejected { &stats.rejected } else { &stats.failed };
    counter.fetch_add(1, Ordering::Relaxed);
}

pub(crate) fn limits(core: &NodeCore, session: &Session) -> Limits {
    use capstan_node_engine::config::Key;
    // Cap both limits at `LENGTH_MAX`, because offsets within a command are 32 bits wide, as are the lengths
    // in stored entries and effects.
    const LENGTH_MAX: u64 = capstan_node_store::raw::LENGTH_MAX as u64;
    Limits {
        bulk_max: core.config().size(Key::ProtoMaxBulkLen).min(LENGTH_MAX) as i64,
        request_max: core.config().size(Key::ClientQueryBufferLimit).min(LENGTH_MAX) as usize,
        authenticated: session.authenticated,
    }
}

/// Handles input that is not a valid request, and returns `NextStep::Close`. The client gets an error reply,
/// unless its request was too long or was HTTP.
#[cold]
pub(crate) fn protocol_error(
    core: &NodeCore,
    session: &Session,
    input: &mut Input,
    out: &mut Reply,
    error: ProtocolError,
) -> NextStep {
    input.consume(input.pending().len());
    if error == ProtocolError::RequestTooLong {
        core.gauges.query_limit_disconnects.fetch_add(1, Ordering::Relaxed);
    } else if error == ProtocolError::Http {
        if core.gauges.may_warn_of_http(core.now()) {
            let from = session.client.as_ref().map(|client| client.from);
            tracing::warn!(
                from = from.map(tracing::field::display),
                "received an HTTP request on the client port: closing the connection without executing it"
            );
        }
    } else {
        let error = Error::err(error.to_string());
        core.note_error(&error);
        out.error(&error);
    }
    NextStep::Close
}

/// Executes the parsed commands in `chunk`. Returns how many were consumed, and the step
/// for the connection to take, if any.
fn run_chunk(
    core: &NodeCore,
    session: &mut Session,
    out: &mut Reply,
    chunk: Chunk<'_>,
    ran: &mut RunSummary,
) -> (usize, Option<NextStep>) {
    let mut gate = script::gate_for_pipeline(core, chunk);
    let now = Now::read(core);
    crate::commands::framework::login::refresh(core, session, now.boot);
    if ran.at == BootInstant::default() {
        ran.tenure = core.engine.serving.tenure(now.boot);
    }
    ran.at = now.boot;
    let mut touched = TracedChunk::begin(&core.engine, core.trace.get(), now.boot);
    let account = Account::of_chunk(core, now.boot);
    let mut runner = Runner::new(WaitPolicy::Worker, now, account);
    chunk.prefetch(core.lanes());
    let (mut done, mut step) = (0, None);
    for call in chunk.calls() {
        drop(gate.take_if(|_| script::must_free_memory(core)));
        ran.last_command = call.command.map(|command| command.id).or(ran.last_command);
        match execute::run_command(core, session, out, &call, &mut runner) {
            Ok(under_lease) => {
                ran.under_lease |= under_lease;
                if let Some(touched) = touched.as_mut().filter(|_| under_lease) {
                    touched.add(core.lanes(), call.keys);
                }
            }
            Err(stop) => {
                step = match stop {
                    WaitReason::Busy(_) if done == 0 && session.lock_attempts >= LANE_TRIES_MAX => {
                        Some(long(&call))
                    }
                    WaitReason::Busy(busy) => Some(NextStep::Busy(busy)),
                    WaitReason::Paused | WaitReason::Lease => Some(NextStep::Paused),
                    WaitReason::Moving(transfer) => Some(NextStep::Moving(transfer)),
                    // Send the replies of the earlier commands before the long one runs.
                    WaitReason::Long if done > 0 => None,
                    WaitReason::Long => Some(long(&call)),
                };
                break;
            }
        }
        done += 1;
        session.take_pushes(out);
        let must_yield = runner.work > CHUNK_WORK_MAX || runner.written.linking_nanos > 0;
        step = pending_step(session, out).or(must_yield.then_some(NextStep::Yield));
        if step.is_some() || !chunk.has_slots_for(core, session) {
            break;
        }
    }
    let tries_before = if done == 0 { session.lock_attempts } else { 0 };
    session.lock_attempts = if matches!(step, Some(NextStep::Busy(_))) { tries_before + 1 } else { 0 };
    let commands = chunk.calls().take(done).filter_map(|call| Some((call.command?.spec, call.args)));
    runner.account.close_chunk(session, now.wall, commands);
    if let Some(touched) = touched {
        touched.end();
    }
    // A long command has not run yet, but it leaves the input like the executed ones.
    let taken = done + usize::from(matches!(step, Some(NextStep::Long(_))));
    let writes =
        chunk.calls().take(taken).filter(|call| call.command.is_some_and(|it| may_write(it.spec.flags)));
    let delay = core.migrations.pressure.delay_for(writes.map(|call| (call.keys, call.args)), now.boot);
    ran.reply_delay = ran.reply_delay.max(delay);
    ran.add_writes(core, session, chunk.calls().take(taken), runner.written);
    core.engine.stats.processed.fetch_add((taken - runner.skipped) as u64, Ordering::Relaxed);
    (taken, step)
}

const fn may_write(flags: Flags) -> bool {
    flags.intersects(Flags::WRITE.union(Flags::SCRIPT)) && !flags.contains(Flags::READONLY)
}

#[cold]
fn long(call: &Call<'_>) -> NextStep {
    NextStep::Long(Box::new(call.to_long()))
}

/// Returns the step that the connection must take before the next command, if any.
#[inline]
fn pending_step(session: &mut Session, out: &Reply) -> Option<NextStep> {
    if session.closing {
        Some(NextStep::Close)
    } else if session.answers_later() {
        Some(NextStep::Later)
    } else if out.total_len() >= FLUSH_BYTES {
        Some(NextStep::Flush)
    } else if session.scripts.must_yield {
        session.scripts.must_yield = false;
        Some(NextStep::Yield)
    } else {
        None
    }
}

#[cfg(test)]
mod tests;
