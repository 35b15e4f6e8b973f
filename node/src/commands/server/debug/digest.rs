//! DEBUG DIGEST-VALUE: replies with the digests of values, which match those of Redis.

use crate::commands::{Args, Ctx, Outcome};
use capstan_node_resp::key::Key;
use capstan_node_store::Lane;
use capstan_node_store::digest::of_entry;

/// `DEBUG DIGEST-VALUE key ...`. Replies with 40 zeros for a missing key. Reads the local data, even if
/// another node serves the slot.
pub(super) fn of_values(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let (db, now, lanes) = (ctx.data.db(), ctx.now, ctx.data.lanes());
    ctx.out.array(args.len() - 2);
    for bytes in args.from(2) {
        let slot = lanes.slot_of(db, bytes);
        let Some(lane) = ctx.data.visit(lanes.of(slot)) else { return Ok(()) };
        let key = Key { bytes, slot, hash: lanes.hash(bytes) };
        let entry = lane.find(db, key).filter(|entry| !Lane::has_expired(entry, now));
        let digest = entry.map_or([0; 20], |entry| of_entry(&entry.expanded()));
        ctx.out.simple(&digest.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
    }
    Ok(())
}
