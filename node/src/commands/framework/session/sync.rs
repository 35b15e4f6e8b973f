//! SYNC: sends the node's data as an RDB file, for `redis-cli --rdb` and backups. Also the session's part of
//! PSYNC, which `replication/feed/` answers.
//!
//! No lock is held while the client reads, and the file is produced piece by piece, only as fast as the
//! client reads it. No replication stream follows the file: the connection closes after it.

use crate::core::NodeCore;
use crate::persistence::dump::Dump;
use crate::replication::feed::{Dialect, Progress};
use crate::resp::{Error, Reply};
use capstan_proto::env::UnixMs;
use std::sync::Arc;

/// The length of the random delimiter that precedes and follows an RDB file of unknown length. Clients cannot
/// guess the delimiter, so they cannot put it into a value.
const EOF_MARK_LEN: usize = 40;
/// Maximum bytes of an unknown `rdb-filter-only` option that the error message quotes.
const SHOWN_BYTES_MAX: usize = 128;

/// An RDB file that is being streamed to a client.
#[derive(Debug)]
pub struct RdbTransfer {
    mark: String,
    dump: Dump,
}

/// What the file contains, as chosen by `REPLCONF rdb-filter-only`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Contents {
    /// Keys and function libraries.
    #[default]
    All,
    /// Only the function libraries, for `redis-cli --functions-rdb`.
    Functions,
    /// Neither keys nor libraries.
    Nothing,
}

impl Contents {
    /// Parses a list of filters that are separated by spaces.
    pub(crate) fn parse(filters: &[u8]) -> Result<Self, Error> {
        let mut contents = Self::Nothing;
        for filter in filters.split(u8::is_ascii_whitespace).filter(|filter| !filter.is_empty()) {
            if !filter.eq_ignore_ascii_case(b"functions") {
                let shown = filter[..filter.len().min(SHOWN_BYTES_MAX)].escape_ascii();
                return Err(Error::err(format!("Unsupported rdb-filter-only option: {shown}")));
            }
            contents = Self::Functions;
        }
        Ok(contents)
    }
}

/// What a client has said about itself with REPLCONF.
#[derive(Debug, Clone, Copy, Default)]
pub struct Handshake {
    pub(crate) listening_port: Option<u16>,
    /// Whether it reads an RDB file of unknown length.
    pub(crate) reads_to_end_mark: bool,
    /// Whether it is Valkey 9 or later.
    pub(crate) reads_valkey_format: bool,
    pub(crate) is_capstan_import: bool,
}

/// An accepted PSYNC.
#[derive(Debug)]
pub struct FeedRequest {
    pub(crate) dialect: Dialect,
    pub(crate) progress: Progress,
}

/// Returns a new delimiter for an RDB file of unknown length.
pub(crate) fn end_mark(core: &NodeCore) -> String {
    let mut random_bytes = [0; EOF_MARK_LEN / 2];
    core.engine.env.random.fill(&mut random_bytes);
    random_bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl RdbTransfer {
    /// Starts a file with `contents` as of `now`, and writes its header to `out`.
    pub(crate) fn begin(core: &NodeCore, contents: Contents, now: UnixMs, out: &mut Reply) -> Self {
        let mark = end_mark(core);
        out.raw(format!("$EOF:{mark}\r\n").as_bytes());
        let (dump, libraries) = (Dump::new(now), core.engine.libraries.load());
        let dump = match contents {
            Contents::All => dump.with_libraries(&libraries),
            Contents::Functions => dump.with_libraries(&libraries).without_keys(),
            Contents::Nothing => dump.without_keys(),
        };
        Self { mark, dump }
    }

    /// Returns the next bytes of the file, and `self` for the next call. Returns `None` at the end.
    pub async fn next(mut self: Box<Self>, core: Arc<NodeCore>) -> Option<(Vec<u8>, Box<Self>)> {
        if self.dump.has_ended() {
            return None;
        }
        let copy = move || {
            let mut bytes = self.dump.piece(core.lanes(), &[]);
            if self.dump.has_ended() {
                bytes.extend_from_slice(self.mark.as_bytes());
            }
            (bytes, self)
        };
        tokio::task::spawn_blocking(copy).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;
    use crate::rdb::file::{self, RdbItem};
    use crate::store::hash::Hasher;
    use std::collections::BTreeMap;

    /// Sends SYNC and returns the file.
    async fn fetch(node: &mut TestNode) -> Vec<u8> {
        let head = node.run_line("SYNC");
        let mark = head.strip_prefix("$EOF:").and_then(|rest| rest.strip_suffix("\\r\\n")).expect("a mark");
        let (mut bytes, mut next) = (Vec::new(), node.session.rdb_transfer.take());
        while let Some(pouring) = next {
            next = pouring.next(node.core.clone()).await.map(|(mut piece, rest)| {
                bytes.append(&mut piece);
                rest
            });
        }
        bytes.strip_suffix(mark.as_bytes()).expect("the mark again").to_vec()
    }

    #[tokio::test]
    async fn functions_filter_omits_keys_and_empty_filter_omits_libraries_too() {
        for (filter, wanted) in [("Functions", 1), ("", 0)] {
            let mut node = TestNode::new();
            node.run(&[
                b"FUNCTION",
                b"LOAD",
                b"#!lua name=mine\nredis.register_function('f', function() end)",
            ]);
            node.run_line("SET key 1");
            assert_eq!(node.run(&[b"REPLCONF", b"rdb-filter-only", filter.as_bytes()]), b"+OK\r\n");
            let refused = node.run(&[b"REPLCONF", b"rdb-filter-only", b"functions keys"]);
            assert_eq!(refused, b"-ERR Unsupported rdb-filter-only option: keys\r\n");
            let file = fetch(&mut node).await;
            let read = file::read(&file, &Hasher::seeded(1), |found| {
                assert!(!matches!(found, RdbItem::Key(_)), "{found:?}");
            });
            assert_eq!(read, Ok(file.len()));
            assert_eq!(memchr::memmem::find_iter(&file, b"name=mine").count(), wanted);
        }
    }

    #[tokio::test]
    async fn a_client_that_synchronizes_gets_every_key_in_a_file() {
        let mut node = TestNode::new();
        let long = "x".repeat(100_000);
        for i in 0..20 {
            node.run_line(&format!("SET key{i} {i}{}", if i % 4 == 0 { &long } else { "" }));
            node.run_line(&format!("HSET hash{i} field {i}"));
        }
        node.run_line("SELECT 3");
        node.run_line("SET brief x EX 100");
        let file = &fetch(&mut node).await[..];
        let mut found = BTreeMap::new();
        let read = file::read(file, &Hasher::seeded(1), |there| {
            let RdbItem::Key(entry) = there else { panic!("{there:?}") };
            found.insert((entry.db(), entry.key().to_vec()), entry.expires());
        });
        assert_eq!(read, Ok(file.len()));
        let wanted: BTreeMap<_, _> = node.content().into_iter().map(|(key, value)| (key, value.1)).collect();
        assert_eq!(found, wanted);
    }
}
