//! Interprets replies for the import, and decides which errors are retried. The codec is
//! [`capstan_resp_client`].

use bytes::Bytes;
use capstan_resp_client::{Value, encode_command};

pub(crate) use capstan_resp_client::info_field as field;

/// Errors after which the same command may succeed on the same or another node.
const TRANSIENT: [&str; 10] = [
    "MOVED",
    "ASK",
    "TRYAGAIN",
    "CLUSTERDOWN",
    "LOADING",
    "MASTERDOWN",
    "NOMASTERLINK",
    "BUSY",
    "NOREPLICAS",
    "READONLY",
];
/// The prefixes of transient errors that have no code of their own: `maxclients` is reached, or the fork for
/// a snapshot has failed.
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
    /// Converts a decoded value. Returns `None` for a type that only RESP3 has.
    pub(crate) fn from_value(value: Value) -> Option<Self> {
        Some(match value {
            Value::Simple(bytes) | Value::Bulk(bytes) => Self::Text(bytes),
            Value::Error(bytes) => Self::Error(String::from_utf8_lossy(&bytes).into_owned()),
            Value::Integer(number) => Self::Integer(number),
            Value::Array(items) => {
                Self::Array(items.into_iter().map(Self::from_value).collect::<Option<_>>()?)
            }
            Value::Null => Self::Nil,
            Value::Map(_)
            | Value::Set(_)
            | Value::Push(_)
            | Value::Double(_)
            | Value::Boolean(_)
            | Value::BigNumber(_)
            | Value::Verbatim(..)
            | Value::BulkError(_) => return None,
        })
    }

    /// Returns the content of a status or bulk string, or an empty slice for any other reply.
    pub(crate) fn bytes(&self) -> &[u8] {
        if let Self::Text(bytes) = self { bytes } else { &[] }
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(self.bytes()).into_owned()
    }

    /// Returns the elements of an array, or an empty slice for any other reply.
    pub(crate) fn items(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { &[] }
    }

    /// Joins the replies to commands that are only repeated together: returns the first transient error, or else all
    /// replies as an array.
    pub(crate) fn of_several(replies: Vec<Self>) -> Self {
        replies.iter().find(|reply| reply.is_transient()).cloned().unwrap_or(Self::Array(replies))
    }

    pub(crate) fn is_transient(&self) -> bool {
        let Self::Error(text) = self else { return false };
        let text = cause(text);
        TRANSIENT.contains(&text.split(' ').next().unwrap_or_default())
            || TRANSIENT_TEXTS.iter().any(|start| text.starts_with(start))
    }
}

/// Returns the error for which a server has refused EXEC, or else `error` itself.
pub(crate) fn cause(error: &str) -> &str {
    error.strip_prefix("EXECABORT Transaction discarded because of: ").unwrap_or(error)
}

/// Encodes a command as an array of bulk strings.
pub(crate) fn encode<W: AsRef<[u8]>>(words: &[W]) -> Vec<u8> {
    let mut out = Vec::with_capacity(words.iter().map(|word| word.as_ref().len() + 16).sum());
    encode_command(words, &mut out);
    out
}

pub(crate) fn number<T: std::str::FromStr>(bytes: &[u8]) -> Option<T> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

/// Returns the databases that `INFO keyspace` lists, each with its number of keys.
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
    fn maxclients_and_a_failed_fork_are_transient_errors() {
        for (text, is_transient) in [
            ("ERR max number of clients reached", true),
            ("ERR max number of clients + cluster connections reached", true),
            ("ERR BGSAVE failed, replication can't continue", true),
            ("LOADING Redis is loading the dataset in memory", true),
            ("EXECABORT Transaction discarded because of: READONLY You can't write", true),
            ("BUSYKEY Target key name already exists.", false),
            ("ERR unknown command 'PSYNC'", false),
        ] {
            assert_eq!(Reply::Error(text.into()).is_transient(), is_transient, "{text}");
        }
    }
}
