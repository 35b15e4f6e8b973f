//! A copied move replaces what its target holds in the slots, so it is refused while that includes unexplained keys (►25).
//!
//! Only the target's heartbeats tell of such keys. `apply` refuses the slots that are open, which the state does know.

use super::Controller;
use crate::state::{Body, Rejection};
use capstan_proto::migration::Way;
use capstan_proto::rpc::v1;
use capstan_proto::slot::SlotRange;

impl Controller {
    /// Why a command must not be proposed, if it would begin such a move.
    pub(crate) fn judge_import(&self, body: &Body) -> Result<(), Rejection> {
        let Body::BeginMigration { request, .. } = body else { return Ok(()) };
        let state = self.raft.state();
        let target = request.target.and_then(|id| state.topology().shards.get(&id));
        let Some(target) = target.filter(|_| request.way == Way::Copied) else { return Ok(()) };
        let told = self.raft.leads().and_then(|mine| {
            self.with_book(mine, |book, _| book.reports.get(&target.primary)?.last.unexplained.clone())?
        });
        if !told.is_some_and(|told| overlaps(&told, &request.slots)) {
            return Ok(());
        }
        let text = format!(
            "shard {} holds keys in these slots that the move would overwrite: run `capstan repair` first",
            target.number
        );
        Err(Rejection::InWords { code: "UNEXPLAINEDKEYS".to_owned(), text, redis: None })
    }
}

fn overlaps(told: &v1::Unexplained, slots: &[SlotRange]) -> bool {
    let mut within = told.within.iter().filter_map(|run| SlotRange::try_from(run.clone()).ok());
    within.any(|held| slots.iter().any(|moved| held.first <= moved.last && moved.first <= held.last))
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::slot::Slot;

    #[test]
    fn only_a_move_into_a_slot_with_unexplained_keys_would_overwrite_them() {
        let slot = |number| Slot::new(number).expect("a slot");
        let run = |first, last| SlotRange { first: slot(first), last: slot(last) };
        let told = v1::Unexplained { keys: 1, within: vec![(&run(10, 20)).into()], ..Default::default() };
        assert!(overlaps(&told, &[run(0, 5), run(20, 30)]) && overlaps(&told, &[run(0, 10)]));
        assert!(!overlaps(&told, &[run(0, 9), run(21, 30)]));
    }
}
