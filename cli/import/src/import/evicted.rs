//! Notices a command that has run on a key which the target had evicted.
//!
//! A command such as RPUSH or TS.ADD would create that key again, with only a part of its value.

use super::copier::Copier;
use crate::client::Request;
use crate::resp::{self, Reply};
use crate::selection::Key;

impl Copier {
    /// Returns the request for `command`, which changes a part of `key` at the target.
    pub(super) fn partial_write(&self, key: &Key, command: Vec<u8>) -> Request {
        if !self.shared.options.allows_eviction {
            return Request::new(key.db, &key.name, command);
        }
        let exists = resp::encode::<&[u8]>(&[b"EXISTS", &key.name]);
        Request::of_several(
            key.db,
            &key.name,
            &[resp::encode(&["MULTI"]), exists, command, resp::encode(&["EXEC"])],
        )
    }

    /// Returns whether `reply` to a [`Self::partial_write`] rules out that the key had been evicted.
    pub(super) fn was_present(&self, reply: &Reply) -> bool {
        !self.shared.options.allows_eviction
            || matches!(reply.items(), [_, _, _, exec] if exec.items().first() == Some(&Reply::Integer(1)))
    }
}
