//! Checks the target of a copying migration. The copy replaces the target's keys in the slots, so it is
//! rejected while those may include unexplained keys (rule `free-on-release`).
//!
//! Only the target's heartbeats report such keys. A count from before the last change to the target's slots
//! is of no use, and a target that is down or loading sends none. The migration then waits briefly for a new
//! count, and is rejected if none arrives.

use super::Controller;
use super::leader_state::LeaderState;
use crate::state::{MigrationRequest, Operation, Rejection, State};
use capstan_proto::ids::{NodeId, Version};
use capstan_proto::level::Level;
use capstan_proto::migration::MigrationKind;
use capstan_proto::rpc::v1;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::ShardRow;
use std::time::Duration;

/// How long to wait for a migration's target to report its unexplained keys.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The result of checking whether a migration's target has keys in the slots that are to move.
#[derive(Debug, PartialEq, Eq)]
enum TargetCheck {
    Empty,
    Refused(Rejection),
    /// A newer report from this node is needed. The rejection applies if none arrives in time.
    Unknown(NodeId, Rejection),
}

impl Controller {
    /// Rejects `operation` if it begins a migration that could overwrite keys which the target already has in
    /// those slots, and which no migration or open slot accounts for.
    pub(crate) async fn check_migration_target(&self, operation: &Operation) -> Result<(), Rejection> {
        let Operation::BeginMigration { request, .. } = operation else { return Ok(()) };
        let until = self.env.clock.boot().after(COUNT_TIMEOUT);
        // A non-leader skips the check, because it cannot propose anyway.
        while let Some(leader_id) = self.raft.leads() {
            match self.with_leader(leader_id, |leader, _| verdict(&self.raft.state(), leader, request)) {
                Some(TargetCheck::Empty) => break,
                Some(TargetCheck::Refused(why)) => return Err(why),
                Some(TargetCheck::Unknown(_, why)) if self.env.clock.boot() >= until => return Err(why),
                Some(TargetCheck::Unknown(primary, _)) => {
                    self.request_heartbeats(leader_id, &[primary].into())
                }
                None => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

fn verdict(state: &State, leader: &LeaderState, request: &MigrationRequest) -> TargetCheck {
    let topology = state.topology();
    // `apply` rejects a target that does not exist.
    let target = request
        .target
        .filter(|_| request.way == MigrationKind::Copied && topology.level >= Level::KEY_COUNTS);
    let Some(target) = target.and_then(|id| topology.shards.get(&id)) else { return TargetCheck::Empty };
    // A node's report of unexplained keys omits open slots, and an open slot may be closed before this
    // migration is committed. Its keys could then be overwritten, so refuse.
    let is_moved = |slot| request.slots.iter().any(|run| run.has(slot));
    if let Some(&(slot, _)) = topology.open.keys().find(|(slot, at)| *at == target.id && is_moved(*slot)) {
        return TargetCheck::Refused(Rejection::SlotOpen { slot });
    }
    let reported = leader.reports.get(&target.primary).and_then(|report| report.last.unexplained.as_ref());
    judge(target, reported, state.grant_version(target.id), &request.slots)
}

fn judge(
    target: &ShardRow,
    reported: Option<&v1::Unexplained>,
    changed: Version,
    slots: &[SlotRange],
) -> TargetCheck {
    let number = target.number;
    let refusal = |code: &str, text| Rejection::InWords { code: code.to_owned(), text, redis: None };
    let is_current = |told: &&v1::Unexplained| {
        told.version.and_then(|version| Version::try_from(version).ok()).is_some_and(|at| at >= changed)
    };
    let Some(told) = reported.filter(is_current) else {
        let text =
            format!("shard {number} has not reported which keys it holds: try again when it is served");
        return TargetCheck::Unknown(target.primary, refusal("TARGETAWAY", text));
    };
    let mut within = told.within.iter().filter_map(|run| SlotRange::try_from(run.clone()).ok());
    if !within.any(|held| slots.iter().any(|moved| held.first <= moved.last && moved.first <= held.last)) {
        return TargetCheck::Empty;
    }
    let text = format!(
        "shard {number} holds keys in these slots that the move would overwrite: run `capstan repair` first"
    );
    TargetCheck::Refused(refusal("UNEXPLAINEDKEYS", text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planner::scene::Scene;
    use capstan_proto::slot::Slot;

    #[test]
    fn migration_begins_only_after_a_current_report_of_no_keys_in_its_slots() {
        let slot = |number| Slot::new(number).expect("a slot");
        let run = |first, last| SlotRange { first: slot(first), last: slot(last) };
        let (target, at) = (Scene::new(&[]).shard().clone(), |index| Version { generation: 0, index });
        let within = vec![(&run(10, 20)).into()];
        let told = v1::Unexplained { version: Some((&at(7)).into()), keys: 1, slots: 1, within };
        let free = [run(0, 9), run(21, 30)];
        assert_eq!(judge(&target, Some(&told), at(7), &free), TargetCheck::Empty);
        assert!(matches!(judge(&target, Some(&told), at(7), &[run(20, 30)]), TargetCheck::Refused(_)));
        assert!(matches!(judge(&target, Some(&told), at(8), &free), TargetCheck::Unknown(..)));
        assert!(matches!(judge(&target, None, at(7), &free), TargetCheck::Unknown(..)));
    }
}
