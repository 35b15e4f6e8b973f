//! RESP2 as a client needs it: commands out, replies in.

use bytes::Bytes;
use std::io::Write;

/// Errors after which the same command may succeed on the same or another node.
const TRANSIENT: [&str; 9] = [
    "MOVED",
    "ASK",
    "TRYAGAIN",
    "CLUSTERDOWN",
    "LOADING",
    "MASTERDOWN",
    "NOMASTERLINK",
    "BUSY",
    "NOREPLICAS",
];
/// The beginnings of such errors that have no code of their own: `maxclients` is reached, or the fork for a snapshot has failed.
const TRANSIENT_TEXTS: [&str; 2] = ["ERR max number of clients", "ERR BGSAVE failed"];

/// A reply, or a command of a replication stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    /// A status or a bulk string.
    Text(Bytes),
    Error(String),
    Integer(i64),
    Array(Vec<Reply>),
    Nil,
}

impl Reply {
    /// The content of a status or bulk string; empty for any other reply.
    pub(crate) fn bytes(&self) -> &[u8] {
        if let Self::Text(bytes) = self { bytes } else { &[] }
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(self.bytes()).into_owned()
    }

    /// The elements of an array; none for any other reply.
    pub(crate) fn items(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { &[] }
    }

    pub(crate) fn is_transient(&self) -> bool {
        let Self::Error(text) = self else { return false };
        TRANSIENT.contains(&text.split(' ').next().unwrap_or_default())
            || TRANSIENT_TEXTS.iter().any(|start| text.starts_with(start))
    }
}

/// A command as an array of bulk strings.
pub(crate) fn encode<W: AsRef<[u8]>>(words: &[W]) -> Vec<u8> {
    let mut out = Vec::with_capacity(words.iter().map(|word| word.as_ref().len() + 16).sum());
    // Writing to a vector cannot fail.
    let _ = write!(out, "*{}\r\n", words.len());
    for word in words.iter().map(AsRef::as_ref) {
        let _ = write!(out, "${}\r\n", word.len());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
    out
}

pub(crate) fn number<T: std::str::FromStr>(bytes: &[u8]) -> Option<T> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

/// A field of INFO.
pub(crate) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// The databases that `INFO keyspace` lists, each with its number of keys.
pub(crate) fn databases(info: &str) -> impl Iterator<Item = (u32, u64)> {
    info.lines().filter_map(|line| {
        let (db, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((db.parse().ok()?, rest.split(',').next()?.parse().ok()?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maxclients_and_a_failed_fork_pass_and_a_refusal_does_not() {
        for (text, is_transient) in [
            ("ERR max number of clients reached", true),
            ("ERR max number of clients + cluster connections reached", true),
            ("ERR BGSAVE failed, replication can't continue", true),
            ("LOADING Redis is loading the dataset in memory", true),
            ("BUSYKEY Target key name already exists.", false),
            ("ERR unknown command 'PSYNC'", false),
        ] {
            assert_eq!(Reply::Error(text.into()).is_transient(), is_transient, "{text}");
        }
    }
}
