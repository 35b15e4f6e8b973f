//! Finds what would go wrong if this standby became the source. It does no I/O.
//!
//! A switchover is refused for a concern that loses data, and prints the others. A forced promotion and
//! a detach print them all.

use super::report::Answers;
use crate::admin::view::View;
use crate::output::{self, printable};
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use std::collections::{BTreeMap, BTreeSet};

/// A node counts as full when it has less than this part of `maxmemory` left. Two nodes with the same keys can differ
/// by as much.
const FULL_MARGIN_DIVISOR: u64 = 64;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Concerns {
    pub(super) refusals: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Concerns {
    /// Judges the `answers` of all nodes of this cluster, why some of them cannot call the source, and the nodes of
    /// the source, if it could be asked.
    pub(super) fn of(
        view: &View,
        answers: &Answers,
        call_failures: &[String],
        source_nodes: &[v1::PeerNode],
    ) -> Self {
        let answered = || answers.iter().filter_map(|(id, answer)| Some((*id, answer.as_ref().ok()?)));
        let own = Vec::from_iter(answered().filter_map(|(id, answer)| Some((id, answer.check.as_ref()?))));
        let theirs = Vec::from_iter(source_nodes.iter().filter_map(|node| node.check.as_ref()));
        let mut concerns = Self { refusals: Vec::new(), warnings: call_failures.to_vec() };
        let is_source_full = theirs.iter().any(|node| is_full(node));
        concerns.refusals.extend(own.iter().find_map(|(id, node)| excess(view, *id, node, is_source_full)));
        for (id, why) in answers.iter().filter_map(|(id, answer)| Some((*id, answer.as_ref().err()?))) {
            concerns.warnings.push(format!("node {} cannot be checked: {why}", view.address(id)));
        }
        source_nodes.iter().for_each(|node| concerns.add_source_node(node));
        concerns.warnings.extend(differences(own.iter().map(|(_, node)| *node), theirs.into_iter()));
        concerns
    }

    pub(super) fn with_unfinished_restore(mut self, is_unfinished: bool) -> Self {
        self.refusals.extend(is_unfinished.then(|| UNFINISHED_RESTORE.to_owned()));
        self
    }

    fn add_source_node(&mut self, node: &v1::PeerNode) {
        let address = printable(&node.address);
        if !node.failure.is_empty() {
            self.warnings
                .push(format!("the source's node {address} cannot be checked: {}", printable(&node.failure)));
        } else if node.check.is_none() {
            self.warnings
                .push(format!("the source's node {address} runs an earlier release, and was not checked"));
        }
        if let Some(check) = node.check.as_ref().filter(|check| !check.call_failure.is_empty()) {
            let list = if node.is_primary { &mut self.refusals } else { &mut self.warnings };
            list.push(format!(
                "the source's node {address} cannot call this cluster, and so could not follow it: {}. Check its \
                 `standby-*` settings",
                printable(&check.call_failure)
            ));
        }
    }
}

const UNFINISHED_RESTORE: &str = "a restore at the source has not finished, so only some slots hold the \
    restored keys: see `capstan check` there";

const fn margin(node: &v1::NodeCheck) -> u64 {
    node.maxmemory / FULL_MARGIN_DIVISOR
}

const fn is_full(node: &v1::NodeCheck) -> bool {
    node.maxmemory > 0 && node.counted_bytes.saturating_add(margin(node)) > node.maxmemory
}

/// Describes the memory by which a node exceeds its limit, which only a standby may. If the source is a full cache, it
/// evicts keys all the time, and a small excess does no harm.
fn excess(view: &View, id: NodeId, node: &v1::NodeCheck, is_source_full: bool) -> Option<String> {
    let tolerated_bytes = if is_source_full { margin(node) } else { 0 };
    (node.maxmemory > 0 && node.counted_bytes > node.maxmemory.saturating_add(tolerated_bytes)).then(|| {
        format!(
            "node {} holds at least {}, and its maxmemory is {}, so it would evict keys or refuse writes as a source. Raise \
             maxmemory, or add shards",
            view.address(id),
            output::bytes(node.counted_bytes),
            output::bytes(node.maxmemory)
        )
    })
}

fn values_by_name<'a>(
    nodes: impl Iterator<Item = &'a v1::NodeCheck>,
) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let mut values: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for setting in nodes.flat_map(|node| &node.settings) {
        values.entry(setting.name.as_str()).or_default().insert(setting.value.as_str());
    }
    values
}

/// Describes each setting of which this cluster has a value that the source does not have.
fn differences<'a>(
    own: impl Iterator<Item = &'a v1::NodeCheck>,
    source: impl Iterator<Item = &'a v1::NodeCheck>,
) -> Vec<String> {
    let (own, source) = (values_by_name(own), values_by_name(source));
    let list = |values: &BTreeSet<&str>| printable(&Vec::from_iter(values.iter().copied()).join(" or "));
    let describe = |(name, values): (&&str, &BTreeSet<&str>)| {
        let theirs = source.get(name).filter(|theirs| !values.is_subset(theirs))?;
        Some(format!("{name} is {} in this cluster, but {} in the source", list(values), list(theirs)))
    };
    own.iter().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::standby::fixtures::{answered, paired};
    use capstan_proto::pairing::PairRole;

    fn holding(counted_bytes: u64, maxmemory: u64) -> v1::NodeCheck {
        v1::NodeCheck { counted_bytes, maxmemory, ..Default::default() }
    }

    fn concerns(own: v1::NodeCheck, source: v1::NodeCheck, is_primary: bool) -> Concerns {
        let answers = answered(v1::StandbyAnswer { check: Some(own), ..Default::default() });
        let source = v1::PeerNode { is_primary, check: Some(source), ..Default::default() };
        Concerns::of(&paired(PairRole::Standby), &answers, &[], &[source])
    }

    #[test]
    fn only_a_full_cache_may_exceed_maxmemory_and_only_slightly() {
        let is_refused = |own, source| !concerns(own, source, true).refusals.is_empty();
        let (roomy, full) = (holding(6400, 20_000), holding(6400, 6400));
        assert!(
            !is_refused(holding(6400, 6400), roomy.clone()) && !is_refused(holding(6400, 0), roomy.clone())
        );
        assert!(is_refused(holding(6401, 6400), roomy));
        assert!(!is_refused(holding(6500, 6400), full.clone()) && is_refused(holding(6501, 6400), full));
    }

    #[test]
    fn differing_setting_is_only_a_warning() {
        let with = |value: &str| {
            let setting = v1::CheckedSetting { name: "write-safety".to_owned(), value: value.to_owned() };
            v1::NodeCheck { settings: vec![setting], ..Default::default() }
        };
        assert_eq!(concerns(with("strict"), with("strict"), true), Concerns::default());
        let warnings = vec!["write-safety is async in this cluster, but strict in the source".to_owned()];
        assert_eq!(
            concerns(with("async"), with("strict"), true),
            Concerns { refusals: Vec::new(), warnings }
        );
    }

    #[test]
    fn source_node_that_cannot_call_back_is_a_refusal_only_as_a_primary() {
        let refused = v1::NodeCheck { call_failure: "WRONGPASS".to_owned(), ..Default::default() };
        let counts = [true, false].map(|is_primary| {
            let found = concerns(v1::NodeCheck::default(), refused.clone(), is_primary);
            (found.refusals.len(), found.warnings.len())
        });
        assert_eq!(counts, [(1, 0), (0, 1)]);
    }
}
