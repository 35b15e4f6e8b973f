//! Test fixtures: a healthy pair of clusters with one shard each.

use super::ask::Peer;
use super::report::{Answers, Report};
use crate::admin::fixtures::{PRIMARY, well};
use crate::admin::view::View;
use capstan_proto::call_token::CallTokens;
use capstan_proto::epoch_ends::EpochEnds;
use capstan_proto::ids::GroupId;
use capstan_proto::level::Level;
use capstan_proto::pairing::{PairGeneration, PairRole, Pairing, SeenSource, write_slots};
use capstan_proto::rpc::v1;
use capstan_proto::slot::{SLOTS, Slot, SlotRange};
use std::sync::Arc;

pub(super) const OWN_GROUP: GroupId = GroupId([1; 16]);
const PEER_GROUP: GroupId = GroupId([2; 16]);
pub(super) const NOW_MS: u64 = 1_000_000;

pub(super) fn range(first: u16, last: u16) -> SlotRange {
    SlotRange { first: Slot::new(first).expect("a slot"), last: Slot::new(last).expect("a slot") }
}

pub(super) fn runs(first: u16, last: u16) -> Vec<v1::SlotRun> {
    write_slots(&[range(first, last)])
}

fn pairing(role: PairRole, generation: u64, peer_group: GroupId) -> Pairing {
    Pairing {
        generation: PairGeneration { pair: 7, number: generation },
        role,
        peer_group,
        peer_addresses: vec!["east:7000".to_owned()],
        attempt: 0,
        losses: 0,
        accepted_losses: 0,
        uncopied: Vec::new(),
        switchover: None,
        handover: None,
        source: SeenSource::default(),
        tokens: CallTokens::default(),
        epoch_ends: EpochEnds::default(),
    }
}

pub(super) fn unpaired() -> View {
    let mut view = well();
    (view.topology.group, view.topology.level) = (Some(OWN_GROUP), Level::TENTH);
    view
}

/// Returns a cluster that has `role` in generation 1.
pub(in crate::admin) fn paired(role: PairRole) -> View {
    let mut view = unpaired();
    view.topology.pairing = Some(Arc::new(pairing(role, 1, PEER_GROUP)));
    view
}

pub(super) fn own(view: &mut View) -> &mut Pairing {
    Arc::make_mut(view.topology.pairing.as_mut().expect("paired"))
}

pub(super) fn unpaired_peer() -> Peer {
    let addresses = vec!["east:7000".to_owned(), "east:7001".to_owned()];
    let summary = v1::ClusterSummary {
        group: PEER_GROUP.0.to_vec().into(),
        level: Level::TENTH.0,
        shards: vec![v1::ShardSummary { slots: runs(0, SLOTS - 1), addresses, ..Default::default() }],
        ..Default::default()
    };
    Peer { summary, ..Peer::default() }
}

/// Returns the other cluster of the pair of [`paired`].
pub(super) fn peer(role: PairRole, generation: u64) -> Peer {
    Peer { pairing: Some(pairing(role, generation, OWN_GROUP)), ..unpaired_peer() }
}

pub(super) fn theirs(peer: &mut Peer) -> &mut Pairing {
    peer.pairing.as_mut().expect("paired")
}

/// Returns the answer of a primary that follows all slots over one link.
pub(super) fn following(lag_ms: u64) -> v1::StandbyAnswer {
    let peer = "east:7000".to_owned();
    v1::StandbyAnswer {
        now_ms: NOW_MS,
        slots: vec![v1::SlotsAsOf {
            slots: runs(0, SLOTS - 1),
            as_of_ms: NOW_MS - lag_ms,
            is_followed: true,
        }],
        links: vec![v1::LinkStatus { peer, is_up: true, lag_ms: Some(lag_ms), ..Default::default() }],
        ..Default::default()
    }
}

pub(super) fn answered(answer: v1::StandbyAnswer) -> Answers {
    Answers::from([(PRIMARY, Ok(answer))])
}

pub(super) fn report(view: &View, answer: v1::StandbyAnswer) -> Report {
    Report::of(view, &answered(answer))
}
