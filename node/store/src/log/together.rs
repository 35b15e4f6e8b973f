//! Puts the effects of several lanes into one batch. It follows the parent module's protocol (set the dirty
//! bit, then read the batch number again) for all of these lanes at once.

use super::{BatchBuffers, LockedEffects, parity};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

/// Moves the effects of `lanes` into one batch. The lanes must be locked, in ascending order, and each must
/// have effects. Returns the number of the batch, or 0 if there are no lanes.
pub(crate) fn take_over<'a>(lanes: impl Iterator<Item = (&'a BatchBuffers, &'a mut LockedEffects)>) -> u64 {
    let mut lanes: Vec<_> = lanes.map(|(lane, gathered)| (lane, lane.buffers.lock(), gathered)).collect();
    let Some(&(first, ..)) = lanes.first() else { return 0 };
    let open_batch = &first.open_batch;
    let mut tag = open_batch.open.load(SeqCst);
    loop {
        lanes.iter().for_each(|(lane, ..)| open_batch.dirty[parity(tag)].add(lane.lane));
        let again = open_batch.open.load(SeqCst);
        if std::mem::replace(&mut tag, again) == again {
            break;
        }
    }
    open_batch.newest.fetch_max(tag, Relaxed);
    for (_, buffers, gathered) in &mut lanes {
        let buffer = &mut buffers[parity(tag)];
        if buffer.pending.entries == 0 {
            buffer.tag = tag;
        }
        buffer.pending.append(&mut gathered.pending);
        gathered.newest = tag;
    }
    drop(lanes);
    open_batch.schedule();
    tag
}
