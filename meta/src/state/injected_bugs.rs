//! Bugs that tests can inject into `apply`, to show that the checks catch them. A release build cannot inject
//! any.

use capstan_proto::rules::Rules;

/// The rules that a test has disabled and the bugs that it has injected. In a release build all rules are on
/// and there are no bugs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Switches {
    /// The safety rules in force.
    pub rules: Rules,
    /// The injected bugs.
    pub planted: Planted,
}

/// A bug that was, or could be, in `apply`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Bug {
    /// `Promote` is accepted whatever shard epoch it expects, and the new epoch is the expected one plus one
    /// (breaks I3).
    StaleEpochAccepted = 1,
    /// `AddSlots` does not check whether a slot has an owner (breaks I2).
    OwnedSlotTaken = 2,
    /// Request ids are not looked up, so a repeated command is applied again.
    RequestForgotten = 4,
    /// Finished requests are omitted from snapshots, so replaying from a snapshot differs from replaying the
    /// log (breaks I1).
    RequestsNotInSnapshot = 8,
}

/// A set of injected bugs. A release build can construct only [`Planted::NONE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Planted {
    #[cfg(debug_assertions)]
    bugs: u8,
}

impl Planted {
    /// No bug.
    #[cfg(debug_assertions)]
    pub const NONE: Self = Self { bugs: 0 };
    /// No bug.
    #[cfg(not(debug_assertions))]
    pub const NONE: Self = Self {};

    /// Returns a set with one bug. For tests only.
    #[cfg(debug_assertions)]
    #[must_use]
    pub const fn bug(bug: Bug) -> Self {
        Self { bugs: bug as u8 }
    }

    /// Returns whether `bug` is injected.
    #[must_use]
    pub(super) const fn has(self, bug: Bug) -> bool {
        #[cfg(debug_assertions)]
        return self.bugs & bug as u8 != 0;
        #[cfg(not(debug_assertions))]
        return {
            let _ = bug;
            false
        };
    }
}
