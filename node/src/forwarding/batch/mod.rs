//! Decides, round by round, which of a client's commands are sent to which node. It does no I/O.
//!
//! A *part* is what one node runs as a whole: a command, a command's keys of one slot, or a transaction. In each
//! round, every node gets one request with its unanswered parts, in order. The node stops at the first part that it
//! cannot run, so no part overtakes an earlier one of its slot (rule `forward-in-slot-order`). A part is sent again
//! only if it is known not to have run, or is a read that no write follows (rule `forward-at-most-once`).

use super::{error_reply, timed_out};
use crate::gateway::CLIENT_CHECK_AFTER;
use crate::gateway::frames;
use crate::gateway::link::{Ending, LINK_BROKE, Response};
use crate::gateway::tracked::ScriptKeys;
use crate::gateway::wire::{self, Caller, Control, Stop};
use bytes::Bytes;
use capstan_node_resp::Error;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{NodeId, Position, ShardId};
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::slot::Slot;
use std::ops::Range;
use std::time::Duration;

/// The pause before the second retry. It doubles with each further one.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(25);
/// A request takes no further part once it has this many bytes, so that a retry sends little again.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// A larger request would delay the other clients of a shared link.
const SHARED_REQUEST_BYTES_MAX: usize = 256 << 10;
/// While this many bytes of replies wait for an earlier part, only that part's node gets requests.
const HELD_BYTES_MAX: usize = 4 << 20;
/// Maximum number of scripts that are fetched from other shards for one part.
const SCRIPT_FETCHES_MAX: u8 = 16;

/// The node that runs a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// The primary that serves this slot.
    Slot(Slot),
    /// The primary of this shard.
    Shard(ShardId),
    Node(NodeId),
}

/// How a part may be sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PartKind {
    pub(crate) target: Target,
    /// The number of commands. The reply to the last one is the part's.
    pub(crate) commands: usize,
    /// Whether the part may run twice.
    pub(crate) is_repeatable: bool,
    /// Whether it needs an exclusive link.
    pub(crate) may_wait: bool,
}

impl PartKind {
    /// Returns the kind of one command that changes nothing, and may take long.
    pub(crate) const fn query(target: Target) -> Self {
        Self { target, commands: 1, is_repeatable: true, may_wait: true }
    }
}

#[derive(Debug)]
struct Part {
    kind: PartKind,
    /// Where its commands are in `Batch::encoded`.
    bytes: Range<usize>,
    reply: Option<Bytes>,
    /// The node to which the slot's owner has sent this part with ASK.
    ask_target: Option<NodeId>,
    script_fetches: u8,
}

/// The parts that one node gets in one round.
#[derive(Debug, PartialEq)]
pub(crate) struct Request {
    pub(crate) node: NodeId,
    pub(crate) may_wait: bool,
    parts: Vec<usize>,
    bytes: usize,
}

/// What follows a round.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Done,
    /// Another round, after this pause, which may be zero.
    Round(Duration),
    /// `node` lacks a script. Call [`Batch::note_script_is_unknown`] if no other node has it either.
    FetchScript {
        node: NodeId,
        sha: [u8; 20],
    },
    /// A write may or may not have run. The client must be disconnected after the replies that are known.
    OutcomeUnknown,
}

/// What has happened in the current round.
#[derive(Debug, Default)]
struct Round {
    has_progressed: bool,
    is_outcome_unknown: bool,
    missing_script: Option<(NodeId, [u8; 20])>,
    /// The parts that could not run, in groups with a common cause.
    refused: Vec<(Vec<usize>, String)>,
}

/// Parts of one client that are sent together.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) caller: Caller,
    /// For how long parts are retried while none is answered.
    pub(crate) timeout: Duration,
    /// Whether a part waits for the earlier parts of all slots.
    pub(crate) is_sequential: bool,
    /// Whether the parts may block, so that their client must be watched meanwhile.
    pub(crate) may_block: bool,
    /// If set, a part that cannot run at once gets this reply instead of a retry.
    pub(crate) fallback: Option<Bytes>,
    /// Where the answered writes are in the logs. The caller takes them.
    pub(crate) written: Vec<(ShardId, Position)>,
    /// The keys that the scripts of each response have used, if the client has a cache. The caller takes them.
    pub(crate) script_keys: Vec<ScriptKeys>,
    /// The database that was selected at the end of the last complete request.
    pub(crate) final_db: Option<u8>,
    pub(crate) retries: u64,
    pub(crate) timeouts: u64,
    rules: Rules,
    began: BootInstant,
    encoded: Vec<u8>,
    parts: Vec<Part>,
    first_unanswered: usize,
    /// The bytes of the replies that have not been taken.
    held_bytes: usize,
    /// The node to which each slot was redirected with `Stop::Moved`. It overrides this node's view.
    redirects: Vec<(Slot, NodeId)>,
    round: Round,
    /// The part that lacked a script last.
    script_part: usize,
    /// The time of the first refusal since a part was last answered, and the pause before the next retry.
    stall: Option<(BootInstant, Duration)>,
    was_refused: bool,
}

impl Batch {
    pub(crate) fn new(caller: Caller, timeout: Duration, rules: Rules, now: BootInstant) -> Self {
        Self {
            caller,
            timeout,
            is_sequential: false,
            may_block: false,
            fallback: None,
            written: Vec::new(),
            script_keys: Vec::new(),
            final_db: None,
            retries: 0,
            timeouts: 0,
            rules,
            began: now,
            encoded: Vec::new(),
            parts: Vec::new(),
            first_unanswered: 0,
            held_bytes: 0,
            redirects: Vec::new(),
            round: Round::default(),
            script_part: 0,
            stall: None,
            was_refused: false,
        }
    }

    /// Adds a part, whose commands `encode` appends.
    pub(crate) fn add(&mut self, kind: PartKind, encode: impl FnOnce(&mut Vec<u8>)) {
        let start = self.encoded.len();
        encode(&mut self.encoded);
        self.parts.push(Part {
            kind,
            bytes: start..self.encoded.len(),
            reply: None,
            ask_target: None,
            script_fetches: 0,
        });
    }

    /// Adds a part that no node need run.
    pub(super) fn add_answered(&mut self, reply: Bytes) {
        self.add(PartKind::query(Target::Slot(Slot::FIRST)), |_| {});
        self.answer(self.parts.len() - 1, reply);
    }

    pub(super) fn reserve(&mut self, parts: usize, bytes: usize) {
        self.parts.reserve(parts);
        self.encoded.reserve(bytes);
    }

    pub(super) const fn len(&self) -> usize {
        self.parts.len()
    }

    /// Returns how many parts from the start have a reply.
    pub(super) const fn answered_len(&self) -> usize {
        self.first_unanswered
    }

    pub(super) const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Takes the reply of an answered part.
    pub(crate) fn take_reply(&mut self, index: usize) -> Bytes {
        let reply = self.parts[index].reply.as_mut().map(std::mem::take).unwrap_or_default();
        self.held_bytes -= reply.len();
        reply
    }

    /// Takes the replies of all parts, once the batch is done.
    pub(crate) fn take_replies(&mut self) -> Vec<Bytes> {
        (0..self.parts.len()).map(|index| self.take_reply(index)).collect()
    }

    /// Gives `reply` to each unanswered part among `indexes`.
    pub(super) fn answer_all(&mut self, indexes: impl IntoIterator<Item = usize>, reply: &Bytes) {
        indexes.into_iter().for_each(|index| self.answer(index, reply.clone()));
    }

    /// Returns whether any part of `request` may change data.
    pub(crate) fn has_write(&self, request: &Request) -> bool {
        request.parts.iter().any(|index| !self.parts[*index].kind.is_repeatable)
    }

    /// Ends the batch between two rounds, because the server closes the connection. If replies wait behind parts that
    /// have not run, those parts get an error, so that the client learns what has run.
    pub(crate) fn end_early(&mut self) {
        if self.held_bytes > 0 {
            self.answer_all(self.first_unanswered..self.parts.len(), &error_reply(&super::closing()));
        }
    }

    /// Gives an empty reply to the unanswered parts for the nodes that `is_down` selects.
    pub(crate) fn leave_out(&mut self, is_down: impl Fn(NodeId) -> bool) {
        for index in self.first_unanswered..self.parts.len() {
            if matches!(self.parts[index].kind.target, Target::Node(node) if is_down(node)) {
                self.answer(index, Bytes::new());
            }
        }
    }

    fn answer(&mut self, index: usize, reply: Bytes) {
        if self.parts[index].reply.is_none() {
            self.held_bytes += reply.len();
            self.parts[index].reply = Some(reply);
        }
        while self.parts.get(self.first_unanswered).is_some_and(|part| part.reply.is_some()) {
            self.first_unanswered += 1;
        }
    }

    pub(crate) fn has_waited_long(&self, now: BootInstant) -> bool {
        now.since(self.began) > CLIENT_CHECK_AFTER
    }

    /// Returns whether parts may be sent only if their client is still connected (rule `retry-needs-client`).
    pub(crate) fn must_check_client(&self, now: BootInstant) -> bool {
        (self.was_refused || self.has_waited_long(now)) && self.rules.on(Rule::RetryNeedsClient)
    }

    /// Begins a round. `locate` returns the node of a target by this node's view, or the cause for which there is none.
    pub(crate) fn requests(&mut self, locate: impl Fn(Target) -> Result<NodeId, String>) -> Vec<Request> {
        let (mut requests, mut held_back) = (Vec::<Request>::new(), Vec::new());
        let only_first_node = self.is_sequential || self.held_bytes >= HELD_BYTES_MAX;
        for (index, part) in self.parts.iter().enumerate().skip(self.first_unanswered) {
            if part.reply.is_some() {
                continue;
            }
            let target = part.kind.target;
            let redirect =
                || self.redirects.iter().find(|(slot, _)| Target::Slot(*slot) == target).map(|it| it.1);
            let node = part.ask_target.or_else(redirect).map_or_else(|| locate(target), Ok);
            let position = requests.iter().position(|request| node.as_ref() == Ok(&request.node));
            let has_begun = !requests.is_empty() || !self.round.refused.is_empty();
            let is_held_back =
                held_back.contains(&target) || only_first_node && has_begun && position.is_none();
            if is_held_back && self.is_sequential {
                break;
            }
            if part.ask_target.is_some() && self.rules.on(Rule::ForwardInSlotOrder) {
                // The slot's later parts go to its owner, where they would run first.
                held_back.push(target);
            }
            match (node, position) {
                _ if is_held_back => {}
                (Err(cause), _) => self.round.refused.push((vec![index], cause)),
                (Ok(_), Some(position)) => requests[position].add(index, part),
                (Ok(node), None) => {
                    let mut request = Request { node, may_wait: false, parts: Vec::new(), bytes: 0 };
                    request.add(index, part);
                    requests.push(request);
                }
            }
        }
        requests
    }

    pub(crate) fn encode(&self, request: &Request, now: BootInstant) -> Vec<u8> {
        wire::request(Caller { may_wait: request.may_wait, ..self.caller.clone() }, request.bytes, |out| {
            if self.may_block && request.may_wait {
                Control::Waited(now.since(self.began)).encode(out);
            }
            let mut is_script_unknown = false;
            for part in request.parts.iter().map(|index| &self.parts[*index]) {
                if is_script_unknown != (part.script_fetches >= SCRIPT_FETCHES_MAX) {
                    is_script_unknown = !is_script_unknown;
                    Control::ScriptIsUnknown(is_script_unknown).encode(out);
                }
                if part.ask_target.is_some() {
                    Control::Asking.encode(out);
                }
                out.extend_from_slice(&self.encoded[part.bytes.clone()]);
            }
        })
    }

    /// Records the response to a request of the current round.
    pub(crate) fn record(&mut self, request: Request, response: Response) {
        let (mut replies, mut unanswered) = (response.replies.into_iter(), request.parts);
        let (mut answered, mut has_written) = (0, false);
        while let Some(&index) =
            unanswered.get(answered).filter(|it| self.parts[**it].kind.commands <= replies.len())
        {
            let kind = self.parts[index].kind;
            self.answer(index, last_reply(replies.by_ref().take(kind.commands)));
            (answered, has_written) = (answered + 1, has_written || !kind.is_repeatable);
        }
        unanswered.drain(..answered);
        self.round.has_progressed |= answered > 0;
        let stop = match response.ending {
            Ending::Marker(marker) => {
                self.written.extend(marker.written.filter(|_| has_written));
                self.final_db = marker.stop.is_none().then_some(marker.db);
                self.script_keys.extend(marker.script_keys.map(|keys| *keys));
                marker.stop
            }
            Ending::NotSent(cause) => Some(Stop::Unavailable(cause)),
            // WAIT could not cover these writes, because their position is unknown.
            Ending::Broken if has_written => return self.round.is_outcome_unknown = true,
            Ending::Broken => {
                // The time for which a command was blocked does not count towards the timeout.
                self.round.has_progressed |= self.may_block;
                self.script_keys.extend((self.caller.is_tracking && answered > 0).then(ScriptKeys::unknown));
                None
            }
        };
        let is_repeatable = |index: &usize| self.parts[*index].kind.is_repeatable;
        match stop {
            _ if unanswered.is_empty() => {}
            Some(stop) => self.record_stop(request.node, unanswered, stop),
            None if unanswered.iter().all(is_repeatable) || !self.rules.on(Rule::ForwardAtMostOnce) => {
                self.record_stop(request.node, unanswered, Stop::Unavailable(LINK_BROKE.into()));
            }
            None => self.round.is_outcome_unknown = true,
        }
    }

    /// Records that `node` has run none of the `unanswered` parts, because of the first one.
    fn record_stop(&mut self, node: NodeId, unanswered: Vec<usize>, stop: Stop) {
        if let Some(fallback) = self.fallback.clone().filter(|_| !matches!(stop, Stop::NoScript(_))) {
            return self.answer_all(unanswered, &fallback);
        }
        let part = &mut self.parts[unanswered[0]];
        match (&stop, part.kind.target) {
            (Stop::ResponseFull, _) => return,
            (Stop::WouldWait, _) if !part.kind.may_wait => return part.kind.may_wait = true,
            (Stop::Ask(other), _) if part.ask_target.is_none() => return part.ask_target = Some(*other),
            (Stop::NoScript(sha), _) => {
                if self.round.missing_script.is_none() {
                    part.script_fetches = part.script_fetches.saturating_add(1);
                    (self.round.missing_script, self.script_part) = (Some((node, *sha)), unanswered[0]);
                }
                return;
            }
            (Stop::Moved(other), Target::Slot(slot)) => {
                self.redirects.retain(|(redirected, _)| *redirected != slot);
                self.redirects.push((slot, *other));
            }
            _ => self.redirects.retain(|(_, named)| *named != node),
        }
        self.round.has_progressed |= stop == Stop::Unblocked;
        unanswered.iter().for_each(|index| self.parts[*index].ask_target = None);
        self.round.refused.push((unanswered, stop.cause().to_owned()));
    }

    /// Lets the node answer NOSCRIPT to the part for which [`Next::FetchScript`] was returned.
    pub(crate) fn note_script_is_unknown(&mut self) {
        self.parts[self.script_part].script_fetches = SCRIPT_FETCHES_MAX;
    }

    pub(crate) fn end_round(&mut self, now: BootInstant) -> Next {
        let round = std::mem::take(&mut self.round);
        if round.is_outcome_unknown {
            return Next::OutcomeUnknown;
        }
        if round.has_progressed {
            self.stall = None;
        }
        let mut pause = Duration::ZERO;
        if !round.refused.is_empty() {
            self.was_refused = true;
            let (since, next_pause) = self.stall.get_or_insert((now, Duration::ZERO));
            pause = *next_pause;
            *next_pause = (2 * pause).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
            if now.since(*since) >= self.timeout {
                for (parts, cause) in round.refused {
                    self.timeouts += parts.len() as u64;
                    self.answer_all(parts, &error_reply(&timed_out(self.timeout, &cause)));
                }
            } else {
                self.retries += round.refused.len() as u64;
            }
        }
        match round.missing_script {
            _ if self.first_unanswered == self.parts.len() => Next::Done,
            Some((node, sha)) => Next::FetchScript { node, sha },
            None => Next::Round(pause),
        }
    }
}

impl Request {
    /// Adds a part, unless the request is full. It then takes no later part either.
    fn add(&mut self, index: usize, part: &Part) {
        if self.bytes < REQUEST_BYTES_MAX {
            self.parts.push(index);
            self.bytes += part.bytes.len();
            self.may_wait |= part.kind.may_wait || self.bytes > SHARED_REQUEST_BYTES_MAX;
        }
    }
}

/// Returns the last of a part's `replies`. The client of a transaction has been told QUEUED for each command, so an
/// error at that stage becomes the reason for which EXEC fails.
fn last_reply(replies: impl Iterator<Item = Bytes>) -> Bytes {
    let (mut first_error, mut last) = (None, Bytes::new());
    for reply in replies {
        first_error = first_error.or_else(|| frames::error_text(&last));
        last = reply;
    }
    match first_error.filter(|_| last.starts_with(b"-EXECABORT ")) {
        Some(text) => {
            error_reply(&crate::commands::framework::invoke::call::discarded(&Error::Custom(text.into())))
        }
        None => last,
    }
}

#[cfg(test)]
mod tests;
