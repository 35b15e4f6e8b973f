//! SYNC: sends the node's data as an RDB file, for `redis-cli --rdb` and backups. Also the session's part of
//! a feed, which `replication/feed/` sends for PSYNC, and for SYNC after the handshake of a replica.
//!
//! The file has the data of one instant, and no lock is held while the client reads it
//! (`persistence/transfer.rs`). Without a replica's handshake, the connection closes after the file.

use crate::core::NodeCore;
use capstan_node_engine::persistence::completeness::{self, CopyError, Purpose};
use capstan_node_engine::persistence::dump::{Dump, Format};
use capstan_node_engine::persistence::transfer::Transfer;
use capstan_node_engine::replication::feed::{Contents, Dialect, Progress};
use capstan_node_resp::Error;

/// The length of the random delimiter that precedes and follows an RDB file of unknown length. Clients cannot
/// guess the delimiter, so they cannot put it into a value.
const EOF_MARK_LEN: usize = 40;
/// Maximum bytes of an unknown `rdb-filter-only` option that the error message quotes.
const SHOWN_BYTES_MAX: usize = 128;

/// An RDB file that is being streamed to a client.
#[derive(Debug)]
pub struct RdbTransfer {
    contents: Contents,
    mark: String,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Accepted,
    Sending(Transfer),
    Sent,
}

/// Parses the filters of `REPLCONF rdb-filter-only`, which are separated by spaces.
pub(crate) fn parse_filters(filters: &[u8]) -> Result<Contents, Error> {
    let mut contents = Contents::Nothing;
    for filter in filters.split(u8::is_ascii_whitespace).filter(|filter| !filter.is_empty()) {
        if !filter.eq_ignore_ascii_case(b"functions") {
            let shown = filter[..filter.len().min(SHOWN_BYTES_MAX)].escape_ascii();
            return Err(Error::err(format!("Unsupported rdb-filter-only option: {shown}")));
        }
        contents = Contents::Functions;
    }
    Ok(contents)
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
    /// Whether it wants no commands after the RDB file.
    pub(crate) wants_only_file: bool,
}

/// The command with which a client has asked for a feed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// The client gets an id and an offset, and must acknowledge what it receives.
    Psync,
    /// The client knows no offsets, and may stay silent.
    Sync,
}

/// An accepted request for a feed.
#[derive(Debug)]
pub struct FeedRequest {
    pub(crate) protocol: Protocol,
    pub(crate) handshake: Handshake,
    pub(crate) dialect: Dialect,
    pub(crate) progress: Progress,
}

/// Returns 40 random hex digits: a replication id, or the delimiter for an RDB file of unknown length.
pub(crate) fn random_id(core: &NodeCore) -> String {
    let mut random_bytes = [0; EOF_MARK_LEN / 2];
    core.engine.env.random.fill(&mut random_bytes);
    random_bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl RdbTransfer {
    /// Accepts a request for a file with `contents`, unless that needs data which this node lacks.
    pub(crate) fn accept(core: &NodeCore, contents: Contents) -> Result<Self, CopyError> {
        if matches!(contents, Contents::All) {
            completeness::check(&core.disk, Purpose::Copy)?;
        }
        Ok(Self { contents, mark: random_id(core), stage: Stage::Accepted })
    }

    /// Returns the next bytes for the client, or `None` at the end. The first call fixes the instant of the file.
    pub async fn next(&mut self, core: &NodeCore) -> Result<Option<Vec<u8>>, CopyError> {
        match &mut self.stage {
            Stage::Accepted => self.begin(core).await.map(Some),
            Stage::Sending(transfer) => Ok(transfer.next().await?.or_else(|| {
                self.stage = Stage::Sent;
                Some(self.mark.clone().into())
            })),
            Stage::Sent => Ok(None),
        }
    }

    async fn begin(&mut self, core: &NodeCore) -> Result<Vec<u8>, CopyError> {
        self.stage = Stage::Sent;
        let (header, keyless) =
            (format!("$EOF:{}\r\n", self.mark), Dump::new(core.engine.wall_time(), Format::REDIS));
        let mut keyless = match self.contents {
            Contents::All => {
                let _permit = core.multi_lane_permits.acquire().await;
                self.stage = Stage::Sending(Transfer::begin(&core.disk, Format::REDIS).await?);
                return Ok(header.into());
            }
            Contents::Functions => keyless.with_libraries(&core.engine.libraries.load()),
            Contents::Nothing => keyless,
        };
        Ok([header.as_bytes(), &keyless.piece(core.lanes()), self.mark.as_bytes()].concat())
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;
    use capstan_node_store::hash::Hasher;
    use capstan_node_store::rdb::file::{self, RdbItem};
    use std::collections::BTreeMap;

    /// Sends SYNC and returns the file.
    async fn fetch(node: &mut TestNode) -> Vec<u8> {
        assert_eq!(node.run_line("SYNC"), "");
        let (mut bytes, mut transfer) =
            (Vec::new(), node.session.rdb_transfer.take().expect("it is accepted"));
        while let Some(mut piece) = transfer.next(&node.core).await.expect("it goes on") {
            bytes.append(&mut piece);
        }
        let (mark, rest) = bytes.strip_prefix(b"$EOF:").expect("a mark").split_at(super::EOF_MARK_LEN);
        rest[2..].strip_suffix(mark).expect("the mark again").to_vec()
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
