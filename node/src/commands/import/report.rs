//! The report of the keys that an import leaves out or doubts.

use super::NAME_BYTES_MAX;
use std::collections::BTreeSet;
use std::fmt;

/// Maximum number of unsupported keys that a report lists. Each name is truncated to `NAME_BYTES_MAX`.
const LISTED_KEYS_MAX: usize = 100;

/// A way to avoid losing the keys that `--leave-out-unknown` would drop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Remedy {
    Rewrite,
    Databases,
    RuleSlots,
}

/// A bounded list of keys for a report, each with a remark.
#[derive(Debug, Default)]
pub(super) struct KeyList {
    pub(super) named: BTreeSet<String>,
    are_more: bool,
}

/// A report of the keys that this node cannot import.
#[derive(Debug, Default)]
pub(crate) struct UnsupportedKeys {
    pub(super) keys: KeyList,
    pub(super) remedies: BTreeSet<Remedy>,
}

impl UnsupportedKeys {
    pub(in crate::commands) fn is_empty(&self) -> bool {
        self.keys.named.is_empty()
    }

    /// Returns advice for the operator. The remedies that preserve the keys come first, and the option that
    /// drops them last.
    pub(in crate::commands) fn advice(&self) -> String {
        let remedies = self.remedies.iter().map(|remedy| match remedy {
            Remedy::Rewrite => {
                "First run BGREWRITEAOF on the server that wrote the files and take the new files, which have only the current values. "
            }
            Remedy::RuleSlots => {
                "In a sharded cluster, the two keys of a compaction rule need the same hash tag. RENAME them on the server that wrote the files, run BGREWRITEAOF or SAVE there, and take the new files. A key that is named only for its rule is loaded in any case, but the rule has no effect. "
            }
            Remedy::Databases => {
                "To keep the keys of another database, start a standalone node with enough --databases, or MOVE them to database 0 there. From that node, `capstan import` through a gateway port copies the databases 1 to 15 into a cluster. "
            }
        });
        remedies.chain(["With --leave-out-unknown yes the node starts without the named keys"]).collect()
    }
}

impl fmt::Display for UnsupportedKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.keys.fmt(f)
    }
}

impl KeyList {
    pub(super) fn note(&mut self, key: &[u8], what: impl fmt::Display) {
        self.named.insert(format!("'{}' ({what})", key[..key.len().min(NAME_BYTES_MAX)].escape_ascii()));
        self.are_more |= self.named.len() > LISTED_KEYS_MAX && self.named.pop_last().is_some();
    }
}

impl fmt::Display for KeyList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.named.iter().map(String::as_str).chain(self.are_more.then_some("and more"));
        f.write_str(&names.collect::<Vec<_>>().join(", "))
    }
}
