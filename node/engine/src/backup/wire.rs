//! What a verb and a node say to each other, and the verb's end of their connection.
//!
//! Behind the first message of the peer protocol all is blocks: length u64, CRC32C u32, bytes. A request or a reply is two of
//! them: its fields, and its load. A backup's files are made of the same blocks. A length is believed only as far as bytes come (I12).

use crate::replication::wire::Message;
use crate::store::codec as effects;
use crate::store::frame::{Frame, Head};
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

/// The version byte of the fields.
const FORMAT: u8 = 1;
/// Either side gives the other up after so long.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// What a length alone makes us reserve.
const RESERVE_MAX: u64 = 8 << 20;

/// What a verb asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Begins a copy of these slots, which are all that the node serves.
    Copy(Vec<SlotRange>),
    /// The next effects of the copy; behind a [`Self::Hold`], none from after it.
    Next,
    /// Executes nothing until [`Self::Go`], but for so long at most.
    Hold(Duration),
    /// Goes on.
    Go,
    /// Begins a restore of these slots.
    Restore(Vec<SlotRange>),
    /// The load is the next effects of the backup.
    Take,
    /// Moves the next keys received by `Take` into their slots. The final reply's `load` is a warning for the operator, or empty.
    Put(Present),
    /// A member syncs its log up to this position, if it has come so far.
    Sync(Position),
    /// The primary of this shard says where its epochs began, and what time it is.
    Epochs(ShardId),
    /// Frames of this shard's log on disk, from this position on. The reply's batch is the next at which a segment begins, or 0.
    Log(ShardId, Position),
    /// A replica applies nothing until the next request, for a moment at most.
    Pause,
    /// A primary sums its next slots up.
    Sum,
    /// A replica goes on to this position, and sums these slots up.
    SumAt(Position, Vec<Slot>),
    /// Its [account](super::account::Account), with its cluster state if that is newer than this.
    Account(Version),
    /// Obeys this meta group from now on, at `HOST:PORT,...` (rule `one-meta-group`).
    Obey(GroupId, String),
}

/// What becomes of keys that a restore meets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Present {
    /// They end it.
    Kept,
    /// They are removed.
    Replaced,
}

/// What a node says first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// Who it is.
    pub node: NodeId,
    /// Whom it obeys.
    pub group: Option<GroupId>,
    /// Whose log it has.
    pub shard: Option<ShardId>,
    /// How many keys it has.
    pub keys: u64,
}

/// What a step has come to.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Reply {
    /// The copy is level, the hold has lasted, all is put, the last slot is summed up, the position was met.
    pub done: bool,
    /// Keys so far; of a hold, all that there are.
    pub keys: u64,
    /// Of a hold, of sums, and of what was put.
    pub position: Position,
    /// What slots hold.
    pub sums: Vec<Sum>,
    /// The first batch of each.
    pub epochs: Vec<Position>,
    /// Beside them, the node's clock.
    pub time: UnixMs,
    /// Travels in a block of its own.
    #[serde(skip)]
    pub load: Vec<u8>,
}

/// What a slot holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sum {
    /// Which.
    pub slot: Slot,
    /// So many keys.
    pub keys: u64,
    /// Over their names, values and expiries.
    pub checksum: u64,
}

/// Writes a block, and says its checksum.
pub async fn write_block(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<u32> {
    let sum = crc32c::crc32c(bytes);
    to.write_u64_le(bytes.len() as u64).await?;
    to.write_u32_le(sum).await?;
    to.write_all(bytes).await.map(|()| sum)
}

/// Reads a block of so many bytes at most, and says its checksum.
pub async fn read_block(from: &mut (impl AsyncRead + Unpin), most: u64) -> io::Result<(Vec<u8>, u32)> {
    let (length, sum) = (from.read_u64_le().await?, from.read_u32_le().await?);
    if length > most {
        return Err(io::Error::other("a block is longer than it can be"));
    }
    let mut bytes = Vec::with_capacity(length.min(RESERVE_MAX) as usize);
    if from.take(length).read_to_end(&mut bytes).await? as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let fits = crc32c::crc32c(&bytes) == sum;
    fits.then_some((bytes, sum)).ok_or_else(|| io::Error::other("a checksum does not fit"))
}

/// Shows each effect of a load with its slot.
pub fn each_effect(mut load: &[u8], each: &mut dyn FnMut(Slot, &[u8])) -> io::Result<()> {
    while !load.is_empty() {
        let (effect, rest) = effects::decode(load).map_err(io::Error::other)?;
        each(effect.slot, &load[..load.len() - rest.len()]);
        load = rest;
    }
    Ok(())
}

/// The frames of a load, as far as they are sound.
pub fn frames(load: Vec<u8>) -> impl Iterator<Item = Frame> {
    let mut load = bytes::Bytes::from(load);
    std::iter::from_fn(move || {
        let len = Head::parse(load.first_chunk()?).ok()?.frame_len();
        Frame::parse(load.split_to(len.min(load.len()))).ok()
    })
}

/// Either end of a connection.
#[allow(missing_debug_implementations)]
pub struct Link(pub(super) BufStream<Stream>);

impl Link {
    /// Dials a peer port.
    pub async fn open(env: &Env, secret: &Secret, address: &str) -> io::Result<(Self, Greeting)> {
        let mut link = Self(BufStream::new(transport::dial(env, Service::Peer, secret, address).await?));
        link.0.write_all(&Message::Verb.to_bytes().map_err(io::Error::other)?).await?;
        link.0.flush().await?;
        let (greeting, _) = link.receive::<Result<Greeting, String>>().await?;
        Ok((link, greeting.map_err(io::Error::other)?))
    }

    /// Asks, and does not wait for the reply.
    pub async fn ask(&mut self, request: &Request, load: &[u8]) -> io::Result<()> {
        self.send(request, load).await
    }

    /// The next reply; a refusal is an error, and the node's last word.
    pub async fn reply(&mut self) -> io::Result<Reply> {
        let (reply, load) = self.receive::<Result<Reply, String>>().await?;
        Ok(Reply { load, ..reply.map_err(io::Error::other)? })
    }

    pub(super) async fn send(&mut self, fields: &impl Serialize, load: &[u8]) -> io::Result<()> {
        let fields = codec::encode(FORMAT, fields).map_err(io::Error::other)?;
        let sending = async {
            write_block(&mut self.0, &fields).await?;
            write_block(&mut self.0, load).await?;
            self.0.flush().await
        };
        tokio::time::timeout(SILENCE_MAX, sending).await?
    }

    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<(T, Vec<u8>)> {
        let receiving = async {
            let (fields, _) = read_block(&mut self.0, RESERVE_MAX).await?;
            let (load, _) = read_block(&mut self.0, u32::MAX.into()).await?;
            Ok((codec::decode(FORMAT, &fields).map_err(io::Error::other)?, load))
        };
        tokio::time::timeout(SILENCE_MAX, receiving).await?
    }
}
