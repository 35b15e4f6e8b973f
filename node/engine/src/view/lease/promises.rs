//! The part of a primary's lease that comes from the promises of its witnesses (docs/internals/leases.md).
//!
//! The primary needs a promise from every committed witness (rule `promises-from-all`), and from every node
//! that it has proposed at the current revision (rule `ask-before-proposing`). Whichever list the meta group
//! has committed, the primary therefore stops when any one of its members stops promising.
//!
//! [`NodeLease`](super::NodeLease) owns a [`Promises`], and applies to it whatever voids or delays a grant.

use super::PrimaryRole;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::Version;
use capstan_proto::in_sync::Member;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::timing::PROMISE_MS;
use capstan_proto::witness::{FenceStage, WITNESSES_MAX, Witness, WitnessSet, WitnessStatus};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The duration of a promise, as the primary counts it.
pub const PROMISE: Duration = Duration::from_millis(PROMISE_MS);
/// The maximum number of different nodes that a primary proposes at one revision.
const PROPOSED_MAX: usize = 2 * WITNESSES_MAX;

/// A primary's record of a request for a promise. The caller keeps it until the answer arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PendingPromise {
    pub primary_role: PrimaryRole,
    /// A time before the request was sent, from which the promise counts (rule `leader-counts-longer`).
    pub sent: BootInstant,
}

/// Identifies the ACL users in one copy of the cluster state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct UsersStamp {
    /// The version of that copy.
    pub version: Version,
    /// The SHA-256 of the users.
    pub digest: [u8; 32],
}

/// The newest promise of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Promise {
    /// When the primary asked for the promise.
    sent: BootInstant,
    users: UsersStamp,
}

/// The witness set of a primary in one epoch, its proposals, and the promises that it holds.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Promises {
    rules: Rules,
    committed: WitnessSet,
    /// The newest list that was proposed at the revision of `committed`, where `Some(None)` is an absent
    /// list.
    proposal: Option<Option<Vec<Member>>>,
    /// The members of all lists that were proposed at that revision. Any of these lists may be committed.
    proposed: BTreeSet<Member>,
    /// Whether an absent list was proposed at that revision.
    has_proposed_absent: bool,
    held: BTreeMap<Member, Promise>,
    /// The time of the first request since the lease was last given up. Answers to earlier ones are void.
    asking_since: Option<BootInstant>,
    /// The time of the newest request whose version of the cluster state is in force. No promise counts from
    /// a later time. For the sole node of a cluster, this alone determines the lease.
    asked: Option<BootInstant>,
    /// A version of the cluster state that is not in force yet, and the time of the newest request sent under
    /// it. The request counts once that version is in force (rule `grant-waits-for-version`).
    early: Option<(Version, BootInstant)>,
}

impl Promises {
    pub(super) const fn new(rules: Rules) -> Self {
        Self {
            rules,
            committed: WitnessSet { revision: 0, witnesses: None, stage: FenceStage::Open },
            proposal: None,
            proposed: BTreeSet::new(),
            has_proposed_absent: false,
            held: BTreeMap::new(),
            asking_since: None,
            asked: None,
            early: None,
        }
    }

    /// Returns the newest witness set that the primary has seen.
    #[must_use]
    pub const fn committed(&self) -> &WitnessSet {
        &self.committed
    }

    /// Returns the nodes whose promises the primary needs. A node may occur twice.
    pub fn needed(&self) -> impl Iterator<Item = Member> {
        let proposed = self.proposed.iter().filter(|_| self.rules.on(Rule::AskBeforeProposing));
        self.committed.listed().iter().map(Witness::member).chain(proposed.copied())
    }

    /// Returns when the primary asked for the promise of `member` that is valid at `now`, if there is one.
    #[must_use]
    pub fn valid_from(&self, member: Member, now: BootInstant) -> Option<BootInstant> {
        self.held.get(&member).map(|promise| promise.sent).filter(|sent| now < sent.after(PROMISE))
    }

    /// Returns when the primary asked for the oldest of the promises that it needs. Returns `None` if one is
    /// missing, or if promises do not count at present.
    #[must_use]
    pub fn complete_since(&self) -> Option<BootInstant> {
        self.oldest(|_| true)
    }

    /// Returns the end of the lease that the promises give.
    #[must_use]
    pub fn until(&self) -> Option<BootInstant> {
        self.complete_since().map(|sent| sent.after(PROMISE))
    }

    /// Returns until when the promises let the primary trust the ACL users `own`. A promise counts only if
    /// the witness had the same users, or an older copy of the cluster state.
    #[must_use]
    pub fn users_trusted_until(&self, own: UsersStamp) -> Option<BootInstant> {
        let confirms = |theirs: &UsersStamp| theirs.digest == own.digest || theirs.version <= own.version;
        self.oldest(confirms).map(|sent| sent.after(PROMISE))
    }

    fn oldest(&self, accepts: impl Fn(&UsersStamp) -> bool) -> Option<BootInstant> {
        let has_exited = |witness: &Witness| witness.status == WitnessStatus::Exited;
        let may_be_absent = self.has_proposed_absent && self.rules.on(Rule::AskBeforeProposing);
        let witnesses = self.committed.witnesses.as_ref()?;
        if may_be_absent || self.committed.stage != FenceStage::Open || witnesses.iter().any(has_exited) {
            return None;
        }
        let asked = self.asked?;
        let sent = |member| self.held.get(&member).filter(|it| accepts(&it.users)).map(|it| it.sent);
        let all = self.needed().map(sent);
        // `None`, a missing promise, is less than any time.
        let deciding = if self.rules.on(Rule::PromisesFromAll) { all.min() } else { all.max() };
        deciding.unwrap_or(Some(asked)).map(|sent| sent.min(asked))
    }

    pub(super) fn follow(&mut self, set: &WitnessSet) {
        if set.revision > self.committed.revision {
            // Each proposal names the revision that it replaces, so none of them can be committed any more.
            (self.proposal, self.has_proposed_absent) = (None, false);
            self.proposed.clear();
        }
        if set.revision >= self.committed.revision && *set != self.committed {
            self.committed = set.clone();
        }
    }

    /// Records a request at `now`. It counts only once the version `awaited`, if any, is in force.
    pub(super) fn ask(&mut self, awaited: Option<Version>, now: BootInstant) {
        self.asking_since.get_or_insert(now);
        self.held.retain(|_, promise| now < promise.sent.after(PROMISE));
        match awaited {
            Some(version) => self.early = Some((version, now)),
            None => self.asked = Some(now),
        }
    }

    pub(super) fn in_force(&mut self, version: Version) {
        let ripe = self.early.take_if(|(awaited, _)| *awaited <= version);
        self.asked = self.asked.max(ripe.map(|(_, sent)| sent));
    }

    pub(super) fn record(&mut self, from: Member, sent: BootInstant, users: UsersStamp) {
        let is_newest = self.held.get(&from).is_none_or(|held| held.sent <= sent);
        if is_newest && self.asking_since.is_some_and(|since| since <= sent) {
            self.held.insert(from, Promise { sent, users });
        }
    }

    /// Discards all promises, including those in flight. The proposals stay, since they may still be
    /// committed.
    pub(super) fn void(&mut self) {
        (self.asking_since, self.asked, self.early) = (None, None, None);
        self.held.clear();
    }

    pub(super) fn proposal(&self) -> Option<Option<&[Member]>> {
        self.proposal.as_ref().map(Option::as_deref)
    }

    /// Makes `wanted` the proposal, if it is allowed and changes anything. Returns whether it did.
    pub(super) fn propose(&mut self, mut wanted: Option<Vec<Member>>, now: BootInstant) -> bool {
        wanted.iter_mut().for_each(|members| members.sort_unstable());
        let committed =
            || self.committed.witnesses.as_ref().map(|it| it.iter().map(Witness::member).collect());
        let members = wanted.as_deref().unwrap_or_default();
        let may_list = |member: &Member| {
            self.committed.lists(member.node, member.incarnation) || self.valid_from(*member, now).is_some()
        };
        let new = members.iter().filter(|member| !self.proposed.contains(member)).count();
        if self.committed.stage != FenceStage::Open
            || wanted == self.proposal.clone().unwrap_or_else(committed)
            || !members.iter().all(may_list)
            || members.len() > WITNESSES_MAX
            || self.proposed.len() + new > PROPOSED_MAX
        {
            return false;
        }
        self.proposed.extend(members);
        self.has_proposed_absent |= wanted.is_none();
        self.proposal = Some(wanted);
        true
    }
}
