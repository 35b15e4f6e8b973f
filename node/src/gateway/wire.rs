//! The protocol of a link: RESP, with control messages around the commands of each request. It does no I/O.
//!
//! A *request* is [`Control::Begin`], commands, and [`Control::End`]. Its *response* is the replies to the commands
//! that have run, and one [`Marker`]. After the first command that the node cannot run now, it skips the rest of
//! the request, and the marker says why. An error reply could not say that, because a script can return any error.
//!
//! A control message is the command `@` with one argument, and a marker is a bulk string whose type byte is `@`.
//! Both hold a format byte and bincode. Another format needs a feature level.

use super::origin::Origin;
use super::tracked::ScriptKeys;
use capstan_node_resp::Reply;
use capstan_node_resp::args::Args;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::codec;
use capstan_proto::ids::{NodeId, Position, ShardId, Version};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;

const FORMAT: u8 = 1;
const SHORT_PAYLOAD_BYTES: usize = 96;
/// The name of a control message, and the type byte of a marker.
pub(crate) const SIGIL: u8 = b'@';
/// The line with which a node accepts a link. Any other line is the error for which it refuses the link.
pub(crate) const GREETING: &[u8] = b"+OK\r\n";

/// A message from the gateway that has no reply, except for `End`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Control {
    /// Begins a request, and resets the link's session.
    Begin(Caller),
    /// Ends a request. Its reply is the marker.
    End,
    /// Like ASKING, which a user may lack the right to send.
    Asking,
    /// Like MULTI. If that command failed, the transaction's commands would run one by one.
    Multi,
    /// Whether the next commands get NOSCRIPT instead of [`Stop::NoScript`], because no shard has their script.
    ScriptIsUnknown(bool),
    /// The part of its timeout that the next command has used up.
    Waited(Duration),
    /// The client's newest write in this shard, for WAIT and WAITAOF.
    Written(Position),
    /// Restricts the next command on a whole database.
    Scope(Scope),
    /// Names the gateway. It is the first message of a link.
    Origin(Origin),
    /// Follows a request, and ends the wait of its blocked command with [`Stop::Unblocked`], unless the command has
    /// been served. Closing the link instead would lose an element that is on its way.
    Cancel,
}

/// The client for which a request runs, and how it may run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Caller {
    /// The ACL user, or `None` for a command that the gateway has made up itself.
    pub(crate) user: Option<UserId>,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) db: u8,
    pub(crate) is_resp3: bool,
    pub(crate) no_touch: bool,
    /// Whether the request has the link to itself, so that its commands may block or take long.
    pub(crate) may_wait: bool,
    /// Whether the keys that earlier requests have watched stay watched.
    pub(crate) keeps_watch: bool,
    /// Whether a replica, or a primary without a lease, runs the commands too.
    pub(crate) on_any_node: bool,
    /// Whether the client has a cache, so that the marker must have [`ScriptKeys`].
    pub(crate) is_tracking: bool,
}

/// Identifies an ACL user. One that was deleted and created again has another `serial`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct UserId {
    pub(crate) name: String,
    pub(crate) serial: u64,
}

/// The slots for which a node answers a command on a whole database (rule `slot-counts-once`).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Scope {
    pub(crate) slots: SlotSet,
    pub(crate) role: ScopeRole,
}

/// What the node must be for a slot in order to answer for it.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum ScopeRole {
    /// The primary, with all keys of the slot.
    Owner,
    /// The primary from which the keys are moving one by one.
    Source { target: ShardId },
    /// The primary to which they are moving.
    Target,
}

/// The end of a response.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Marker {
    /// Why the first command without a reply has not run, or `None` if all have run.
    pub(crate) stop: Option<Stop>,
    /// The node's shard, and a position in its log that includes the request's writes.
    pub(crate) written: Option<(ShardId, Position)>,
    /// The database that is selected now.
    pub(crate) db: u8,
    /// The slots of the [`Scope`] that the reply covers.
    pub(crate) covered: Option<SlotSet>,
    pub(crate) script_keys: Option<Box<ScriptKeys>>,
    /// The version of the node's cluster state, if the request was for any node.
    pub(crate) version: Option<Version>,
}

/// Why a command has not run, and has had no effect.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Stop {
    /// This other node serves the slot.
    Moved(NodeId),
    /// The slot is open, and this other node serves the command's keys.
    Ask(NodeId),
    /// The node cannot serve the command now, for this reason.
    Unavailable(String),
    /// The command was blocked, until the node stopped serving its keys or returned the command to the gateway.
    Unblocked,
    /// The command would delay the other clients of a shared link.
    WouldWait,
    /// The response has reached its size limit.
    ResponseFull,
    /// The node does not have the script with this digest.
    NoScript([u8; 20]),
    /// The request may have waited through a gap in the lease. The link runs no more commands.
    Retired,
    /// The node has too many connections to keep an exclusive link. The gateway closes the link.
    TooManyClients,
    /// The gateway is no longer a member of a shard. The link runs no more commands.
    GatewayHasLeft,
}

impl Stop {
    /// Returns the cause for the error message of a command that could not run in time.
    pub(crate) fn cause(&self) -> &str {
        match self {
            Self::Unavailable(cause) => cause,
            Self::Moved(_) | Self::Ask(_) | Self::Unblocked => {
                "the nodes did not agree on the slot's primary"
            }
            Self::TooManyClients => "its primary has too many clients: raise maxclients",
            Self::GatewayHasLeft => {
                "this gateway's node has left the cluster: connect to the gateway of another node"
            }
            Self::WouldWait | Self::ResponseFull | Self::NoScript(_) | Self::Retired => {
                "its primary deferred the command on every attempt"
            }
        }
    }
}

/// Calls `write` with the bytes that [`codec::encode`] returns for `message`. Every request has three messages, so a
/// short one is encoded on the stack.
fn with_payload(message: &impl Serialize, write: impl FnOnce(&[u8])) {
    let mut buffer = [FORMAT; SHORT_PAYLOAD_BYTES];
    match bincode::serde::encode_into_slice(message, &mut buffer[1..], bincode::config::standard()) {
        Ok(len) => write(&buffer[..=len]),
        // These types have no value that bincode cannot encode.
        Err(_) => write(&codec::encode(FORMAT, message).unwrap_or_default()),
    }
}

impl Control {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        with_payload(self, |payload| encode_command([&[SIGIL], payload].into_iter(), out));
    }

    /// Returns whether this is the last message in `input`, which has not been parsed yet.
    pub(crate) fn is_at_end_of(&self, input: &[u8]) -> bool {
        let mut message = Vec::new();
        self.encode(&mut message);
        input.ends_with(&message)
    }

    /// Returns `None` unless `args` is a valid control message.
    pub(crate) fn decode(args: Args<'_>) -> Option<Self> {
        (args.len() == 2 && args.at(0) == [SIGIL]).then(|| codec::decode(FORMAT, args.at(1)).ok())?
    }
}

impl Marker {
    pub(crate) fn encode(&self, out: &mut Reply) {
        with_payload(self, |payload| {
            for piece in
                [&[SIGIL], itoa::Buffer::new().format(payload.len()).as_bytes(), b"\r\n", payload, b"\r\n"]
            {
                out.raw(piece);
            }
        });
    }

    /// Decodes a whole `frame` that begins with [`SIGIL`].
    pub(crate) fn decode(frame: &[u8]) -> Option<Self> {
        codec::decode(FORMAT, super::frames::string(frame)?).ok()
    }
}

/// Appends a command as an array of bulk strings.
pub(crate) fn encode_command<'w>(words: impl ExactSizeIterator<Item = &'w [u8]>, out: &mut Vec<u8>) {
    let header = |kind: u8, len: usize, out: &mut Vec<u8>| {
        out.push(kind);
        out.extend_from_slice(itoa::Buffer::new().format(len).as_bytes());
        out.extend_from_slice(b"\r\n");
    };
    header(b'*', words.len(), out);
    for word in words {
        header(b'$', word.len(), out);
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

/// Returns a request of `caller`. `fill` appends its commands, which take about `bytes`.
pub(crate) fn request(caller: Caller, bytes: usize, fill: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    const CONTROL_BYTES: usize = 128;
    let mut request = Vec::with_capacity(bytes + CONTROL_BYTES);
    Control::Begin(caller).encode(&mut request);
    fill(&mut request);
    Control::End.encode(&mut request);
    request
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::frames::Splitter;
    use capstan_node_resp::Resp;

    #[test]
    fn payload_is_that_of_the_codec_at_every_length() {
        for len in 0..2 * SHORT_PAYLOAD_BYTES {
            let stop = Stop::Unavailable("x".repeat(len));
            with_payload(&stop, |payload| assert_eq!(payload, codec::encode(FORMAT, &stop).unwrap()));
        }
    }

    #[test]
    fn marker_is_one_frame_and_round_trips() {
        let marker = Marker {
            stop: Some(Stop::Unavailable("a\r\nb".into())),
            covered: Some(SlotSet::all()),
            ..Marker::default()
        };
        let mut out = Reply::over(Vec::new(), Resp::Two);
        marker.encode(&mut out);
        assert_eq!(Splitter::default().next_len(out.bytes()), Ok(Some(out.len())));
        assert_eq!(Marker::decode(out.bytes()), Some(marker));
    }
}
