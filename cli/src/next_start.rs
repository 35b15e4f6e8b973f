//! Loads a running data node's configuration as its next start would, for `capstan check` and
//! `capstan rolling-restart`.

use crate::args::Settings;
use crate::launch::{Edit, Launch};
use crate::{node_config, secret};
use capstan_node::config::{Config, Key, MachineStart, NextStart, rows};
use capstan_proto::auth::Secret;
use std::path::{Path, PathBuf};

/// What a data node was started with.
pub(crate) struct Loader {
    /// The configuration file that the command line names.
    pub(crate) file: Option<PathBuf>,
    pub(crate) flags: Settings,
    pub(crate) secret: Secret,
    /// The file of `--trace-serving`.
    pub(crate) trace: Option<PathBuf>,
}

impl Loader {
    /// Returns what the next start would load, or why it would fail. Blocking.
    pub(crate) fn load(&self) -> Result<NextStart, String> {
        let config = self.config(self.flags.clone(), |name| std::env::var(name).ok())?;
        let machine = Launch::inherited().map_or(Ok(None), |launch| self.machine_start(&launch));
        let machine =
            machine.map_err(|why| format!("with the --config file of its `capstan machine`: {why}"))?;
        Ok(NextStart { config, machine })
    }

    fn machine_start(&self, launch: &Launch) -> Result<Option<MachineStart>, String> {
        let Some(Edit { names, flags, option_changes }) = launch.edit()? else { return Ok(None) };
        let kept = self.flags.iter().filter(|(name, _)| !names.contains(name)).cloned();
        // The machine passes secret settings in variables, which hide its own.
        let variable = |name: &str| {
            if names.iter().any(|setting| rows::variable(setting) == name) {
                launch.variable(name)
            } else {
                std::env::var(name).ok()
            }
        };
        let config = self.config(with_tls_only(kept.chain(flags).collect()), variable)?;
        Ok(Some(MachineStart { config, option_changes }))
    }

    /// Loads the settings, and checks the files without which a start fails before the node runs.
    fn config(&self, flags: Settings, variable: impl Fn(&str) -> Option<String>) -> Result<Config, String> {
        let config = node_config::settings(self.file.as_deref(), flags, variable)
            .map_err(|ended| ended.why().to_owned())?;
        node_config::require_dir(&config)?;
        self.require_same_secret(config.path(Key::SecretFile).as_deref())?;
        require_parent("unixsocket", config.unix_socket().as_deref())?;
        require_parent("--trace-serving", self.trace.as_deref())?;
        Ok(config)
    }

    /// Fails unless `path` has the secret that is in use. The cluster would refuse the node with any other.
    fn require_same_secret(&self, path: Option<&Path>) -> Result<(), String> {
        let next = path.map_or(Ok(Secret::NONE), secret::read_quietly)?;
        if self.secret.has_signed(b"", &next.sign(b"")) {
            return Ok(());
        }
        Err(path.map_or_else(
            || "secret-file is no longer set, but the cluster uses a secret".to_owned(),
            |path| {
                format!("secret file {}: it does not hold the secret that the cluster uses", path.display())
            },
        ))
    }
}

/// Turns the port without TLS off if `tls-port` has the same number, as `capstan machine` does.
fn with_tls_only(mut flags: Settings) -> Settings {
    let last =
        |key: Key| flags.iter().rfind(|(name, _)| name == key.row().name).map(|(_, value)| value.clone());
    if last(Key::TlsPort).is_some() && last(Key::TlsPort) == last(Key::Port) {
        flags.retain(|(name, _)| name != Key::Port.row().name);
        flags.push((Key::Port.row().name.to_owned(), "0".to_owned()));
    }
    flags
}

/// Fails if the directory is missing in which a start creates `path`, the value of `option`.
fn require_parent(option: &str, path: Option<&Path>) -> Result<(), String> {
    let missing = path.and_then(Path::parent).filter(|dir| !dir.as_os_str().is_empty() && !dir.is_dir());
    missing.map_or(Ok(()), |dir| Err(format!("{option}: there is no directory {}", dir.display())))
}
