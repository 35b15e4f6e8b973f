//! A primary's memory of the keys that other shards have sent to it, and of the moves that were withdrawn.
//!
//! The memory lasts for one epoch, and is neither replicated nor stored. Without it, [`super::verdict`] compares the
//! two copies of a key.

use super::ticket::{MoveId, Ticket};
use super::verdict::Arrival;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Position, ShardEpoch, ShardId};
use capstan_proto::slot::Slot;
use capstan_proto::topology::Topology;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

/// Maximum number of remembered keys in one slot. When it is reached, the keys that were handed over are forgotten.
const KEYS_MAX: usize = 1 << 18;
/// Maximum number of withdrawn moves that are listed for one sender. Beyond it, all older moves count as withdrawn.
const WITHDRAWN_MAX: usize = 1024;
/// How long the keys of a closed slot are remembered if their sender may still ask about them.
const LINGER: Duration = Duration::from_secs(60);

/// The keys of one slot that have arrived from one sender.
#[derive(Debug, Default)]
struct SlotArrivals {
    /// The move that brought each key, by the key's hash.
    keys: HashMap<u64, MoveId>,
    /// The moves that have keys in `keys`.
    moves: BTreeMap<MoveId, Move>,
    /// The number of keys that remained when the others were last forgotten.
    kept_keys: usize,
    /// When the sender was first seen to have closed the slot.
    closed_at: Option<BootInstant>,
}

#[derive(Debug, Default)]
struct Move {
    key_count: usize,
    /// The position that the sender has reported for its deletion of the keys.
    deleted_at: Option<Position>,
}

/// The moves of one sender whose keys are no longer accepted.
#[derive(Debug, Default)]
struct RefusedMoves {
    /// The lowest move that is accepted.
    lowest: MoveId,
    withdrawn: BTreeSet<MoveId>,
}

#[derive(Debug, Default)]
pub(super) struct Arrivals {
    slots: BTreeMap<(Slot, ShardId), SlotArrivals>,
    refused: BTreeMap<ShardId, RefusedMoves>,
}

impl Arrivals {
    /// Returns whether `ticket` is from the newest primary of its sender that this node has heard from. Earlier
    /// primaries are refused from then on.
    pub(super) fn admit_sender(&mut self, ticket: &Ticket) -> bool {
        let refused = self.refused.entry(ticket.sender).or_default();
        refused.lowest = refused.lowest.max(MoveId { epoch: ticket.id.epoch, number: 0 });
        refused.lowest.epoch == ticket.id.epoch
    }

    /// Returns whether keys with `ticket` may still arrive. Any client can send a ticket, so this changes nothing.
    pub(super) fn admits_keys(&self, ticket: &Ticket) -> bool {
        let is_open =
            |refused: &RefusedMoves| ticket.id >= refused.lowest && !refused.withdrawn.contains(&ticket.id);
        self.refused.get(&ticket.sender).is_none_or(is_open)
    }

    /// Refuses the keys of a move that are still on their way.
    pub(super) fn withdraw(&mut self, ticket: &Ticket) {
        let refused = self.refused.entry(ticket.sender).or_default();
        refused.withdrawn.insert(ticket.id);
        if refused.withdrawn.len() > WITHDRAWN_MAX
            && let Some(oldest) = refused.withdrawn.pop_first()
        {
            refused.lowest = refused.lowest.max(MoveId { number: oldest.number.saturating_add(1), ..oldest });
        }
    }

    /// Records that the key with `hash` has arrived.
    pub(super) fn record(&mut self, ticket: &Ticket, slot: Slot, hash: u64) {
        let arrivals = self.slots.entry((slot, ticket.sender)).or_default();
        arrivals.forget(hash);
        if arrivals.keys.len() >= arrivals.kept_keys + KEYS_MAX {
            arrivals.forget_handed_over();
        }
        arrivals.keys.insert(hash, ticket.id);
        arrivals.moves.entry(ticket.id).or_default().key_count += 1;
        arrivals.closed_at = None;
    }

    /// Returns what is known about the key with `hash`. Returns `None` if a later move than that of `ticket` has
    /// brought the key, because the request is then outdated.
    pub(super) fn find(&self, ticket: &Ticket, slot: Slot, hash: u64) -> Option<Arrival> {
        let arrivals = self.slots.get(&(slot, ticket.sender));
        match arrivals.and_then(|arrivals| arrivals.moves.get_key_value(arrivals.keys.get(&hash)?)) {
            None => Some(Arrival::Unknown),
            Some((id, _)) if *id > ticket.id => None,
            Some((_, found)) => Some(found.deleted_at.map_or(Arrival::Pending, Arrival::HandedOver)),
        }
    }

    /// Forgets a key, whichever shard has sent it.
    pub(super) fn forget(&mut self, slot: Slot, hash: u64) {
        let of_all_senders = self.slots.range_mut((slot, ShardId([0; 20]))..=(slot, ShardId([u8::MAX; 20])));
        of_all_senders.for_each(|(_, arrivals)| arrivals.forget(hash));
    }

    /// Records that the sender has deleted the keys of the moves in `moves` before `position` of its log.
    pub(super) fn hand_over(
        &mut self,
        sender: ShardId,
        slot: Slot,
        moves: std::ops::RangeInclusive<MoveId>,
        position: Position,
    ) {
        if let Some(arrivals) = self.slots.get_mut(&(slot, sender)) {
            arrivals.moves.range_mut(moves).for_each(|(_, it)| it.deleted_at = Some(position));
        }
    }

    /// Forgets the handovers of each slot that its sender has closed and kept between the two states. Clients may create
    /// the keys again there.
    pub(super) fn forget_abandoned(&mut self, before: &Topology, after: &Topology) {
        for (place @ (slot, sender), arrivals) in &mut self.slots {
            if before.open.contains_key(place)
                && !after.open.contains_key(place)
                && after.owner(*slot) == Some(*sender)
            {
                arrivals.forget_handed_over();
            }
        }
    }

    /// Forgets the slots that their senders have closed, and the senders that have left the cluster.
    pub(super) fn sweep(&mut self, topology: &Topology, now: BootInstant) {
        self.refused.retain(|sender, _| topology.shards.contains_key(sender));
        self.slots.retain(|(slot, sender), arrivals| {
            let Some(shard) = topology.shards.get(sender) else { return false };
            if topology.open.contains_key(&(*slot, *sender)) {
                arrivals.closed_at = None;
                return true;
            }
            arrivals.may_be_asked(shard.epoch) && now.since(*arrivals.closed_at.get_or_insert(now)) < LINGER
        });
    }
}

impl SlotArrivals {
    fn forget_handed_over(&mut self) {
        self.moves.retain(|_, it| it.deleted_at.is_none());
        self.keys.retain(|_, id| self.moves.contains_key(id));
        self.kept_keys = self.keys.len();
    }

    fn forget(&mut self, hash: u64) {
        if let Some(Entry::Occupied(mut found)) = self.keys.remove(&hash).map(|id| self.moves.entry(id)) {
            found.get_mut().key_count -= 1;
            if found.get().key_count == 0 {
                found.remove();
            }
        }
    }

    /// Returns whether a sender in `epoch` may have a copy of one of the keys.
    fn may_be_asked(&self, epoch: ShardEpoch) -> bool {
        self.moves.values().any(|it| it.deleted_at.is_none_or(|position| position.epoch != epoch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples::{cluster, node, slot};
    use capstan_proto::ids::BatchNumber;
    use capstan_proto::migration::Mark;

    fn ticket(epoch: u64, number: u64) -> Ticket {
        let id = MoveId { epoch: ShardEpoch(epoch), number };
        Ticket {
            sender: ShardId([1; 20]),
            id,
            receiver: ShardId([2; 20]),
            receiver_epoch: ShardEpoch(1),
            is_from_owner: true,
        }
    }

    #[test]
    fn late_keys_of_a_withdrawn_move_or_an_earlier_primary_are_refused() {
        let mut arrivals = Arrivals::default();
        arrivals.withdraw(&ticket(1, 5));
        assert_eq!([4, 5, 6].map(|number| arrivals.admits_keys(&ticket(1, number))), [true, false, true]);
        assert!(arrivals.admit_sender(&ticket(2, 1)));
        assert!(!arrivals.admits_keys(&ticket(1, 6)) && !arrivals.admit_sender(&ticket(1, 6)));
    }

    #[test]
    fn ticket_from_a_client_does_not_shut_out_the_sender() {
        let mut arrivals = Arrivals::default();
        assert!(arrivals.admits_keys(&ticket(999, 1)));
        arrivals.record(&ticket(999, 1), slot(7), 99);
        assert!(arrivals.admit_sender(&ticket(1, 1)) && arrivals.admits_keys(&ticket(1, 1)));
    }

    #[test]
    fn withdrawn_move_stays_refused_after_many_others() {
        let mut arrivals = Arrivals::default();
        let last = 2 * WITHDRAWN_MAX as u64;
        (1..=last).for_each(|number| arrivals.withdraw(&ticket(1, number)));
        assert_eq!(
            [1, last, last + 1].map(|number| arrivals.admits_keys(&ticket(1, number))),
            [false, false, true]
        );
    }

    #[test]
    fn outdated_request_learns_nothing_about_a_key_that_was_sent_again() {
        let mut arrivals = Arrivals::default();
        arrivals.record(&ticket(1, 6), slot(7), 99);
        assert_eq!(arrivals.find(&ticket(1, 5), slot(7), 99), None);
        assert_eq!(arrivals.find(&ticket(1, 6), slot(7), 99), Some(Arrival::Pending));
        assert_eq!(arrivals.find(&ticket(1, 5), slot(7), 98), Some(Arrival::Unknown));
    }

    #[test]
    fn keys_of_a_closed_slot_are_remembered_only_while_the_sender_may_ask() {
        let mut topology = cluster();
        let sender = topology.led_by(node(1)).expect("it leads").clone();
        let ticket = Ticket { sender: sender.id, ..ticket(sender.epoch.0, 1) };
        let position = Position { epoch: sender.epoch, batch: BatchNumber(9) };
        let mut arrivals = Arrivals::default();
        [5, 6, 7].into_iter().for_each(|number| arrivals.record(&ticket, slot(number), 99));
        [5, 6]
            .into_iter()
            .for_each(|number| arrivals.hand_over(sender.id, slot(number), ticket.id..=ticket.id, position));
        topology.open.insert((slot(5), sender.id), Mark::Migrating { to: ticket.receiver });
        let mut after = |now| {
            arrivals.sweep(&topology, now);
            [5, 6, 7].map(|number| arrivals.find(&ticket, slot(number), 99).expect("not outdated"))
        };
        let handed_over = Arrival::HandedOver(position);
        assert_eq!(after(BootInstant(0)), [handed_over, Arrival::Unknown, Arrival::Pending]);
        assert_eq!(after(BootInstant(0).after(LINGER)), [handed_over, Arrival::Unknown, Arrival::Unknown]);
    }

    #[test]
    fn handovers_are_forgotten_as_soon_as_the_owner_closes_the_slot() {
        let closed = cluster();
        let owner = closed.owner(slot(5)).expect("an owner");
        let (mut open, ticket) = (closed.clone(), Ticket { sender: owner, ..ticket(1, 1) });
        open.open.insert((slot(5), owner), Mark::Migrating { to: ticket.receiver });
        let mut arrivals = Arrivals::default();
        arrivals.record(&ticket, slot(5), 99);
        arrivals.hand_over(owner, slot(5), ticket.id..=ticket.id, Position::default());
        arrivals.forget_abandoned(&closed, &closed);
        assert_eq!(arrivals.find(&ticket, slot(5), 99), Some(Arrival::HandedOver(Position::default())));
        arrivals.forget_abandoned(&open, &closed);
        assert_eq!(arrivals.find(&ticket, slot(5), 99), Some(Arrival::Unknown));
    }
}
