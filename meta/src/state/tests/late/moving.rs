//! Late duplicates of the commands that move slots.

use super::{Case, Expected, promoted};
use crate::state::tests::announcements::announced;
use crate::state::tests::builders::{node, range, shard};
use crate::state::tests::moving::{arrives, begins};
use crate::state::{AnnouncementEnd, ClusterRequest, Done, Operation};

pub(super) fn cases() -> Vec<Case> {
    let case = |what, command, moves_on, then| Case { what, command, moves_on, then };
    vec![
        case(
            "slots asked for, after more were",
            |bench| {
                bench.raise_level();
                let ranges = vec![range(9000, 9100)];
                Operation::Asked {
                    node: node(4),
                    ask: ClusterRequest::AddSlots { ranges, new_shard: shard(9) },
                }
            },
            |bench| {
                drop(bench.done(Operation::AddSlots { shard: shard(1), ranges: vec![range(9101, 9200)] }))
            },
            Expected::Refused("SLOTBUSY"),
        ),
        case(
            "a migration begun, after it has ended",
            |bench| {
                bench.raise_level();
                begins(range(0, 99))
            },
            |bench| {
                let end = arrives(bench, 1);
                bench.done(end);
            },
            Expected::Refused("NOTOWNER"),
        ),
        case(
            "the end of a migration, after the next epoch of its source",
            |bench| {
                bench.raise_level();
                bench.done(begins(range(0, 99)));
                arrives(bench, 1)
            },
            |bench| promoted(bench, 2),
            Expected::Refused("MIGRATIONOVER"),
        ),
        case(
            "the withdrawal of an announcement, after the next migration has begun",
            |bench| {
                bench.raise_level();
                Operation::EndAnnouncement(AnnouncementEnd::Withdraw(announced(bench, 7).migration.id))
            },
            |bench| drop(bench.done(begins(range(100, 199)))),
            Expected::NoChange(Done::Updated),
        ),
    ]
}
