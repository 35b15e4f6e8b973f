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
fn a_slot_that_moves_has_one_server_and_all_its_writes_whoever_dies_and_whatever_comes_late() {
    explore::holds("migrations", &bounds(), Migrations::new(bounds()));
}

#[test]
fn without_owner_stops_first_a_slot_leaves_its_owner_on_the_word_of_an_earlier_one() {
    let meta = Rules::ALL.without(Rule::OwnerLetsGoFirst);
    breaks("owner-stops-first off", "I9", Bounds { meta, ..bounds() });
}

#[test]
fn without_commit_ends_attempt_an_owner_that_goes_on_by_time_serves_beside_the_next_one() {
    let nodes = Rules::ALL.without(Rule::AttemptEndsByCommit);
    breaks("commit-ends-attempt off at the node", "I9", Bounds { nodes, ..bounds() });
}

#[test]
fn without_target_has_all_data_a_slot_arrives_at_a_primary_that_has_nothing_of_it() {
    let meta = Rules::ALL.without(Rule::TargetIsWhole);
    breaks("target-has-all-data off", "nothing is lost", Bounds { meta, ..bounds() });
}
