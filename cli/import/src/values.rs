//! Reads whole values with DUMP, and their expiry times.
//!
//! Redis counts unsent replies towards `maxmemory`, so a long pipeline of DUMPs can make it evict keys. The
//! fetcher therefore asks for the sizes of the keys first, and splits its pipelines by them.

use crate::client::{Client, Request, check_reply};
use crate::resp::{self, Reply};
use crate::selection::{Key, Selection};
use crate::{Result, unix_ms};
use bytes::Bytes;

/// Maximum bytes of values in one pipeline. A larger value is read alone.
const PIPELINE_BYTES_MAX: usize = 512 << 10;
/// Maximum keys in one pipeline to a server that refuses MEMORY USAGE.
const UNMEASURED_KEYS_MAX: usize = 32;
/// One call of `Fetcher::fetch` sends no further pipeline once it has read this many bytes of values.
const BATCH_BYTES: usize = 4 << 20;
const BATCH_KEYS_MAX: usize = 1024;

/// A value as RESTORE takes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Dump {
    pub(crate) payload: Bytes,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub(crate) expires: Option<u64>,
}

/// Reads values from one server or cluster.
pub(crate) struct Fetcher {
    /// PEXPIRETIME, or PTTL on a server before Redis 7.
    pub(crate) expiry_command: &'static str,
    /// How many keys the next call of [`Self::fetch`] should ask for.
    pub(crate) batch: usize,
    /// False once the server has refused MEMORY USAGE.
    can_measure: bool,
    /// The size in bytes that is assumed for a key when MEMORY USAGE was not used: that of the largest recent
    /// value, halved with each pipeline.
    assumed_bytes: usize,
}

/// Returns how many of the first keys, whose `sizes` are given in bytes, fit into one pipeline. That is at
/// least one.
fn fitting(sizes: &[usize]) -> usize {
    let mut total = 0_usize;
    let fits = |size: &&usize| {
        total = total.saturating_add(**size);
        total <= PIPELINE_BYTES_MAX
    };
    sizes.iter().take_while(fits).count().max(1)
}

impl Fetcher {
    pub(crate) async fn new(client: &mut Client) -> Result<Self> {
        // Probe whether the server knows PEXPIRETIME. Without a key the command is not redirected, and no key
        // pattern of an ACL applies.
        let (node, command) = (client.endpoint.address.clone(), resp::encode(&["PEXPIRETIME"]));
        let reply = client.retry(async |client| client.call(&node, 0, &command).await).await?;
        let is_known = matches!(reply, Reply::Error(why) if why.contains("wrong number of arguments"));
        Ok(Self {
            expiry_command: if is_known { "PEXPIRETIME" } else { "PTTL" },
            batch: BATCH_KEYS_MAX,
            can_measure: true,
            assumed_bytes: PIPELINE_BYTES_MAX,
        })
    }

    /// Reads the values of the first few of `keys`: at least one, and no more once `BATCH_BYTES` have been
    /// read. A key that does not exist gives `None`.
    pub(crate) async fn fetch(
        &mut self,
        client: &mut Client,
        keys: &[(u8, &[u8])],
    ) -> Result<Vec<Option<Dump>>> {
        let sizes = if keys.len() > 1 { self.measure(client, keys).await? } else { None };
        let (mut dumps, mut bytes) = (Vec::new(), 0);
        while dumps.len() < keys.len() && bytes < BATCH_BYTES {
            let (start, mut largest) = (dumps.len(), 1);
            let count = match &sizes {
                Some(sizes) => fitting(&sizes[start..]),
                None => (PIPELINE_BYTES_MAX / self.assumed_bytes).clamp(1, UNMEASURED_KEYS_MAX),
            };
            dumps.extend(self.read(client, &keys[start..keys.len().min(start + count)]).await?);
            for dump in dumps[start..].iter().flatten() {
                bytes += dump.payload.len();
                largest = largest.max(dump.payload.len());
            }
            self.assumed_bytes = largest.max(self.assumed_bytes / 2);
        }
        // Ask for at most twice as many keys next time. If the values are large, few keys are read, and the
        // sizes of the others would have been requested in vain.
        let base = if dumps.len() < keys.len() { dumps.len() } else { self.batch };
        self.batch = BATCH_KEYS_MAX.min(base * 2);
        Ok(dumps)
    }

    /// Returns the memory of each key in bytes, or `None` if the server refuses MEMORY USAGE.
    pub(crate) async fn measure(
        &mut self,
        client: &mut Client,
        keys: &[(u8, &[u8])],
    ) -> Result<Option<Vec<usize>>> {
        if !self.can_measure {
            return Ok(None);
        }
        // `SAMPLES 0` measures every element, because a sample of a collection can miss its large ones.
        let requests = keys.iter().map(|(db, key)| {
            Request::new(*db, key, resp::encode::<&[u8]>(&[b"MEMORY", b"USAGE", key, b"SAMPLES", b"0"]))
        });
        let size = |reply| match reply {
            Reply::Integer(bytes) => usize::try_from(bytes).ok(),
            Reply::Nil => Some(0),
            Reply::Text(_) | Reply::Error(_) | Reply::Array(_) => None,
        };
        let sizes: Option<Vec<usize>> = client.run(requests.collect()).await?.into_iter().map(size).collect();
        self.can_measure = sizes.is_some();
        Ok(sizes)
    }

    /// Reads `keys` in one pipeline.
    async fn read(&self, client: &mut Client, keys: &[(u8, &[u8])]) -> Result<Vec<Option<Dump>>> {
        // Send DUMP last. Its unsent reply counts towards `maxmemory`, so any command after the DUMP of a
        // large value could make Redis evict keys.
        let commands = [self.expiry_command, "DUMP"];
        let requests = keys.iter().flat_map(|(db, key)| {
            commands.map(|command| Request::new(*db, key, resp::encode(&[command.as_bytes(), key])))
        });
        let mut replies = client.run(requests.collect()).await?.into_iter();
        let (label, mut dumps) = (format!("the {}", client.endpoint.name), Vec::new());
        while let (Some(expiry), Some(payload)) = (replies.next(), replies.next()) {
            let (payload, expiry) =
                (check_reply(payload, "DUMP", &label)?, check_reply(expiry, self.expiry_command, &label)?);
            dumps.push(self.dump(&payload, &expiry));
        }
        Ok(dumps)
    }

    /// Combines the replies to DUMP and to the expiry command. Returns `None` if either shows no key, since
    /// it may have been created or deleted between the two.
    pub(crate) fn dump(&self, payload: &Reply, expiry: &Reply) -> Option<Dump> {
        let (Reply::Text(payload), Reply::Integer(time @ -1..)) = (payload, expiry) else { return None };
        let base = if self.expiry_command == "PTTL" { unix_ms() } else { 0 };
        let expires = u64::try_from(*time).ok().map(|time| base.saturating_add(time));
        Some(Dump { payload: payload.clone(), expires })
    }
}

/// Reads the first few of `keys` from both `sides`, the source and the target: at least one key, and at most
/// the smaller `Fetcher::batch`.
pub(crate) async fn fetch_pairs<'k>(
    sides: [(&mut Fetcher, &mut Client); 2],
    keys: impl Iterator<Item = &'k Key>,
    selection: &Selection,
) -> Result<Vec<[Option<Dump>; 2]>> {
    let [(source_fetcher, source), (target_fetcher, target)] = sides;
    let (at_source, at_target): (Vec<_>, Vec<_>) = keys
        .take(source_fetcher.batch.min(target_fetcher.batch))
        .map(|key| ((key.db, &*key.name), (selection.target_db(key.db), &*key.name)))
        .unzip();
    let (at_source, at_target) =
        tokio::try_join!(source_fetcher.fetch(source, &at_source), target_fetcher.fetch(target, &at_target))?;
    Ok(at_source.into_iter().zip(at_target).map(<[_; 2]>::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_ends_before_the_value_that_would_exceed_its_limit() {
        const HALF: usize = PIPELINE_BYTES_MAX / 2;
        assert_eq!(fitting(&[1, 0, 1]), 3);
        assert_eq!(fitting(&[HALF, HALF, 1]), 2);
        assert_eq!(fitting(&[1, usize::MAX, 1]), 1);
        assert_eq!(fitting(&[PIPELINE_BYTES_MAX + 1, 0]), 1);
    }
}
