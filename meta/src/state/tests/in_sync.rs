//! Strict mode in `apply`: its feature level, proposals of the in-sync set, and which replicas may be
//! promoted.

use super::builders::{Fixture, node, promotion, shard};
use crate::state::{Consent, NodeUpdate, Observations, Operation, Promote, Rejection};
use capstan_proto::in_sync::{InSyncSet, Member, WriteSafety};
use capstan_proto::level::Level;
use capstan_proto::settings::WRITE_SAFETY;

fn set(name: &str, value: &str) -> Operation {
    Operation::SetSetting { name: name.into(), value: value.into() }
}

fn strict() -> Fixture {
    let mut bench = Fixture::cluster();
    bench.raise_level();
    bench.done(set(WRITE_SAFETY, "strict"));
    bench
}

fn in_sync(bench: &Fixture) -> &InSyncSet {
    &bench.state.topology().shards[&shard(1)].safety.in_sync
}

/// Returns a proposal by node `by` of `members` as the in-sync set of shard 1.
fn proposal(bench: &Fixture, by: u8, members: &[u8]) -> Operation {
    let members =
        members.iter().map(|n| Member { node: node(*n), incarnation: bench.incarnation(*n) }).collect();
    let set = InSyncSet { revision: in_sync(bench).revision, members };
    let what = NodeUpdate::InSync { shard: shard(1), epoch: bench.epoch(1), set };
    Operation::Update { node: node(by), incarnation: bench.incarnation(by), what }
}

#[test]
fn below_level_6_strict_mode_is_rejected_on_proposal_and_by_apply() {
    let mut bench = Fixture::cluster();
    bench.done(Operation::Raise { level: Level::FIFTH, evidence: "all".into() });
    let of_shard = WriteSafety::setting_of(shard(1));
    for operation in [set(WRITE_SAFETY, "strict"), set("WRITE-SAFETY", " Strict"), set(&of_shard, "strict")] {
        let at_the_door = bench.command(None, operation.clone()).for_log(Level::FIFTH);
        assert!(matches!(at_the_door, Err(Rejection::LevelTooLow { .. })), "{operation:?}");
        let by_apply = bench.refused(operation);
        assert!(matches!(by_apply, Rejection::BadSetting { .. } | Rejection::UnknownSetting { .. }));
    }
    bench.done(set(WRITE_SAFETY, "async"));
}

#[test]
fn only_the_primary_proposes_and_only_synced_replicas_join() {
    let mut bench = strict();
    let table: [(u8, &[u8], &str); 5] = [
        (2, &[2], "STALEEPOCH"),
        (1, &[2, 2], "STALESET"),
        (1, &[2, 3], "NOTWHOLE"),
        (1, &[1], "NOTMEMBER"),
        (1, &[4], "NOTMEMBER"),
    ];
    for (by, members, code) in table {
        assert_eq!(bench.refused(proposal(&bench, by, members)).code(), code, "{by} proposes {members:?}");
    }
    bench.done(proposal(&bench, 1, &[2]));
    assert_eq!(in_sync(&bench).incarnation_of(node(2)), Some(bench.incarnation(2)));
}

#[test]
fn a_proposal_is_void_after_any_other_change_of_the_set_or_of_the_mode() {
    let changes: [fn(&Fixture) -> Vec<Operation>; 3] = [
        |bench| vec![proposal(bench, 1, &[])],
        |_| vec![Operation::Replicate { node: node(3), shard: shard(2) }],
        |_| vec![set(WRITE_SAFETY, "async"), set(&WriteSafety::setting_of(shard(1)), "strict")],
    ];
    for change in changes {
        let mut bench = strict();
        let late = proposal(&bench, 1, &[2]);
        for operation in change(&bench) {
            bench.done(operation);
        }
        assert_eq!(bench.refused(late).code(), "STALESET");
    }
}

#[test]
fn node_outside_the_set_is_promoted_if_it_continues_the_log_of_a_member() {
    let mut bench = strict();
    bench.mark_synced(3);
    bench.done(proposal(&bench, 1, &[2]));
    bench.done(Operation::Raise { level: Level::CONTINUED_LOGS, evidence: String::new() });
    let outside = promotion(&bench.state, shard(1), node(3));
    let continuing = |member| {
        let observed = Observations { continues_log_of: Some(node(member)), ..Observations::default() };
        Operation::Promote(Promote { observed: Some(observed), ..outside.clone() })
    };
    assert_eq!(bench.refused(continuing(3)).code(), "NOTINSYNC");
    bench.done(continuing(2));
    assert_eq!(in_sync(&bench).members.len(), 1);
}

#[test]
fn promotion_from_outside_the_set_needs_consent_and_empties_the_set() {
    let mut bench = strict();
    bench.mark_synced(3);
    bench.done(proposal(&bench, 1, &[2]));
    let outside = promotion(&bench.state, shard(1), node(3));
    assert_eq!(bench.refused(Operation::Promote(outside.clone())).code(), "NOTINSYNC");
    bench.done(Operation::Promote(Promote { consent: Consent::Operator { who: "ada".into() }, ..outside }));
    assert_eq!(in_sync(&bench).members, []);
}
