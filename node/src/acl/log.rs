//! ACL LOG: the commands and logins that this node has refused.

use capstan_proto::env::UnixMs;
use std::collections::VecDeque;

/// A refusal is merged into an identical ACL LOG entry only if that entry is one of this many newest.
const GROUPING_ENTRIES_MAX: usize = 10;
/// A refusal is merged into an identical ACL LOG entry only if that entry was updated within this many
/// milliseconds.
const GROUPED_WITHIN_MS: u64 = 60_000;
/// Keys, channels and user names in an entry are truncated to this many bytes.
const TEXT_MAX: usize = 1024;

/// What was refused. If several selectors refuse a command for different reasons, the one that is declared
/// last here is reported, as in Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Command,
    Key,
    Auth,
    Channel,
    Certificate,
}

impl Reason {
    /// Returns the name that ACL LOG shows.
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

/// A refused command or login. Equal refusals are merged into one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub reason: Reason,
    /// Where the command ran: `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The command, key or channel.
    pub object: Vec<u8>,
    /// The user's name.
    pub user: Vec<u8>,
}

impl Refusal {
    /// Creates a refusal, truncating `object` and `user` if necessary.
    #[must_use]
    pub fn new(reason: Reason, context: &'static str, object: &[u8], user: &[u8]) -> Self {
        let cut = |text: &[u8]| text[..text.len().min(TEXT_MAX)].to_vec();
        Self { reason, context, object: cut(object), user: cut(user) }
    }
}

/// An entry of ACL LOG.
#[derive(Debug, Clone)]
pub struct Entry {
    /// The entry's sequence number, counted from 0.
    pub id: u64,
    pub refusal: Refusal,
    /// The number of refusals merged into this entry.
    pub count: usize,
    /// The CLIENT LIST line of the most recently refused client.
    pub client: String,
    /// The time of the first refusal.
    pub created: UnixMs,
    /// The time of the latest refusal.
    pub updated: UnixMs,
}

/// The ACL LOG of one node.
#[derive(Debug, Default)]
pub struct Log {
    /// The entries, newest first.
    pub entries: VecDeque<Entry>,
    next: u64,
}

impl Log {
    /// Records a refusal, and trims the log to `max_entries`.
    pub fn add(&mut self, refusal: Refusal, client: String, now: UnixMs, max_entries: usize) {
        let is_same =
            |old: &Entry| old.refusal == refusal && old.updated.0.abs_diff(now.0) <= GROUPED_WITHIN_MS;
        let at = self.entries.iter().take(GROUPING_ENTRIES_MAX).position(is_same);
        let entry = match at.and_then(|at| self.entries.remove(at)) {
            Some(old) => Entry { count: old.count + 1, client, updated: now, ..old },
            None => {
                self.next += 1;
                Entry { id: self.next - 1, refusal, count: 1, client, created: now, updated: now }
            }
        };
        self.entries.push_front(entry);
        self.entries.truncate(max_entries);
    }
}
