//! The protocol that admin subcommands (backup, restore, verify, adopt) speak on a node's peer port.
//!
//! After the first message of the peer protocol, the connection carries only blocks: length (u64), CRC32C
//! (u32), bytes. A request or a reply is two blocks: its encoded fields and its payload. Backup files consist
//! of the same blocks. A length is not trusted: the buffer grows only as bytes arrive (I12).

use crate::replication::wire::LinkKind;
use capstan_node_store::codec as effects;
use capstan_node_store::frame::{Frame, Head};
use capstan_proto::auth::{Secret, Service};
use capstan_proto::codec;
use capstan_proto::env::{Env, Stream, UnixMs};
use capstan_proto::ids::{GroupId, NodeId, Position, ShardId, Version};
use capstan_proto::rpc::transport;
use capstan_proto::slot::{Slot, SlotRange};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufStream};

/// The format version of the encoded fields.
const FORMAT: u8 = 1;
/// Time limit for sending or receiving one message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum bytes allocated for a block before its data arrives. Also the size limit of the fields block.
const PREALLOC_BYTES_MAX: u64 = 8 << 20;

/// A request from an admin subcommand to a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Starts copying these slots, which must be all the slots that the node serves.
    Copy(Vec<SlotRange>),
    /// Fetches the next effects of the copy that [`Self::Copy`] started. After a [`Self::Hold`], the copy
    /// ends at the log position of that pause.
    Next,
    /// Pauses all commands until [`Self::Go`], but for at most this duration.
    Hold(Duration),
    /// Ends the pause that [`Self::Hold`] began.
    Go,
    /// Starts a restore of these slots. The payload has the search indexes that the cluster will have at its
    /// end. Without one, the present indexes count.
    Restore(Vec<SlotRange>),
    /// Delivers the next effects of the backup, in the payload.
    Take,
    /// Moves the next keys received by `Take` into their slots. The final reply's payload is a warning for
    /// the operator, or empty.
    Put(ExistingKeys),
    /// Waits briefly for the node's WAL to be fsynced up to this position.
    Sync(Position),
    /// Asks the primary of this shard for the start of each epoch, and for its wall-clock time.
    Epochs(ShardId),
    /// Reads frames of this shard's WAL, starting at this position. The batch number in the reply's
    /// `position` is where the next WAL segment starts, or 0 if there is none.
    Log(ShardId, Position),
    /// Makes a replica stop applying batches until the next request, or until a short timeout.
    Pause,
    /// Asks a primary for the checksums of its next slots.
    Sum,
    /// Lets a replica advance to this position, and asks for its checksums of these slots.
    SumAt(Position, Vec<Slot>),
    /// Asks for the node's [report for adoption](super::adoption_report::AdoptionReport), with its cluster
    /// state if that is newer than this version.
    Account(Version),
    /// Binds the node to this meta group, whose servers are given as `HOST:PORT,...` (rule `one-meta-group`).
    Obey(GroupId, String),
}

/// What a restore does with existing keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExistingKeys {
    /// Existing keys are never overwritten: a conflict with them aborts the restore.
    Kept,
    /// Existing keys are deleted.
    Replaced,
}

/// The first message that a node sends on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    pub node: NodeId,
    /// The meta group that the node belongs to.
    pub group: Option<GroupId>,
    /// The shard that the node's log belongs to.
    pub shard: Option<ShardId>,
    /// The number of keys on the node.
    pub keys: u64,
}

/// The reply to a [`Request`]. Each request uses only some of the fields.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Reply {
    /// Whether the request reached its goal:
    /// * `Next`: the copy has caught up. `Go`: the pause did not time out. `Put`: all keys are restored.
    /// * `Sum`: the last slot is checksummed. `Sync` and `SumAt`: the position was reached.
    pub done: bool,
    /// The number of keys processed so far. For `Hold`, the total number of keys.
    pub keys: u64,
    /// A log position: of the export so far (`Next`), of the pause (`Hold`), of the checksums (`Sum`,
    /// `SumAt`), or of the restored keys (`Put`).
    pub position: Position,
    /// Checksums of slots.
    pub sums: Vec<SlotChecksum>,
    /// The position of the first batch of each epoch.
    pub epochs: Vec<Position>,
    /// The node's wall-clock time, sent with `epochs`.
    pub time: UnixMs,
    /// Bulk data, sent in a separate block.
    #[serde(skip)]
    #[serde(rename = "load")]
    pub payload: Vec<u8>,
}

/// The key count and checksum of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotChecksum {
    pub slot: Slot,
    /// The number of keys.
    pub keys: u64,
    /// Covers the names, values and expiry times of the keys.
    pub checksum: u64,
}

/// Writes a block and returns its checksum.
pub async fn write_block(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<u32> {
    let sum = crc32c::crc32c(bytes);
    to.write_u64_le(bytes.len() as u64).await?;
    to.write_u32_le(sum).await?;
    to.write_all(bytes).await.map(|()| sum)
}

/// Reads a block of at most `bytes_max` bytes. Returns its contents and checksum.
pub async fn read_block(from: &mut (impl AsyncRead + Unpin), bytes_max: u64) -> io::Result<(Vec<u8>, u32)> {
    let (length, sum) = (from.read_u64_le().await?, from.read_u32_le().await?);
    if length > bytes_max {
        return Err(io::Error::other("block exceeds the maximum length"));
    }
    let mut bytes = Vec::with_capacity(length.min(PREALLOC_BYTES_MAX) as usize);
    if from.take(length).read_to_end(&mut bytes).await? as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let fits = crc32c::crc32c(&bytes) == sum;
    fits.then_some((bytes, sum)).ok_or_else(|| io::Error::other("checksum mismatch in a block"))
}

/// Calls `each` with the slot and the encoded bytes of every effect in `payload`.
pub fn each_effect(mut payload: &[u8], each: &mut dyn FnMut(Slot, &[u8])) -> io::Result<()> {
    while !payload.is_empty() {
        let (effect, rest) = effects::decode(payload).map_err(io::Error::other)?;
        each(effect.slot, &payload[..payload.len() - rest.len()]);
        payload = rest;
    }
    Ok(())
}

/// Iterates over the frames in a payload, stopping at the first invalid one.
pub fn frames(load: Vec<u8>) -> impl Iterator<Item = Frame> {
    let mut load = bytes::Bytes::from(load);
    std::iter::from_fn(move || {
        let len = Head::parse(load.first_chunk()?).ok()?.frame_len();
        Frame::parse(load.split_to(len.min(load.len()))).ok()
    })
}

/// Either end of a connection between an admin subcommand and a node's peer port.
#[allow(missing_debug_implementations)]
pub struct Link(pub(super) BufStream<Stream>);

impl Link {
    /// Connects to a node's peer port and reads its greeting.
    pub async fn open(env: &Env, secret: &Secret, address: &str) -> io::Result<(Self, Greeting)> {
        let mut link = Self(BufStream::new(transport::dial(env, Service::Peer, secret, address).await?));
        link.0.write_all(&LinkKind::Admin.opening()).await?;
        link.0.flush().await?;
        let (greeting, _) = link.receive::<Result<Greeting, String>>().await?;
        Ok((link, greeting.map_err(io::Error::other)?))
    }

    /// Sends a request without waiting for the reply.
    pub async fn send_request(&mut self, request: &Request, payload: &[u8]) -> io::Result<()> {
        self.send(request, payload).await
    }

    /// Receives the next reply. If the node refused the request, returns an error; the node then closes the
    /// connection.
    pub async fn reply(&mut self) -> io::Result<Reply> {
        let (reply, load) = self.receive::<Result<Reply, String>>().await?;
        Ok(Reply { payload: load, ..reply.map_err(io::Error::other)? })
    }

    pub(super) async fn send(&mut self, fields: &impl Serialize, payload: &[u8]) -> io::Result<()> {
        let fields = codec::encode(FORMAT, fields).map_err(io::Error::other)?;
        let sending = async {
            write_block(&mut self.0, &fields).await?;
            write_block(&mut self.0, payload).await?;
            self.0.flush().await
        };
        crate::engine::awake::timeout(MESSAGE_TIMEOUT, sending).await?
    }

    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<(T, Vec<u8>)> {
        let receiving = async {
            let (fields, _) = read_block(&mut self.0, PREALLOC_BYTES_MAX).await?;
            let (load, _) = read_block(&mut self.0, u32::MAX.into()).await?;
            Ok((codec::decode(FORMAT, &fields).map_err(io::Error::other)?, load))
        };
        crate::engine::awake::timeout(MESSAGE_TIMEOUT, receiving).await?
    }
}
