//! Forming and ending a pair, the first copy, forced promotions and fencing.

use super::{
    PAIR, PEER, accept, at, end, half, last_kind, new_standby, peer, present, refuses, request, source,
    standby, standing, take, unpaired,
};
use crate::state::tests::builders::{Fixture, node, promotion, range, shard};
use crate::state::{ClusterRequest, Operation, PairingStep, Source};
use capstan_proto::event::Kind;
use capstan_proto::ids::GroupId;
use capstan_proto::pairing::{PairGeneration, PairRole};

#[test]
fn source_keeps_its_pairing_for_the_same_standby_and_refuses_another() {
    let mut bench = source();
    assert_eq!((standing(&bench), last_kind(&bench)), ((PairRole::Active, 1), Kind::StandbyAccepted));
    take(&mut bench, accept(PAIR + 1, PEER));
    assert_eq!(present(&bench).generation.pair, PAIR);
    refuses(&mut bench, accept(PAIR + 1, GroupId([1; 16])), "already paired");
    refuses(&mut standby(), accept(PAIR, PEER), "cannot be followed");
    refuses(&mut unpaired(), accept(0, PEER), "can be 0");
}

#[test]
fn follow_needs_another_group_all_slots_and_no_open_slot() {
    let mut bench = unpaired();
    let group = bench.state.group().expect("founded");
    refuses(&mut bench, PairingStep::Follow(Source { group, ..peer(1, 0) }), "cannot follow itself");
    bench.done(Operation::Asked { node: node(4), ask: ClusterRequest::Keep { ranges: vec![range(7, 7)] } });
    refuses(&mut bench, PairingStep::Follow(peer(1, 0)), "slot 7 is open");
    refuses(&mut Fixture::cluster(), PairingStep::Follow(peer(1, 0)), "8192 slots");
}

#[test]
fn addresses_are_checked_and_change_without_an_event() {
    let mut bench = source();
    let (long, many) = (format!("{}:1", "a".repeat(300)), vec!["a:1".to_owned(); 17]);
    for bad in [Vec::new(), many, vec![long], vec!["a\u{1b}:1".to_owned()], vec!["host".to_owned()]] {
        refuses(&mut bench, PairingStep::PeerAddresses(bad), "HOST:PORT");
    }
    let events = bench.state.history().len();
    take(&mut bench, PairingStep::PeerAddresses(vec!["[::1]:7001".to_owned()]));
    assert_eq!(present(&bench).peer_addresses, ["[::1]:7001"]);
    assert_eq!(bench.state.history().len(), events);
}

#[test]
fn copies_raise_the_floor_and_only_the_last_is_in_the_history() {
    let mut bench = new_standby();
    assert_eq!(present(&bench).uncopied, [range(0, 16383)]);
    take(&mut bench, PairingStep::Copied(end(1, 9, vec![range(0, 99)])));
    assert_eq!(present(&bench).uncopied, [range(100, 16383)]);
    take(&mut bench, PairingStep::Copied(end(1, 5, half(1))));
    assert_eq!(bench.state.topology().shards[&shard(1)].floor, Some(at(9)));
    assert_eq!(last_kind(&bench), Kind::FollowingBegun);
    take(&mut bench, PairingStep::Copied(end(2, 5, half(2))));
    assert_eq!((present(&bench).uncopied.len(), last_kind(&bench)), (0, Kind::StandbyCopied));
}

#[test]
fn copy_of_another_shard_or_an_earlier_epoch_is_rejected() {
    let mut bench = new_standby();
    let foreign = request(&bench, PairingStep::Copied(end(1, 5, vec![range(8191, 8192)])));
    assert_eq!(bench.refused(foreign).code(), "NOTOWNER");
    bench.done(Operation::Promote(promotion(&bench.state, shard(1), node(2))));
    let late = request(&bench, PairingStep::Copied(end(1, 5, half(1))));
    assert_eq!(bench.refused(late).code(), "STALEEPOCH");
    refuses(&mut source(), PairingStep::Copied(end(1, 5, half(1))), "only a standby");
}

#[test]
fn accepting_a_loss_keeps_the_copy() {
    let mut bench = standby();
    take(&mut bench, PairingStep::Follow(peer(1, 2)));
    assert_eq!((present(&bench).accepted_losses, present(&bench).uncopied.len()), (2, 0));
    assert_eq!(last_kind(&bench), Kind::SourceLossAccepted);
    let version = bench.state.version();
    take(&mut bench, PairingStep::Follow(peer(1, 2)));
    assert_eq!(bench.state.version(), version);
}

#[test]
fn forced_promotion_begins_a_generation_and_counts_missing_copies_as_a_loss() {
    for (mut bench, losses) in [(standby(), 0), (new_standby(), 1)] {
        let late = request(&bench, PairingStep::Copied(end(1, 7, half(1))));
        take(&mut bench, PairingStep::Promote);
        assert_eq!((standing(&bench), present(&bench).losses), ((PairRole::Active, 2), losses));
        assert_eq!(last_kind(&bench), Kind::StandbyPromoted);
        assert!(bench.refused(late).to_string().contains("another pairing"));
        refuses(&mut bench, PairingStep::Promote, "already the source");
    }
}

#[test]
fn only_a_higher_generation_fences_and_the_cluster_rejoins_with_a_new_copy() {
    let mut bench = source();
    refuses(&mut bench, PairingStep::Fence { generation: 1 }, "cannot fence");
    take(&mut bench, PairingStep::Fence { generation: 2 });
    take(&mut bench, PairingStep::Fence { generation: 2 });
    assert_eq!((standing(&bench), last_kind(&bench)), ((PairRole::Fenced, 2), Kind::ClusterFenced));
    refuses(&mut bench, PairingStep::Follow(peer(1, 0)), "cannot follow a source in generation 1");
    take(&mut bench, PairingStep::Follow(peer(2, 1)));
    assert_eq!((standing(&bench), present(&bench).accepted_losses), ((PairRole::Standby, 2), 1));
    assert_eq!(present(&bench).uncopied, [range(0, 16383)]);
}

#[test]
fn fenced_standby_still_lacks_its_copies_and_can_be_promoted() {
    let mut bench = new_standby();
    take(&mut bench, PairingStep::Fence { generation: 3 });
    assert_eq!(present(&bench).uncopied, [range(0, 16383)]);
    take(&mut bench, PairingStep::Promote);
    assert_eq!(standing(&bench), (PairRole::Active, 4));
}

#[test]
fn source_follows_only_a_higher_generation_of_its_own_pair() {
    let mut bench = source();
    refuses(&mut bench, PairingStep::Follow(peer(1, 0)), "cannot follow a source");
    let generation = PairGeneration { pair: PAIR + 1, number: 2 };
    refuses(&mut bench, PairingStep::Follow(Source { generation, ..peer(2, 0) }), "already paired");
    take(&mut bench, PairingStep::Follow(peer(2, 0)));
    assert_eq!(standing(&bench), (PairRole::Standby, 2));
}

#[test]
fn late_detach_does_not_end_the_next_pairing() {
    let mut bench = standby();
    let late = request(&bench, PairingStep::Detach);
    take(&mut bench, PairingStep::Detach);
    assert_eq!((&bench.state.topology().pairing, last_kind(&bench)), (&None, Kind::PairingEnded));
    refuses(&mut bench, PairingStep::Promote, "has no standby");
    take(&mut bench, accept(PAIR + 1, PEER));
    assert_eq!(bench.refused(late).code(), "PAIRING");
}
