//! What the commands of both kinds of filter share: errors, parts of their rows, and the chunks of SCANDUMP.
//!
//! SCANDUMP returns the header with the cursor 1, and then each chunk with a cursor that is one more than the
//! position after the chunk.

use crate::layers::{BadHeader, Layers, TooLarge};
use capstan_node_datatype::command::{Arg, Args, Context, Data, Flags, Node, Outcome, work};
use capstan_node_datatype::resp::{Error, Reply};
use capstan_node_datatype::{DataType, SendCommand};

pub(crate) const HEADER_CURSOR: i64 = 1;
/// Maximum size of a chunk that SCANDUMP returns, as in Redis.
const CHUNK_BYTES_MAX: usize = 16 << 20;

pub(crate) const READ: Flags = Flags::READONLY.union(Flags::FAST);
pub(crate) const STORE: Flags = Flags::WRITE.union(Flags::DENYOOM);

pub(crate) const KEY: Arg = Arg::key("key");
pub(crate) const ITEM: Arg = Arg::string("item");
pub(crate) const CAPACITY: Arg = Arg::integer("capacity");
pub(crate) const EXPANSION: Arg = Arg::integer("expansion").with_token("EXPANSION").optional();
pub(crate) const NOCREATE: Arg = Arg::word("nocreate", "NOCREATE").optional();
pub(crate) const CURSOR: Arg = Arg::integer("iterator");

/// Returns an error without the code `ERR`, which Redis omits from many errors of these commands.
pub(crate) fn bare_error(text: &str) -> Error {
    Error::Custom(text.into())
}

pub(crate) fn not_found() -> Error {
    Error::err("not found")
}

pub(crate) fn already_exists() -> Error {
    Error::err("item exists")
}

pub(crate) fn wrong_arity(args: Args<'_>) -> Error {
    Error::WrongArity(String::from_utf8_lossy(args.at(0)).to_lowercase().into())
}

impl From<TooLarge> for Error {
    fn from(_: TooLarge) -> Self {
        Self::err(
            "Insufficient memory to create filter: the limits are 2 GiB for a sub-filter, and 8 GiB and 1100 \
             sub-filters for a filter. Spread the items over several keys",
        )
    }
}

/// Returns the error for a header that LOADCHUNK refuses. `malformed` is the text for a malformed one.
pub(crate) fn header_error(cause: BadHeader, malformed: &str) -> Error {
    match cause {
        BadHeader::Malformed => bare_error(malformed),
        BadHeader::TooLarge => TooLarge.into(),
    }
}

/// Checks the allocations of one command against `maxmemory`. It sums them, because the node may count them
/// only when the command ends.
pub(crate) struct Allocations<'a> {
    node: &'a dyn Node,
    bytes: usize,
}

impl<'a> Allocations<'a> {
    pub(crate) const fn new(node: &'a dyn Node) -> Self {
        Self { node, bytes: 0 }
    }

    /// Admits `bytes` more for a filter that now uses `filter_bytes`, this command's allocations included.
    pub(crate) fn admit(&mut self, filter_bytes: usize, bytes: usize) -> Outcome {
        self.node.check_growth(filter_bytes.saturating_sub(self.bytes), self.bytes + bytes)?;
        self.bytes += bytes;
        Ok(())
    }
}

/// Returns the filter at the command's key, which must exist.
pub(crate) fn existing<'d, T: DataType>(
    data: &'d mut Data<'_>,
    args: Args<'_>,
) -> Result<T::View<'d>, Error> {
    data.read::<T>(args.key(0))?.ok_or_else(not_found)
}

/// Returns the filter at the command's key. As in Redis, a value of another type counts as a missing key.
pub(crate) fn read_ignoring_wrong_type<'d, T: DataType>(
    data: &'d mut Data<'_>,
    args: Args<'_>,
) -> Option<T::View<'d>> {
    data.read::<T>(args.key(0)).ok().flatten()
}

/// Fails unless the command's key is missing.
pub(crate) fn require_missing<T: DataType>(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    ctx.data.peek::<T>(args.key(0))?.map_or(Ok(()), |_| Err(already_exists()))
}

/// Returns the index of the first argument from `from` on that is the keyword `word`.
pub(crate) fn find_keyword(args: Args<'_>, from: usize, word: &str) -> Option<usize> {
    (from..args.len()).find(|at| args.is(*at, word))
}

/// Returns the letter at `index` of an option in lower case. Redis tells the options of INSERT apart by
/// single letters, and so accepts abbreviations.
pub(crate) fn letter(option: &[u8], index: usize) -> Option<u8> {
    option.get(index).map(u8::to_ascii_lowercase)
}

/// Returns the chunk that follows `cursor`, and the chunk's own cursor.
pub(crate) fn next_chunk<Info>(layers: &Layers<Info>, cursor: i64) -> Option<(i64, &[u8])> {
    let chunk = layers.read(chunk_position(cursor, &[])?, CHUNK_BYTES_MAX)?;
    Some((cursor + chunk.len() as i64, chunk))
}

/// Returns the position of the `chunk` that SCANDUMP returned with `cursor`.
pub(crate) fn chunk_position(cursor: i64, chunk: &[u8]) -> Option<u64> {
    u64::try_from(cursor).ok()?.checked_sub(chunk.len() as u64 + 1)
}

pub(crate) fn write_chunk(out: &mut Reply, cursor: i64, chunk: Option<&[u8]>) {
    out.array(2);
    out.int(cursor);
    out.bulk_or_null(chunk);
}

/// Sends the LOADCHUNK command `name` that writes `chunk` at `position`.
pub(crate) fn send_chunk(name: &[u8], key: &[u8], position: u64, chunk: &[u8], send: SendCommand<'_>) {
    let cursor = position.saturating_add(chunk.len() as u64 + 1);
    send(&[name, key, cursor.to_string().as_bytes(), chunk]);
}

/// Estimates the work of SCANDUMP.
pub(crate) fn work_of_scan(args: Args<'_>, value: &work::Value<'_>) -> usize {
    if args.at(2) == b"0" { 0 } else { work::all(args, value).min(CHUNK_BYTES_MAX / work::BYTES_PER_ELEMENT) }
}

/// Estimates the work of LOADCHUNK. A header can announce a filter of any size.
pub(crate) fn work_of_load(args: Args<'_>, _: &work::Value<'_>) -> usize {
    if args.int(2) == Ok(HEADER_CURSOR) {
        2 * work::LARGE
    } else {
        args.at(3).len() / work::BYTES_PER_ELEMENT
    }
}
