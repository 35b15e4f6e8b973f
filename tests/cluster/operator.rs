//! A meta group of real `capstan meta` processes, and the admin subcommands that an operator runs against it.

use capstan_tests::admin::Admin;
use capstan_tests::fleet::Fleet;
use capstan_tests::ports::free_port;
use capstan_tests::wait::{eventually, wait_for};
use serde_json::Value;

pub(crate) use capstan_tests::wait::LIMIT;

/// The `--patience` of a subcommand: how long it tries before giving up.
const PATIENCE_SECONDS: &str = "5";

/// The outcome of a subcommand, as given by its exit code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ended {
    Done(String),
    Refused(String),
    Unknown(String),
}

/// Starts three meta servers with a cluster secret, and waits until they have a quorum.
pub(crate) fn start_meta_group() -> Fleet {
    let mut fleet = Fleet::with_secret();
    fleet.start_meta_group(&[(); 3].map(|()| free_port().expect("a free port")));
    Operator::of(&fleet).leader();
    fleet
}

/// The leader of a meta group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) id: u64,
    pub(crate) address: String,
    pub(crate) term: u64,
}

/// Runs `capstan` subcommands, each as a separate process.
#[derive(Clone)]
pub(crate) struct Operator {
    admin: Admin,
    patience: &'static str,
}

impl Operator {
    pub(crate) const fn new(admin: Admin) -> Self {
        Self { admin, patience: PATIENCE_SECONDS }
    }

    /// Creates an operator who knows all meta servers of a fleet.
    pub(crate) fn of(fleet: &Fleet) -> Self {
        Self::new(fleet.meta_admin())
    }

    /// Creates an operator who knows only one of them.
    pub(crate) fn of_one(fleet: &Fleet, id: u64) -> Self {
        Self::new(fleet.admin(fleet.meta_address(id).to_string()))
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
