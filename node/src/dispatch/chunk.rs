//! The first half of the hot path: parses a chunk of commands in place, finds their rows, keys, slots and
//! hashes, and prefetches the memory that they will access.
//!
//! No command is executed or rejected here. An unknown command or a wrong arity gets its error reply later,
//! in order.

use super::input::Input;
use crate::commands::framework::invoke::call::Call;
use crate::commands::framework::key_specs::Shape;
use crate::commands::framework::lookup::{Command, CommandTable};
use crate::commands::framework::session::Session;
use crate::commands::{Group, table};
use crate::core::NodeCore;
use crate::core::renames::{Renames, Translated};
use capstan_node_resp::args::Args;
use capstan_node_resp::key::{KeyAt, Span};
use capstan_node_resp::parse::{Limits, Parsed, ProtocolError};
use capstan_node_store::Lanes;
use capstan_node_store::entries::PrefetchDepth;
use capstan_proto::slot::Slot;
use std::cell::RefCell;

/// Maximum number of commands prepared before they are executed. More would evict the prefetched cache lines.
pub(crate) const CHUNK_COMMANDS_MAX: usize = 64;

/// One parsed command: its table row, and the location of its bytes, arguments and keys.
#[derive(Debug, Clone, Copy)]
struct Request {
    command: Option<Command>,
    /// The offset of the command's first byte, in the input's pending bytes or in `Scratch::inline`.
    base: usize,
    is_inline: bool,
    /// The offset just past the command's last byte in the pending bytes.
    end: usize,
    spans: (u32, u32),
    keys: (u32, u32),
}

/// Reusable buffers for a group of commands that are parsed together. One per worker thread.
#[derive(Debug, Default)]
pub struct Scratch {
    requests: Vec<Request>,
    spans: Vec<Span>,
    keys: Vec<KeyAt>,
    /// The slots and hashes of the keys to prefetch. A run of commands on one key contributes it once.
    to_prefetch: Vec<(Slot, u64)>,
    found: Vec<u32>,
    inline: Vec<u8>,
    /// The slot of all keys, if the selected database is pinned.
    home: Option<Slot>,
}

/// The reason that `Scratch::read` stopped parsing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The maximum number of commands has been parsed. More may follow.
    Full,
    /// The remaining input is empty or an incomplete command.
    Unfinished,
    /// The remaining input is not a valid request.
    Failed(ProtocolError),
}

/// The capacity, in elements, to which each buffer of `Scratch` shrinks before it is reused. One command with
/// a million arguments should not occupy memory forever.
const RETAINED_CAPACITY: usize = 16 * 1024;

thread_local! {
    /// A cache of buffers, which the connections of a thread share so that an idle one owns none.
    static SCRATCH: RefCell<Scratch> = RefCell::default();
}

impl Scratch {
    /// Calls `use_it` with this thread's buffers. `use_it` must not wait or call `with` again.
    pub fn with<T>(use_it: impl FnOnce(&mut Self) -> T) -> T {
        SCRATCH.with_borrow_mut(use_it)
    }

    /// Parses up to `commands_max` complete commands from the start of `input`. Returns the number of
    /// bytes that they and any empty commands occupy, and why parsing stopped.
    pub fn read(
        &mut self,
        core: &NodeCore,
        session: &Session,
        input: &mut Input,
        limits: &Limits,
        commands_max: usize,
    ) -> (usize, End) {
        self.clear();
        self.home = core.lanes().home(session.db);
        // A successful AUTH raises the size limits for the next command, so commands are parsed one at a time
        // before authentication.
        let most = if limits.authenticated { commands_max } else { 1 };
        let (parser, bytes) = input.parts();
        let (table, lanes) = (table(), core.lanes());
        // The Sentinel port has its own commands, and a gateway sends the original names.
        let has_renames = !core.renames.is_empty() && !session.is_sentinel && session.link.is_none();
        let (mut at, mut end, mut needs) = (0, End::Full, 0);
        while self.requests.len() < most {
            let first = self.spans.len();
            let inline = self.inline.len();
            let source = match parser.next(&bytes[at..], limits, &mut self.spans, &mut self.inline) {
                Ok(Parsed::Command { len }) => Source { bytes, base: at, is_inline: false, end: at + len },
                Ok(Parsed::Inline { len }) => Source { bytes, base: inline, is_inline: true, end: at + len },
                Ok(Parsed::Nothing { len }) => {
                    at += len;
                    continue;
                }
                Ok(Parsed::Unfinished { needs: more }) => {
                    (end, needs) = (End::Unfinished, more);
                    break;
                }
                Err(error) => {
                    end = End::Failed(error);
                    break;
                }
            };
            at = source.end;
            match has_renames {
                true => self.push_translated(&core.renames, lanes, first, source),
                false => self.push(Some(table), lanes, first, source),
            }
        }
        input.expect(needs);
        (at, end)
    }

    fn clear(&mut self) {
        self.requests.clear();
        self.spans.clear();
        self.keys.clear();
        self.to_prefetch.clear();
        self.inline.clear();
        self.spans.shrink_to(RETAINED_CAPACITY);
        self.keys.shrink_to(RETAINED_CAPACITY);
        self.to_prefetch.shrink_to(RETAINED_CAPACITY);
        self.found.shrink_to(RETAINED_CAPACITY);
        self.inline.shrink_to(RETAINED_CAPACITY);
    }

    /// Like `push`, on a node with renamed commands. A call under a new name is copied to `inline` with its
    /// original name.
    #[inline(never)]
    fn push_translated(&mut self, renames: &Renames, lanes: &Lanes, first: usize, source: Source<'_>) {
        let bytes = if source.is_inline { &self.inline[..] } else { source.bytes };
        let (table, source) =
            match renames.translate(Args::new(&bytes[source.base..], &self.spans[first..], &[])) {
                Translated::Unchanged => (Some(table()), source),
                Translated::Unknown => (None, source),
                Translated::Renamed(call) => {
                    let base = self.inline.len();
                    for (span, arg) in self.spans[first..].iter_mut().zip(call.args().from(0)) {
                        *span = Span { at: (self.inline.len() - base) as u32, len: arg.len() as u32 };
                        self.inline.extend_from_slice(arg);
                    }
                    (Some(table()), Source { base, is_inline: true, ..source })
                }
            };
        self.push(table, lanes, first, source);
    }

    /// Adds the command whose arguments begin at index `first` of `spans`. Without a `table` it is unknown.
    #[inline(always)]
    fn push(&mut self, table: Option<&CommandTable>, lanes: &Lanes, first: usize, source: Source<'_>) {
        let bytes = if source.is_inline { &self.inline[..] } else { source.bytes };
        let args = Args::new(&bytes[source.base..], &self.spans[first..], &[]);
        let command = table.and_then(|table| resolve(table, args));
        let keys = self.keys.len();
        if let Some(command) = command
            && command.spec.accepts_argc(args.len())
        {
            match command.spec.keys.shape() {
                Shape::None => {}
                Shape::First => self.keys.push(locate(lanes, self.home, &mut self.to_prefetch, args, 1)),
                Shape::Other => {
                    self.found.clear();
                    command.spec.keys.find(args, &mut self.found);
                    for arg in &self.found {
                        self.keys.push(locate(lanes, self.home, &mut self.to_prefetch, args, *arg));
                    }
                }
            }
        }
        self.requests.push(Request {
            command,
            base: source.base,
            is_inline: source.is_inline,
            end: source.end,
            spans: (first as u32, self.spans.len() as u32),
            keys: (keys as u32, self.keys.len() as u32),
        });
    }

    /// Returns the commands that `read` has parsed. `bytes` must be the input's pending bytes.
    #[must_use]
    pub fn chunk<'a>(&'a self, bytes: &'a [u8]) -> Chunk<'a> {
        Chunk { scratch: self, bytes }
    }
}

/// The location of a parsed command in the input.
struct Source<'a> {
    bytes: &'a [u8],
    base: usize,
    is_inline: bool,
    end: usize,
}

/// Looks up the row of a command. For a container command, returns the row of its subcommand if that exists.
#[inline(always)]
fn resolve(table: &CommandTable, args: Args<'_>) -> Option<Command> {
    let command = table.command(args.at(0))?;
    if command.spec.subcommands.is_empty() {
        return Some(command);
    }
    Some(args.get(1).and_then(|name| table.subcommand(command, name)).unwrap_or(command))
}

/// Finds the slot and the hash of the key in argument `arg`. Unless they repeat those of the previous key,
/// prefetches the slot's header and adds them to `to_prefetch`.
#[inline(always)]
fn locate(
    lanes: &Lanes,
    home: Option<Slot>,
    to_prefetch: &mut Vec<(Slot, u64)>,
    args: Args<'_>,
    arg: u32,
) -> KeyAt {
    let key = args.at(arg as usize);
    let (slot, hash) = (home.unwrap_or_else(|| Slot::of_key(key)), lanes.hash(key));
    if to_prefetch.last().is_none_or(|(_, previous)| *previous != hash) {
        lanes.prefetch_slot(slot);
        to_prefetch.push((slot, hash));
    }
    KeyAt { arg, slot, hash }
}

/// A chunk of parsed client commands that are ready to be executed. It is unrelated to the batches of the
/// log.
#[derive(Debug, Clone, Copy)]
pub struct Chunk<'a> {
    scratch: &'a Scratch,
    bytes: &'a [u8],
}

impl<'a> Chunk<'a> {
    /// Returns the number of commands.
    #[must_use]
    pub fn len(&self) -> usize {
        self.scratch.requests.len()
    }

    /// Returns whether the slots of the keys are right for the database that `session` has selected by now.
    #[inline]
    pub(super) fn has_slots_for(&self, core: &NodeCore, session: &Session) -> bool {
        self.scratch.home == core.lanes().home(session.db)
    }

    /// Returns the offset just past the first `done` commands.
    #[must_use]
    pub fn end_of(&self, done: usize) -> usize {
        done.checked_sub(1).and_then(|i| self.scratch.requests.get(i)).map_or(0, |request| request.end)
    }

    /// Returns the commands in order.
    pub fn calls(self) -> impl Iterator<Item = Call<'a>> {
        let scratch = self.scratch;
        scratch.requests.iter().map(move |request| {
            let bytes = if request.is_inline { &scratch.inline[..] } else { self.bytes };
            let spans = &scratch.spans[request.spans.0 as usize..request.spans.1 as usize];
            let keys = &scratch.keys[request.keys.0 as usize..request.keys.1 as usize];
            Call { command: request.command, args: Args::new(&bytes[request.base..], spans, keys), keys }
        })
    }

    /// Prefetches the memory that the commands will access. A lookup follows several pointers, and each step
    /// is done for all keys before the next, so that their cache misses overlap. The slots' headers were
    /// prefetched during parsing. A single key gains nothing and is skipped.
    #[inline]
    pub fn prefetch(&self, lanes: &Lanes) {
        let keys = &self.scratch.to_prefetch;
        if keys.len() > 1 {
            let mut commands = self.scratch.requests.iter().filter_map(|request| request.command);
            let strings = commands.all(|command| matches!(command.spec.group, Group::String));
            let reach = if strings { PrefetchDepth::Entry } else { PrefetchDepth::Value };
            lanes.prefetch(None, reach, keys, |key| *key);
        }
    }
}
