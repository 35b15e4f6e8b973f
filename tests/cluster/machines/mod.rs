//! Tests of `capstan machine` on several machines, represented by 127.0.0.1, 127.0.0.2 and so on.

mod autopilot;
mod fixture;

use crate::nodes::ask;
use crate::operator::LIMIT;
use capstan_tests::admin::run;
use capstan_tests::process::{signal, utility, wait_until};
use fixture::Machines;
use rustix::process::Signal;
use serde_json::Value;
use std::net::TcpStream;
use std::process::Command;

const ALL: [u8; 3] = [1, 2, 3];

#[test]
#[ignore = "slow"]
fn cluster_of_three_machines_survives_the_loss_of_any_one() {
    let mut machines = Machines::new(3);
    machines.start(&ALL, &["--maxclients", "77"]);
    machines.well();
    assert_eq!(ALL.map(|machine| machines.led_by(machine)), [1, 1, 1]);
    assert!(ask(machines.node(2, 1), "CONFIG GET maxclients").ends_with("77"));
    let (members, mut counting) = (machines.members(), machines.counting());

    // The one that has formed the cluster, and leads its meta group.
    machines.kill(1);
    counting.survived_a_crash();
    machines.start(&[1], &[]);
    machines.well();

    machines.stop(&[2], Signal::TERM);
    assert_eq!(machines.led_by(2), 0, "it has handed over before it ended");
    counting.lost_nothing();
    machines.start(&[2], &[]);
    machines.well();

    machines.does(&["drain", "127.0.0.3"]);
    assert_eq!(machines.led_by(3), 0);
    counting.noticed_nothing();
    drop(counting);

    machines.stop(&ALL, Signal::INT);
    machines.start(&ALL, &[]);
    assert_eq!(machines.members(), members, "a second start is the same cluster");
}

#[test]
#[ignore = "slow"]
fn rolling_restart_upgrades_a_machine_and_its_keeper_still_supervises() {
    let mut machines = Machines::new(3);
    machines.start(&ALL, &[]);
    let mut counting = machines.counting();
    // By another process: a file that this one has open for writing while it starts others may not be
    // executed.
    let upgrade = "cp -L capstan newer && ln -s newer link && mv link capstan";
    assert!(
        utility("sh")
            .args(["-c", upgrade])
            .current_dir(machines.fleet.root())
            .status()
            .expect("sh")
            .success()
    );
    machines.does(&["rolling-restart", "--yes", "--wait", "60"]);
    counting.lost_nothing();
    let is_new =
        |pid: &u32| std::fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|it| it.ends_with("newer"));
    let all_new = |machine| machines.processes(machine).into_iter().filter(is_new).count() == 6;
    assert!(wait_until(LIMIT, || ALL.into_iter().all(all_new)), "an old program still runs");

    let meta = machines.processes(3)[5];
    signal(meta, Signal::KILL);
    let replaced = || !machines.processes(3).contains(&meta) && all_new(3);
    assert!(wait_until(LIMIT, replaced), "an inherited child is not started again");
    machines.well();
    machines.stop(&[3], Signal::TERM);
    assert_eq!(machines.led_by(3), 0);

    // It never comes back, and an operator puts another one in its place.
    machines.does(&["autopilot", "off"]);
    let lost: Vec<Value> = machines.nodes_of(3).collect();
    for node in &lost {
        machines.does(&["remove-node", node["id"].as_str().expect("an id"), "--yes"]);
    }
    std::fs::remove_dir_all(machines.path(3)).expect("its directory");
    machines.start(&[3], &["--join"]);
    let new_meta = machines.node(3, 50);
    assert!(wait_until(LIMIT, || TcpStream::connect(new_meta).is_ok()), "the meta server does not listen");
    machines.does(&["meta", "members", "replace", "3", "4", &new_meta.to_string()]);
    let is_ready = || machines.keeper(3).output().contains("ready after");
    assert!(!is_ready(), "it holds nothing yet");
    for place in [0, 1] {
        machines.does(&["add-node", &machines.node(3, place).to_string()]);
    }
    assert!(wait_until(LIMIT, is_ready));
    machines.well();
    counting.lost_nothing();
}

#[test]
#[ignore = "slow"]
fn beyond_loopback_a_machine_needs_a_secret_and_a_password() {
    let machines = Machines::new(3);
    for (flags, missing) in [(&[][..], "--secret-file"), (&["--secret-file=secret"], "requirepass")] {
        let mut command = Command::new(machines.path("capstan"));
        command.args(["machine", "192.0.2.1,192.0.2.2,192.0.2.3", "--bind=192.0.2.1"]).args(flags);
        let (code, _, said) = run(command.current_dir(machines.fleet.root()));
        assert!(code == 2 && said.contains(missing), "{said}");
        assert!(!machines.path("capstan-machine").exists());
    }
}

#[test]
#[ignore = "slow"]
fn the_dir_of_a_machine_is_not_started_at_another_address() {
    let machines = Machines::new(3);
    let dir = machines.path("capstan-machine");
    std::fs::create_dir(&dir).expect("a directory");
    for (name, text) in [("formed", ""), ("address", "127.0.0.9:7050")] {
        std::fs::write(dir.join(name), text).expect("a file");
    }
    let mut command = Command::new(machines.path("capstan"));
    command.args(["machine", "127.0.0.1,127.0.0.2,127.0.0.3", "--bind=127.0.0.1"]);
    let (code, _, said) = run(command.current_dir(machines.fleet.root()));
    assert!(code == 1 && said.contains("was at 127.0.0.9:7050"), "{said}");
}
