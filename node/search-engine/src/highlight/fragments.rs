//! Chooses the parts of a text that SUMMARIZE returns.

use super::options::Summary;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

/// Returns ascending ranges of words that do not overlap. `marks` tells for each word whether it matches.
///
/// The groups with the most matches are chosen, and filled up with the words around them. A text without matches
/// gives its start.
pub(super) fn choose(marks: &[bool], summary: &Summary) -> Vec<Range<usize>> {
    let (groups, len) = (best_groups(marks, summary), summary.fragment_words);
    if groups.is_empty() {
        let start = 0..marks.len().min(len.saturating_mul(summary.fragments_max));
        return vec![start];
    }
    let mut fragments: Vec<Range<usize>> = Vec::with_capacity(groups.len());
    for (position, group) in groups.iter().enumerate() {
        let free_start = fragments.last().map_or(0, |earlier| earlier.end);
        let free_end = groups.get(position + 1).map_or(marks.len(), |later| later.start);
        let centered_start = group.start.saturating_sub((len - group.len()) / 2).max(free_start);
        let end = centered_start.saturating_add(len).min(free_end);
        fragments.push(end.saturating_sub(len).max(free_start)..end);
    }
    fragments
}

/// Returns ascending ranges that begin and end with a match, and fit into a fragment.
fn best_groups(marks: &[bool], summary: &Summary) -> Vec<Range<usize>> {
    // The worst group is on top.
    let mut best = BinaryHeap::new();
    let mut matches = (0..marks.len()).filter(|word| marks[*word]).peekable();
    while let Some(first) = matches.next() {
        let (mut last, mut count) = (first, 1_usize);
        while let Some(word) = matches.next_if(|word| word - first < summary.fragment_words) {
            (last, count) = (word, count + 1);
        }
        best.push((Reverse(count), first, last));
        if best.len() > summary.fragments_max {
            best.pop();
        }
    }
    let mut groups = Vec::from_iter(best.into_iter().map(|(_, first, last)| first..last + 1));
    groups.sort_unstable_by_key(|group| group.start);
    groups
}
