//! Builds the dependency graph of transactions, and finds a short cycle in each strongly connected component.
//! Cycles are named as in Adya's thesis.

use super::{Anomaly, Cause};
use crate::history::Op;
use std::collections::{BTreeMap, HashMap, VecDeque};

/// Maximum number of starting edges tried per component and kind of cycle. Any edge yields a cycle of the
/// last kind, so no component is missed.
const STARTS_MAX: usize = 64;

/// Why one transaction precedes another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dependency {
    WriteWrite,
    WriteRead,
    ReadWrite,
    RealTime,
}

use Dependency::{ReadWrite, RealTime, WriteRead, WriteWrite};

/// The kinds of cycle, most severe first: the type of the first edge, and the types allowed for the others.
const KINDS: [(Dependency, &[Dependency]); 8] = [
    (WriteWrite, &[WriteWrite]),
    (WriteRead, &[WriteWrite, WriteRead]),
    (ReadWrite, &[WriteWrite, WriteRead]),
    (ReadWrite, &[WriteWrite, WriteRead, ReadWrite]),
    (WriteWrite, &[WriteWrite, RealTime]),
    (WriteRead, &[WriteWrite, WriteRead, RealTime]),
    (ReadWrite, &[WriteWrite, WriteRead, RealTime]),
    (ReadWrite, &[WriteWrite, WriteRead, ReadWrite, RealTime]),
];

/// The transactions of a cycle, each with its outgoing edge.
type Cycle = Vec<(usize, Dependency)>;

/// The dependency graph. The first nodes are the transactions. The others are their start times, chained in
/// order, so that the real-time order needs only a linear number of edges.
pub(super) struct Graph<'o, 'h> {
    ops: &'o [&'h Op],
    edges: Vec<Vec<(usize, Dependency)>>,
}

impl<'o, 'h> Graph<'o, 'h> {
    /// The transactions are in the order of their starts.
    pub(super) fn new(ops: &'o [&'h Op]) -> Self {
        let count = ops.len();
        let mut edges = vec![Vec::new(); 2 * count];
        for (at, op) in ops.iter().enumerate() {
            edges[count + at].push((at, RealTime));
            edges[count + at].extend((at + 1 < count).then_some((count + at + 1, RealTime)));
            let after = ops.partition_point(|other| other.start <= op.deadline());
            edges[at].extend((after < count).then_some((count + after, RealTime)));
        }
        Self { ops, edges }
    }

    pub(super) fn add(&mut self, from: Option<usize>, to: Option<usize>, why: Dependency) {
        if let (Some(from), Some(to)) = (from, to)
            && from != to
        {
            self.edges[from].push((to, why));
        }
    }

    pub(super) fn cycles(&self) -> Vec<Anomaly<'h>> {
        let component = self.components();
        let mut inner: BTreeMap<usize, Vec<(usize, usize, Dependency)>> = BTreeMap::new();
        for (from, edges) in self.edges.iter().enumerate() {
            for (to, why) in edges.iter().filter(|(to, _)| component[*to] == component[from]) {
                inner.entry(component[from]).or_default().push((from, *to, *why));
            }
        }
        let shortest = |edges: &Vec<(usize, usize, Dependency)>| {
            KINDS.iter().find_map(|(first, others)| {
                let starts = edges.iter().filter(|edge| edge.2 == *first).take(STARTS_MAX);
                starts.filter_map(|edge| self.close(*edge, others, &component)).min_by_key(Vec::len)
            })
        };
        inner.values().filter_map(shortest).map(|cycle| self.name(&cycle)).collect()
    }

    /// The strongly connected component of each node, by Kosaraju's two passes.
    fn components(&self) -> Vec<usize> {
        let count = self.edges.len();
        let (mut finished, mut is_visited) = (Vec::with_capacity(count), vec![false; count]);
        let mut reversed = vec![Vec::new(); count];
        for root in 0..count {
            let mut stack =
                Vec::from_iter((!std::mem::replace(&mut is_visited[root], true)).then_some((root, 0)));
            while let Some((node, edge)) = stack.pop() {
                let Some((to, _)) = self.edges[node].get(edge) else {
                    finished.push(node);
                    continue;
                };
                reversed[*to].push(node);
                stack.push((node, edge + 1));
                stack.extend((!std::mem::replace(&mut is_visited[*to], true)).then_some((*to, 0)));
            }
        }
        let mut component = vec![usize::MAX; count];
        for root in finished.into_iter().rev() {
            let mut stack = vec![root];
            while let Some(node) = stack.pop() {
                if component[node] == usize::MAX {
                    component[node] = root;
                    stack.extend(&reversed[node]);
                }
            }
        }
        component
    }

    /// The cycle through an edge that has the fewest transactions. Nodes of time cost nothing.
    fn close(
        &self,
        (last, first, why): (usize, usize, Dependency),
        allowed: &[Dependency],
        component: &[usize],
    ) -> Option<Cycle> {
        let mut reached_by = HashMap::from([(first, (last, why))]);
        let mut queue = VecDeque::from([first]);
        while !reached_by.contains_key(&last) {
            let node = queue.pop_front()?;
            for (to, why) in &self.edges[node] {
                if allowed.contains(why) && component[*to] == component[node] && !reached_by.contains_key(to)
                {
                    reached_by.insert(*to, (node, *why));
                    if *to < self.ops.len() { queue.push_back(*to) } else { queue.push_front(*to) }
                }
            }
        }
        let (mut cycle, mut node) = (Vec::new(), last);
        loop {
            let (from, why) = *reached_by.get(&node)?;
            cycle.extend((from < self.ops.len()).then_some((from, why)));
            node = from;
            if node == last {
                cycle.reverse();
                return Some(cycle);
            }
        }
    }

    fn name(&self, cycle: &Cycle) -> Anomaly<'h> {
        let count = |kind| cycle.iter().filter(|(_, why)| *why == kind).count();
        let (names, text) = match (count(ReadWrite), count(WriteRead)) {
            (0, 0) => (["G0", "G0-realtime"], "The order of the appends has a cycle."),
            (0, _) => (["G1c", "G1c-realtime"], "Information flows in a cycle."),
            (1, _) => {
                (["G-single", "G-single-realtime"], "A transaction missed an append of one that precedes it.")
            }
            _ => (["G2", "G2-realtime"], "Transactions missed each other's appends."),
        };
        let needs_time = count(RealTime) > 0;
        let is_stale = needs_time && count(ReadWrite) > 0;
        let reason = |(_, why): &(usize, Dependency)| match why {
            WriteWrite => "appended before",
            WriteRead => "was read by",
            ReadWrite => "missed an append of",
            RealTime => "ended before the start of",
        };
        Anomaly {
            name: names[usize::from(needs_time)],
            cause: if is_stale { Cause::Staleness } else { Cause::Corruption },
            text: text.to_owned(),
            ops: cycle.iter().map(|(at, _)| self.ops[*at]).collect(),
            edges: cycle.iter().map(reason).collect(),
            culprit: cycle.first().map(|(at, _)| self.ops[*at]),
            other_culprit: None,
        }
    }
}
