//! The wanted settings of the data nodes.

use super::builders::{Fixture, node, shard};
use crate::state::Operation;
use capstan_proto::ids::ShardId;
use capstan_proto::level::Level;
use capstan_proto::topology::{Row, Topology};
use capstan_proto::wanted::{VALUE_BYTES_MAX, WantedRow};

pub(super) fn wants(shard: Option<ShardId>, name: &str, value: Option<&str>) -> Operation {
    Operation::Want(vec![WantedRow { shard, name: name.to_owned(), value: value.map(str::to_owned) }])
}

fn at_level_11() -> Fixture {
    let mut fixture = Fixture::cluster();
    fixture.done(Operation::Raise { level: Level::ELEVENTH, evidence: String::new() });
    fixture
}

#[test]
fn value_of_a_shard_overrides_that_of_the_cluster_until_it_is_removed() {
    let mut fixture = at_level_11();
    let values = |fixture: &Fixture| {
        [1, 4].map(|number| fixture.state.topology().wanted_for(node(number))["maxmemory"].clone())
    };
    fixture.done(wants(Some(shard(2)), "maxmemory", Some("2")));
    fixture.done(wants(None, "maxmemory", Some("1")));
    assert_eq!(values(&fixture), ["1", "2"]);
    fixture.done(wants(Some(shard(2)), "maxmemory", None));
    assert_eq!(values(&fixture), ["1", "1"]);
}

#[test]
fn rows_rebuild_the_values_except_those_of_a_removed_shard() {
    let mut fixture = at_level_11();
    fixture.done(wants(None, "save", Some("")));
    fixture.done(wants(Some(shard(2)), "timeout", Some("5")));
    let mut copy = Topology::default();
    fixture.state.topology().rows().into_iter().for_each(|row| copy.set(row));
    assert_eq!(copy.wanted, fixture.state.topology().wanted);
    copy.set(Row::ShardGone(shard(2)));
    assert_eq!(Vec::from_iter(copy.wanted.rows().map(|row| row.name)), ["save"]);
}

#[test]
fn malformed_or_oversized_values_are_refused() {
    let (mut fixture, long) = (at_level_11(), "x".repeat(VALUE_BYTES_MAX));
    fixture.refused(wants(Some(shard(9)), "timeout", Some("1")));
    fixture.refused(wants(None, "cluster-node-timeout", Some("1")));
    fixture.refused(wants(None, "Time out", Some("1")));
    fixture.refused(wants(None, "timeout", Some("1\n")));
    fixture.refused(wants(None, "timeout", Some(&format!("{long}x"))));
    let row = |number| WantedRow { shard: None, name: format!("s{number}"), value: Some(long.clone()) };
    assert_eq!(fixture.refused(Operation::Want((0..512).map(row).collect())).code(), "FULL");
}
