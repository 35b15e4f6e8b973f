//! The longest common subsequence (LCS) algorithm. It uses the same table and backtracking as Redis, so that
//! it picks the same result among subsequences of equal length. The caller must limit the table's size
//! ([`table_size`]).

/// A run of consecutive bytes of the common subsequence, with its location in both strings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Match {
    /// The first and last index in the first string.
    pub a: (usize, usize),
    /// The first and last index in the second string.
    pub b: (usize, usize),
}

impl Match {
    /// Returns the length of the match in bytes.
    #[must_use]
    pub(crate) const fn bytes(&self) -> usize {
        self.a.1 - self.a.0 + 1
    }
}

/// The longest common subsequence of two strings.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Common {
    pub bytes: Vec<u8>,
    /// The contiguous ranges of the subsequence, from last to first.
    pub matches: Vec<Match>,
}

/// Returns the size in bytes of the dynamic programming table for strings of lengths `a` and `b`.
#[must_use]
pub(crate) const fn table_size(a: usize, b: usize) -> usize {
    (a + 1).saturating_mul(b + 1).saturating_mul(size_of::<u32>())
}

/// Returns the length of the longest common subsequence. Keeps only one row of the dynamic programming table
/// in memory.
#[must_use]
pub(crate) fn length(a: &[u8], b: &[u8]) -> usize {
    let mut row = vec![0u32; b.len() + 1];
    for &x in a {
        let mut diagonal = 0;
        for (j, &y) in b.iter().enumerate() {
            let above = row[j + 1];
            row[j + 1] = if x == y { diagonal + 1 } else { above.max(row[j]) };
            diagonal = above;
        }
    }
    row[b.len()] as usize
}

/// Returns the longest common subsequence and its contiguous ranges.
#[must_use]
pub(crate) fn common(a: &[u8], b: &[u8]) -> Common {
    let width = b.len() + 1;
    let mut table = vec![0u32; (a.len() + 1) * width];
    for (i, x) in a.iter().enumerate() {
        for (j, y) in b.iter().enumerate() {
            table[(i + 1) * width + j + 1] = if x == y {
                table[i * width + j] + 1
            } else {
                table[i * width + j + 1].max(table[(i + 1) * width + j])
            };
        }
    }
    let mut found = Common::default();
    let (mut i, mut j) = (a.len(), b.len());
    let mut open: Option<Match> = None;
    while i > 0 && j > 0 {
        if a[i - 1] == b[j - 1] {
            found.bytes.push(a[i - 1]);
            i -= 1;
            j -= 1;
            // Extend the range that is being built, if there is one. It is adjacent to this byte, because any
            // mismatch ends the range.
            open = Some(match open {
                Some(m) => Match { a: (i, m.a.1), b: (j, m.b.1) },
                None => Match { a: (i, i), b: (j, j) },
            });
        } else {
            if table[(i - 1) * width + j] > table[i * width + j - 1] {
                i -= 1;
            } else {
                j -= 1;
            }
            found.matches.extend(open.take());
        }
    }
    found.matches.extend(open);
    found.bytes.reverse();
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn example_from_the_redis_docs() {
        let found = common(b"ohmytext", b"mynewtext");
        assert_eq!(found.bytes, b"mytext");
        assert_eq!(found.matches, [Match { a: (4, 7), b: (5, 8) }, Match { a: (2, 3), b: (0, 1) }]);
        assert_eq!(length(b"ohmytext", b"mynewtext"), 6);
    }

    proptest! {
        #[test]
        fn matches_make_up_the_subsequence(a in "[ab]{0,12}", b in "[abc]{0,12}") {
            let (a, b) = (a.as_bytes(), b.as_bytes());
            let found = common(a, b);
            prop_assert_eq!(found.bytes.len(), length(a, b));
            let mut joined = Vec::new();
            for m in found.matches.iter().rev() {
                prop_assert_eq!(&a[m.a.0..=m.a.1], &b[m.b.0..=m.b.1]);
                joined.extend_from_slice(&a[m.a.0..=m.a.1]);
            }
            prop_assert_eq!(joined, found.bytes);
        }
    }
}
