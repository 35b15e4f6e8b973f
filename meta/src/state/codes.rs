//! Maps each rejection to its error code, and to Redis' error text where Redis has the same case.
//!
//! Scripts rely on the codes, so they must never change.

use super::rejection::Rejection;

impl Rejection {
    /// Returns the stable error code, for scripts.
    #[must_use]
    pub fn code(&self) -> &str {
        self.row().0
    }

    /// Returns Redis' exact error text (without `ERR `), if Redis has an equivalent error.
    #[must_use]
    pub fn redis_text(&self) -> Option<String> {
        self.row().1
    }

    fn row(&self) -> (&str, Option<String>) {
        match self {
            Self::ForeignLeader { .. } => ("FOREIGNLEADER", None),
            Self::LeaderUnnamed { .. } => ("LEADERUNNAMED", None),
            Self::RequestIdReused => ("REQUESTIDREUSED", None),
            Self::BadBatch { .. } => ("BADBATCH", None),
            Self::NotFounded => ("NOTFOUNDED", None),
            Self::AlreadyFounded { .. } => ("ALREADYFOUNDED", None),
            Self::TooLong { .. } => ("TOOLONG", None),
            Self::BadField { .. } => ("BADFIELD", None),
            Self::Full { .. } => ("FULL", None),
            Self::UnknownNode { node } => redis("UNKNOWNNODE", format!("Unknown node {node}")),
            Self::UnknownShard { .. } => ("UNKNOWNSHARD", None),
            Self::StaleIncarnation { .. } => ("STALEINCARNATION", None),
            Self::MustWait { .. } => ("MUSTWAIT", None),
            Self::NeverRegistered { .. } => ("NEVERREGISTERED", None),
            Self::NodeDead { .. } => ("NODEDEAD", None),
            Self::AlreadyMember { .. } => ("ALREADYMEMBER", None),
            Self::NotMember { .. } => ("NOTMEMBER", None),
            Self::ShardExists { .. } => ("SHARDEXISTS", None),
            Self::StaleEpoch { .. } => ("STALEEPOCH", None),
            Self::SlotBusy { slot, .. } => redis("SLOTBUSY", format!("Slot {slot} is already busy")),
            Self::SlotTwice { slot } => redis("SLOTTWICE", format!("Slot {slot} specified multiple times")),
            Self::BadSlots { .. } => always("BADSLOTS", "Invalid or out of range slot"),
            Self::NoSlots => ("NOSLOTS", None),
            Self::IsPrimary { .. } => {
                always("ISPRIMARY", "To set a master the node must be empty and without assigned slots.")
            }
            Self::AlreadyPrimary { .. } => ("ALREADYPRIMARY", None),
            Self::NotWhole { .. } => ("NOTWHOLE", None),
            Self::BelowFloor { .. } => ("BELOWFLOOR", None),
            Self::CopyLeft { .. } => ("COPYLEFT", None),
            Self::NotFenced { .. } => ("NOTFENCED", None),
            Self::AttemptUnderWay { .. } => ("ATTEMPTUNDERWAY", None),
            Self::AttemptOver { .. } => ("ATTEMPTOVER", None),
            Self::UnknownSetting { .. } => ("UNKNOWNSETTING", None),
            Self::BadSetting { .. } => ("BADSETTING", None),
            Self::NodeDrained { .. } => ("NODEDRAINED", None),
            Self::NoCandidate { .. } => ("NOCANDIDATE", None),
            Self::PrimaryAway { .. } => ("PRIMARYAWAY", None),
            Self::InWords { code, redis, .. } => (code.as_str(), redis.clone()),
            Self::LevelTooLow { .. } => ("LEVELTOOLOW", None),
            Self::NotRestored(_) => ("NOTRESTORED", None),
            Self::PrimaryBusy { .. } => ("PRIMARYBUSY", None),
            Self::ReplicaStays(_) => ("REPLICASTAYS", None),
            Self::NotPrimary { .. } => always("NOTPRIMARY", "Please use SETSLOT only with masters."),
            Self::SlotStaged { slot, .. } => redis("SLOTBUSY", format!("Slot {slot} is already busy")),
            Self::SlotUnowned { slot } => redis("SLOTUNOWNED", format!("Slot {slot} is already unassigned")),
            Self::EpochSet { .. } => always("EPOCHSET", "Node config epoch is already non-zero"),
            Self::NotOwner { slot, .. } => {
                redis("NOTOWNER", format!("I'm not the owner of hash slot {slot}"))
            }
            Self::OwnsAlready { slot, .. } => {
                redis("OWNSALREADY", format!("I'm already the owner of hash slot {slot}"))
            }
            Self::SlotMoving { .. } => ("SLOTMOVING", None),
            Self::SlotOpen { .. } => ("SLOTOPEN", None),
            Self::MigrationOver { .. } => ("MIGRATIONOVER", None),
            Self::KeysLeft { slot, .. } => redis(
                "KEYSLEFT",
                format!(
                    "Can't assign hashslot {slot} to a different node while I still hold keys for this hash slot."
                ),
            ),
            Self::Undone { .. } => ("UNDONE", None),
            Self::BothOutside { .. } => ("BOTHOUTSIDE", None),
            Self::Needed { .. } => ("NEEDED", None),
        }
    }
}

fn redis(code: &str, text: String) -> (&str, Option<String>) {
    (code, Some(text))
}

fn always<'a>(code: &'a str, text: &str) -> (&'a str, Option<String>) {
    redis(code, text.to_owned())
}
