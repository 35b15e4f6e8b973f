//! Finds the best matches of a prefix.
//!
//! The search first collects the subtrees in which all entries match equally well. The best score of a subtree is known
//! exactly, so the `count` best entries lie in the `count` best subtrees. The search keeps only those, and replaces them
//! with their children until only entries remain. Its cost therefore does not depend on the number of matches.
//!
//! The candidates stay in the order of their keys, which decides between equal scores.

use crate::dictionary::Dictionary;
use crate::entries::{Entries, Entry};
use crate::prefix::{Matching, Prefix, Progress, Quality, Verdict};
use crate::trie::{BUCKET_MAX, Child, Node, Slot};

/// This many children or slots take as long to check as one element of a work estimate.
const CHECKS_PER_ELEMENT: usize = 8;
/// A subtree with this many different lengths takes one more check to score.
const LENGTHS_PER_CHECK: usize = 48;

#[derive(Debug, Clone, Copy)]
enum Target<'a> {
    Entry(u32),
    Subtree(&'a Node, Quality),
}

#[derive(Debug, Clone, Copy)]
struct Candidate<'a> {
    score: f32,
    target: Target<'a>,
}

struct Search<'a> {
    entries: &'a Entries,
    prefix: &'a Prefix,
    count: usize,
    candidates: Vec<Candidate<'a>>,
    /// The lowest score that can be among the results.
    floor: f32,
    /// Whether `count` of the candidates reach the floor. A later one must then exceed it.
    is_full: bool,
    /// Buffers for the key of an entry, and for the scores of the candidates.
    key: Vec<u8>,
    scores: Vec<f32>,
}

impl Dictionary {
    /// Returns up to `count` matches with their scores, from the best.
    pub(crate) fn suggest(&self, prefix: &Prefix, count: usize) -> Vec<(f32, &Entry)> {
        let mut search = Search {
            entries: self.entries(),
            prefix,
            count: count.clamp(1, self.entries().len().max(1)),
            candidates: Vec::with_capacity(16),
            floor: f32::NEG_INFINITY,
            is_full: false,
            key: Vec::new(),
            scores: Vec::new(),
        };
        search.collect(self.trie().root(), 0, &prefix.start());
        search.descend();
        search.candidates.sort_by(|left, right| right.score.total_cmp(&left.score));
        let entry_of = |candidate: &Candidate<'_>| match candidate.target {
            Target::Entry(id) => Some((candidate.score, &self.entries()[id])),
            Target::Subtree(..) => None,
        };
        search.candidates.iter().filter_map(entry_of).collect()
    }

    /// Estimates the work of following one path from the root to an entry, in elements.
    pub(crate) fn work_of_path(&self) -> usize {
        let lengths = self.trie().root().ratings().count();
        self.trie().path_width() * (1 + lengths / LENGTHS_PER_CHECK) / CHECKS_PER_ELEMENT
    }

    /// Estimates the work of [`Self::suggest`], in elements.
    pub(crate) fn work_of_search(&self, prefix: &Prefix, count: usize) -> usize {
        let len = self.entries().len();
        let turns = match prefix.matching {
            Matching::Strict => 0,
            Matching::Fuzzy => self.trie().turns_along(prefix.folded_bytes().chain([0])),
        };
        // Each turn leads along the rest of the prefix to a bucket, whose texts are read.
        let texts = ((1 + turns) * BUCKET_MAX / 2).min(len);
        let text_work = texts * (1 + prefix.folded_bytes().count() / 16);
        text_work.saturating_add(count.min(len).saturating_mul(self.work_of_path()))
    }
}

impl<'a> Search<'a> {
    /// Offers the matches in `node`, whose keys share `depth` bytes that have led to `progress`.
    fn collect(&mut self, node: &'a Node, depth: usize, progress: &Progress) {
        match node {
            Node::Bucket(slots) => {
                for slot in slots {
                    self.entries[slot.id].text().write_key(&mut self.key);
                    if let Some(quality) = self.prefix.finish(*progress, &self.key[depth..]) {
                        self.offer_entry(*slot, quality);
                    }
                }
            }
            Node::Branch(branch) => match self.prefix.next_bytes(progress) {
                Some(edges) => {
                    for edge in edges {
                        if let Some(child) = branch.child(edge) {
                            self.collect_child(child, depth, progress);
                        }
                    }
                }
                None => {
                    for child in &branch.children {
                        self.collect_child(child, depth, progress);
                    }
                }
            },
        }
    }

    fn collect_child(&mut self, child: &'a Child, depth: usize, progress: &Progress) {
        match self.prefix.step(*progress, child.edge) {
            Verdict::Miss => {}
            Verdict::Match(quality) => self.offer_subtree(child, quality),
            Verdict::Open(next) => self.collect(&child.node, depth + 1, &next),
        }
    }

    /// Replaces the best subtrees with their parts until only the best entries remain.
    fn descend(&mut self) {
        let mut parents = Vec::new();
        self.prune();
        while self.candidates.iter().any(|candidate| matches!(candidate.target, Target::Subtree(..))) {
            std::mem::swap(&mut parents, &mut self.candidates);
            self.is_full = false;
            for parent in parents.drain(..) {
                match parent.target {
                    Target::Entry(_) => self.offer(parent),
                    Target::Subtree(..) if !self.admits(parent.score) => {}
                    Target::Subtree(Node::Bucket(slots), quality) => {
                        slots.iter().for_each(|slot| self.offer_entry(*slot, quality));
                    }
                    Target::Subtree(Node::Branch(branch), quality) => {
                        branch.children.iter().for_each(|child| self.offer_subtree(child, quality));
                    }
                }
            }
            self.prune();
        }
    }

    fn admits(&self, score: f32) -> bool {
        if self.is_full { score > self.floor } else { score >= self.floor }
    }

    fn offer_entry(&mut self, slot: Slot, quality: Quality) {
        self.offer(Candidate {
            score: self.prefix.score(quality, slot.rating),
            target: Target::Entry(slot.id),
        });
    }

    fn offer_subtree(&mut self, child: &'a Child, quality: Quality) {
        if self.admits(self.prefix.ceiling(quality, child.weight_max, child.chars_min)) {
            let scores = child.node.ratings().map(|rating| self.prefix.score(quality, rating));
            let score = scores.fold(f32::NEG_INFINITY, f32::max);
            self.offer(Candidate { score, target: Target::Subtree(&child.node, quality) });
        }
    }

    fn offer(&mut self, candidate: Candidate<'a>) {
        if self.admits(candidate.score) {
            self.candidates.push(candidate);
            if self.candidates.len() / 2 >= self.count {
                self.prune();
            }
        }
    }

    /// Keeps the `count` best candidates, and raises the floor to the last of them.
    fn prune(&mut self) {
        if self.candidates.len() < self.count {
            return;
        }
        self.scores.clear();
        self.scores.extend(self.candidates.iter().map(|candidate| candidate.score));
        let (better, &mut floor, _) =
            self.scores.select_nth_unstable_by(self.count - 1, |left, right| right.total_cmp(left));
        let mut ties = 0..self.count - better.iter().filter(|score| **score > floor).count();
        self.candidates
            .retain(|candidate| candidate.score > floor || candidate.score == floor && ties.next().is_some());
        (self.floor, self.is_full) = (floor, true);
    }
}
