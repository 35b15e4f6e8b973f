//! Reads whole values with DUMP, and what a payload lacks: the expiry time and the mark of BLESS.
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

/// The flag of BLESS that protects a key from eviction.
pub(crate) const NO_EVICT: &[u8] = b"NO-EVICT";
/// The RDB types of hashes and sets with expiring elements.
pub(crate) const EXPIRING_COLLECTIONS: [u8; 6] = [22, 23, 24, 25, 34, 35];

/// A value as RESTORE takes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Dump {
    pub(crate) payload: Bytes,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub(crate) expires: Option<u64>,
    /// Whether BLESS protects the key from eviction.
    pub(crate) is_protected: bool,
    /// Whether `is_protected` could be read. It cannot if the server's ACL forbids BLESS GET.
    pub(crate) is_mark_known: bool,
}

impl Dump {
    /// Returns the RDB type and the RDB version of the payload.
    pub(crate) fn form(&self) -> Option<(u8, u16)> {
        let [form, .., low, high, _, _, _, _, _, _, _, _] = self.payload[..] else { return None };
        Some((form, u16::from_le_bytes([low, high])))
    }

    /// Names the type of the value, if it is a built-in type of another server that Capstan does not have.
    pub(crate) fn foreign_type(&self) -> Option<&'static str> {
        match self.form()? {
            (23, 81..) => Some("a path hash of Valkey"),
            (33, 15) | (36, 16..80) => Some("a GCRA rate limit of Redis"),
            (33..=37, 9) => Some("a filter or sketch of Dragonfly"),
            _ => None,
        }
    }
}

/// When a key expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// In milliseconds since the Unix epoch.
    At(u64),
    Never,
    /// The key does not exist.
    Gone,
}

/// Whether the marks of BLESS can be read from a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Marks {
    /// The server has no BLESS, and so no marks.
    Absent,
    Readable,
    /// The server's ACL forbids BLESS GET.
    Forbidden,
}

/// Reads values from one server or cluster.
pub(crate) struct Fetcher {
    /// PEXPIRETIME, or PTTL on a server before Redis 7.
    expiry_command: &'static str,
    pub(crate) marks: Marks,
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

/// Returns whether the server knows a command that needs a key. Without the key it is not redirected, and no ACL applies.
async fn knows(client: &mut Client, words: &[&str]) -> Result<bool> {
    let (node, command) = (client.endpoint.address.clone(), resp::encode(words));
    let reply = client.retry(async |client| client.call(&node, 0, &command).await).await?;
    Ok(matches!(reply, Reply::Error(why) if why.contains("wrong number of arguments")))
}

impl Fetcher {
    pub(crate) async fn new(client: &mut Client) -> Result<Self> {
        Ok(Self {
            expiry_command: if knows(client, &["PEXPIRETIME"]).await? { "PEXPIRETIME" } else { "PTTL" },
            marks: if knows(client, &["BLESS", "GET"]).await? { Marks::Readable } else { Marks::Absent },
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

    /// Returns the commands that read `key`.
    pub(crate) fn commands(&self, key: &[u8]) -> impl Iterator<Item = Vec<u8>> + use<> {
        let mark = (self.marks == Marks::Readable).then(|| resp::encode::<&[u8]>(&[b"BLESS", b"GET", key]));
        // Send DUMP last. Its unsent reply counts towards `maxmemory`, so any command after the DUMP of a
        // large value could make Redis evict keys.
        mark.into_iter()
            .chain([self.expiry_command, "DUMP"].map(|name| resp::encode(&[name.as_bytes(), key])))
    }

    /// Reads `keys` in one pipeline.
    async fn read(&mut self, client: &mut Client, keys: &[(u8, &[u8])]) -> Result<Vec<Option<Dump>>> {
        let requests = keys
            .iter()
            .flat_map(|(db, key)| self.commands(key).map(|command| Request::new(*db, key, command)));
        let replies = client.run(requests.collect()).await?;
        let (label, mut dumps) = (format!("the {}", client.endpoint.name), Vec::new());
        for replies in replies.chunks(2 + usize::from(self.marks == Marks::Readable)) {
            for (reply, command) in replies.iter().rev().zip(["DUMP", self.expiry_command]) {
                check_reply(reply.clone(), command, &label)?;
            }
            // BLESS GET also fails if the key is gone.
            if matches!(replies, [Reply::Error(why), _, _] if why.starts_with("NOPERM")) {
                self.marks = Marks::Forbidden;
            }
            dumps.push(self.dump(replies));
        }
        Ok(dumps)
    }

    /// Reads only the expiry times of `keys`.
    pub(crate) async fn expiries(&self, client: &mut Client, keys: &[Key]) -> Result<Vec<Expiry>> {
        let command = |key: &Key| resp::encode(&[self.expiry_command.as_bytes(), &key.name]);
        let requests = keys.iter().map(|key| Request::new(key.db, &key.name, command(key)));
        Ok(client.run(requests.collect()).await?.iter().map(|reply| self.expiry(reply)).collect())
    }

    /// Interprets the reply to `expiry_command`. An error counts as a missing key.
    fn expiry(&self, reply: &Reply) -> Expiry {
        let Reply::Integer(time @ -1..) = reply else { return Expiry::Gone };
        let base = if self.expiry_command == "PTTL" { unix_ms() } else { 0 };
        u64::try_from(*time).map_or(Expiry::Never, |time| Expiry::At(base.saturating_add(time)))
    }

    /// Combines the replies to [`Self::commands`]. Returns `None` if one shows no key, since it may have been
    /// created or deleted between them.
    pub(crate) fn dump(&self, replies: &[Reply]) -> Option<Dump> {
        let [mark @ .., expiry, payload] = replies else { return None };
        let is_protected =
            mark.iter().flat_map(Reply::items).any(|flag| flag.bytes().eq_ignore_ascii_case(NO_EVICT));
        let Reply::Text(payload) = payload else { return None };
        let expires = match self.expiry(expiry) {
            Expiry::At(ms) => Some(ms),
            Expiry::Never => None,
            Expiry::Gone => return None,
        };
        Some(Dump {
            payload: payload.clone(),
            expires,
            is_protected,
            is_mark_known: self.marks != Marks::Forbidden,
        })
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
    fn mark_is_read_only_from_a_server_that_has_it() {
        let fetcher = |marks| Fetcher {
            expiry_command: "PEXPIRETIME",
            marks,
            batch: 1,
            can_measure: true,
            assumed_bytes: 1,
        };
        assert_eq!(
            [Marks::Absent, Marks::Readable].map(|marks| fetcher(marks).commands(b"k").count()),
            [2, 3]
        );
        let is_protected = |mark: &[Reply]| {
            let replies = [mark, &[Reply::Integer(-1), Reply::Text("payload".into())]].concat();
            fetcher(Marks::Readable).dump(&replies).unwrap().is_protected
        };
        assert!(is_protected(&[Reply::Array(vec![Reply::Text(NO_EVICT.into())])]));
        assert!(!is_protected(&[Reply::Array(Vec::new())]) && !is_protected(&[]));
    }

    #[test]
    fn type_of_another_server_is_told_from_ours_by_its_version() {
        let name = |form, version| {
            let payload = [&[form, 0, version, 0][..], &[0; 8]].concat().into();
            Dump { payload, expires: None, is_protected: false, is_mark_known: true }.foreign_type()
        };
        assert_eq!(
            [name(23, 81), name(36, 17)],
            [Some("a path hash of Valkey"), Some("a GCRA rate limit of Redis")]
        );
        assert_eq!([name(23, 12), name(33, 17), name(35, 17)], [None; 3]);
    }

    #[test]
    fn a_pipeline_ends_before_the_value_that_would_exceed_its_limit() {
        const HALF: usize = PIPELINE_BYTES_MAX / 2;
        assert_eq!(fitting(&[1, 0, 1]), 3);
        assert_eq!(fitting(&[HALF, HALF, 1]), 2);
        assert_eq!(fitting(&[1, usize::MAX, 1]), 1);
        assert_eq!(fitting(&[PIPELINE_BYTES_MAX + 1, 0]), 1);
    }
}
