//! Streaming parser for Redis files: an RDB dump, commands, or a dump followed by commands. It buffers at
//! most twice the size of the largest value or transaction.
//!
//! A transaction counts only if its EXEC is present. A torn end left by a crash (an incomplete command, or
//! zeros) is skipped and reported, and the caller decides whether that is acceptable. Commands have no
//! checksum, so only their syntax can be checked.

use capstan_node_resp::args::Args;
use capstan_node_resp::args::OwnedArgs;
use capstan_node_resp::key::Span;
use capstan_node_resp::numbers::text::parse_int;
use capstan_node_resp::parse::{Limits, Parsed, Parser};
use capstan_node_store::hash::Hasher;
use capstan_node_store::raw::LENGTH_MAX;
use capstan_node_store::rdb::file::{Decompressed, RdbFileError, RdbItem, RdbReader};
use std::io::{self, Read};

/// Size of one read, unless a value needs more.
const READ_BYTES: usize = if cfg!(test) { 16 } else { 1 << 20 };
/// Maximum number of offsets at which an apparently truncated last command is searched for a complete
/// command, which would indicate corruption instead.
const TORN_END_PROBES_MAX: usize = 100;
const LIMITS: Limits = Limits { bulk_max: LENGTH_MAX as i64, request_max: LENGTH_MAX, authenticated: true };

/// Why a file could not be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum Unreadable {
    #[error(transparent)]
    Disk(#[from] io::Error),
    /// The RDB data is damaged, or its format is too new.
    #[error("{0}. {advice}", advice = advice(.0))]
    Dump(#[from] RdbFileError),
    /// The commands are damaged at this byte offset.
    #[error(
        "byte {0}: malformed command, followed by more data. Put another copy in its place, or see `redis-check-aof`"
    )]
    Commands(u64),
    /// The command at this byte offset has a line that ends in LF alone.
    #[error(
        "byte {0}: a line ends in LF instead of CRLF, as after a Git checkout or a transfer in text mode. Put an unconverted copy in its place"
    )]
    LineEnds(u64),
    /// The command at this byte offset cannot be replayed.
    #[error("byte {0}: {1}. After BGREWRITEAOF the Redis that wrote it has files that need no such command")]
    Refused(u64, String),
    /// The command at this byte offset of a dump cannot be replayed.
    #[error("byte {0}: {1}. After SAVE the Valkey that wrote it has a dump without commands")]
    InlineUpdate(u64, String),
    /// The manifest of an append-only directory is missing or invalid.
    #[error("{0}. Copy the whole directory again")]
    Manifest(String),
    /// The files of a snapshot of Dragonfly do not form a whole.
    #[error(
        "{0}. Copy all files of one snapshot of Dragonfly, or take its files away to start without its data"
    )]
    Snapshot(String),
    /// The file is the summary or a shard of a snapshot of Dragonfly, under another name.
    #[error(
        "this file of Dragonfly has only a part of a snapshot, or no keys. Copy NAME-summary.dfs and every NAME-0000.dfs, NAME-0001.dfs and so on under their own names, and take this file away"
    )]
    SnapshotPart,
}

const fn advice(trouble: &RdbFileError) -> &'static str {
    match trouble.may_be_newer() {
        true => {
            "A server newer than Redis 8.12 and Valkey 9.2 may have written it: copy its keys with a client. Otherwise put another copy in its place"
        }
        false => {
            "Put another copy in its place, or take it away, with any other files of its snapshot, to start without its data"
        }
    }
}

/// An item that the parser reports to its visitor.
pub enum Item<'a> {
    /// An item of an RDB file.
    Found(RdbItem<'a>),
    /// Marks the start of the commands, which begin in database 0.
    Commands,
    /// A command of an append-only file.
    Command(Args<'a>),
    /// Progress: this many more bytes were read from the file.
    Bytes(usize),
}

/// The callback that receives each parsed item. It may reject a command with a reason; errors for other
/// items are ignored.
pub type Visitor<'s> = &'s mut dyn FnMut(Item<'_>) -> Result<(), String>;

/// A parser that holds a sliding window of a file in memory.
pub struct Window<'s, R: Read> {
    visit: Visitor<'s>,
    file: Decompressed<R>,
    /// Number of bytes of the file that were reported as progress.
    reported_bytes: u64,
    /// The number of shard files, if all other files of a snapshot of Dragonfly are read too.
    shard_files: Option<u64>,
    bytes: Vec<u8>,
    /// Number of leading `bytes` that have been parsed.
    consumed: usize,
    /// Offset of the first unparsed byte in the decompressed file.
    offset: u64,
}

impl<'s, R: Read> Window<'s, R> {
    /// Creates a parser and reads the first chunk of `file`.
    pub fn open(file: R, show: Visitor<'s>) -> io::Result<Self> {
        let file = Decompressed::open(file)?;
        let mut window = Self {
            visit: show,
            file,
            reported_bytes: 0,
            shard_files: None,
            bytes: Vec::new(),
            consumed: 0,
            offset: 0,
        };
        window.widen().map(|_| window)
    }

    fn rest(&self) -> &[u8] {
        &self.bytes[self.consumed..]
    }

    const fn consume(&mut self, bytes: usize) {
        self.consumed += bytes;
        self.offset += bytes as u64;
    }

    /// Reads more of the file, and returns `false` at its end. The window doubles, so that parsing of a large
    /// value restarts only a few times.
    fn widen(&mut self) -> io::Result<bool> {
        self.bytes.drain(..std::mem::take(&mut self.consumed));
        let more = self.bytes.len().max(READ_BYTES);
        let read = (&mut self.file).take(more as u64).read_to_end(&mut self.bytes)?;
        let before = std::mem::replace(&mut self.reported_bytes, self.file.file_bytes());
        _ = (self.visit)(Item::Bytes((self.reported_bytes - before) as usize));
        Ok(read > 0)
    }

    /// Reads one of the files of a snapshot of Dragonfly that has `shard_files` besides its summary.
    pub(super) fn snapshot_part(&mut self, hasher: &Hasher, shard_files: u64) -> Result<(), Unreadable> {
        self.shard_files = Some(shard_files);
        self.dump(hasher)
    }

    /// Reads a dump.
    pub(super) fn dump(&mut self, hasher: &Hasher) -> Result<(), Unreadable> {
        let (mut reading, head) = RdbReader::begin(self.rest(), hasher)?;
        self.consume(head);
        while !reading.has_ended() {
            let mut refusal = None;
            let step = reading.step(&self.bytes[self.consumed..], |found| {
                let is_command = matches!(found, RdbItem::Command { .. });
                refusal = (self.visit)(Item::Found(found)).err().filter(|_| is_command);
            });
            if let Some(why) = refusal {
                return Err(Unreadable::InlineUpdate(self.offset, why));
            }
            if reading.is_snapshot_part() && self.shard_files.is_none() {
                return Err(Unreadable::SnapshotPart);
            }
            match step {
                Ok(bytes) => self.consume(bytes),
                Err(trouble) if trouble.is_truncated() && self.widen()? => {}
                Err(trouble) => return Err(trouble.into()),
            }
        }
        match (reading.inferred_shards(), self.shard_files) {
            (2.., None) => Err(Unreadable::SnapshotPart),
            (shards, Some(files)) if shards > files => Err(Unreadable::Snapshot(format!(
                "its keys are those of one of {shards} shards, but the file of shard {files} is missing"
            ))),
            _ => Ok(self.file.finish_frame()?),
        }
    }

    /// Reads an append-only file. If it ends with an incomplete command or transaction, as after a crash,
    /// returns the offset at which that begins.
    pub fn append_only_file(&mut self, hasher: &Hasher) -> Result<Option<u64>, Unreadable> {
        if self.rest().first().is_some_and(u8::is_ascii_uppercase) {
            self.dump(hasher)?;
        }
        _ = (self.visit)(Item::Commands);
        let mut transaction: Option<(u64, Vec<OwnedArgs>)> = None;
        let mut spans = Vec::new();
        loop {
            let len = match front(self.rest(), &mut spans) {
                Front::Complete(len) => len,
                Front::Incomplete if self.widen()? => continue,
                Front::Incomplete | Front::Invalid => break,
            };
            let (args, at) = (Args::new(&self.bytes[self.consumed..], &spans, &[]), self.offset);
            let mut repeat = |args: Args<'_>| {
                (self.visit)(Item::Command(args)).map_err(|why| Unreadable::Refused(at, why))
            };
            match &mut transaction {
                _ if args.is_empty() => {}
                None if args.is(0, "MULTI") => transaction = Some((at, Vec::new())),
                None => repeat(args)?,
                Some((_, queue)) if args.is(0, "EXEC") => {
                    queue.iter().try_for_each(|args| repeat(args.args()))?;
                    transaction = None;
                }
                Some((begun, _)) if args.is(0, "MULTI") => return Err(Unreadable::Commands(*begun)),
                Some((_, queue)) => queue.push(args.to_owned()),
            }
            self.consume(len);
        }
        let torn = self.torn_end()?;
        Ok(transaction.map(|(at, _)| at).or(torn))
    }

    /// Checks that the unparsed end of the file looks like a write cut short by a crash: the start of one
    /// command, followed only by zeros. Returns its offset, or `None` if no bytes remain.
    fn torn_end(&mut self) -> Result<Option<u64>, Unreadable> {
        loop {
            let written = self.rest().iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            let from = |at| front(&self.rest()[at..written], &mut Vec::new());
            // A corrupt length can make all later commands look like one unfinished argument. So treat a
            // complete command within these bytes as a sign of corruption.
            let mut within = memchr::memmem::find_iter(self.rest(), b"\r\n*").take(TORN_END_PROBES_MAX);
            if from(0) != Front::Incomplete
                || !is_well_formed_start(&self.rest()[..written])
                || within.any(|at| matches!(from(at + 2), Front::Complete(_)))
            {
                return Err(self.damage());
            }
            if !self.widen()? {
                return Ok((!self.rest().is_empty()).then_some(self.offset));
            }
        }
    }

    /// Returns the error for the malformed command at the start of the unparsed bytes.
    fn damage(&self) -> Unreadable {
        let after_count =
            self.rest().strip_prefix(b"*").and_then(|rest| rest.iter().find(|it| !it.is_ascii_digit()));
        match after_count {
            Some(b'\n') => Unreadable::LineEnds(self.offset),
            Some(_) | None => Unreadable::Commands(self.offset),
        }
    }
}

/// Returns whether every byte of an incomplete command or comment is one that Redis could have written there.
/// The request parser does not check that: it judges a header only at its CR, and skips line ends unseen.
fn is_well_formed_start(mut bytes: &[u8]) -> bool {
    if let Some(comment) = bytes.strip_prefix(b"#") {
        let text = comment.strip_suffix(b"\r").unwrap_or(comment);
        // Redis writes only timestamps. A `*` is the start of a command whose line ends are lost.
        return !text.iter().any(|byte| byte.is_ascii_control() || *byte == b'*');
    }
    let skip_line_end = |bytes: &mut &[u8]| {
        let (line_end, rest) = bytes.split_at(bytes.len().min(2));
        *bytes = rest;
        b"\r\n".starts_with(line_end)
    };
    let mut marker = b'*';
    while let Some((first, header)) = bytes.split_first() {
        let digits;
        (digits, bytes) = header.split_at(header.iter().take_while(|byte| byte.is_ascii_digit()).count());
        if *first != marker {
            return false;
        }
        let Some(number) = parse_int(digits) else { return header.is_empty() };
        if !skip_line_end(&mut bytes) {
            return false;
        }
        if marker == b'$' {
            bytes = usize::try_from(number).ok().and_then(|len| bytes.get(len..)).unwrap_or_default();
            if !skip_line_end(&mut bytes) {
                return false;
            }
        }
        marker = b'$';
    }
    true
}

/// What a buffer starts with.
#[derive(Debug, PartialEq, Eq)]
enum Front {
    /// A complete command of this many bytes, or a comment line, which has no arguments.
    Complete(usize),
    Incomplete,
    Invalid,
}

fn front(bytes: &[u8], spans: &mut Vec<Span>) -> Front {
    spans.clear();
    match bytes.first() {
        None => Front::Incomplete,
        Some(b'#') => memchr::memchr(b'\n', bytes).map_or(Front::Incomplete, |end| Front::Complete(end + 1)),
        Some(b'*') => match Parser::default().next(bytes, &LIMITS, spans, &mut Vec::new()) {
            Ok(Parsed::Command { len }) if bytes[..len].ends_with(b"\r\n") => Front::Complete(len),
            Ok(Parsed::Unfinished { .. }) => Front::Incomplete,
            Ok(Parsed::Command { .. } | Parsed::Inline { .. } | Parsed::Nothing { .. }) | Err(_) => {
                Front::Invalid
            }
        },
        Some(_) => Front::Invalid,
    }
}
