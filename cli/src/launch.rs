//! Lets a data node find out what an edit of its machine's `--config` file would do.
//!
//! `capstan machine` reads the file when it starts, and when it re-executes during a rolling restart. An invalid file
//! stops it both times. But the servers keep their flags in a rolling restart, so they get new values only when
//! `capstan machine` starts them again. The machine answers no requests, so it hands its command line to its nodes.

use crate::args::{self, MachineArgs, Settings};
use capstan_node::config::{Key, ROWS, Row};
use capstan_proto::rpc::v1;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

/// The variable in which a node gets its [`Launch`], as JSON. A command line can hold a password, so it is no flag.
const VARIABLE: &str = "CAPSTAN_KEEPER_LAUNCH";
/// The ports that the machine's first node gets as they are, and each further node one higher.
const CONSECUTIVE_PORTS: [Key; 4] = [Key::MetricsPort, Key::AdminPort, Key::TlsPort, Key::GatewayPort];

/// How `capstan machine` was started, and what it has read from its file.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Launch {
    words: Vec<OsString>,
    /// The machine's variables that set a setting.
    variables: BTreeMap<String, String>,
    settings: Settings,
    options: BTreeMap<String, String>,
    /// The position of the node among the machine's nodes, from 0.
    node_index: u16,
}

/// How the file differs from the one with which a node was started.
pub(crate) struct Edit {
    /// The settings that were added, changed or removed.
    pub(crate) names: BTreeSet<String>,
    /// The node's new flags for those settings.
    pub(crate) flags: Settings,
    pub(crate) option_changes: Vec<v1::SettingAtRestart>,
}

impl Launch {
    /// Describes this process, or returns `None` if it has no `--config` file.
    pub(crate) fn of(
        machine: &MachineArgs,
        settings: &[(String, String)],
        inherited_variable: fn(&str) -> Option<String>,
    ) -> Option<Self> {
        let words = Vec::from_iter(std::env::args_os());
        let with_value = |name: String| inherited_variable(&name).map(|value| (name, value));
        args::names_file(&words).then(|| Self {
            words,
            variables: ROWS.iter().map(Row::variable).filter_map(with_value).collect(),
            settings: with_secret_file(machine, settings.to_vec()),
            options: options(machine),
            node_index: 0,
        })
    }

    /// Returns the name and the value of the variable for the machine's node at `node_index`.
    pub(crate) fn for_node(&self, node_index: u16) -> Option<(String, String)> {
        Some((VARIABLE.to_owned(), serde_json::to_string(&Self { node_index, ..self.clone() }).ok()?))
    }

    /// Returns the launch of this node's machine, if that has a `--config` file.
    pub(crate) fn inherited() -> Option<Self> {
        serde_json::from_str(&std::env::var(VARIABLE).ok()?).ok()
    }

    /// Returns the machine's own value of the variable `name`.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned()
    }

    /// Reads the file again. Returns `None` if nothing has changed, and an error if the file is invalid. Blocking.
    pub(crate) fn edit(&self) -> Result<Option<Edit>, String> {
        let (machine, settings) =
            args::read_machine(self.words.clone(), &|name| self.variables.contains_key(name))?;
        crate::args::keepers::sorted_machines(&machine.machines)?;
        let settings = with_secret_file(&machine, settings);
        let removed = self.settings.iter().filter(|setting| !settings.contains(setting));
        let added = settings.iter().filter(|setting| !self.settings.contains(setting));
        let names = BTreeSet::from_iter(removed.chain(added).map(|(name, _)| name.clone()));
        let changed = settings.into_iter().filter(|(name, _)| names.contains(name));
        let flags = Vec::from_iter(changed.map(|(name, value)| self.node_flag(name, value)));
        let option_changes = Vec::from_iter(options(&machine).into_iter().filter_map(|(name, next)| {
            let running = self.options.get(&name).filter(|running| **running != next)?.clone();
            Some(v1::SettingAtRestart {
                name,
                running,
                next,
                is_flag_or_variable: true,
                ..Default::default()
            })
        }));
        let is_edited = !names.is_empty() || !option_changes.is_empty();
        Ok(is_edited.then_some(Edit { names, flags, option_changes }))
    }

    fn node_flag(&self, name: String, value: String) -> (String, String) {
        match value.parse::<u16>() {
            Ok(first @ 1..) if CONSECUTIVE_PORTS.iter().any(|key| key.row().name == name) => {
                (name, first.saturating_add(self.node_index).to_string())
            }
            Ok(_) | Err(_) => (name, value),
        }
    }
}

fn with_secret_file(machine: &MachineArgs, mut settings: Settings) -> Settings {
    let name = Key::SecretFile.row().name;
    settings.extend(machine.secret_file.iter().map(|path| (name.to_owned(), path.display().to_string())));
    settings
}

/// Returns the options from which the machine derives the addresses and the directories of its servers.
fn options(machine: &MachineArgs) -> BTreeMap<String, String> {
    let hosts = BTreeSet::from_iter(machine.machines.iter().map(ToString::to_string));
    let options = [
        ("machines", Vec::from_iter(hosts).join(",")),
        ("bind", machine.bind.as_ref().map(ToString::to_string).unwrap_or_default()),
        ("port", machine.port.to_string()),
        ("dir", machine.dir.display().to_string()),
        ("console-port", machine.console.console_port.to_string()),
        ("console-bind", machine.console.console_bind.clone().unwrap_or_default()),
    ];
    options.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
