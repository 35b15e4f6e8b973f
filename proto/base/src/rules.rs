//! The switches of the numbered rules rule `shard-epoch-only`..rule `promote-in-sync-only` of docs/internals/invariants.md, for tests that show what breaks without one.
//!
//! In a release build there is one value only, with every rule on: the switches do not exist there.

use std::fmt;

/// A numbered rule of the design that a test can switch off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Rule {
    /// rule `decision-names-leader` a decision names the leader id it was taken under, and `apply` checks it.
    DecisionsNameTheirLeader = 2,
    /// rule `validate-promotion` `apply` itself judges a promotion: member, life, whole, floor.
    PromotionIsJudged = 3,
    /// rule `leader-counts-longer` the node counts from sending, the leader from receiving plus 1 %.
    LeaderCountsLonger = 4,
    /// rule `new-leader-waits` a new leader promotes by expiry only after a full grace period.
    NewLeaderWaits = 5,
    /// rule `stop-granting-first` granting stops before a lease is counted as over, and the table is checked again.
    StopGrantingFirst = 6,
    /// rule `grant-waits-for-version` a grant is used only by a node whose copy of the state has reached the grant's version.
    GrantWaitsForVersion = 7,
    /// rule `check-under-lane-lock` owner, role and lease are checked under the lane lock, and a version is confirmed when every lane was locked.
    CheckUnderLaneLock = 8,
    /// rule `reply-under-lease` the lease is checked again before replies leave.
    CheckBeforeReply = 9,
    /// rule `owner-stops-first` slots get another owner only once the present one has stopped serving them, under the epoch in force.
    OwnerLetsGoFirst = 11,
    /// rule `batch-opens-epoch` a new primary opens its epoch in the log with a batch, even an empty one, before it serves.
    EpochOpensWithBatch = 12,
    /// rule `death-needs-proof` a death is believed only of a supervisor or of the holder of the same folder on the same machine.
    DeathNeedsProof = 13,
    /// rule `commit-ends-attempt` an attempt ends only by a committed command.
    AttemptEndsByCommit = 14,
    /// rule `rewind-diverged-log` a replica with a tail that its primary's log does not have is not continued: what the tail touched is fetched anew.
    TailIsNotContinued = 15,
    /// rule `wait-before-proposing` a replica is waited for before it is proposed for the in-sync set, and until that proposal is void.
    JoinerIsAwaited = 16,
    /// rule `acks-per-epoch` what a node had in an earlier epoch does not count: a failed primary leaves the in-sync set, and each member
    /// acknowledges anew.
    AcknowledgementsNameTheirEpoch = 17,
    /// rule `primary-expires-keys` in strict mode the reply to a read waits for all that it may have seen, an expired key's deletion included.
    ReadsWaitForInSync = 18,
    /// rule `mode-change-empties-set` a shard that changes its `write-safety` starts with an empty in-sync set, in a new revision.
    SwitchEmptiesTheSet = 19,
    /// rule `one-meta-group` a group answers only nodes that obey it; one that follows a lost group outwaits its leases and leaps over its epochs.
    LostGroupIsFenced = 20,
    /// rule `marker-begins-copy` a marker in the log says where a slot's copy began, and each key is copied at one point.
    MarkerBeginsCopy = 21,
    /// rule `target-has-all-data` slots move only to a target whose present primary, and whoever may follow it, holds all that is in them.
    TargetIsWhole = 22,
    /// rule `isolation-withholds-replies` a primary that hears neither the meta group nor a replica holds back the replies of writes.
    SilenceHoldsReplies = 23,
    /// rule `wait-for-holders` a member that holds a copy on disk is waited for, until it has shown its position or an operator gives it up.
    HoldersAreAwaited = 24,
    /// rule `free-on-release` the keys of a slot are freed only on a committed release of that slot, and then they never come back.
    KeysGoByRelease = 25,
    /// rule `set-aside-only-copy` data that is not known to be contained in what replaces it is set aside.
    OnlyCopyIsSetAside = 26,
    /// rule `reply-waits-for-in-sync` in strict mode a reply leaves only when the in-sync set has acknowledged its batch.
    RepliesWaitForInSync = 27,
    /// rule `promote-in-sync-only` in strict mode only a member of the in-sync set is promoted without an operator's consent.
    OnlyMembersArePromoted = 28,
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
        }
    }
}

/// A defect that a debug build of the servers can be given, to show that the consistency checker finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Break {
    /// A primary executes and answers commands without looking at its lease.
    NoLeaseCheck,
    /// A new meta leader takes every lease that it has not granted itself for expired.
    NoGracePeriod,
    /// In strict mode, a reply does not wait for the in-sync set.
    ReplyBeforeInSync,
    /// In strict mode, a replica outside the in-sync set is promoted.
    StaleReplicaPromoted,
    /// The meta leader takes the first progress report of a migration's target for its last.
    MigrationCommittedEarly,
    /// In strict mode, what a node had in an earlier epoch counts.
    OldEpochAcknowledgement,
}

/// Each break with its name and the rules that it switches off. A layer that covers for those asks [`Rules::is_broken`].
#[cfg(debug_assertions)]
const BREAKS: [(&str, Break, &[Rule]); 6] = [
    ("no-lease-check", Break::NoLeaseCheck, &[Rule::CheckUnderLaneLock, Rule::CheckBeforeReply]),
    ("no-grace-period", Break::NoGracePeriod, &[Rule::NewLeaderWaits]),
    ("reply-before-in-sync", Break::ReplyBeforeInSync, &[Rule::RepliesWaitForInSync]),
    ("stale-replica-promoted", Break::StaleReplicaPromoted, &[Rule::OnlyMembersArePromoted]),
    ("migration-committed-early", Break::MigrationCommittedEarly, &[]),
    ("old-epoch-acknowledgement", Break::OldEpochAcknowledgement, &[Rule::AcknowledgementsNameTheirEpoch]),
];

/// Which rules are in force. [`Rules::ALL`] is the only value that a release build can make.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Rules {
    #[cfg(debug_assertions)]
    off: u32,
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

    /// These rules without one of them: for tests and models only.
    #[cfg(debug_assertions)]
    #[must_use]
    pub const fn without(self, rule: Rule) -> Self {
        Self { off: self.off | (1 << rule as u32), ..self }
    }

    /// The rules of a build with the break of this name: for tests only.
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

    /// Whether the servers have this defect; never in a release build.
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

    /// Whether a rule is in force.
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
    fn each_break_is_found_by_its_name_and_brings_no_other() {
        for (name, defect, off) in BREAKS {
            let rules = Rules::with_break(name).unwrap();
            assert!(BREAKS.iter().all(|row| rules.is_broken(row.1) == (row.1 == defect)), "{name}");
            assert!(off.iter().all(|rule| !rules.on(*rule)) && rules.on(Rule::LeaderCountsLonger), "{name}");
            assert!(!Rules::ALL.is_broken(defect));
        }
        assert!(Rules::with_break("typo").unwrap_err().contains("no-lease-check"));
    }
}
