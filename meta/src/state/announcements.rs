//! Validates the end of an announced migration, from feature level 8 on (rules `owner-stops-first`,
//! `commit-ends-attempt`).
//!
//! The leader may announce a migration before it is committed, under the source shard's next attempt number.
//! The source then stops serving the slot, and resumes only when a commit has used that number. So one log
//! entry can both begin and complete the migration.
//!
//! An announcement reserves nothing: a failover or another migration may take the number first, which lets
//! the source resume. A completion therefore names the whole migration, and not only its id.

use super::State;
use super::change::Change;
use super::migrations::{self, MigrationOutcome};
use super::outcome::Done;
use super::rejection::Rejection;
use capstan_proto::ids::{LeaderId, ShardEpoch};
use capstan_proto::migration::{Migration, MigrationId};
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1::{self, announcement_end::End as Wire};
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::topology::{Row, ShardRow};

/// How the announcement of a migration ends.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AnnouncementEnd {
    /// Completes `migration`, if exactly this migration has begun.
    Complete {
        migration: Migration,
        /// The epoch in which the source stopped serving the slot, and found it empty.
        source: ShardEpoch,
        /// The epoch of the target shard.
        target: ShardEpoch,
    },
    /// Uses up the attempt number without a migration, so that the source resumes. Changes nothing if the
    /// number is already used.
    Withdraw(MigrationId),
}

pub(super) fn judge(
    state: &State,
    end: &AnnouncementEnd,
    leader: Option<LeaderId>,
    rules: Rules,
) -> Result<Change, Rejection> {
    match end {
        AnnouncementEnd::Complete { migration, source, target } => {
            let has_begun = state.topology.migrations.get(&migration.id) == Some(migration);
            if !has_begun && rules.on(Rule::OwnerLetsGoFirst) {
                return Err(Rejection::MigrationOver { migration: migration.id });
            }
            let outcome = MigrationOutcome::Completed {
                source: *source,
                target: Some(*target),
                floor: None,
                evidence: migrations::EMPTIED_EVIDENCE.to_owned(),
                is_source_dead: Some(false),
            };
            migrations::end(state, migration.id, &outcome, leader, rules)
        }
        AnnouncementEnd::Withdraw(id) => {
            let source =
                state.topology.shards.get(&id.source).filter(|_| state.topology.is_next_attempt(*id));
            let used = source.map(|row| Row::Shard(ShardRow { last_attempt: id.attempt, ..row.clone() }));
            Ok(Change { rows: Vec::from_iter(used), ..Change::nothing(Done::Updated) })
        }
    }
}

impl From<&AnnouncementEnd> for v1::AnnouncementEnd {
    fn from(end: &AnnouncementEnd) -> Self {
        let end = match end {
            AnnouncementEnd::Complete { migration, source, target } => Wire::Complete(v1::AnnouncedArrival {
                migration: Some(migration.into()),
                source_epoch: source.0,
                target_epoch: target.0,
            }),
            AnnouncementEnd::Withdraw(id) => Wire::Withdraw(id.into()),
        };
        Self { end: Some(end) }
    }
}

impl TryFrom<v1::AnnouncementEnd> for AnnouncementEnd {
    type Error = BadMessage;

    fn try_from(read: v1::AnnouncementEnd) -> Result<Self, BadMessage> {
        Ok(match read.end.ok_or(BadMessage::Missing("an end that this version knows"))? {
            Wire::Complete(v1::AnnouncedArrival { migration, source_epoch, target_epoch }) => {
                Self::Complete {
                    migration: migration.ok_or(BadMessage::Missing("migration"))?.try_into()?,
                    source: ShardEpoch(source_epoch),
                    target: ShardEpoch(target_epoch),
                }
            }
            Wire::Withdraw(id) => Self::Withdraw(id.try_into()?),
        })
    }
}
