//! Tests of `capstan machine` on three machines, represented by 127.0.0.1, 127.0.0.2 and 127.0.0.3.

use crate::counting::Counting;
use crate::nodes::ask;
use crate::operator::{Ended, LIMIT, Operator};
use capstan_tests::admin::{Admin, run};
use capstan_tests::fleet::Fleet;
use capstan_tests::process::utility;
use capstan_tests::process::{
    IGNORE_DISK_STALLS, Process, capstan_binary, free_ports, signal, try_signal, wait_until,
};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

const ALL: [u8; 3] = [1, 2, 3];

struct Machines {
    /// Each machine is named by its number.
    fleet: Fleet,
    port: u16,
}

impl Machines {
    /// None runs yet. The program is reached by a link, as releases often are.
    fn new() -> Self {
        let fleet = Fleet::with_secret();
        let binary = capstan_binary().and_then(std::fs::canonicalize).expect("a binary");
        std::os::unix::fs::symlink(binary, fleet.path("capstan")).expect("a link");
        Self { fleet, port: free_ports(&[0, 1, 50]).expect("free ports") }
    }

    fn path(&self, name: impl ToString) -> PathBuf {
        self.fleet.path(&name.to_string())
    }

    fn read(&self, name: String) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Starts these, and waits until they are ready.
    fn start(&mut self, machines: &[u8], flags: &[&str]) {
        for machine in machines {
            let mut command = Command::new(self.path("capstan"));
            command.args(["machine", "127.0.0.1,127.0.0.2,127.0.0.3", "--secret-file=secret"]).args(flags);
            command.args([format!("--bind=127.0.0.{machine}"), format!("--port={}", self.port)]);
            command.arg(format!("--dir={machine}")).envs(IGNORE_DISK_STALLS).current_dir(self.fleet.root());
            let process = Process::logged(&mut command, self.path(format!("{machine}.log")));
            self.fleet.running.insert(machine.to_string(), process.expect("the binary starts"));
        }
        let says = if flags.contains(&"--join") { "are in no shard" } else { "ready after" };
        let ready = |machine: &u8| self.keeper(*machine).output().contains(says);
        assert!(wait_until(LIMIT, || machines.iter().all(ready)), "{machines:?} do not get ready");
    }

    fn keeper(&self, machine: u8) -> &Process {
        &self.fleet.running[&machine.to_string()]
    }

    /// Every process of a machine: its own, the supervisors, those that serve.
    fn processes(&self, machine: u8) -> Vec<u32> {
        let lists = ["supervisors", "pids"].map(|list| self.read(format!("{machine}/{list}"))).concat();
        let listed = lists.lines().filter_map(|line| line.split_once(' ')?.1.parse().ok());
        [self.keeper(machine).pid()].into_iter().chain(listed).collect()
    }

    /// As if its power failed: no process sees the end of another.
    fn kill(&mut self, machine: u8) {
        let processes = self.processes(machine);
        for signal in [Signal::STOP, Signal::KILL] {
            processes.iter().rev().for_each(|pid| try_signal(*pid, signal).unwrap_or_default());
        }
        self.fleet.take(&machine.to_string()).wait();
    }

    fn stop(&mut self, machines: &[u8], with: Signal) {
        machines.iter().for_each(|machine| signal(self.keeper(*machine).pid(), with));
        machines.iter().for_each(|machine| assert!(self.fleet.take(&machine.to_string()).wait().success()));
    }

    fn node(&self, machine: u8, place: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, machine], self.port + place))
    }

    fn operator(&self) -> Operator {
        let meta = ALL.map(|machine| self.node(machine, 50).to_string()).join(",");
        Operator::new(Admin { binary: self.path("capstan"), ..self.fleet.admin(meta) })
    }

    #[track_caller]
    fn does(&self, args: &[&str]) -> Value {
        match self.operator().verb(args) {
            Ended::Done(text) => serde_json::from_str(&text).expect("JSON"),
            other => panic!("{args:?}: {other:?}"),
        }
    }

    /// Waits until nothing is wrong, and any one machine may die.
    #[track_caller]
    fn well(&self) {
        let check = || self.operator().verb(&["check", "--strict"]);
        assert!(wait_until(LIMIT, || matches!(check(), Ended::Done(_))), "{:?}", self.does(&["status"]));
    }

    fn nodes(&self) -> Vec<Value> {
        self.does(&["nodes"]).as_array().expect("a list").clone()
    }

    /// Who is where, and in which shard.
    fn members(&self) -> BTreeSet<String> {
        self.nodes()
            .iter()
            .map(|node| format!("{} {} {}", node["id"], node["address"], node["shard"]))
            .collect()
    }

    fn nodes_of(&self, machine: u8) -> impl Iterator<Item = Value> + use<> {
        let there = [0, 1].map(|place| Value::from(self.node(machine, place).to_string()));
        self.nodes().into_iter().filter(move |node| there.contains(&node["address"]))
    }

    fn led_by(&self, machine: u8) -> usize {
        self.nodes_of(machine).filter(|node| node["role"] == "primary").count()
    }

    /// A checker that has gone round often enough for a lost shard to be more than a crash excuses.
    fn counting(&self) -> Counting {
        let counting = Counting::start(&ALL.map(|machine| self.node(machine, 0)), (0..16384).step_by(1000));
        (0..4).for_each(|_| counting.noticed_nothing());
        counting
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        while let Some(machine) = self.fleet.running.keys().find_map(|name| name.parse().ok()) {
            self.kill(machine);
        }
    }
}

#[test]
fn cluster_of_three_machines_survives_the_loss_of_any_one() {
    let mut machines = Machines::new();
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
fn rolling_restart_upgrades_a_machine_and_its_keeper_still_supervises() {
    let mut machines = Machines::new();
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

    // It never comes back, and another one takes its place.
    let lost: Vec<Value> = machines.nodes_of(3).collect();
    for node in &lost {
        machines.does(&["remove-node", node["id"].as_str().expect("an id"), "--yes"]);
    }
    std::fs::remove_dir_all(machines.path(3)).expect("its directory");
    machines.start(&[3], &["--join"]);
    machines.does(&["meta", "members", "replace", "3", "4", &machines.node(3, 50).to_string()]);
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
fn beyond_loopback_a_machine_needs_a_secret_and_a_password() {
    let machines = Machines::new();
    for (flags, missing) in [(&[][..], "--secret-file"), (&["--secret-file=secret"], "requirepass")] {
        let mut command = Command::new(machines.path("capstan"));
        command.args(["machine", "192.0.2.1,192.0.2.2,192.0.2.3", "--bind=192.0.2.1"]).args(flags);
        let (code, _, said) = run(command.current_dir(machines.fleet.root()));
        assert!(code == 2 && said.contains(missing), "{said}");
        assert!(!machines.path("capstan-machine").exists());
    }
}

#[test]
fn the_dir_of_a_machine_is_not_started_at_another_address() {
    let machines = Machines::new();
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
