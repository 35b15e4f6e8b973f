//! The explorations: with all rules on, and with each rule that migration relies on off.

use super::step::Migrations;
use super::world::Bounds;
use crate::explore;
use capstan_proto::rules::{Rule, Rules};

fn bounds() -> Bounds {
    Bounds { writes: 2, migrations: 2, deaths: 1, meta: Rules::ALL, nodes: Rules::ALL }
}

fn breaks(name: &str, property: &'static str, bounds: Bounds) {
    explore::breaks(name, property, Migrations::new(bounds));
}

#[test]
#[ignore = "slow"]
fn migrating_slot_has_one_server_and_all_writes_despite_deaths_and_delays() {
    explore::holds("migrations", &bounds(), Migrations::new(bounds()));
}

#[test]
#[ignore = "slow"]
fn without_owner_stops_first_a_slot_moves_on_an_earlier_owners_report() {
    let meta = Rules::ALL.without(Rule::OwnerLetsGoFirst);
    breaks("owner-stops-first off", "I9", Bounds { meta, ..bounds() });
}

#[test]
#[ignore = "slow"]
fn without_commit_ends_attempt_a_timed_out_source_serves_beside_the_target() {
    let nodes = Rules::ALL.without(Rule::AttemptEndsByCommit);
    breaks("commit-ends-attempt off at the node", "I9", Bounds { nodes, ..bounds() });
}

#[test]
#[ignore = "slow"]
fn without_target_has_all_data_a_slot_moves_to_an_empty_primary() {
    let meta = Rules::ALL.without(Rule::TargetIsWhole);
    breaks("target-has-all-data off", "nothing is lost", Bounds { meta, ..bounds() });
}
