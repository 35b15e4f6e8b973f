//! Submits commands to the Raft log through a bounded queue. One task writes commands that arrive together as
//! a single entry.
//!
//! Only a few entries are in flight at once, and the commands that queue up meanwhile share the next entry as
//! an [`Operation::Batch`]. For a command that gets no answer, this module determines whether it was never
//! written or has an unknown outcome. A command with an unknown outcome may still commit, so its sender
//! retries with the same request id.

use super::leader_tracker::LeaderTracker;
use super::timeline::OwnTimeline;
use super::types::{Raft, Reply, TypeConfig};
use crate::state::{BATCH_MAX, Command, Done, Operation, Outcome};
use capstan_proto::codec;
use capstan_proto::env::{Env, UnixMs};
use capstan_proto::ids::RequestId;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResponse;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// How long a proposal waits for its outcome. After that, the outcome of a command that was already written
/// is unknown.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a proposal that has no outcome yet checks that this server still leads.
const LEADERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of commands waiting to be written.
const QUEUED_COMMANDS_MAX: usize = 4096;
/// The maximum number of entries being written or replicated at once. Commands that arrive meanwhile are
/// combined into one entry.
const IN_FLIGHT_ENTRIES_MAX: usize = 4;
/// The maximum number of commands in one entry.
const ENTRY_COMMANDS_MAX: usize = if BATCH_MAX < 256 { BATCH_MAX } else { 256 };
/// The maximum size of a command. It is limited because no later entry can commit until this one is on the
/// disks of a quorum.
const COMMAND_BYTES_MAX: usize = 3 << 19;
/// Commands are combined into one entry only up to this total size.
const COMBINED_BYTES_MAX: usize = 1 << 20;

/// Why a proposal has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This server is not the leader, or has lost contact with its quorum. The command was not written.
    #[error("this meta server is not the leader{}", leader.as_deref().map(|at| format!("; the leader is {at}")).unwrap_or_default())]
    NotLeader {
        /// The leader's HOST:PORT, if it is known and is another server.
        leader: Option<String>,
    },
    /// The queue is full, or the command timed out in the queue. The command was not written.
    #[error("the meta leader is too busy: nothing was done, try again")]
    Busy,
    /// The command was written but not confirmed, so it may have committed or may still commit. Retry with
    /// the same request id.
    #[error("outcome unknown: {0}; retry with the same request id")]
    Unknown(String),
    /// The command is so large that it could delay all later entries. It was not written.
    #[error("this change takes {bytes} bytes, a Raft log entry holds {most} at most: send it in parts")]
    TooLarge {
        /// The command's encoded size.
        bytes: usize,
        /// The limit, in bytes.
        most: usize,
    },
    /// This server is stopping. The command was not written.
    #[error("this meta server is stopping")]
    Stopping,
}

/// The result of a proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposed {
    pub outcome: Outcome,
    /// The command had already been applied under the same request id, and `outcome` is the remembered one.
    pub repeated: bool,
}

type Answer = Result<Proposed, ProposeError>;

const QUEUED: u8 = 0;
const WRITTEN: u8 = 1;
const ABANDONED: u8 = 2;

struct QueuedCommand {
    command: Command,
    /// The command's encoded size.
    bytes: usize,
    /// Decides the race between writing the command and giving up on it. It is `QUEUED` until the writer task
    /// sets `WRITTEN` or the proposer sets `ABANDONED`, whichever happens first.
    stage: Arc<AtomicU8>,
    answer: oneshot::Sender<Answer>,
}

fn claim(stage: &AtomicU8, to: u8) -> bool {
    stage.compare_exchange(QUEUED, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
}

/// The handle for proposing commands: the sending end of the queue of commands that wait to be written to the
/// Raft log.
#[derive(Clone)]
pub(super) struct Proposals {
    queue: mpsc::Sender<QueuedCommand>,
    lead: LeaderTracker,
}

impl Proposals {
    /// Starts the writer task, which exits when the last clone of the returned handle is dropped.
    pub(super) fn start(env: &Env, raft: Raft, lead: LeaderTracker, timeline: Arc<OwnTimeline>) -> Self {
        let (queue, items) = mpsc::channel(QUEUED_COMMANDS_MAX);
        tokio::spawn(write(env.clone(), raft, lead.clone(), timeline, items));
        Self { queue, lead }
    }

    /// Proposes one command and waits for its outcome, for at most [`PROPOSE_TIMEOUT`] and only while this
    /// server leads.
    pub(super) async fn propose(&self, command: Command, bytes_max: usize) -> Answer {
        let bytes = size(&command, bytes_max)?;
        let (answer, answered) = oneshot::channel();
        let stage = Arc::new(AtomicU8::new(QUEUED));
        let item = QueuedCommand { command, bytes, stage: Arc::clone(&stage), answer };
        match self.queue.try_send(item) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => return Err(ProposeError::Busy),
            Err(mpsc::error::TrySendError::Closed(_)) => return Err(ProposeError::Stopping),
        }
        let result = tokio::select! {
            biased;
            result = tokio::time::timeout(PROPOSE_TIMEOUT, answered) => result,
            () = self.leadership_lost() => return Err(match claim(&stage, ABANDONED) {
                true => ProposeError::NotLeader { leader: None },
                false => ProposeError::Unknown("this server lost its leadership in the meantime".to_owned()),
            }),
        };
        match result {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) if claim(&stage, ABANDONED) => Err(ProposeError::Stopping),
            Ok(Err(_)) => Err(ProposeError::Unknown("this meta server stopped".to_owned())),
            Err(_) if claim(&stage, ABANDONED) => Err(ProposeError::Busy),
            Err(_) => {
                let text = format!("no quorum confirmed it within {} s", PROPOSE_TIMEOUT.as_secs());
                Err(ProposeError::Unknown(text))
            }
        }
    }

    /// Waits until this server no longer leads. openraft gives no answer then if it is blocked on the disk,
    /// or hears from no other server.
    async fn leadership_lost(&self) {
        loop {
            tokio::time::sleep(LEADERSHIP_POLL_INTERVAL).await;
            if self.lead.mine().is_none() {
                return;
            }
        }
    }
}

async fn write(
    env: Env,
    raft: Raft,
    lead: LeaderTracker,
    timeline: Arc<OwnTimeline>,
    mut items: mpsc::Receiver<QueuedCommand>,
) {
    let places = Arc::new(Semaphore::new(IN_FLIGHT_ENTRIES_MAX));
    let mut held_back: Option<QueuedCommand> = None;
    loop {
        // Acquire the permit before taking a command, so that commands that arrive while no permit is free
        // share one entry.
        let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
        let first = match held_back.take() {
            Some(item) => item,
            None => match items.recv().await {
                Some(item) => item,
                None => return,
            },
        };
        let mut together;
        (together, held_back) = gather(first, || items.try_recv().ok());
        together.retain(|item| claim(&item.stage, WRITTEN));
        submit(&env, &raft, &lead, &timeline, together, place).await;
    }
}

/// Collects the queued commands that can share an entry with `first`. Also returns the next command, if one
/// was dequeued but cannot join the entry.
fn gather(
    first: QueuedCommand,
    mut next: impl FnMut() -> Option<QueuedCommand>,
) -> (Vec<QueuedCommand>, Option<QueuedCommand>) {
    let mut bytes = first.bytes;
    let mut together = vec![first];
    while can_share_entry(&together[0]) && together.len() < ENTRY_COMMANDS_MAX {
        let Some(item) = next() else { break };
        bytes += item.bytes;
        if !can_share_entry(&item) || bytes > COMBINED_BYTES_MAX {
            return (together, Some(item));
        }
        together.push(item);
    }
    (together, None)
}

/// Returns the size limit of `command`, which is not in its log format yet.
pub(super) fn size_limit(command: &Command) -> usize {
    // Only a group without a cluster accepts a restore, so its size delays no failover.
    let Operation::Restore(restore) = &command.operation else { return COMMAND_BYTES_MAX };
    COMMAND_BYTES_MAX
        + restore.last.search_indexes.bytes().min(capstan_proto::search_index::CATALOG_BYTES_MAX)
}

/// Returns the encoded size of `command`, or an error if it exceeds `most` bytes.
fn size(command: &Command, most: usize) -> Result<usize, ProposeError> {
    // An encoding error counts as too large, but cannot occur: a command is plain data, and
    // `Command::for_log` has already rejected commands that have no log format.
    let bytes = codec::encode(0, command).map_or(usize::MAX, |bytes| bytes.len());
    match bytes <= most {
        true => Ok(bytes),
        false => Err(ProposeError::TooLarge { bytes, most }),
    }
}

/// Returns whether the command may share an entry. `Found` and `Batch` each need an entry of their own.
fn can_share_entry(item: &QueuedCommand) -> bool {
    !matches!(item.command.operation, Operation::Batch(_) | Operation::Found { .. })
}

async fn submit(
    env: &Env,
    raft: &Raft,
    lead: &LeaderTracker,
    timeline: &OwnTimeline,
    mut items: Vec<QueuedCommand>,
    place: OwnedSemaphorePermit,
) {
    if items.is_empty() {
        return;
    }
    let Some(leader) = lead.mine() else { return refuse(items, &ProposeError::NotLeader { leader: None }) };
    let command = if items.len() == 1 {
        items[0].command.clone()
    } else {
        let mut request = [0; 16];
        env.random.fill(&mut request);
        let operation = Operation::Batch(items.iter().map(|item| item.command.clone()).collect());
        let at: UnixMs = env.clock.wall();
        Command {
            request: RequestId(request),
            author: "group commit".to_owned(),
            at,
            leader: None,
            operation,
        }
    };
    let (responder, written) = ProgressResponder::complete_only();
    match raft.client_write_ff(timeline.entry_for(env, leader, command), Some(responder)).await {
        Err(fatal) => refuse(items, &ProposeError::Unknown(fatal.to_string())),
        Ok(()) => {
            tokio::spawn(async move {
                let _place = place;
                let result = match tokio::time::timeout(PROPOSE_TIMEOUT, written).await {
                    Ok(Ok(result)) => result.map_err(|error| propose_error(&error)),
                    Ok(Err(_)) => {
                        Err(ProposeError::Unknown("the leader stopped before it was confirmed".to_owned()))
                    }
                    // The proposers wait no longer than `PROPOSE_TIMEOUT` either, so none is left to answer.
                    Err(_) => return,
                };
                match result {
                    Ok(response) => send_outcomes(items, response),
                    Err(error) => refuse(std::mem::take(&mut items), &error),
                }
            });
        }
    }
}

fn propose_error(error: &ClientWriteError<TypeConfig>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(_) => ProposeError::NotLeader { leader: None },
        // Another leader has overwritten the entry here, but it may still commit from a third server's log.
        ClientWriteError::LogEntryDiscarded(_) => {
            ProposeError::Unknown("this server lost its leadership in the meantime".to_owned())
        }
        ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_) => {
            ProposeError::Unknown(error.to_string())
        }
    }
}

fn refuse(items: Vec<QueuedCommand>, error: &ProposeError) {
    for item in items {
        // The sender may have stopped waiting.
        let _ = item.answer.send(Err(error.clone()));
    }
}

fn send_outcomes(items: Vec<QueuedCommand>, response: ClientWriteResponse<TypeConfig>) {
    let Reply::Applied { outcome, repeated, members_repeated } = response.data else {
        return refuse(items, &ProposeError::Unknown("the Raft log entry was not a command".to_owned()));
    };
    if items.len() == 1 {
        for item in items {
            let _ = item.answer.send(Ok(Proposed { outcome: outcome.clone(), repeated }));
        }
        return;
    }
    let Outcome::Done { done: Done::Batch(outcomes), .. } = outcome else {
        return refuse(items, &ProposeError::Unknown("the batch was not applied as a batch".to_owned()));
    };
    for ((item, outcome), repeated) in items.into_iter().zip(outcomes).zip(members_repeated) {
        let _ = item.answer.send(Ok(Proposed { outcome, repeated }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::ShardId;
    use capstan_proto::slot::Slot;
    use capstan_proto::slot::SlotRange;

    fn adding(ranges: usize) -> Command {
        let slot = Slot::new(9999).expect("a slot");
        let ranges = vec![SlotRange { first: slot, last: slot }; ranges];
        Command {
            request: RequestId([1; 16]),
            author: "operator".to_owned(),
            at: UnixMs(0),
            leader: None,
            operation: Operation::AddSlots { shard: ShardId([1; 20]), ranges },
        }
    }

    #[test]
    fn queued_commands_share_an_entry_up_to_the_size_limit() {
        let item = |command: Command| QueuedCommand {
            bytes: size(&command, COMMAND_BYTES_MAX).expect("not too large"),
            command,
            stage: Arc::default(),
            answer: oneshot::channel().0,
        };
        let mut waiting = (0..4).map(|_| item(adding(60_000)));
        let (together, held_back) = gather(item(adding(60_000)), || waiting.next());
        assert_eq!((together.len(), held_back.is_some(), waiting.len()), (2, true, 2), "360 KB each");
    }

    #[test]
    fn a_command_that_would_hold_up_the_log_is_refused_before_it_is_written() {
        assert!(
            size(&adding(16_384), COMMAND_BYTES_MAX).is_ok_and(|bytes| bytes < COMBINED_BYTES_MAX),
            "every slot on its own"
        );
        let error = size(&adding(10_000_000), COMMAND_BYTES_MAX).expect_err("60 MB");
        assert!(error.to_string().contains("send it in parts"), "{error}");
    }
}
