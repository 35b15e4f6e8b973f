//! Switches for the safety rules of docs/internals/invariants.md, used by tests that show what breaks
//! without a rule.
//!
//! The switches do not exist in release builds, where every rule is always on.

use std::fmt;

/// A safety rule that a test can switch off. The discriminant is the rule's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Rule {
    /// Rule `decision-names-leader`: a decision carries the id of the meta leader that made it, and the state
    /// machine rejects it if a different leader wrote it to the Raft log.
    DecisionsNameTheirLeader = 2,
    /// Rule `validate-promotion`: the state machine checks that the node to promote is a member of the shard,
    /// has not restarted, has a complete copy, and has reached the shard's floor.
    PromotionIsJudged = 3,
    /// Rule `leader-counts-longer`: a node counts its lease from when it sent the heartbeat. The meta leader
    /// counts from when it received the heartbeat, and 20% longer, so the lease expires on the node first.
    LeaderCountsLonger = 4,
    /// Rule `new-leader-waits`: a new meta leader does not know which leases its predecessor granted, so it
    /// treats none as expired until a full lease duration has passed.
    NewLeaderWaits = 5,
    /// Rule `stop-granting-first`: the meta leader stops renewing a lease, and checks it once more, before it
    /// declares the lease expired. Otherwise a grant could slip in before the promotion is committed.
    StopGrantingFirst = 6,
    /// Rule `grant-waits-for-version`: a node uses a grant only once its copy of the cluster state has
    /// reached the grant's version.
    GrantWaitsForVersion = 7,
    /// Rule `check-under-lane-lock`: a command checks the slot's owner and the node's role and lease while it
    /// holds the lane lock. A node confirms a new version to the meta group only after it has locked each
    /// affected lane once, so no command still runs under the old version.
    CheckUnderLaneLock = 8,
    /// Rule `reply-under-lease`: the lease is checked again before a reply is sent.
    CheckBeforeReply = 9,
    /// Rule `owner-stops-first`: slots get a new owner only after the current owner has stopped serving them,
    /// in the current epoch.
    OwnerLetsGoFirst = 11,
    /// Rule `batch-opens-epoch`: a new primary writes a batch in its epoch, even an empty one, before it
    /// serves.
    EpochOpensWithBatch = 12,
    /// Rule `death-needs-proof`: a worker counts as exited only if its supervisor reports the exit, or if a
    /// new process on the same machine has locked the same data directory.
    DeathNeedsProof = 13,
    /// Rule `commit-ends-attempt`: only a committed command ends an attempt.
    AttemptEndsByCommit = 14,
    /// Rule `rewind-diverged-log`: a replica whose tail is not in its primary's log does not continue that
    /// log. It fetches the affected keys again.
    TailIsNotContinued = 15,
    /// Rule `wait-before-proposing`: a primary starts to wait for a replica's acknowledgements before it
    /// proposes the replica for the in-sync set, and keeps waiting while that proposal can still be
    /// committed.
    JoinerIsAwaited = 16,
    /// Rule `acks-per-epoch`: acknowledgements from an earlier epoch do not count. After a failover, the
    /// failed primary is not in the in-sync set, and each member must acknowledge the new primary's log.
    AcknowledgementsNameTheirEpoch = 17,
    /// Rule `primary-expires-keys`: in strict mode, the reply to a read waits for every write that it may
    /// have seen, including the deletion of an expired key.
    ReadsWaitForInSync = 18,
    /// Rule `mode-change-empties-set`: a shard whose `write-safety` changes gets an empty in-sync set with a
    /// new revision.
    SwitchEmptiesTheSet = 19,
    /// Rule `one-meta-group`: a meta group answers only its own nodes. A group that replaces a lost one waits
    /// for the lost group's leases to expire, and continues with higher epochs.
    LostGroupIsFenced = 20,
    /// Rule `marker-begins-copy`: full syncs, checkpoints and migrations copy keys in pieces. Each piece is
    /// read, and a marker for it is logged, without releasing the lane's lock in between. So the piece
    /// includes every write before its marker, and none after it.
    MarkerBeginsCopy = 21,
    /// Rule `target-has-all-data`: slots move only once the target's primary, and every replica that could
    /// succeed it, has all their data.
    TargetIsWhole = 22,
    /// Rule `isolation-withholds-replies`: a primary that has no contact with the meta group or any replica
    /// withholds the replies to writes.
    SilenceHoldsReplies = 23,
    /// Rule `wait-for-holders`: a shard waits for each member with a copy on disk, until the member reports
    /// its position or an operator declares it lost.
    HoldersAreAwaited = 24,
    /// Rule `free-on-release`: a slot's keys are freed only after a committed release of the slot, and then
    /// never come back.
    KeysGoByRelease = 25,
    /// Rule `set-aside-only-copy`: data is set aside unless its replacement is known to contain it.
    OnlyCopyIsSetAside = 26,
    /// Rule `reply-waits-for-in-sync`: in strict mode, a reply is sent only after the in-sync set has
    /// acknowledged its batch.
    RepliesWaitForInSync = 27,
    /// Rule `promote-in-sync-only`: in strict mode, only a member of the in-sync set is promoted without an
    /// operator's consent.
    OnlyMembersArePromoted = 28,
    /// Rule `promises-from-all`: without a grant, a primary serves only while it has a promise from every one
    /// of its witnesses.
    PromisesFromAll = 29,
    /// Rule `ask-before-proposing`: a primary needs a node's promises from before it proposes the node as a
    /// witness, and for as long as that proposal can still be committed.
    AskBeforeProposing = 30,
    /// Rule `report-after-promise`: a witness counts as stopped only once its last promise has expired,
    /// whether it reports that itself or has exited.
    ReportAfterPromise = 31,
    /// Rule `evidence-from-witness`: a fence is confirmed only by a listed incarnation of a witness, for the
    /// current revision of the set. A witness that is merely silent or replaced confirms nothing.
    EvidenceFromWitness = 32,
    /// Rule `fence-ends-promises`: the expiry of a grant lets a primary with witnesses be replaced only while
    /// its shard's fence is confirmed.
    FenceEndsPromises = 33,
    /// Rule `dropped-replica-is-outdated`: a replica that its primary has dropped as a witness counts as
    /// having missed writes.
    DroppedReplicaIsOutdated = 34,
    /// Rule `record-lag-first`: a primary acknowledges a write that no replica was sent only while the
    /// cluster state records that its replicas lag. A silent primary then gets the failure timeout.
    RecordLagFirst = 35,
    /// Rule `bookmark-with-data`: a standby logs the source's effects in the same batch as their bookmark.
    BookmarkWithData = 36,
    /// Rule `send-below-watermark`: a source sends its standby only batches that a failover cannot undo.
    SendBelowWatermark = 37,
    /// Rule `move-ends-following`: a link stops following a slot before the slot's keys leave the shard.
    MoveEndsFollowing = 38,
    /// Rule `loss-stops-standby`: a source that has lost data refuses links until an operator accepts the loss.
    LossStopsStandby = 39,
    /// Rule `every-primary-stops`: a standby has caught up only once each primary of the source has reported
    /// the end of its log.
    EveryPrimaryStops = 40,
    /// Rule `source-decides`: a standby becomes active only after it has seen the source's decision.
    SourceDecides = 41,
    /// Rule `resume-from-same-data`: after a switchover, the old source follows without a copy only if its log
    /// contains the ends in the handover.
    ResumeFromSameData = 42,
    /// Rule `same-lineage`: a meta group answers a node only if it has the cluster state that the node has seen.
    SameLineage = 43,
    /// Rule `one-copy-counts`: while a key that MIGRATE has sent may exist in two shards, its sender holds back
    /// writes to it.
    OneCopyCounts = 44,
    /// Rule `same-history`: a replica, a standby or a restore continues a shard's log only within the history from which
    /// it has its data.
    SameHistory = 45,
    /// Rule `forward-at-most-once`: the gateway sends a write again only if it knows that the write has not run.
    ForwardAtMostOnce = 46,
    /// Rule `forward-in-slot-order`: the gateway sends a command only behind its client's earlier commands on the same
    /// slot, or after their replies.
    ForwardInSlotOrder = 47,
    /// Rule `retry-needs-client`: the gateway sends a command that has waited only if its client is still connected.
    RetryNeedsClient = 48,
}

impl Rule {
    /// Returns the name by which comments and the manual cite this rule.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::DecisionsNameTheirLeader => "decision-names-leader",
            Self::PromotionIsJudged => "validate-promotion",
            Self::LeaderCountsLonger => "leader-counts-longer",
            Self::NewLeaderWaits => "new-leader-waits",
            Self::StopGrantingFirst => "stop-granting-first",
            Self::GrantWaitsForVersion => "grant-waits-for-version",
            Self::CheckUnderLaneLock => "check-under-lane-lock",
            Self::CheckBeforeReply => "reply-under-lease",
            Self::OwnerLetsGoFirst => "owner-stops-first",
            Self::EpochOpensWithBatch => "batch-opens-epoch",
            Self::DeathNeedsProof => "death-needs-proof",
            Self::AttemptEndsByCommit => "commit-ends-attempt",
            Self::TailIsNotContinued => "rewind-diverged-log",
            Self::JoinerIsAwaited => "wait-before-proposing",
            Self::AcknowledgementsNameTheirEpoch => "acks-per-epoch",
            Self::ReadsWaitForInSync => "primary-expires-keys",
            Self::SwitchEmptiesTheSet => "mode-change-empties-set",
            Self::LostGroupIsFenced => "one-meta-group",
            Self::MarkerBeginsCopy => "marker-begins-copy",
            Self::TargetIsWhole => "target-has-all-data",
            Self::SilenceHoldsReplies => "isolation-withholds-replies",
            Self::HoldersAreAwaited => "wait-for-holders",
            Self::KeysGoByRelease => "free-on-release",
            Self::OnlyCopyIsSetAside => "set-aside-only-copy",
            Self::RepliesWaitForInSync => "reply-waits-for-in-sync",
            Self::OnlyMembersArePromoted => "promote-in-sync-only",
            Self::PromisesFromAll => "promises-from-all",
            Self::AskBeforeProposing => "ask-before-proposing",
            Self::ReportAfterPromise => "report-after-promise",
            Self::EvidenceFromWitness => "evidence-from-witness",
            Self::FenceEndsPromises => "fence-ends-promises",
            Self::DroppedReplicaIsOutdated => "dropped-replica-is-outdated",
            Self::RecordLagFirst => "record-lag-first",
            Self::BookmarkWithData => "bookmark-with-data",
            Self::SendBelowWatermark => "send-below-watermark",
            Self::MoveEndsFollowing => "move-ends-following",
            Self::LossStopsStandby => "loss-stops-standby",
            Self::EveryPrimaryStops => "every-primary-stops",
            Self::SourceDecides => "source-decides",
            Self::ResumeFromSameData => "resume-from-same-data",
            Self::SameLineage => "same-lineage",
            Self::OneCopyCounts => "one-copy-counts",
            Self::SameHistory => "same-history",
            Self::ForwardAtMostOnce => "forward-at-most-once",
            Self::ForwardInSlotOrder => "forward-in-slot-order",
            Self::RetryNeedsClient => "retry-needs-client",
        }
    }
}

/// A defect that can be injected into a debug build, to show that the consistency checker or a test finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Break {
    /// A primary executes commands and replies without checking its lease.
    NoLeaseCheck,
    /// A new meta leader treats every lease that it did not grant itself as expired.
    NoGracePeriod,
    /// In strict mode, a reply does not wait for the in-sync set.
    ReplyBeforeInSync,
    /// In strict mode, a replica outside the in-sync set is promoted.
    StaleReplicaPromoted,
    /// The meta leader completes a migration on the target's first progress report, without waiting for the
    /// final one.
    MigrationCommittedEarly,
    /// In strict mode, acknowledgements from an earlier epoch count.
    OldEpochAcknowledgement,
    /// A primary serves on the promise of any one witness.
    OnePromise,
    /// A search counts the slots that it has asked a shard for, and not those that the shard has answered for.
    SearchSkipsSlots,
    /// A meta group gives orders to nodes that have seen a cluster state which it lacks.
    AnyLineage,
    /// A reader continues a shard's log at the same position in another history.
    AnyHistory,
    /// MIGRATE leaves keys in both shards after a failure, and a new primary serves them at once.
    UnsettledKeys,
    /// The gateway sends a write again after its link has broken.
    RepeatedForward,
}

/// Each injectable defect, with its name and the rules that it switches off. A defect that needs more than a
/// disabled rule is injected by code that checks [`Rules::is_broken`].
#[cfg(debug_assertions)]
const BREAKS: [(&str, Break, &[Rule]); 12] = [
    ("no-lease-check", Break::NoLeaseCheck, &[Rule::CheckUnderLaneLock, Rule::CheckBeforeReply]),
    ("no-grace-period", Break::NoGracePeriod, &[Rule::NewLeaderWaits]),
    ("reply-before-in-sync", Break::ReplyBeforeInSync, &[Rule::RepliesWaitForInSync]),
    ("stale-replica-promoted", Break::StaleReplicaPromoted, &[Rule::OnlyMembersArePromoted]),
    ("migration-committed-early", Break::MigrationCommittedEarly, &[]),
    ("old-epoch-acknowledgement", Break::OldEpochAcknowledgement, &[Rule::AcknowledgementsNameTheirEpoch]),
    ("one-promise", Break::OnePromise, &[Rule::PromisesFromAll]),
    ("search-skips-slots", Break::SearchSkipsSlots, &[]),
    ("any-lineage", Break::AnyLineage, &[Rule::SameLineage]),
    ("any-history", Break::AnyHistory, &[Rule::SameHistory]),
    ("unsettled-keys", Break::UnsettledKeys, &[Rule::OneCopyCounts]),
    ("repeated-forward", Break::RepeatedForward, &[Rule::ForwardAtMostOnce]),
];

/// The set of rules in force. In a release build, [`Rules::ALL`] is the only possible value.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Rules {
    #[cfg(debug_assertions)]
    off: u64,
    #[cfg(debug_assertions)]
    broken: Option<Break>,
}

impl Rules {
    /// Every rule is in force.
    #[cfg(debug_assertions)]
    pub const ALL: Self = Self { off: 0, broken: None };
    /// Every rule is in force.
    #[cfg(not(debug_assertions))]
    pub const ALL: Self = Self {};

    /// Returns this set with `rule` switched off. For tests and models only.
    #[cfg(debug_assertions)]
    #[must_use]
    pub const fn without(self, rule: Rule) -> Self {
        Self { off: self.off | (1 << rule as u32), ..self }
    }

    /// Returns the rules for the injected defect called `name`. For tests only.
    #[cfg(debug_assertions)]
    pub fn with_break(name: &str) -> Result<Self, String> {
        let Some((_, broken, off)) = BREAKS.iter().find(|row| row.0 == name) else {
            return Err(format!(
                "no break is called '{name}'; choose one of {}",
                BREAKS.map(|row| row.0).join(", ")
            ));
        };
        Ok(off.iter().fold(Self { broken: Some(*broken), ..Self::ALL }, |rules, rule| rules.without(*rule)))
    }

    /// Returns whether `defect` is injected. Always `false` in a release build.
    #[must_use]
    pub fn is_broken(self, defect: Break) -> bool {
        #[cfg(debug_assertions)]
        return self.broken == Some(defect);
        #[cfg(not(debug_assertions))]
        return {
            let _ = defect;
            false
        };
    }

    /// Returns whether `rule` is in force.
    #[must_use]
    pub const fn on(self, rule: Rule) -> bool {
        #[cfg(debug_assertions)]
        return self.off & (1 << rule as u32) == 0;
        #[cfg(not(debug_assertions))]
        return {
            let _ = rule;
            true
        };
    }
}

impl fmt::Debug for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        #[cfg(debug_assertions)]
        if let Some((name, ..)) = BREAKS.iter().find(|row| self.is_broken(row.1)) {
            return write!(f, "Rules({name})");
        } else if self.off != 0 {
            return write!(f, "Rules(without {:#b})", self.off);
        }
        f.write_str("Rules(all)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(debug_assertions)]
    fn one_rule_can_be_switched_off_without_touching_the_others() {
        let rules = Rules::ALL.without(Rule::NewLeaderWaits);
        assert!(!rules.on(Rule::NewLeaderWaits));
        assert!(rules.on(Rule::LeaderCountsLonger));
    }

    #[test]
    #[cfg(debug_assertions)]
    fn each_break_name_enables_only_that_break() {
        for (name, defect, off) in BREAKS {
            let rules = Rules::with_break(name).unwrap();
            assert!(BREAKS.iter().all(|row| rules.is_broken(row.1) == (row.1 == defect)), "{name}");
            assert!(off.iter().all(|rule| !rules.on(*rule)) && rules.on(Rule::LeaderCountsLonger), "{name}");
            assert!(!Rules::ALL.is_broken(defect));
        }
        assert!(Rules::with_break("typo").unwrap_err().contains("no-lease-check"));
    }
}
