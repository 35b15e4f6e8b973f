//! A meta group of real `capstan meta` processes, and the `capstan` verbs that an operator would run against it.

use capstan_tests::admin::Admin;
use capstan_tests::fleet::Fleet;
use capstan_tests::ports::{free_port, local};
use capstan_tests::process::{capstan, pause, signal};
use capstan_tests::wait::{eventually, until, wait_for};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::ExitStatus;

pub(crate) use capstan_tests::wait::LIMIT;

/// A verb gives up after so many seconds.
const PATIENCE_SECONDS: &str = "5";

/// A group of three, or what has become of it.
pub(crate) struct Group {
    pub(crate) fleet: Fleet,
    /// The port and the flags of each server, by its id.
    members: BTreeMap<u64, (u16, String)>,
}

/// The ends of a verb that scripts tell apart by its exit code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ended {
    Done(String),
    Refused(String),
    Unknown(String),
}

fn name(id: u64) -> String {
    format!("meta-{id}")
}

impl Group {
    /// Three servers, started, with a quorum.
    pub(crate) fn start() -> Self {
        let ports = [1, 2, 3].map(|id: u64| (id, free_port().expect("a free port")));
        let peers = ports.map(|(id, port)| format!("{id}@{}", local(port))).join(",");
        let members = ports.map(|(id, port)| (id, (port, format!("--id={id} --peers={peers}"))));
        let mut group = Self { fleet: Fleet::with_secret(), members: members.into() };
        group.start_all();
        group.wait_for_quorum();
        group
    }

    /// One more server, started, that waits to be taken in.
    pub(crate) fn newcomer(&mut self, id: u64) -> String {
        self.members.insert(id, (free_port().expect("a free port"), "--join".to_owned()));
        self.start_one(id);
        until("the newcomer listens", || TcpStream::connect(self.address(id)).is_ok());
        self.address(id)
    }

    pub(crate) fn start_all(&mut self) {
        Vec::from_iter(self.members.keys().copied()).into_iter().for_each(|id| self.start_one(id));
    }

    pub(crate) fn start_one(&mut self, id: u64) {
        assert!(!self.fleet.running.contains_key(&name(id)), "meta server {id} runs already");
        let (port, flags) = &self.members[&id];
        self.fleet.start(&name(id), capstan(&["meta", "--port", &port.to_string()]).args(flags.split(' ')));
    }

    pub(crate) fn address(&self, id: u64) -> String {
        local(self.members[&id].0).to_string()
    }

    pub(crate) fn dir(&self, id: u64) -> PathBuf {
        self.fleet.path(&name(id))
    }

    /// Sends a signal to a server, and waits until it has exited.
    pub(crate) fn signal(&mut self, id: u64, signal: Signal) -> ExitStatus {
        self.fleet.take(&name(id)).stop(signal)
    }

    /// Stops a process where it stands, as a machine that hangs would.
    pub(crate) fn freeze(&mut self, id: u64) {
        pause(self.fleet.running[&name(id)].pid());
    }

    /// And lets it go on.
    pub(crate) fn thaw(&mut self, id: u64) {
        signal(self.fleet.running[&name(id)].pid(), Signal::CONT);
    }

    pub(crate) fn kill_9(&mut self, id: u64) {
        self.signal(id, Signal::KILL);
    }

    /// Waits until a server exits by itself.
    pub(crate) fn ended(&mut self, id: u64) -> ExitStatus {
        self.fleet.take(&name(id)).wait()
    }

    pub(crate) fn admin(&self) -> Admin {
        self.fleet.admin(Vec::from_iter(self.members.keys().map(|id| self.address(*id))).join(","))
    }

    /// What subcommands need to reach the group, also from other threads.
    pub(crate) fn operator(&self) -> Operator {
        Operator::new(self.admin())
    }

    /// An operator who knows of one server only.
    pub(crate) fn operator_of(&self, id: u64) -> Operator {
        Operator::new(self.fleet.admin(self.address(id)))
    }

    pub(crate) fn wait_for_quorum(&self) {
        self.operator().leader();
    }

    /// The number of the leader that hears from a quorum.
    pub(crate) fn leader(&self) -> u64 {
        self.operator().leader().id
    }

    /// What a server wrote to its log.
    pub(crate) fn log(&self, id: u64) -> String {
        self.fleet.log(&name(id))
    }
}

/// Who leads a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) id: u64,
    pub(crate) address: String,
    pub(crate) term: u64,
}

/// Runs `capstan` verbs, each as a process of its own.
#[derive(Clone)]
pub(crate) struct Operator {
    admin: Admin,
    patience: &'static str,
}

impl Operator {
    pub(crate) const fn new(admin: Admin) -> Self {
        Self { admin, patience: PATIENCE_SECONDS }
    }

    /// One who gives up before the group can have another leader, so that outcomes stay unknown.
    pub(crate) fn impatient(&self) -> Self {
        Self { patience: "1", ..self.clone() }
    }

    fn run(&self, args: &[&str]) -> (i32, String, String) {
        self.admin.run(&[args, &["--patience", self.patience, "--json"]].concat())
    }

    pub(crate) fn verb(&self, args: &[&str]) -> Ended {
        match self.run(args) {
            (0, out, _) => Ended::Done(out),
            (1, _, error) => Ended::Refused(error),
            (3, _, error) => Ended::Unknown(error),
            (code, _, error) => panic!("capstan {args:?} ended with {code}: {error}"),
        }
    }

    pub(crate) fn members(&self) -> Option<Value> {
        match self.verb(&["meta", "members"]) {
            Ended::Done(text) => serde_json::from_str(&text).ok(),
            Ended::Refused(_) | Ended::Unknown(_) => None,
        }
    }

    /// The leader that hears from a quorum, once there is one.
    pub(crate) fn leader(&self) -> Leader {
        let leader = wait_for(LIMIT, || {
            let members = self.members().filter(|members| members["quorum"] == true)?;
            let row = members["members"].as_array()?.iter().find(|row| row["leader"] == true)?;
            let (id, address) = (row["id"].as_u64()?, row["address"].as_str()?.to_owned());
            Some(Leader { id, address, term: members["term"].as_u64()? })
        });
        leader.unwrap_or_else(|| panic!("no quorum: {:?}", self.members()))
    }

    /// What became of a request, as the verb for that says it.
    pub(crate) fn outcome(&self, request: &str) -> Ended {
        self.verb(&["outcome", request])
    }

    /// Sets the setting whose history the tests read.
    pub(crate) fn set(&self, value: &str, request: &str) -> Ended {
        self.verb(&["settings", "set", "restart-wait", value, "--request-id", request])
    }

    /// What was done, oldest first.
    pub(crate) fn history(&self) -> Vec<String> {
        let text = eventually("a history", || {
            let (code, out, err) = self.run(&["history", "--limit", "10000"]);
            // Without a quorum it is shown with a warning: what one server has, which may be old.
            (code == 0 && !err.contains("no quorum")).then_some(out)
        });
        let events: Vec<Value> = serde_json::from_str(&text).expect("JSON");
        events.iter().map(|event| event["what"].as_str().unwrap_or_default().to_owned()).collect()
    }
}
