//! Reads whole values with DUMP, and their expiry times.

use crate::client::{Client, Request, accepted};
use crate::resp::{self, Reply};
use crate::{Result, unix_ms};
use bytes::Bytes;

/// A batch is sized for this many bytes, going by the values of the batch before it.
const BATCH_BYTES: usize = 4 << 20;
const BATCH_KEYS_MAX: usize = 1024;
const FIRST_BATCH_KEYS: usize = 32;

/// A value as RESTORE takes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Dump {
    pub(crate) payload: Bytes,
    /// In milliseconds since 1970.
    pub(crate) expires: Option<u64>,
}

/// Reads values from one server or cluster.
pub(crate) struct Fetcher {
    /// PEXPIRETIME, or PTTL on a server before Redis 7.
    pub(crate) expiry_command: &'static str,
    /// How many keys the next call of [`Self::fetch`] should ask for.
    pub(crate) batch: usize,
}

impl Fetcher {
    pub(crate) async fn new(client: &mut Client) -> Result<Self> {
        // Without a key the command is not redirected, and no key pattern of an ACL applies.
        let node = client.endpoint.address.clone();
        let reply = client.call(&node, 0, &resp::encode(&["PEXPIRETIME"])).await?;
        let is_known = matches!(reply, Reply::Error(why) if why.contains("wrong number of arguments"));
        Ok(Self { expiry_command: if is_known { "PEXPIRETIME" } else { "PTTL" }, batch: FIRST_BATCH_KEYS })
    }

    /// The value of each key, or nothing if it does not exist.
    pub(crate) async fn fetch<'k>(
        &mut self,
        client: &mut Client,
        keys: impl Iterator<Item = (u8, &'k [u8])>,
    ) -> Result<Vec<Option<Dump>>> {
        let commands = ["DUMP", self.expiry_command];
        let requests = keys.flat_map(|(db, key)| {
            commands.map(|command| Request::new(db, key, resp::encode(&[command.as_bytes(), key])))
        });
        let mut replies = client.run(requests.collect()).await?.into_iter();
        let (label, mut dumps) = (format!("the {}", client.endpoint.name), Vec::new());
        while let (Some(payload), Some(expiry)) = (replies.next(), replies.next()) {
            let (payload, expiry) =
                (accepted(payload, "DUMP", &label)?, accepted(expiry, commands[1], &label)?);
            dumps.push(self.dump(&payload, &expiry));
        }
        let bytes: usize = dumps.iter().flatten().map(|dump| dump.payload.len()).sum();
        if !dumps.is_empty() {
            let fitting = BATCH_BYTES / (bytes / dumps.len()).max(1);
            self.batch = fitting.clamp(1, BATCH_KEYS_MAX.min(self.batch * 2));
        }
        Ok(dumps)
    }

    /// Joins the replies to DUMP and to the expiry command. The key may have gone between the two.
    pub(crate) fn dump(&self, payload: &Reply, expiry: &Reply) -> Option<Dump> {
        let (Reply::Text(payload), Reply::Integer(time @ -1..)) = (payload, expiry) else { return None };
        let base = if self.expiry_command == "PTTL" { unix_ms() } else { 0 };
        let expires = u64::try_from(*time).ok().map(|time| base.saturating_add(time));
        Some(Dump { payload: payload.clone(), expires })
    }
}
