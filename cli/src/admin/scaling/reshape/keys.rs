//! A minimal RESP client for what only data nodes can do: measure the contents of slots, and move keys with
//! MIGRATE.

use super::plan::Loads;
use super::step::Duplicates;
use crate::admin::plan::machine;
use crate::admin::view::{View, address};
use crate::args::scaling::Measure;
use capstan_io::tls::Connector;
use capstan_proto::env::{Env, Stream};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::slot::Slot;
use capstan_proto::topology::Addresses;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const MIGRATE_TIMEOUT_MS: u64 = 60_000;
/// The timeout for any reply. It is longer than MIGRATE's, so that MIGRATE times out first.
const REPLY_TIMEOUT: Duration = Duration::from_millis(MIGRATE_TIMEOUT_MS + 10_000);
/// Maximum number of keys in one MIGRATE, and of pipelined requests.
const BATCH: usize = 100;
/// The delay before querying a primary again that has not seen the latest slot move. `SLOT_STATS_TRIES_MAX`
/// tries take ten seconds.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const SLOT_STATS_TRIES_MAX: u32 = 100;
/// Maximum length of one line of a reply.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// Maximum number of values in a reply. SLOT-STATS returns five per slot.
const REPLY_VALUES_MAX: usize = 100_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum KeysError {
    #[error("node {at} cannot be queried: {why}")]
    Failed { at: String, why: String },
    #[error("node {at} requires its client password: set CAPSTAN_REQUIREPASS")]
    Password { at: String },
    #[error(
        "key \"{key}\" is on both shards. Clients do not see the copy on {at} (ASKING, then DUMP, shows it); \
         --drop-duplicates deletes such copies"
    )]
    Duplicates { at: String, key: String },
}

/// A reply's values with nested arrays flattened, or the text of an error reply.
type RespReply = Result<Vec<Vec<u8>>, String>;

/// The credentials for connecting to the client ports of data nodes.
#[derive(Default)]
pub(super) struct NodeCredentials {
    pub(super) password: Option<String>,
    /// The connector for nodes that have a TLS port.
    pub(super) tls: Option<Connector>,
}

impl NodeCredentials {
    /// Queries the load of each slot from its owner.
    pub(super) async fn loads(&self, view: &View, by: Measure) -> Result<Loads, KeysError> {
        let mut loads = Loads { by, ..Loads::default() };
        let metric: &[u8] = match by {
            Measure::Slots => return Ok(loads),
            Measure::Keys => b"key-count",
            Measure::Bytes => b"memory-bytes",
        };
        for shard in view.shards() {
            let mut connection = self.dial(view, shard.primary).await?;
            loads.reported.extend(connection.loads(view, shard.id, metric).await?);
        }
        Ok(loads)
    }

    /// Returns the number of keys that `node` has in each of `slots`, whether or not it owns them.
    pub(super) async fn count(
        &self,
        view: &View,
        node: NodeId,
        slots: &[Slot],
    ) -> Result<Vec<u64>, KeysError> {
        let (mut connection, mut counts) = (self.dial(view, node).await?, Vec::new());
        for some in slots.chunks(BATCH) {
            some.iter().for_each(|slot| {
                connection.enqueue(&[b"CLUSTER", b"COUNTKEYSINSLOT", slot.to_string().as_bytes()])
            });
            for _ in some {
                let words = connection.read_reply().await?.map_err(|why| connection.failed(why))?;
                counts.push(
                    number(&words.concat()).ok_or_else(|| connection.failed("its reply is not a number"))?,
                );
            }
        }
        Ok(counts)
    }

    /// Migrates all keys of an open slot from node `from` to node `to`.
    pub(super) async fn send(
        &self,
        view: &View,
        slot: Slot,
        [from, to]: [NodeId; 2],
        duplicates: Duplicates,
    ) -> Result<(), KeysError> {
        let mut connection = self.dial(view, from).await?;
        let to = view.topology.nodes.get(&to).ok_or_else(|| connection.failed("the other node is gone"))?;
        let is_tls = view.topology.nodes.get(&from).is_some_and(|from| from.addresses.tls_port != 0);
        let (port, limit) = (to.addresses.port_for(is_tls).to_string(), MIGRATE_TIMEOUT_MS.to_string());
        let mut migrate = vec!["MIGRATE", machine(to), &port, "", "0", &limit];
        migrate.extend((duplicates == Duplicates::Replace).then_some("REPLACE"));
        migrate.extend(self.password.iter().flat_map(|password| ["AUTH", password]));
        migrate.push("KEYS");
        let (slot, mut batch) = (slot.to_string(), BATCH);
        loop {
            let most = batch.to_string();
            let keys =
                connection.call(&[b"CLUSTER", b"GETKEYSINSLOT", slot.as_bytes(), most.as_bytes()]).await?;
            let Some(first) = keys.first() else { return Ok(()) };
            let words = migrate.iter().map(|word| word.as_bytes()).chain(keys.iter().map(Vec::as_slice));
            connection.enqueue(&words.collect::<Vec<_>>());
            match connection.read_reply().await? {
                Ok(_) => {}
                Err(why) if !why.contains("BUSYKEY") => return Err(connection.failed(why)),
                // BUSYKEY does not name the key, so continue one key at a time.
                Err(_) if keys.len() > 1 => batch = 1,
                Err(_) if duplicates == Duplicates::DropSource => {
                    connection.call(&[b"ASKING"]).await?;
                    connection.call(&[b"UNLINK", first]).await?;
                }
                Err(_) => {
                    return Err(KeysError::Duplicates {
                        at: connection.at,
                        key: first.escape_ascii().to_string(),
                    });
                }
            }
        }
    }

    async fn dial(&self, view: &View, node: NodeId) -> Result<NodeConnection, KeysError> {
        let (at, net) = (view.address(node), Env::real().net);
        let addresses =
            view.topology.nodes.get(&node).map(|row| &row.addresses).filter(|it| it.tls_port != 0);
        let stream = match (addresses, &self.tls) {
            (Some(of), Some(tls)) => {
                within(CONNECT_TIMEOUT, tls.connect(&address(&Addresses { port: of.tls_port, ..of.clone() })))
                    .await
            }
            _ => within(CONNECT_TIMEOUT, net.connect(&at)).await,
        };
        let stream = stream.map_err(|why| KeysError::Failed { at: at.clone(), why: why.to_string() })?;
        let mut connection = NodeConnection { at, stream: BufReader::new(stream), unsent: Vec::new() };
        if let Some(password) = &self.password {
            connection.call(&[b"AUTH", password.as_bytes()]).await?;
        }
        Ok(connection)
    }
}

/// A RESP connection to one node.
struct NodeConnection {
    at: String,
    stream: BufReader<Stream>,
    unsent: Vec<u8>,
}

impl NodeConnection {
    fn failed(&self, why: impl ToString) -> KeysError {
        let (at, why) = (self.at.clone(), why.to_string());
        match why.starts_with("NOAUTH") || why.starts_with("WRONGPASS") {
            true => KeysError::Password { at },
            false => KeysError::Failed { at, why },
        }
    }

    /// Queries the load of each slot of `shard`, retrying until the node's slots agree with `view`.
    async fn loads(
        &mut self,
        view: &View,
        shard: ShardId,
        metric: &[u8],
    ) -> Result<BTreeMap<Slot, u64>, KeysError> {
        for _ in 0..SLOT_STATS_TRIES_MAX {
            let words = self.call(&[b"CLUSTER", b"SLOT-STATS", b"SLOTSRANGE", b"0", b"16383"]).await?;
            // The reply has a slot number, then pairs of metric name and value, for each slot.
            let (mut words, mut slot, mut loads) = (words.iter(), None, BTreeMap::new());
            while let Some(word) = words.next() {
                if let Some(number) = number(word) {
                    slot = Slot::new(number);
                } else if let Some(load) = words.next().filter(|_| word == metric) {
                    loads.extend(slot.zip(number::<u64>(load)));
                }
            }
            if agrees(view, shard, &loads) {
                return Ok(loads);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Err(self.failed("it lags behind the meta group, or slots have moved meanwhile; try again"))
    }

    fn enqueue(&mut self, words: &[&[u8]]) {
        self.unsent.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            self.unsent.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }
    }

    async fn read_reply(&mut self) -> Result<RespReply, KeysError> {
        within(REPLY_TIMEOUT, self.exchange()).await.map_err(|why| self.failed(why))
    }

    async fn call(&mut self, words: &[&[u8]]) -> Result<Vec<Vec<u8>>, KeysError> {
        self.enqueue(words);
        self.read_reply().await?.map_err(|why| self.failed(why))
    }

    /// Sends the queued commands and reads one reply. It allocates only for bytes that have arrived, so a
    /// bogus length in the reply cannot exhaust memory (I12).
    async fn exchange(&mut self) -> io::Result<RespReply> {
        self.stream.write_all(&std::mem::take(&mut self.unsent)).await?;
        let garbled = || io::Error::other("it closed the connection, or does not speak RESP");
        let (mut words, mut due) = (Vec::new(), 1usize);
        while due > 0 {
            let (mut head, mut word) = (Vec::new(), Vec::new());
            (&mut self.stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut head).await?;
            due -= 1;
            match head.strip_suffix(b"\r\n").filter(|_| words.len() < REPLY_VALUES_MAX) {
                Some([b'-', why @ ..]) => return Ok(Err(String::from_utf8_lossy(why).into_owned())),
                Some([b'+' | b':', word @ ..]) => words.push(word.to_vec()),
                Some([b'*', count @ ..]) => due = due.saturating_add(number(count).ok_or_else(garbled)?),
                Some([b'$', length @ ..]) => {
                    (&mut self.stream)
                        .take(number(length).ok_or_else(garbled)?)
                        .read_to_end(&mut word)
                        .await?;
                    self.stream.read_exact(&mut [0; 2]).await?;
                    words.push(word);
                }
                Some(_) | None => return Err(garbled()),
            }
        }
        Ok(Ok(words))
    }
}

/// Returns whether `reported` has exactly the slots that `view` assigns to `shard`. Migrating slots may be on
/// either side.
pub(super) fn agrees(view: &View, shard: ShardId, reported: &BTreeMap<Slot, u64>) -> bool {
    let topology = &view.topology;
    Slot::all().all(|slot| {
        reported.contains_key(&slot) == (topology.owner(slot) == Some(shard))
            || topology.migration_of(slot).is_some()
    })
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(limit, work).await?
}

fn number<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    std::str::from_utf8(word).ok()?.parse().ok()
}
