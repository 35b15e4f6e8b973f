//! ACL LOG: the commands and logins that this node has refused. Pure.

use capstan_proto::env::UnixMs;
use std::collections::VecDeque;

/// A refusal is counted in one of so many newest entries if it is the same …
const GROUPED_AMONG: usize = 10;
/// … and comes within this time of the last one.
const GROUPED_WITHIN_MS: u64 = 60_000;
/// An entry keeps this many bytes of a key, a channel or a user name.
const TEXT_MAX: usize = 1024;

/// What was refused. Where several selectors refuse a command, the highest reason is reported, as in Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Command,
    Key,
    Auth,
    Channel,
    Certificate,
}

impl Reason {
    /// As ACL LOG spells it.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Key => "key",
            Self::Auth => "auth",
            Self::Channel => "channel",
            Self::Certificate => "tls-cert",
        }
    }
}

/// What makes two refusals the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// What was refused.
    pub reason: Reason,
    /// `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The command, key or channel.
    pub object: Vec<u8>,
    /// The user.
    pub user: Vec<u8>,
}

impl Refusal {
    /// Cuts what is too long.
    #[must_use]
    pub fn new(reason: Reason, context: &'static str, object: &[u8], user: &[u8]) -> Self {
        let cut = |text: &[u8]| text[..text.len().min(TEXT_MAX)].to_vec();
        Self { reason, context, object: cut(object), user: cut(user) }
    }
}

/// One entry.
#[derive(Debug, Clone)]
pub struct Entry {
    /// Counted from 0.
    pub id: u64,
    /// What happened.
    pub refusal: Refusal,
    /// How often.
    pub count: usize,
    /// The last client's line of CLIENT LIST.
    pub client: String,
    /// The first time.
    pub created: UnixMs,
    /// The last time.
    pub updated: UnixMs,
}

/// The log.
#[derive(Debug, Default)]
pub struct Log {
    /// Newest first.
    pub entries: VecDeque<Entry>,
    next: u64,
}

impl Log {
    /// Adds a refusal, and keeps `most` entries.
    pub fn add(&mut self, refusal: Refusal, client: String, now: UnixMs, most: usize) {
        let is_same =
            |old: &Entry| old.refusal == refusal && old.updated.0.abs_diff(now.0) <= GROUPED_WITHIN_MS;
        let at = self.entries.iter().take(GROUPED_AMONG).position(is_same);
        let entry = match at.and_then(|at| self.entries.remove(at)) {
            Some(old) => Entry { count: old.count + 1, client, updated: now, ..old },
            None => {
                self.next += 1;
                Entry { id: self.next - 1, refusal, count: 1, client, created: now, updated: now }
            }
        };
        self.entries.push_front(entry);
        self.entries.truncate(most);
    }
}
