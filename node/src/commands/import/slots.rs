//! Replays the commands that an atomic slot migration of Redis or Valkey logs in the append-only files of its
//! source and its target.

use super::Importer;
use crate::commands::{Args, Outcome};
use capstan_node_resp::Error;
use capstan_proto::slot::{Slot, SlotRange};

impl Importer<'_> {
    /// Replays a command that affects whole slots. Returns `None` for any other command.
    pub(super) fn replay_for_slots(&mut self, args: Args<'_>) -> Option<Outcome> {
        if args.is(0, "TRIMSLOTS") && args.is(1, "RANGES") {
            // Redis: `TRIMSLOTS RANGES count first last [first last ...]`
            let ranges = ranges(args, 3);
            let is_whole = args.count(2).ok() == Some(ranges.len()) && args.len() == 3 + 2 * ranges.len();
            Some(is_whole.then(|| _ = self.empty(&ranges)).ok_or(Error::Syntax))
        } else if args.is(0, "CLUSTER") && args.is(1, "FLUSHSLOT") {
            let range = slot(args, 2).map(|slot| SlotRange { first: slot, last: slot });
            Some(range.map(|range| _ = self.empty(&[range])).ok_or(Error::Syntax))
        } else if args.is(0, "CLUSTER") && args.is(1, "SYNCSLOTS") {
            self.follow_import(args);
            Some(Ok(()))
        } else {
            None
        }
    }

    /// Tracks the start and the end of a slot import, which Valkey logs. A failed import needs no special
    /// handling, because Valkey also logs the deletion of its keys.
    fn follow_import(&mut self, args: Args<'_>) {
        let after = |word| (3..args.len()).find(|at| args.is(*at, word)).map(|at| at + 1);
        let Some(name) = after("NAME").map(|at| args.at(at)) else { return };
        if args.is(2, "FINISH") {
            self.imports.remove(name);
        } else if let Some(at) = after("SLOTSRANGE").filter(|_| args.is(2, "ESTABLISH")) {
            self.imports.insert(name.to_vec(), ranges(args, at));
        }
    }

    /// Deletes the keys of slot imports that never finished, as Valkey does at startup. The source still owns
    /// those slots.
    pub(super) fn drop_unfinished_imports(&mut self) {
        for ranges in std::mem::take(&mut self.imports).into_values() {
            let keys = self.empty(&ranges);
            let slots = ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
            tracing::warn!(
                "the server had not finished importing slots {slots}: its {keys} keys of them are left out, and the files of the slots' owner have them all"
            );
        }
    }

    /// Deletes all keys in `ranges`, and returns how many there were.
    fn empty(&mut self, ranges: &[SlotRange]) -> usize {
        let mut keys = 0;
        for slot in ranges.iter().flat_map(SlotRange::slots) {
            let lane = self.ctx.data.lane(slot);
            keys += lane.slot(slot).len();
            lane.empty(slot);
        }
        keys
    }
}

fn slot(args: Args<'_>, at: usize) -> Option<Slot> {
    Slot::new(args.int(at).ok()?.try_into().ok()?)
}

/// Parses pairs of first and last slot from argument `from` onwards, stopping at the first invalid pair.
fn ranges(args: Args<'_>, from: usize) -> Vec<SlotRange> {
    let range = |at| Some(SlotRange { first: slot(args, at)?, last: slot(args, at + 1)? });
    (from..args.len()).step_by(2).map_while(range).collect()
}
