//! Tests of the lease from promises, in virtual time.

use super::*;
use crate::view::samples::{incarnation, node, shard};
use capstan_proto::witness::{FenceStage, Witness, WitnessStatus};

const PRIMARY_ROLE: PrimaryRole = PrimaryRole { shard: ShardId([0xa1; 20]), epoch: ShardEpoch(1) };

fn ms(ms: u64) -> BootInstant {
    BootInstant(ms * 1_000_000)
}

fn version(index: u64) -> Version {
    Version { generation: 0, index }
}

fn member(byte: u8) -> Member {
    Member { node: node(byte), incarnation: incarnation(byte) }
}

fn members(bytes: &[u8]) -> Option<Vec<Member>> {
    Some(bytes.iter().copied().map(member).collect())
}

fn set(revision: u64, bytes: &[u8]) -> WitnessSet {
    let witness = |byte: &u8| Witness {
        node: node(*byte),
        incarnation: incarnation(*byte),
        status: WitnessStatus::Running,
    };
    WitnessSet { revision, witnesses: Some(bytes.iter().map(witness).collect()), stage: FenceStage::Open }
}

fn primary_under(rules: Rules, set: &WitnessSet) -> NodeLease {
    let mut lease = NodeLease::new(node(1), incarnation(1), rules);
    lease.reach(version(1), Some(PRIMARY_ROLE));
    lease.in_force(version(1));
    lease.follow_witnesses(PRIMARY_ROLE, set);
    lease
}

fn primary(witnesses: &[u8]) -> NodeLease {
    primary_under(Rules::ALL, &set(1, witnesses))
}

/// Asks at `at` ms, and gets promises from the nodes `from`.
fn round(lease: &mut NodeLease, at: u64, from: &[u8]) {
    let ask = lease.ask(ms(at)).expect("it asks");
    from.iter().for_each(|byte| lease.promised(member(*byte), ask, UsersStamp::default()));
}

/// Gives the primary a grant from `at` ms that lasts 100 ms.
fn grant(lease: &mut NodeLease, at: u64) {
    let (node, incarnation, duration) = (node(1), incarnation(1), Duration::from_millis(100));
    let sequence = lease.send(StreamNumber(1), ms(at));
    let grant = Grant { node, incarnation, primary_role: PRIMARY_ROLE, duration, version: version(1) };
    lease.answered(StreamNumber(1), sequence, Some(grant), ms(at));
}

#[test]
fn the_lease_ends_at_the_later_of_the_grant_and_the_earliest_promise() {
    let mut lease = primary(&[2, 3]);
    round(&mut lease, 0, &[2]);
    assert_eq!(lease.until(), None);
    round(&mut lease, 200, &[3]);
    grant(&mut lease, 200);
    assert_eq!(lease.until(), Some(ms(1000)));
    let sources = [299, 300, 1000].map(|at| lease.source(ms(at)));
    assert_eq!(sources, [Some(LeaseSource::Grant), Some(LeaseSource::Promises), None]);
    grant(&mut lease, 950);
    assert_eq!(lease.until(), Some(ms(1050)));
}

#[cfg(debug_assertions)]
#[test]
fn one_promise_is_enough_only_without_the_rule() {
    let mut lease = primary_under(Rules::ALL.without(Rule::PromisesFromAll), &set(1, &[2, 3]));
    round(&mut lease, 0, &[2]);
    assert_eq!(lease.until(), Some(ms(1000)));
}

#[cfg(debug_assertions)]
#[test]
fn defect_one_promise_gives_a_lease_that_one_witness_does_not_know_of() {
    let has_lease = |rules| {
        let mut lease = primary_under(rules, &set(1, &[2, 3]));
        round(&mut lease, 0, &[2]);
        lease.until().is_some()
    };
    assert!(!has_lease(Rules::ALL));
    assert!(has_lease(Rules::with_break("one-promise").expect("a known defect")));
}

#[test]
fn a_promise_counts_only_from_the_listed_incarnation_and_for_the_current_epoch() {
    let mut lease = primary(&[2]);
    let ask = lease.ask(ms(0)).expect("it asks");
    lease.promised(Member { incarnation: incarnation(9), ..member(2) }, ask, UsersStamp::default());
    let other = PendingPromise { primary_role: PrimaryRole { shard: shard(2), ..PRIMARY_ROLE }, ..ask };
    lease.promised(member(2), other, UsersStamp::default());
    assert_eq!(lease.until(), None);
    round(&mut lease, 200, &[2]);
    lease.promised(member(2), ask, UsersStamp::default());
    assert_eq!(lease.until(), Some(ms(1200)), "a late answer shortens nothing");
    assert!(lease.reach(version(2), Some(PrimaryRole { epoch: ShardEpoch(2), ..PRIMARY_ROLE })));
    assert_eq!((lease.until(), lease.promises().committed()), (None, &WitnessSet::default()));
}

#[test]
fn no_promise_counts_while_the_list_is_absent_or_fenced_or_has_an_exited_witness() {
    let mut exited = set(1, &[2]);
    exited.witnesses.iter_mut().flatten().for_each(|witness| witness.status = WitnessStatus::Exited);
    let fenced = |bytes| WitnessSet { stage: FenceStage::Fenced, ..set(1, bytes) };
    for set in [WitnessSet::default(), fenced(&[2]), fenced(&[]), exited] {
        let mut lease = primary_under(Rules::ALL, &set);
        round(&mut lease, 0, &[2]);
        assert_eq!(lease.until(), None, "{set:?}");
        grant(&mut lease, 0);
        assert!(lease.holds(ms(99)), "grants still count");
    }
}

#[test]
fn a_proposed_witness_is_needed_until_a_later_revision_is_seen() {
    let mut lease = primary(&[2]);
    round(&mut lease, 0, &[2, 3]);
    round(&mut lease, 200, &[2, 4]);
    assert!(!lease.propose(members(&[3]), ms(200)), "it has no grant");
    grant(&mut lease, 200);
    assert!(!lease.propose(members(&[5]), ms(200)), "node 5 does not answer");
    assert!(!lease.propose(members(&[2]), ms(200)), "nothing changes");
    assert_eq!(lease.until(), Some(ms(1200)));
    assert!(lease.propose(members(&[3]), ms(200)) && lease.propose(members(&[4]), ms(200)));
    assert_eq!(
        lease.proposal(),
        Some(WitnessProposal { epoch: PRIMARY_ROLE.epoch, revision: 1, witnesses: members(&[4]) })
    );
    assert_eq!(lease.until(), Some(ms(1000)), "the first proposal may still be committed");
    round(&mut lease, 400, &[3, 4]);
    assert_eq!(lease.until(), Some(ms(1200)), "node 2 is still listed");
    lease.follow_witnesses(PRIMARY_ROLE, &set(2, &[4]));
    lease.follow_witnesses(PRIMARY_ROLE, &set(1, &[2]));
    assert_eq!((lease.until(), lease.proposal()), (Some(ms(1400)), None));
}

#[test]
fn after_proposing_an_absent_list_no_promise_counts() {
    let mut lease = primary(&[2]);
    grant(&mut lease, 0);
    assert!(lease.propose(None, ms(0)));
    assert!(lease.propose(members(&[2]), ms(0)));
    lease.give_up();
    round(&mut lease, 10, &[2]);
    assert_eq!(lease.until(), None);
    lease.follow_witnesses(PRIMARY_ROLE, &set(2, &[2]));
    assert_eq!(lease.until(), Some(ms(1010)));
}

#[test]
fn sole_node_renews_its_lease_without_promises() {
    let mut lease = primary(&[]);
    round(&mut lease, 500, &[]);
    assert_eq!(lease.until(), Some(ms(1500)));
    assert_eq!(lease.promises().users_trusted_until(UsersStamp::default()), Some(ms(1500)));
}

#[test]
fn promises_wait_for_a_version_that_was_reached_and_is_not_in_force() {
    for witnesses in [&[][..], &[2]] {
        let mut lease = primary(witnesses);
        round(&mut lease, 0, witnesses);
        lease.reach(version(2), Some(PRIMARY_ROLE));
        round(&mut lease, 200, witnesses);
        assert_eq!(lease.until(), Some(ms(1000)));
        lease.in_force(version(2));
        assert_eq!(lease.until(), Some(ms(1200)));
    }
}

#[test]
fn a_handover_a_stall_and_an_adoption_void_promises_also_in_flight() {
    let ends: [fn(&mut NodeLease); 3] = [
        |lease| {
            lease.set_attempt(Some(AttemptId(1)));
            assert!(lease.hand_over(AttemptId(1)) && lease.ask(ms(9)).is_none());
            lease.set_attempt(None);
        },
        |lease| {
            assert!(!lease.note_health(Some(ms(0)), Duration::ZERO, ms(9)) && lease.ask(ms(9)).is_none());
            lease.note_health(None, Duration::ZERO, ms(9));
        },
        NodeLease::leave_group,
    ];
    for end in ends {
        let mut lease = primary(&[2]);
        round(&mut lease, 0, &[2]);
        let in_flight = lease.ask(ms(5)).expect("it asks");
        end(&mut lease);
        round(&mut lease, 10, &[]);
        lease.promised(member(2), in_flight, UsersStamp::default());
        assert_eq!(lease.until(), None);
    }
}

#[test]
fn promises_confirm_only_acl_users_that_equal_those_of_each_witness_or_are_newer() {
    let stamp = |index, byte| UsersStamp { version: version(index), digest: [byte; 32] };
    let mut lease = primary(&[2, 3]);
    let ask = lease.ask(ms(0)).expect("it asks");
    lease.promised(member(2), ask, stamp(3, 1));
    lease.promised(member(3), ask, stamp(7, 2));
    let trusts = |own| lease.promises().users_trusted_until(own).is_some();
    assert!(trusts(stamp(5, 2)) && trusts(stamp(8, 3)));
    assert!(!trusts(stamp(5, 1)) && !trusts(stamp(2, 2)));
    assert!(lease.holds(ms(999)), "the lease does not depend on the users");
}
