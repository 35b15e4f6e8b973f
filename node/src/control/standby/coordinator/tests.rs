//! Tests of the coordinator's decisions, and of what it derives from summaries and definitions.

use super::decision::{self, ABORT_GRACE, Action, Duty, Mirror};
use super::definitions::{Definitions, PROPOSAL_BYTES_MAX};
use super::peer::{Peer, candidates, quote, refreshed_addresses};
use bytes::Bytes;
use capstan_node_engine::view::samples::{cluster, shard, slot, unassign};
use capstan_proto::call_token::CallTokens;
use capstan_proto::epoch_ends::EpochEnds;
use capstan_proto::ids::{GroupId, Position, Version};
use capstan_proto::library::Library;
use capstan_proto::lineage::{Descent, StateId, TimelineId};
use capstan_proto::pairing::PairRole::{self, Active, Demoting, Fenced, Standby};
use capstan_proto::pairing::{
    Handover, LogEnd, PEER_ADDRESSES_MAX, PairGeneration, Pairing, SWITCHOVER_TIMEOUT, SeenSource,
};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::pairing_change::Change;
use capstan_proto::rpc::v1::peer_call::Request;
use capstan_proto::search_index::IndexRow;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{Row, Topology};
use capstan_proto::users::{RuleText, Stage, StoredUser, UserRow};
use std::sync::Arc;

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

/// Returns a pairing with the cluster that [`peer`] describes.
pub(crate) fn pairing(role: PairRole, number: u64) -> Pairing {
    Pairing {
        generation: PairGeneration { pair: 7, number },
        role,
        peer_group: GroupId([2; 16]),
        peer_addresses: strings(&["10.0.0.1:1", "10.0.0.2:1"]),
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

pub(crate) fn peer(pairing: Option<Pairing>) -> Peer {
    let addresses = strings(&["10.0.0.2:1", "10.0.0.1:1"]);
    let summary = v1::ClusterSummary {
        group: vec![2; 16].into(),
        version: Some(v1::Version { generation: 0, index: 5 }),
        level: 10,
        pairing: pairing.as_ref().map(v1::Pairing::from),
        shards: vec![v1::ShardSummary {
            id: vec![3; 20].into(),
            number: 1,
            epoch: 1,
            slots: Vec::new(),
            addresses,
        }],
        ..Default::default()
    };
    Peer::read(summary).unwrap()
}

/// Returns the state `index` of a first timeline.
pub(crate) fn descent(timeline: u64, index: u64) -> Descent {
    let state = StateId { timeline: TimelineId(timeline), version: Version { generation: 0, index } };
    Descent { state, earlier: Vec::new() }
}

/// Returns an active source in the state [`descent`].
fn source_at(timeline: u64, index: u64) -> Peer {
    let (version, descent) =
        (Some(v1::Version { generation: 0, index }), Some((&descent(timeline, index)).into()));
    Peer::read(v1::ClusterSummary { version, descent, ..peer(Some(pairing(Active, 1))).summary }).unwrap()
}

fn source(role: PairRole, attempt: u64) -> Pairing {
    Pairing { attempt, ..pairing(role, 1) }
}

/// Returns a standby in its second attempt, in which the slots of `caught_up` have caught up.
fn switching(caught_up: &[(u16, u16)]) -> Pairing {
    let end = |(first, last): &(u16, u16)| LogEnd {
        shard: shard(1),
        position: Position::default(),
        slots: vec![SlotRange { first: slot(*first), last: slot(*last) }],
    };
    let handover = Handover { source_ends: Vec::new(), standby_ends: caught_up.iter().map(end).collect() };
    Pairing { attempt: 2, losses: 4, switchover: Some(handover), ..pairing(Standby, 1) }
}

fn next(own: &Pairing, theirs: Pairing) -> Option<Action> {
    decision::next_action(own, &peer(Some(theirs)), Mirror::Current)
}

fn is_own_abort(action: Option<Action>) -> bool {
    matches!(action, Some(Action::Propose(Change::AbortSwitchover(abort))) if abort.attempt == 2)
}

#[test]
fn steady_pair_needs_no_action() {
    assert_eq!(next(&pairing(Standby, 1), pairing(Active, 1)), None);
    assert_eq!(next(&pairing(Active, 1), pairing(Standby, 1)), None);
    assert_eq!(next(&pairing(Fenced, 2), pairing(Active, 2)), None);
}

#[test]
fn fork_is_reported_at_once_and_a_newer_state_only_outside_a_switchover() {
    let report = |timeline, index| Some(Change::SeeSource((&descent(timeline, index)).into()));
    let mut own = switching(&[]);
    own.source.descent = Some(descent(1, 5));
    assert_eq!(decision::after_rollback(&own, &source_at(2, 3)), report(2, 3));
    assert_eq!(decision::next_action(&own, &source_at(2, 3), Mirror::Current), None);
    assert_eq!(decision::advance_source(&own, &source_at(1, 6)), None);
    own.switchover = None;
    let advances = [5, 6].map(|index| decision::advance_source(&own, &source_at(1, index)));
    assert_eq!(advances, [None, report(1, 6).map(Action::Propose)]);
    own.source.is_rolled_back = true;
    assert_eq!(decision::after_rollback(&own, &source_at(2, 3)), None);
    assert!(!decision::may_mirror(&own, &source(Active, 2)));
}

#[test]
fn summary_from_after_a_rollback_is_not_stale() {
    let seen = source_at(1, 5).summary;
    assert!(source_at(1, 3).is_older_than(&seen) && !source_at(2, 3).is_older_than(&seen));
}

#[test]
fn switchover_is_decided_only_with_all_slots_and_the_definitions() {
    assert_eq!(next(&switching(&[]), source(Active, 1)), Some(Action::Call(Request::Demote(2))));
    assert_eq!(next(&switching(&[(0, 8191), (0, 8191)]), source(Demoting, 2)), None);
    let own = switching(&[(8192, 16383), (0, 8191)]);
    let decided = v1::Decision {
        attempt: 2,
        handover: own.switchover.as_ref().map(Into::into),
        losses: 4,
        descent: None,
    };
    assert_eq!(next(&own, source(Demoting, 2)), Some(Action::Call(Request::Decide(decided))));
    for theirs in [source(Active, 1), source(Demoting, 2)] {
        assert_eq!(decision::next_action(&own, &peer(Some(theirs)), Mirror::Behind), None);
    }
}

#[test]
fn standby_activates_after_the_decision_even_if_it_has_given_up() {
    for own in [switching(&[]), pairing(Standby, 1)] {
        assert_eq!(next(&own, pairing(Standby, 2)), Some(Action::Propose(Change::Activate(true))));
    }
    assert_eq!(next(&pairing(Standby, 1), pairing(Standby, 3)), None);
    assert_eq!(next(&pairing(Fenced, 1), pairing(Standby, 2)), None);
    assert_eq!(next(&pairing(Standby, 2), pairing(Standby, 1)), None);
}

#[test]
fn only_a_source_in_a_later_generation_of_the_same_pair_fences() {
    for role in [Active, Demoting, Standby, Fenced] {
        for theirs in [Active, Demoting] {
            assert_eq!(next(&pairing(role, 1), pairing(theirs, 3)), Some(Action::Propose(Change::Fence(3))));
            assert_eq!(next(&pairing(role, 3), pairing(theirs, 2)), None);
        }
    }
    let stranger = Pairing { generation: PairGeneration { pair: 8, number: 3 }, ..pairing(Active, 3) };
    assert_eq!(next(&pairing(Active, 1), stranger), None);
}

#[test]
fn standby_aborts_when_the_source_has_aborted_or_has_lost_data() {
    assert!(is_own_abort(next(&switching(&[]), source(Active, 2))));
    assert!(is_own_abort(next(&switching(&[]), Pairing { losses: 1, ..source(Active, 1) })));
}

#[test]
fn source_is_told_of_an_attempt_that_the_standby_has_given_up() {
    let told = |own: &Pairing, attempt| match next(own, source(Demoting, attempt)) {
        Some(Action::Call(Request::AbortSwitchover(abort))) => Some(abort.attempt),
        _ => None,
    };
    let given_up = Pairing { switchover: None, ..switching(&[]) };
    assert_eq!(told(&given_up, 2), Some(2));
    assert_eq!(told(&switching(&[]), 1), Some(1));
    // This node has not yet seen the start of attempt 3.
    assert_eq!(told(&given_up, 3), None);
}

#[test]
fn stale_summary_or_refusal_aborts_nothing() {
    let own = Pairing { accepted_losses: 1, ..switching(&[]) };
    assert_eq!(next(&own, source(Active, 1)), None);
    let own = Pairing { generation: PairGeneration { pair: 7, number: 2 }, ..switching(&[]) };
    assert_eq!(next(&own, source(Active, 5)), None);
    let refused =
        |theirs, request| decision::after_refusal(&own, &theirs, &request, "no").map(Action::Propose);
    assert_eq!(refused(pairing(Standby, 1), Request::Demote(2)), None);
    assert_eq!(refused(pairing(Demoting, 2), Request::Decide(v1::Decision::default())), None);
    assert!(is_own_abort(refused(pairing(Active, 2), Request::Demote(2))));
}

#[test]
fn either_side_aborts_after_the_timeout_and_the_coordinator_does_so_first() {
    let aborts = |own: &Pairing, seen_for, duty| {
        is_own_abort(decision::after_timeout(own, seen_for, duty).map(Action::Propose))
    };
    for own in [switching(&[]), source(Demoting, 2)] {
        assert!(!aborts(&own, SWITCHOVER_TIMEOUT / 2, Duty::Coordinator));
        assert!(aborts(&own, SWITCHOVER_TIMEOUT, Duty::Coordinator));
        assert!(!aborts(&own, SWITCHOVER_TIMEOUT, Duty::Bystander));
        assert!(aborts(&own, SWITCHOVER_TIMEOUT + ABORT_GRACE, Duty::Bystander));
    }
    assert!(!aborts(&source(Active, 2), SWITCHOVER_TIMEOUT, Duty::Coordinator));
}

#[test]
fn coordinator_owns_slot_0_or_else_has_the_lowest_number() {
    let duties = |topology: &Topology| [1, 2].map(|number| Duty::of(topology, shard(number)));
    let mut topology = cluster();
    assert_eq!(duties(&topology), [Duty::Bystander, Duty::Coordinator]);
    unassign(&mut topology, 0);
    assert_eq!(duties(&topology), [Duty::Coordinator, Duty::Bystander]);
}

#[test]
fn definitions_come_only_from_the_source_of_this_generation_without_new_losses() {
    let own = pairing(Standby, 1);
    assert!(decision::may_mirror(&own, &pairing(Demoting, 1)));
    for theirs in [pairing(Active, 2), pairing(Fenced, 1), Pairing { losses: 1, ..pairing(Active, 1) }] {
        assert!(!decision::may_mirror(&own, &theirs));
    }
}

#[test]
fn after_a_shard_has_caught_up_definitions_come_only_from_a_node_that_knows_the_attempt() {
    assert!(decision::may_mirror(&switching(&[]), &source(Active, 1)));
    let own = switching(&[(0, 9)]);
    assert!(decision::may_mirror(&own, &source(Demoting, 2)));
    assert!(!decision::may_mirror(&own, &source(Active, 1)));
}

#[test]
fn after_an_abort_definitions_come_only_from_a_node_that_knows_the_attempt() {
    let given_up = Pairing { switchover: None, ..switching(&[]) };
    let next_attempt = Pairing { attempt: 3, ..switching(&[]) };
    for own in [given_up, next_attempt] {
        assert!(!decision::may_mirror(&own, &source(Active, 1)));
        assert!(decision::may_mirror(&own, &source(Active, 2)));
        assert!(decision::may_mirror(&own, &source(Demoting, 2)));
    }
}

#[test]
fn source_is_told_of_an_attempt_that_it_has_missed_when_definitions_must_be_mirrored() {
    let told = |own: &Pairing, attempt, mirror| match decision::next_action(
        own,
        &peer(Some(source(Active, attempt))),
        mirror,
    ) {
        Some(Action::Call(Request::AbortSwitchover(abort))) => Some(abort.attempt),
        _ => None,
    };
    let given_up = Pairing { switchover: None, ..switching(&[]) };
    assert_eq!(told(&given_up, 1, Mirror::Behind), Some(2));
    assert_eq!(told(&given_up, 1, Mirror::Current), None);
    assert_eq!(told(&given_up, 2, Mirror::Behind), None);
    assert_eq!(told(&switching(&[]), 0, Mirror::Behind), Some(1));
    // An outdated summary does not abort the attempt that is in progress.
    assert_eq!(told(&switching(&[(0, 9)]), 1, Mirror::Behind), None);
}

#[test]
fn versions_are_compared_only_within_a_meta_group() {
    let (old, mut seen) = (peer(None), peer(None).summary);
    assert!(!old.is_older_than(&seen));
    seen.version = Some(v1::Version { generation: 1, index: 1 });
    assert!(old.is_older_than(&seen));
    seen.group = vec![9; 16].into();
    assert!(!old.is_older_than(&seen));
}

#[test]
fn invalid_summary_is_rejected_and_foreign_text_is_escaped() {
    for address in ["", "host", ":1", "host:70000", "a b:1", "\u{1b}[2J:1"] {
        let mut summary = peer(None).summary;
        summary.shards[0].addresses.push(address.to_owned());
        assert!(Peer::read(summary).is_err());
    }
    assert!(Peer::read(v1::ClusterSummary::default()).is_err());
    assert_eq!(quote("it's\n"), "it's\\n");
    assert!(quote(&"x".repeat(10_000)).len() < 1000);
}

#[test]
fn recorded_addresses_change_only_when_nodes_come_or_go() {
    let refreshed =
        |recorded: &[&str], announced: &[&str]| refreshed_addresses(&strings(recorded), &strings(announced));
    let (first, second, name) = ("10.0.0.1:1", "10.0.0.2:1", "source.test:1");
    assert_eq!(refreshed(&[name, first, second], &[second, first]), None);
    assert_eq!(refreshed(&[first], &[]), None);
    assert_eq!(refreshed(&[name, first], &[second]), Some(strings(&[name, second])));

    let mut many = Vec::from_iter((1..40).map(|port| format!("10.0.0.1:{port}")));
    let recorded = refreshed_addresses(&[], &many).unwrap();
    assert_eq!(recorded.len(), PEER_ADDRESSES_MAX);
    many.reverse();
    assert_eq!(refreshed_addresses(&recorded, &many), None);

    let own = Pairing { peer_addresses: strings(&[name, first]), ..pairing(Standby, 1) };
    assert_eq!(candidates(&own, Some(&peer(None))), [second, first, name]);
    assert!(matches!(next(&own, pairing(Active, 1)), Some(Action::Propose(Change::PeerAddresses(_)))));
}

const IN_USE: Row = Row::User(UserRow::Stage(Stage::InUse));

fn library(name: &str, code: &str) -> Row {
    Row::Library(Arc::new(Library { name: name.to_owned(), code: code.into(), functions: Vec::new() }))
}

fn index(name: &str, bytes: usize) -> Row {
    let parts = vec![vec![vec![b'x'; bytes]]];
    Row::SearchIndex(Arc::new(IndexRow { name: name.to_owned(), parts, ..Default::default() }))
}

fn user(name: &str, rules: &str) -> Row {
    let user = StoredUser { rules: RuleText(rules.as_bytes().into()), serial: 1 };
    Row::User(UserRow::User(name.to_owned(), Some(user)))
}

fn definitions(rows: impl IntoIterator<Item = Row>) -> Definitions {
    let mut topology = Topology::default();
    rows.into_iter().for_each(|row| topology.set(row));
    Definitions::of(&topology)
}

#[test]
fn digest_depends_on_each_definition_but_not_on_their_history() {
    let rows = [library("a", "1"), library("b", "1"), index("i", 1), IN_USE, user("u", "on")];
    let all = definitions(rows.clone());
    assert_eq!(definitions(rows.iter().rev().cloned()).digest(), all.digest());
    for changed in [library("a", "2"), index("i", 2), user("u", "off")] {
        assert_ne!(definitions(rows.iter().cloned().chain([changed])).digest(), all.digest());
    }
    assert_eq!(definitions([Row::User(UserRow::Stage(Stage::Announced))]).digest(), definitions([]).digest());
    assert_eq!(Definitions::read(all.rows().map(|row| (&row).into()).collect()), Ok(all));
    assert!(Definitions::read(vec![(&Row::ShardGone(shard(1))).into()]).is_err());
}

#[test]
fn only_differences_are_mirrored_one_kind_at_a_time() {
    let own = definitions([library("same", "1"), library("old", "1"), index("z", 9), index("old", 1)]);
    let source = definitions([library("same", "1"), index("a", 1), index("z", 1), IN_USE, user("u", "on")]);
    let expected = [
        vec![Row::LibraryGone("old".to_owned())],
        vec![Row::SearchIndexGone("old".to_owned()), index("z", 1), index("a", 1)],
        vec![IN_USE, user("u", "on")],
    ];
    assert_eq!(own.proposals_to_mirror(&source), expected);
    assert!(source.proposals_to_mirror(&source).is_empty());
}

#[test]
fn standby_keeps_the_users_that_the_source_cannot_replace() {
    let own = definitions([IN_USE, user("default", "off"), user("u", "on")]);
    assert!(own.proposals_to_mirror(&definitions([])).is_empty());
    let deleted = Row::User(UserRow::User("u".to_owned(), None));
    assert_eq!(own.proposals_to_mirror(&definitions([IN_USE])), [vec![deleted]]);
}

#[test]
fn large_catalog_is_mirrored_in_bounded_proposals() {
    let source = definitions((0..12).map(|number| index(&format!("i{number}"), 200_000)));
    let proposals = definitions([]).proposals_to_mirror(&source);
    for rows in &proposals {
        assert!(rows.iter().map(|row| Bytes::from(row).len()).sum::<usize>() <= PROPOSAL_BYTES_MAX);
    }
    assert!(definitions(proposals.into_iter().flatten()) == source);
}
