//! MAXCOUNT and MAXSIZE, which limit the reply of XREAD or XREADGROUP over all its streams.

use capstan_node_store::object::stream::Record;

/// What a reply may still contain. The entry that reaches MAXSIZE is included, so a reader always makes progress.
#[derive(Debug, Clone, Copy)]
pub(super) struct Budget {
    pub(super) entries: usize,
    pub(super) bytes: Option<usize>,
}

impl Budget {
    pub(super) const UNLIMITED: Self = Self { entries: usize::MAX, bytes: None };

    pub(super) fn is_spent(self) -> bool {
        self.entries == 0 || self.bytes == Some(0)
    }

    /// Returns how many of the leading `entries` the reply may contain, and deducts them. `size` returns the bytes of
    /// one entry, and is called only with MAXSIZE.
    pub(super) fn spend<T>(
        &mut self,
        mut entries: impl Iterator<Item = T>,
        size: impl Fn(T) -> usize,
    ) -> usize {
        let before = self.entries;
        while !self.is_spent()
            && let Some(entry) = entries.next()
        {
            self.entries -= 1;
            self.bytes = self.bytes.map(|left| left.saturating_sub(size(entry)));
        }
        before - self.entries
    }
}

/// The approximate size in a reply of a pending entry that has been deleted from its stream.
pub(super) const DELETED_ENTRY_BYTES: usize = 32;

/// Returns the size of an entry in a reply.
pub(super) fn reply_bytes(record: Record<'_>) -> usize {
    let header = |number: usize| "*\r\n".len() + number.max(1).ilog10() as usize + 1;
    let bulk = |text: &[u8]| header(text.len()) + text.len() + "\r\n".len();
    let texts: usize = record.texts().map(bulk).sum();
    header(2) + bulk(record.id.text(&mut [0; 41])) + header(record.text_count()) + texts
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;

    fn with_two_streams() -> TestNode {
        let mut node = TestNode::new();
        for key in ["a", "b"] {
            (1..=3).for_each(|id| _ = node.run_line(&format!("XADD {key} {id}-1 f v")));
            node.run_line(&format!("XGROUP CREATE {key} g 0"));
        }
        node
    }

    /// Runs a read, and returns the number of entries in its reply.
    fn entries(node: &mut TestNode, line: &str) -> usize {
        node.run_line(line).matches("-1").count()
    }

    #[test]
    fn limits_cover_all_streams_and_allow_one_entry() {
        let mut node = with_two_streams();
        // Each entry has 31 bytes.
        for (options, count) in [
            ("COUNT 2 MAXCOUNT 3", 3),
            ("MAXCOUNT 4", 4),
            ("MAXSIZE 1", 1),
            ("MAXSIZE 93", 3),
            ("MAXSIZE 94", 4),
        ] {
            assert_eq!(entries(&mut node, &format!("XREAD {options} STREAMS a b 0 0")), count, "{options}");
        }
        node.expect(&[
            ("XREAD COUNT 2 MAXCOUNT 1 STREAMS a 0", "-ERR MAXCOUNT must be greater than or equal to COUNT"),
            ("XREAD MAXSIZE 0 STREAMS a 0", "-ERR MAXSIZE must be a positive integer"),
        ]);
    }

    #[test]
    fn group_delivers_only_the_entries_in_the_reply() {
        let mut node = with_two_streams();
        for (options, count) in [
            ("MAXCOUNT 4 STREAMS a b > >", 4),
            ("STREAMS a b 0 0", 4),
            ("MAXSIZE 32 STREAMS a b 0 0", 2),
            ("MAXSIZE 1 CLAIM 0 STREAMS b >", 1),
            ("STREAMS a b > >", 2),
        ] {
            assert_eq!(entries(&mut node, &format!("XREADGROUP GROUP g c {options}")), count, "{options}");
        }
    }
}
