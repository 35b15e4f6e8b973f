//! Takes a file of Redis apart: a dump, commands, or the one behind the other. No more of it is in memory than twice its
//! largest value or transaction.
//!
//! A transaction counts only with its EXEC. What a crash leaves at the end, a command that is not complete or zeros, is told
//! and not read; whether that may be is for the caller to say. Commands have no checksum: only their form can be judged.

use crate::key::Span;
use crate::rdb::file::{Found, Reading, Trouble};
use crate::resp::args::Args;
use crate::resp::args::OwnedArgs;
use crate::resp::parse::{Limits, Parsed, Parser};
use crate::store::hash::Hasher;
use crate::store::raw::LENGTH_MAX;
use std::io::{self, Read};

/// So much is read at a time, unless a value needs more.
const READ_BYTES: usize = if cfg!(test) { 16 } else { 1 << 20 };
/// At so many places of a torn end a command is looked for.
const LOOKS_MAX: usize = 100;
const LIMITS: Limits = Limits { bulk_max: LENGTH_MAX as i64, request_max: LENGTH_MAX, authenticated: true };

/// Why a file was not read to its end.
#[derive(Debug, thiserror::Error)]
pub enum Unreadable {
    /// The disk said no.
    #[error(transparent)]
    Disk(#[from] io::Error),
    /// Its dump is damaged, or too new.
    #[error("{0}. {advice}", advice = advice(.0))]
    Dump(#[from] Trouble),
    /// Its commands are damaged.
    #[error(
        "byte {0}: no whole command stands here, and more follows. Put another copy in its place, or see `redis-check-aof`"
    )]
    Commands(u64),
    /// A command cannot be repeated here.
    #[error("byte {0}: {1}. After BGREWRITEAOF the Redis that wrote it has files that need no such command")]
    Refused(u64, String),
    /// It should say which files there are.
    #[error("{0}. Copy the whole directory again")]
    Manifest(String),
}

const fn advice(trouble: &Trouble) -> &'static str {
    match trouble.may_be_newer() {
        true => {
            "A server newer than Redis 8.8 and Valkey 9.1 may have written it: copy its keys with a client. Otherwise put another copy in its place"
        }
        false => "Put another copy in its place, or take it away to start without its data",
    }
}

/// What a file says next.
pub enum Item<'a> {
    /// An item of an RDB file.
    Found(Found<'a>),
    /// Commands follow, in the first database.
    Commands,
    /// A command of an append-only file.
    Command(Args<'a>),
    /// So many more were read.
    Bytes(usize),
}

/// Who is told. It may say why it cannot take a command, and takes all else.
pub type Show<'s> = &'s mut dyn FnMut(Item<'_>) -> Result<(), String>;

/// The part of a file that is looked at.
pub struct Window<'s, R> {
    show: Show<'s>,
    file: R,
    bytes: Vec<u8>,
    /// So many of them are done with.
    done: usize,
    /// The same of the file.
    at: u64,
}

impl<'s, R: Read> Window<'s, R> {
    /// Starts to read a file.
    pub fn open(file: R, show: Show<'s>) -> io::Result<Self> {
        let mut window = Self { show, file, bytes: Vec::new(), done: 0, at: 0 };
        window.widen().map(|_| window)
    }

    fn rest(&self) -> &[u8] {
        &self.bytes[self.done..]
    }

    const fn pass(&mut self, bytes: usize) {
        self.done += bytes;
        self.at += bytes as u64;
    }

    /// Says whether there was more. It doubles, so that a large value is not begun again and again.
    fn widen(&mut self) -> io::Result<bool> {
        self.bytes.drain(..std::mem::take(&mut self.done));
        let more = self.bytes.len().max(READ_BYTES);
        let read = (&mut self.file).take(more as u64).read_to_end(&mut self.bytes)?;
        _ = (self.show)(Item::Bytes(read));
        Ok(read > 0)
    }

    /// Reads a dump.
    pub(super) fn dump(&mut self, hasher: &Hasher) -> Result<(), Unreadable> {
        let (mut reading, head) = Reading::begin(self.rest(), hasher)?;
        self.pass(head);
        while !reading.has_ended() {
            match reading.step(&self.bytes[self.done..], |found| _ = (self.show)(Item::Found(found))) {
                Ok(bytes) => self.pass(bytes),
                Err(trouble) if trouble.wants_more() && self.widen()? => {}
                Err(trouble) => return Err(trouble.into()),
            }
        }
        Ok(())
    }

    /// Reads an append-only file. Says where an end begins that is not complete.
    pub fn appended(&mut self, hasher: &Hasher) -> Result<Option<u64>, Unreadable> {
        if self.rest().first().is_some_and(u8::is_ascii_uppercase) {
            self.dump(hasher)?;
        }
        _ = (self.show)(Item::Commands);
        let mut transaction: Option<(u64, Vec<OwnedArgs>)> = None;
        let mut spans = Vec::new();
        loop {
            let len = match front(self.rest(), &mut spans) {
                Front::Whole(len) => len,
                Front::Part if self.widen()? => continue,
                Front::Part | Front::Wrong => break,
            };
            let (args, at) = (Args::new(&self.bytes[self.done..], &spans, &[]), self.at);
            let mut repeat =
                |args: Args<'_>| (self.show)(Item::Command(args)).map_err(|why| Unreadable::Refused(at, why));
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
            self.pass(len);
        }
        let torn = self.torn_end()?;
        Ok(transaction.map(|(at, _)| at).or(torn))
    }

    /// What is left has to be the beginning of a command, with nothing but zeros behind it.
    fn torn_end(&mut self) -> Result<Option<u64>, Unreadable> {
        loop {
            let written = self.rest().iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            let from = |at| front(&self.rest()[at..written], &mut Vec::new());
            // A length that is damaged can reach beyond all that follows.
            let mut within = memchr::memmem::find_iter(self.rest(), b"\r\n*").take(LOOKS_MAX);
            if from(0) != Front::Part || within.any(|at| matches!(from(at + 2), Front::Whole(_))) {
                return Err(Unreadable::Commands(self.at));
            }
            if !self.widen()? {
                return Ok((!self.rest().is_empty()).then_some(self.at));
            }
        }
    }
}

/// What bytes begin with.
#[derive(Debug, PartialEq, Eq)]
enum Front {
    /// A command of this length, or a remark, which has no words.
    Whole(usize),
    Part,
    Wrong,
}

fn front(bytes: &[u8], spans: &mut Vec<Span>) -> Front {
    spans.clear();
    match bytes.first() {
        None => Front::Part,
        Some(b'#') => memchr::memchr(b'\n', bytes).map_or(Front::Part, |end| Front::Whole(end + 1)),
        Some(b'*') => match Parser::default().next(bytes, &LIMITS, spans, &mut Vec::new()) {
            Ok(Parsed::Command { len }) if bytes[..len].ends_with(b"\r\n") => Front::Whole(len),
            Ok(Parsed::Unfinished { .. }) => Front::Part,
            Ok(Parsed::Command { .. } | Parsed::Inline { .. } | Parsed::Nothing { .. }) | Err(_) => {
                Front::Wrong
            }
        },
        Some(_) => Front::Wrong,
    }
}
