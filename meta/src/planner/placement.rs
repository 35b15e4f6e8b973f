//! Spreads the copies of a shard over zones first, and over hosts second. The CLI and autopilot both place
//! nodes with it. It does no I/O.

use capstan_proto::topology::{Distance, FailureDomain};
use std::collections::BTreeMap;

/// Maximum rounds of swapping replicas between shards. Swapping stops earlier if a round improves nothing.
const SWAP_ROUNDS_MAX: usize = 16;

/// How many pairs of servers would fail together. Less is better, and zones count first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Overlap {
    /// The pairs that share a zone, including those that share a host.
    pub in_zone: usize,
    pub on_host: usize,
}

impl Overlap {
    /// Returns the overlap among `servers`.
    #[must_use]
    pub fn among(servers: &[FailureDomain<'_>]) -> Self {
        (0..servers.len()).map(|index| Self::of(servers[index], &servers[..index])).sum()
    }

    /// Returns the overlap of `server` with each of `others`.
    #[must_use]
    pub fn of(server: FailureDomain<'_>, others: &[FailureDomain<'_>]) -> Self {
        let pair = |other: &FailureDomain<'_>| {
            let distance = server.distance(*other);
            Self {
                in_zone: usize::from(distance <= Distance::SameZone),
                on_host: usize::from(distance == Distance::SameHost),
            }
        };
        others.iter().map(pair).sum()
    }
}

impl std::iter::Sum for Overlap {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            in_zone: sum.in_zone + part.in_zone,
            on_host: sum.on_host + part.on_host,
        })
    }
}

/// Assigns nodes to `shards` shards. `domains` has each node's zone and host, and the result lists each
/// shard's nodes as indexes into it, primary first. Where possible, the primaries are spread, and no two
/// nodes of a shard share a zone or a host.
#[must_use]
pub fn spread(domains: &[FailureDomain<'_>], shards: usize) -> Vec<Vec<usize>> {
    let by_host = interleaved(0..domains.len(), |node| domains[node].host);
    let order = interleaved(by_host, |node| domains[node].zone);
    // Deal the nodes round-robin, starting each round one shard later. If all hosts have equally many nodes,
    // no swap is needed afterwards.
    let mut parts: Vec<Vec<usize>> = vec![Vec::new(); shards];
    for (turn, node) in order.into_iter().enumerate().filter(|_| shards > 0) {
        parts[(turn + turn / shards) % shards].push(node);
    }
    for _ in 0..SWAP_ROUNDS_MAX {
        if !swap_replicas(&mut parts, domains) {
            break;
        }
    }
    parts
}

/// Orders `nodes` so that the first of each group comes first, then the second of each, and so on.
fn interleaved<'a>(nodes: impl IntoIterator<Item = usize>, group: impl Fn(usize) -> &'a str) -> Vec<usize> {
    let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
    let ranked = nodes
        .into_iter()
        .map(|node| (*seen.entry(group(node)).and_modify(|rank| *rank += 1).or_default(), node));
    let mut ranked = Vec::from_iter(ranked);
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, node)| node).collect()
}

/// Swaps replicas between shards wherever that lowers their cost. Returns whether any were swapped.
fn swap_replicas(parts: &mut [Vec<usize>], domains: &[FailureDomain<'_>]) -> bool {
    let cost_of = |pair: [&[usize]; 2]| pair.into_iter().map(|part| cost(part, domains)).sum::<Overlap>();
    let mut changed = false;
    for one in 0..parts.len() {
        for other in one + 1..parts.len() {
            for (here, there) in replica_pairs(parts[one].len(), parts[other].len()) {
                let mut swapped = (parts[one].clone(), parts[other].clone());
                std::mem::swap(&mut swapped.0[here], &mut swapped.1[there]);
                if cost_of([&swapped.0, &swapped.1]) < cost_of([&parts[one], &parts[other]]) {
                    (parts[one], parts[other]) = swapped;
                    changed = true;
                }
            }
        }
    }
    changed
}

/// Returns every pair of indexes of one replica from each of two shards, which have `here` and `there` nodes.
/// Index 0 is the primary, and is skipped.
fn replica_pairs(here: usize, there: usize) -> impl Iterator<Item = (usize, usize)> {
    (1..here).flat_map(move |one| (1..there).map(move |other| (one, other)))
}

/// Returns the weighted overlap of the shard `part`. A replica beside the primary costs more than any number
/// of replicas beside each other.
fn cost(part: &[usize], domains: &[FailureDomain<'_>]) -> Overlap {
    let servers = Vec::from_iter(part.iter().map(|node| domains[*node]));
    let Some((primary, replicas)) = servers.split_first() else { return Overlap::default() };
    let (Overlap { in_zone, on_host }, weight) = (Overlap::of(*primary, replicas), part.len() * part.len());
    [Overlap { in_zone: in_zone * weight, on_host: on_host * weight }, Overlap::among(replicas)]
        .into_iter()
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses nodes that are written as `HOST` or `ZONE/HOST`.
    fn domains(nodes: &str) -> Vec<FailureDomain<'_>> {
        let parts = nodes.split(' ').map(|node| node.split_once('/').unwrap_or(("", node)));
        parts.map(|(zone, host)| FailureDomain { zone, host }).collect()
    }

    fn overlaps(nodes: &str, shards: usize) -> Vec<Overlap> {
        let domains = domains(nodes);
        let overlap =
            |part: &Vec<usize>| Overlap::among(&Vec::from_iter(part.iter().map(|node| domains[*node])));
        spread(&domains, shards).iter().map(overlap).collect()
    }

    #[test]
    fn copies_avoid_a_shared_host_where_possible() {
        for (nodes, shards) in
            [("a a b b c c", 3), ("a b c a b c a b c", 3), ("a b a b", 2), ("a a a b b b c c", 4)]
        {
            assert!(overlaps(nodes, shards).iter().all(|overlap| overlap.on_host == 0), "{nodes}");
        }
    }

    #[test]
    fn copies_avoid_a_shared_zone_before_a_shared_host() {
        for (nodes, shards) in [
            ("x/a x/b y/c y/d", 2),
            ("x/a x/b x/c y/d y/d y/d", 3),
            ("x/a x/b x/c y/d y/e y/f z/g z/h z/i", 3),
            ("x/a x/a x/b x/b y/c y/c z/d z/d", 4),
        ] {
            assert!(overlaps(nodes, shards).iter().all(|overlap| *overlap == Overlap::default()), "{nodes}");
        }
        assert_eq!(overlaps("x/a x/a x/b x/b y/c y/c", 2), [Overlap { in_zone: 1, on_host: 0 }; 2]);
    }

    #[test]
    fn primaries_are_spread_over_zones() {
        let domains = domains("x/a x/b y/c y/d z/e z/f");
        let zones = Vec::from_iter(spread(&domains, 3).iter().map(|part| domains[part[0]].zone));
        assert_eq!(zones, ["x", "y", "z"]);
    }

    #[test]
    fn node_that_is_left_over_becomes_another_replica() {
        let mut sizes = Vec::from_iter(spread(&domains("a a a a a a a"), 3).iter().map(Vec::len));
        sizes.sort_unstable();
        assert_eq!(sizes, [2, 2, 3]);
    }
}
