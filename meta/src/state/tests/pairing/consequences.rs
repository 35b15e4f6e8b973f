//! Which other commands count as a loss (rule `loss-stops-standby`), abort a switchover, or are forbidden.

use super::switchover::{decide, demoting, handover, switching_standby};
use super::{at, commit, half, last_kind, present, source, standby, take};
use crate::state::tests::builders::{Fixture, node, promotion, range, register, shard};
use crate::state::tests::moving::{arrives, begins};
use crate::state::{
    ClusterRequest, Consent, Fence, MigrationOutcome, MigrationRequest, Observations, OpenDirection,
    Operation, PairingStep, Promote,
};
use capstan_proto::env::UnixMs;
use capstan_proto::event::{Kind, Loss};
use capstan_proto::ids::{AttemptId, Position};
use capstan_proto::migration::{MigrationId, MigrationKind};
use capstan_proto::slot::Slot;

/// Restarts the only node of shard 2, and promotes it with the data up to `position`.
fn restart(bench: &mut Fixture, consent: Consent, position: Position) {
    bench.done(Operation::Register(register(4, 40, Some(bench.incarnation(4)))));
    let promote = promotion(&bench.state, shard(2), node(4));
    bench.done(Operation::Promote(Promote { fence: Fence::ProvenDead, consent, position, ..promote }));
}

/// Migrates slots 0 to 9 from shard 1 to shard 2.
fn migrate(bench: &mut Fixture, way: MigrationKind) {
    let request = MigrationRequest {
        source: shard(1),
        target: Some(shard(2)),
        slots: vec![range(0, 9)],
        way,
        forbids_eviction: false,
    };
    commit(bench, Operation::BeginMigration { request, why: String::new() });
    bench.done(arrives(bench, 1));
}

fn last_slot() -> Slot {
    range(0, 16383).last
}

fn opens() -> Operation {
    let side = Some(OpenDirection::Migrating { to: node(4) });
    Operation::Asked { node: node(1), ask: ClusterRequest::Open { slot: Slot::FIRST, side } }
}

fn has_event(bench: &Fixture, kind: Kind, why: &str) -> bool {
    bench.state.history().iter().any(|event| event.facts().kind == kind && event.why == why)
}

#[test]
fn failover_and_recovery_from_disk_are_no_loss() {
    for consent in [Consent::Recovered, Consent::NoCopyLeft] {
        let mut bench = source();
        bench.done(Operation::Promote(promotion(&bench.state, shard(1), node(2))));
        restart(&mut bench, consent, at(3));
        assert_eq!(present(&bench).losses, 0);
    }
}

#[test]
fn promotion_of_an_empty_node_is_a_loss() {
    let mut bench = source();
    restart(&mut bench, Consent::NoCopyLeft, Position::default());
    assert_eq!((present(&bench).losses, last_kind(&bench)), (1, Kind::PairingLossRecorded));
    assert!(present(&bench).uncopied.is_empty());
}

#[test]
fn forced_failover_is_a_loss_only_if_the_candidate_itself_has_no_copy() {
    for (candidate, after, losses) in [(2, Some(at(2)), 0), (3, Some(at(2)), 0), (3, None, 1)] {
        let mut bench = source();
        let loss = Some(Loss::Possible { from: None, until: UnixMs(1), after });
        bench.done(Operation::Promote(Promote {
            consent: Consent::Operator { who: "ada".into() },
            position: at(9),
            observed: Some(Observations { loss, ..Observations::default() }),
            ..promotion(&bench.state, shard(1), node(candidate))
        }));
        assert_eq!(present(&bench).losses, losses, "node {candidate} at {after:?}");
    }
}

/// Returns a source in which node `importer` has opened `slot`, which node `owner` serves.
fn importing(importer: u8, slot: Slot, owner: u8) -> Fixture {
    let (mut bench, side) = (source(), Some(OpenDirection::Importing { from: node(owner) }));
    bench.done(Operation::Asked { node: node(importer), ask: ClusterRequest::Open { slot, side } });
    bench
}

#[test]
fn promotion_in_an_importing_shard_is_a_loss_if_it_may_lack_moved_keys() {
    let forced = Consent::Operator { who: "ada".into() };
    for (consent, is_lossy, losses) in
        [(Consent::None, false, 0), (Consent::None, true, 0), (forced, false, 1)]
    {
        let mut bench = importing(1, last_slot(), 4);
        let (case, observed) = (
            format!("{consent:?}, lossy: {is_lossy}"),
            Some(Observations { is_lossy, ..Observations::default() }),
        );
        bench.done(Operation::Promote(Promote {
            consent,
            observed,
            why: if is_lossy { "possible loss" } else { "failed" }.to_owned(),
            ..promotion(&bench.state, shard(1), node(2))
        }));
        assert_eq!(present(&bench).losses, losses, "{case}");
    }
}

#[test]
fn recovery_in_an_importing_shard_is_a_loss_only_from_the_disk_of_a_replica() {
    let mut bench = importing(4, Slot::FIRST, 1);
    restart(&mut bench, Consent::Recovered, at(3));
    assert_eq!(present(&bench).losses, 0);

    let mut bench = importing(1, last_slot(), 4);
    let promote = promotion(&bench.state, shard(1), node(3));
    bench.done(Operation::Promote(Promote { consent: Consent::Recovered, position: at(3), ..promote }));
    assert_eq!(present(&bench).losses, 1);
}

#[test]
fn forced_failover_in_the_shard_that_owns_an_open_slot_is_no_loss() {
    let mut bench = source();
    bench.done(opens());
    let consent = Consent::Operator { who: "ada".into() };
    bench.done(Operation::Promote(Promote { consent, ..promotion(&bench.state, shard(1), node(2)) }));
    assert_eq!(present(&bench).losses, 0);
}

#[test]
fn standby_copies_a_shard_again_whose_disk_ends_before_its_copy() {
    let mut bench = standby();
    restart(&mut bench, Consent::NoCopyLeft, at(4));
    assert_eq!((present(&bench).losses, &present(&bench).uncopied), (1, &half(2)));
}

#[test]
fn migration_is_a_loss_only_if_it_leaves_the_keys_behind() {
    for (way, losses) in [(MigrationKind::Copied, 0), (MigrationKind::Emptied, 0), (MigrationKind::Left, 1)] {
        let mut bench = source();
        migrate(&mut bench, way);
        assert_eq!(present(&bench).losses, losses, "{way:?}");
    }
    let mut bench = standby();
    migrate(&mut bench, MigrationKind::Left);
    assert_eq!(present(&bench).uncopied, [range(0, 9)]);
}

#[test]
fn unowned_slots_are_a_loss_once_they_are_assigned() {
    let (mut bench, ranges) = (source(), vec![range(0, 9)]);
    bench.done(Operation::Asked { node: node(1), ask: ClusterRequest::DelSlots { ranges: ranges.clone() } });
    let end = MigrationOutcome::Completed {
        source: bench.epoch(1),
        target: None,
        floor: None,
        evidence: String::new(),
        is_source_dead: None,
    };
    let migration = MigrationId { source: shard(1), attempt: AttemptId(1) };
    bench.done(Operation::EndMigration { migration, end });
    assert_eq!(present(&bench).losses, 0);
    commit(&mut bench, Operation::AddSlots { shard: shard(2), ranges });
    assert_eq!(present(&bench).losses, 1);
}

#[test]
fn operators_move_aborts_a_switchover_and_the_leaders_move_is_rejected() {
    for mut bench in [demoting(), switching_standby()] {
        assert_eq!(bench.refused(begins(range(0, 9))).code(), "PAIRING");
        commit(&mut bench, begins(range(0, 9)));
        assert!(!bench.state.topology().is_switching_over());
        assert!(has_event(&bench, Kind::SwitchoverAborted, "slots began to move"));
    }
    let mut bench = demoting();
    commit(&mut bench, opens());
    assert!(!bench.state.topology().is_switching_over());
}

#[test]
fn loss_aborts_a_switchover_and_a_failover_does_not() {
    for mut bench in [demoting(), switching_standby()] {
        bench.done(Operation::Promote(Promote {
            position: at(5),
            ..promotion(&bench.state, shard(1), node(2))
        }));
        assert!(bench.state.topology().is_switching_over());
        restart(&mut bench, Consent::NoCopyLeft, Position::default());
        assert!(!bench.state.topology().is_switching_over());
        assert!(has_event(&bench, Kind::SwitchoverAborted, "the data of some slots was lost"));
    }
}

#[test]
fn move_clears_the_handover() {
    let mut bench = demoting();
    take(&mut bench, decide(1, handover()));
    commit(&mut bench, begins(range(0, 9)));
    assert_eq!(present(&bench).handover, None);
}

#[test]
fn cluster_without_writes_opens_no_slot() {
    let mut fenced = source();
    take(&mut fenced, PairingStep::Fence { generation: 2 });
    for mut bench in [standby(), fenced] {
        assert_eq!(bench.refused(opens()).code(), "READONLY");
    }
}
