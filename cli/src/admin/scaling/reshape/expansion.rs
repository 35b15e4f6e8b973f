//! Keeps the keys that move one by one from evicting others, if their source compresses them.
//!
//! The plan was admitted by the size that the keys have on the source. The target has other dictionaries, or none, and
//! stores the keys like any write. So each batch is limited to what would fit there without compression.

use crate::admin::client_port::{NodeConnection, NodeError, number};

/// The most memory that a value takes when it is expanded. A longer value is never compressed.
const EXPANDED_BYTES_MAX: u64 = 80 << 10;
/// This fraction of `maxmemory` stays free, because a node begins to evict a little below its limit.
const MARGIN_DIVISOR: u64 = 32;

/// What a node's `INFO memory` says.
pub(super) struct Memory(String);

impl Memory {
    pub(super) async fn of(node: &mut NodeConnection) -> Result<Self, NodeError> {
        Ok(Self(String::from_utf8_lossy(&node.call(&[b"INFO", b"memory"]).await?.concat()).into_owned()))
    }

    fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    fn bytes(&self, name: &str) -> u64 {
        self.field(name).and_then(|text| number(text.as_bytes())).unwrap_or(0)
    }

    pub(super) fn has_compressed_values(&self) -> bool {
        self.bytes("compressed_values") > 0
    }

    /// Returns how many more compressed values the node can take without an eviction.
    pub(super) fn room_in_values(&self) -> usize {
        let limit = self.bytes("maxmemory");
        if limit == 0 || self.field("maxmemory_policy") == Some("noeviction") {
            return usize::MAX;
        }
        let used = self.bytes("used_memory").saturating_sub(self.bytes("mem_not_counted_for_evict"));
        let free = (limit - limit / MARGIN_DIVISOR).saturating_sub(used);
        usize::try_from(free / EXPANDED_BYTES_MAX).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_would_evict_limits_a_batch() {
        let room = |used: u64, limit: u64, policy: &str| {
            Memory(format!("used_memory:{used}\r\nmaxmemory:{limit}\r\nmaxmemory_policy:{policy}\r\n"))
                .room_in_values()
        };
        assert_eq!([room(9, 0, "allkeys-lru"), room(9, 9, "noeviction")], [usize::MAX; 2]);
        assert_eq!(
            [room(30 << 20, 32 << 20, "allkeys-lru"), room(31 << 20, 32 << 20, "volatile-lru")],
            [12, 0]
        );
    }
}
