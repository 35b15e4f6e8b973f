//! How far back past topologies can be queried. The random interleavings check that they are correct.

use super::builders::{Fixture, node};
use crate::state::{Draining, NotKept, Operation, State};
use capstan_proto::ids::Version;

fn at(index: u64) -> Version {
    Version { generation: 0, index }
}

#[test]
fn past_topologies_start_at_level_4_and_are_trimmed_with_the_history() {
    let mut bench = Fixture::cluster();
    bench.raise_level();
    let raised = bench.index;
    bench.done(Operation::SetSetting { name: "history-length".into(), value: "100".into() });
    assert_eq!(bench.state.topology_at(at(raised - 1)), Err(NotKept::Before(at(raised))));
    for value in 1..=150 {
        bench.done(Operation::SetSetting { name: "hold-limit".into(), value: value.to_string() });
    }
    let (state, now) =
        (State::decode(&bench.state.encode().expect("plain data")).expect("whole"), bench.index);
    assert_eq!(state.topology_at(at(now - 100)).expect("kept").setting("hold-limit"), Some("50"));
    assert_eq!(state.topology_at(at(now - 101)), Err(NotKept::Before(at(now - 100))));
    assert_eq!(state.topology_at(at(now + 1)), Err(NotKept::After(at(now))));
}

#[test]
fn a_node_that_was_forgotten_is_shown_with_all_that_went_with_it() {
    let mut bench = Fixture::cluster();
    bench.raise_level();
    bench.done(Operation::Drain { node: node(5), what: Draining::Begins });
    let before = bench.state.topology().clone();
    bench.done(Operation::Evict { node: node(5), incarnation: bench.incarnation(5), why: "silent".into() });
    assert_eq!(bench.state.topology_at(before.version), Ok(before));
}
