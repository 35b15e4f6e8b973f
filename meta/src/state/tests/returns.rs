//! Tests of nodes that return after an orderly stop, from a copy of their directory, or on another machine.

use super::builders::{Fixture, node, place, register};
use super::witnesses::witnessed_by;
use crate::state::{NodeUpdate, Operation, Register, State, WitnessStep};
use capstan_proto::ids::Incarnation;
use capstan_proto::level::Level;
use capstan_proto::topology::{Predecessor, ProcessPlace};
use capstan_proto::witness::WitnessStatus::{Exited, Moved, Rebooted, Running};

const BIRTH_NS: u64 = 1_000;

/// Returns the registration of node `n` from a copy on another machine, which has the record that `last`
/// ended.
fn after_stop(n: u8, token: u32, last: Incarnation) -> Operation {
    Operation::Register(Register {
        place: place(99),
        predecessor: Predecessor::Ended,
        ..register(n, token, Some(last))
    })
}

/// Returns the place of node `n` after a reboot of `machine`, with its old inode and this birth time.
fn rebooted(n: u8, machine: &str, birth_ns: Option<u64>) -> ProcessPlace {
    ProcessPlace { machine: machine.into(), boot: "boot-2".into(), birth_ns, ..place(n) }
}

impl Fixture {
    fn record_birth(&mut self, n: u8) {
        let what = NodeUpdate::DirBirth { birth_ns: BIRTH_NS };
        let update = Operation::Update { node: node(n), incarnation: self.incarnation(n), what };
        let logged = self.command(None, update).for_log(Level::EIGHTH).expect("it has a form");
        self.done(logged.operation);
    }

    fn is_directory_replaced(&self, n: u8) -> bool {
        self.state.topology().nodes[&node(n)].holding.directory_replaced
    }

    fn lost_and_powered_off(&self, n: u8) -> Operation {
        Operation::Lost { node: node(n), incarnation: self.incarnation(n), powered_off: true }
    }
}

#[test]
fn record_of_an_orderly_stop_proves_the_exit_but_not_that_the_copy_is_complete() {
    let mut cluster = witnessed_by(&[2, 3]);
    for n in [2, 1] {
        let operation = after_stop(n, 100 + u32::from(n), cluster.incarnation(n));
        let logged = cluster.command(None, operation).for_log(Level::EIGHTH).expect("it has a form");
        cluster.done(logged.operation);
        assert!(cluster.is_directory_replaced(n));
    }
    assert_eq!(cluster.statuses(), [Exited, Running]);
}

#[test]
fn only_one_of_two_directories_with_the_same_record_registers() {
    let mut cluster = witnessed_by(&[2]);
    let stopped = cluster.incarnation(1);
    cluster.done(after_stop(1, 101, stopped));
    assert_eq!(cluster.refused(after_stop(1, 102, stopped)).code(), "STALEINCARNATION");
}

#[test]
fn record_of_an_incarnation_that_an_adopting_group_never_saw_proves_nothing() {
    let mut cluster = witnessed_by(&[2]);
    cluster.state.topology.version.generation = 1;
    let unseen = Incarnation { counter: 7, ..cluster.incarnation(1) };
    assert_eq!(cluster.refused(after_stop(1, 101, unseen)).code(), "MUSTWAIT");
}

#[test]
fn copy_from_an_earlier_incarnation_counts_as_replaced_even_with_the_same_lock_file() {
    for (predecessor, is_replaced) in [(Predecessor::Ended, false), (Predecessor::NewerThanDirectory, true)] {
        let mut cluster = witnessed_by(&[2]);
        cluster.done(Operation::Register(Register {
            predecessor,
            ..register(2, 102, Some(cluster.incarnation(2)))
        }));
        assert_eq!(cluster.is_directory_replaced(2), is_replaced);
    }
}

#[test]
fn birth_time_tells_a_restored_copy_and_a_moved_disk_from_a_reboot() {
    for (machine, birth_ns, status, is_replaced) in [
        ("machine-2", Some(BIRTH_NS), Rebooted, false),
        ("machine-2", None, Rebooted, false),
        ("machine-2", Some(BIRTH_NS + 1), Running, true),
        ("another", Some(BIRTH_NS), Moved, false),
        ("another", None, Running, false),
        ("another", Some(BIRTH_NS + 1), Running, true),
    ] {
        let mut cluster = witnessed_by(&[2]);
        cluster.record_birth(2);
        cluster.done(cluster.returns_from(2, rebooted(2, machine, birth_ns)));
        let seen = (cluster.statuses()[0], cluster.is_directory_replaced(2));
        assert_eq!(seen, (status, is_replaced), "{machine} {birth_ns:?}");
        let bytes = cluster.state.encode().expect("plain data");
        assert_eq!(State::decode(&bytes).as_ref(), Ok(&cluster.state));

        cluster.done(cluster.lost_and_powered_off(2));
        assert_eq!(cluster.statuses(), [if status == Running { Running } else { Exited }]);
    }
}

#[test]
fn witness_without_a_machine_id_that_was_declared_lost_is_recognized_by_its_birth_time() {
    let mut cluster = witnessed_by(&[2]);
    cluster.record_birth(2);
    cluster.done(cluster.lost(2));
    cluster.done(cluster.returns_from(2, rebooted(2, "boot-2", Some(BIRTH_NS))));
    assert_eq!(cluster.statuses(), [Rebooted]);
}

#[test]
fn rejected_loss_neither_drains_the_node_nor_marks_it_as_a_witness() {
    let mut cluster = witnessed_by(&[2]);
    assert_eq!(cluster.refused(cluster.lost_and_powered_off(1)).code(), "NOTFENCED");
    cluster.take(WitnessStep::Fence);
    cluster.take(WitnessStep::Confirm);
    let logged = cluster.command(None, cluster.lost_and_powered_off(1)).for_log(Level::EIGHTH);
    cluster.done(logged.expect("it has a form").operation);
    let topology = cluster.state.topology();
    assert!(topology.is_declared_lost(&topology.nodes[&node(1)]));
}

#[test]
fn birth_times_and_records_are_not_written_below_level_8() {
    let mut cluster = Fixture::cluster();
    let born = Register { place: rebooted(1, "machine-1", Some(BIRTH_NS)), ..register(1, 101, None) };
    for mut register in [born, Register { predecessor: Predecessor::Ended, ..register(1, 101, None) }] {
        assert!(
            cluster.command(None, Operation::Register(register.clone())).for_log(Level::SEVENTH).is_err()
        );
        register.limit_to(Level::SEVENTH);
        assert!(cluster.command(None, Operation::Register(register)).for_log(Level::SEVENTH).is_ok());
    }
    assert!(cluster.command(None, cluster.lost_and_powered_off(1)).for_log(Level::SEVENTH).is_err());
}
