//! Follows a cluster for the console and for `capstan top`.
//!
//! [`feed`] asks the meta group again and again, and publishes each result as a [`Picture`]. The other files
//! do no I/O: they derive what both front ends show.

pub(super) mod feed;
pub(super) mod figures;
pub(super) mod nodes;
mod notices;
pub(super) mod slots;
#[cfg(test)]
pub(super) mod tests;
pub(super) mod timeline;

pub(super) use super::health::Health;

use super::client::AskError;
use super::finding::{Finding, Severity};
use super::health;
use super::monitoring::check;
use super::standby::findings::Observation;
use super::view::View;
use crate::output::{self, counted};
use capstan_meta::monitor::service::{Lease, Service, ShardService};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::NodeId;
use capstan_proto::refusal::Refusals;
use capstan_proto::rpc::v1;
use capstan_proto::topology::ShardRow;
use nodes::NodeLine;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// A usage report describes the present for this long, which is more than two of its usual intervals.
const USAGE_AGE_MS_MAX: u64 = 12_000;
/// A primary's report that it serves counts for this long.
const SERVING_AGE_MS_MAX: u64 = 6000;

/// What the meta group has last answered.
#[derive(Debug, Clone, Default)]
pub(super) struct MetaReplies {
    pub(super) view: View,
    pub(super) group: v1::MembersReply,
    pub(super) usage: Arc<BTreeMap<NodeId, v1::NodeUsage>>,
    pub(super) pair: Observation,
    /// The newest events, oldest first.
    pub(super) events: Arc<Vec<v1::HistoryEvent>>,
    /// The text by which each of `events` is found. It is made by the first search.
    pub(super) search_texts: Arc<OnceLock<Vec<String>>>,
    /// Set if `view` is out of date, or has never been read.
    pub(super) failure: Option<ReadFailure>,
}

/// Why the cluster state could not be read.
#[derive(Debug, Clone)]
pub(super) struct ReadFailure {
    pub(super) reason: String,
    /// Whether the meta group answers, but refuses the login.
    pub(super) is_refusal: bool,
    /// The time since the last successful read.
    state_age: Duration,
}

impl ReadFailure {
    fn new(error: &AskError, state_age: Duration) -> Self {
        Self { reason: error.to_string(), is_refusal: matches!(error, AskError::Refused(_)), state_age }
    }
}

/// A cluster at one moment.
#[derive(Debug)]
pub(super) struct Picture {
    /// The time at which the picture was made.
    pub(super) now: UnixMs,
    pub(super) view: View,
    pub(super) group: v1::MembersReply,
    pub(super) events: Arc<Vec<v1::HistoryEvent>>,
    pub(super) search_texts: Arc<OnceLock<Vec<String>>>,
    /// All nodes, by shard and role.
    pub(super) nodes: Vec<NodeLine>,
    /// The findings of `capstan check`, and what the usage reports show. The most serious come first.
    pub(super) findings: Vec<(Health, Finding)>,
    /// The cluster's health in one sentence.
    pub(super) verdict: (Health, String),
    /// The cluster's role in its pair and the standby's lag, if it is paired.
    pub(super) pair: Option<String>,
    /// A sentence on the age of the state, if it is not the current one.
    pub(super) staleness: Option<String>,
    pub(super) failure: Option<ReadFailure>,
    pub(super) usage: Arc<BTreeMap<NodeId, v1::NodeUsage>>,
    service: Service,
}

impl Picture {
    pub(super) fn new(replies: MetaReplies, now: UnixMs) -> Self {
        let MetaReplies { mut view, group, usage, pair, events, search_texts, failure } = replies;
        // The meta group cannot know whether a primary without a grant serves, but its report tells.
        let is_in_doubt = |shard: &&ShardRow| view.stale.is_some() || view.may_be_serving(shard);
        let says = |shard: &ShardRow| {
            let report = usage.get(&shard.primary).filter(|report| report.age_ms < SERVING_AGE_MS_MAX)?;
            Some((shard.primary, report))
        };
        let said = Vec::from_iter(view.topology.shards.values().filter(is_in_doubt).filter_map(says));
        view.says_serving = said.iter().map(|(node, report)| (*node, report.serving)).collect();
        view.says_refusing = said
            .iter()
            .filter_map(|(node, report)| Some((*node, Refusals::from_wire(report.refusals?))))
            .collect();
        let staleness = match (&failure, view.stale) {
            (Some(ReadFailure { reason, state_age, .. }), _) => Some(format!(
                "This state is {} old: {reason}.",
                output::duration(state_age.as_millis() as u64)
            )),
            (None, Some(stale)) => {
                Some(format!("The meta group has no quorum. This is {}.", stale.describe()))
            }
            (None, None) => None,
        };
        let verdict = (Health::Unknown, "The meta group does not answer.".to_owned());
        let (nodes, findings, service) = (Vec::new(), Vec::new(), health::service(&view));
        let mut picture = Self {
            now,
            pair: pair.line(&view),
            view,
            group,
            events,
            search_texts,
            nodes,
            findings,
            verdict,
            staleness,
            failure,
            usage,
            service,
        };
        if picture.why_empty().is_some() {
            return picture;
        }
        picture.nodes = nodes::all(&picture);
        let (mut errors, mut warnings) = check::findings(&picture.view, &picture.group, now);
        errors.extend(pair.findings(&picture.view, Severity::Error));
        warnings.extend(pair.findings(&picture.view, Severity::Warning));
        warnings.extend(check::differences::findings(&picture.view, &picture.usage));
        warnings.extend(check::gateway::findings(&picture.view, &picture.usage));
        let errors =
            notices::lost_hosts(&picture).into_iter().chain(errors).map(|finding| (Health::Bad, finding));
        let notices = notices::last_copies(&picture).into_iter().chain(notices::of_usage(&picture));
        let warnings = notices.chain(warnings).map(|finding| (Health::Warning, finding));
        picture.findings = errors.chain(warnings).collect();
        if picture.failure.is_none() {
            picture.verdict = picture.judge();
        }
        picture
    }

    /// Returns the failure if no state has been read yet. The picture then says nothing about the cluster.
    pub(super) fn why_empty(&self) -> Option<&ReadFailure> {
        self.failure.as_ref().filter(|_| self.view.topology.group.is_none())
    }

    fn judge(&self) -> (Health, String) {
        let (health, sentence) =
            health::verdict(&self.view, &self.group, &self.service).unwrap_or_else(|| self.count_findings());
        let mut letters = sentence.chars();
        let first = letters.next().map(|letter| letter.to_ascii_uppercase());
        (health, first.into_iter().chain(letters).chain(['.']).collect())
    }

    /// Returns the verdict on a cluster whose clients are served in full.
    fn count_findings(&self) -> (Health, String) {
        let count = |health| self.findings.iter().filter(|(other, _)| *other == health).count() as u64;
        let (health, rest) = match (count(Health::Bad), count(Health::Warning)) {
            (errors @ 1.., _) => (Health::Warning, format!("despite {}", counted(errors, "error"))),
            (0, warnings @ 1..) => (Health::Warning, format!("with {}", counted(warnings, "warning"))),
            (0, 0) => (Health::Good, "and all is well".to_owned()),
        };
        (health, format!("{}, {rest}", health::all_served(&self.view)))
    }

    /// Returns whether the node is known to be dead, unreachable or forgotten.
    pub(super) fn is_down(&self, node: NodeId) -> bool {
        self.view.topology.nodes.get(&node).is_none_or(|row| row.dead)
            || self.view.stale.is_none() && self.view.unreachable_for(node).is_some()
    }

    /// Returns the node's usage report, if it describes the present.
    pub(super) fn usage(&self, node: NodeId) -> Option<&v1::NodeUsage> {
        self.usage.get(&node).filter(|report| !self.is_down(node) && report.age_ms < USAGE_AGE_MS_MAX)
    }

    /// Returns the usage reports that describe the present.
    fn current_usage(&self) -> impl Iterator<Item = (NodeId, &v1::NodeUsage)> {
        self.usage.keys().filter_map(|node| Some((*node, self.usage(*node)?)))
    }

    /// Returns whether clients can read from the primary of `shard`: `Good`, `Bad` or `Unknown`.
    pub(super) fn serving_status(&self, shard: &ShardRow) -> Health {
        match self.service.shard(shard.number).is_some_and(ShardService::refuses_all_commands) {
            true => Health::Bad,
            false => self.lease_status(shard),
        }
    }

    /// Returns whether the primary of `shard` has a lease: `Good`, `Bad` or `Unknown`.
    pub(super) fn lease_status(&self, shard: &ShardRow) -> Health {
        match self.service.shard(shard.number).map(|shard| shard.lease) {
            Some(Lease::Grant | Lease::Promises) => Health::Good,
            Some(Lease::InDoubt | Lease::Awaited) | None => Health::Unknown,
            Some(Lease::None) => Health::Bad,
        }
    }
}
