//! The node's current settings. CONFIG SET changes them, and the meta group changes the cluster-wide ones.
//!
//! This module validates and applies changes; [`rows`] defines the settings. Reading a number is one atomic
//! load, so the hot path may read settings for every command. The module does no I/O: [`mod@file`] parses and
//! rewrites the contents of a file, and its callers read and write the file.

pub mod across_nodes;
mod admin_port;
mod configured;
mod descriptors;
pub(crate) mod dumps;
mod ferrite;
pub mod file;
pub mod foreign;
mod gateway;
mod help;
mod ignored;
pub(crate) mod kind;
pub mod lists;
pub mod load;
pub mod memory;
mod memory_percent;
mod mode;
mod modules;
mod next_start;
mod origin;
pub(crate) mod output_limits;
mod percentiles;
pub mod redis_conf;
pub mod rows;
mod saving;
mod sentinel_port;
mod slot_stats;
mod standby;
mod tls;
mod toml;
pub mod units;
mod unix_socket;
mod wanted;

pub use kind::{Kind, Value};
pub use next_start::{MachineStart, NextStart};
pub use output_limits::{Limit, LimitVerdict, OutputLimits};
pub use rows::{Key, Mutability, ROWS, Row, Scope};

pub use mode::{Mode, PEER_PORT_OFFSET};

use arc_swap::ArcSwap;
use capstan_node_resp::glob::{self, Case};
use capstan_proto::level::Level;
use capstan_proto::settings::ClusterSetting;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use tokio::sync::watch;

/// Why CONFIG SET was refused. No setting was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SetError {
    /// No such setting.
    #[error("ERR Unknown option or number of arguments for CONFIG SET - '{0}'")]
    Unknown(String),
    /// The setting cannot take the value, at least in the node's current state.
    #[error("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")]
    Refused {
        /// The name of the setting.
        name: String,
        /// The reason, in Redis' wording where Redis has the same error.
        why: String,
    },
    /// Turning on the WAL would replace data that the node has not loaded.
    #[error(
        "ERR data/ in this node's directory was not read at its start, and would be replaced: restart with --appendonly yes \
         to have it, or SAVE, move data/ away and restart to keep what is in memory"
    )]
    UnreadData,
}

/// A validated change of one setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub key: Key,
    pub value: Value,
    /// The requested value, if it was raised to the setting's minimum.
    pub raised_from: Option<String>,
}

/// The value of one setting. Its kind determines which field is used.
struct Cell {
    number: AtomicI64,
    text: ArcSwap<String>,
}

/// Bookkeeping about where settings came from and which have changed. Its lock also serializes CONFIG SET.
#[derive(Debug, Default)]
struct Bookkeeping {
    /// Where CONFIG REWRITE writes.
    file: Option<PathBuf>,
    /// The format of the configuration file, and the directives in it that were ignored.
    origin: origin::Origin,
    /// Settings that were changed at runtime and not yet written to the configuration file.
    unsaved: BTreeSet<Key>,
    /// Whether the cluster-wide settings have been applied at least once.
    follows_cluster: bool,
    /// The values that CONFIG SET has given to Redis directives that Capstan accepts but ignores.
    ignored_values: BTreeMap<String, String>,
    /// The values that the node was started with.
    configured: BTreeMap<Key, configured::Configured>,
    wanted: wanted::Wanted,
}

/// All settings of one node.
pub struct Config {
    cells: Vec<Cell>,
    limits: ArcSwap<OutputLimits>,
    /// The bytes of memory that the process may use, or 0 until the node starts.
    available_memory: AtomicU64,
    book: Mutex<Bookkeeping>,
    /// Held from reading the configuration file until it is rewritten.
    pub rewriting: Mutex<()>,
    changes: watch::Sender<u64>,
    loader: std::sync::OnceLock<next_start::Loader>,
}

impl Default for Config {
    fn default() -> Self {
        let cell = |_: &Row| Cell { number: AtomicI64::new(0), text: ArcSwap::default() };
        let config = Self {
            cells: ROWS.iter().map(cell).collect(),
            limits: ArcSwap::default(),
            available_memory: AtomicU64::new(0),
            book: Mutex::default(),
            rewriting: Mutex::default(),
            changes: watch::Sender::new(0),
            loader: Default::default(),
        };
        for row in ROWS {
            // A test in `rows` checks that every default parses.
            if let Ok(value) = row.kind.read(row.default) {
                config.store(row.key, value);
            }
        }
        config
    }
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let shown = |row: &Row| if row.kind.is_secret() { "(hidden)".into() } else { self.shown(row.key) };
        f.debug_map().entries(ROWS.iter().map(|row| (row.name, shown(row)))).finish()
    }
}

impl Config {
    /// Returns the value of a setting as a number: the number itself, 0 or 1 for a boolean, or the index of a
    /// choice.
    #[inline]
    #[must_use]
    pub fn number(&self, key: Key) -> i64 {
        self.cells[key as usize].number.load(Relaxed)
    }

    /// Returns a numeric setting that cannot be negative.
    #[inline]
    #[must_use]
    pub fn size(&self, key: Key) -> u64 {
        self.number(key).unsigned_abs()
    }

    /// Returns a text setting.
    #[must_use]
    pub fn text(&self, key: Key) -> Arc<String> {
        self.cells[key as usize].text.load_full()
    }

    /// Returns a setting that names a file, or `None` if it is empty.
    #[must_use]
    pub fn path(&self, key: Key) -> Option<PathBuf> {
        Some(self.text(key)).filter(|text| !text.is_empty()).map(|text| text.as_str().into())
    }

    /// Returns the current `client-output-buffer-limit`.
    #[must_use]
    pub fn output_limits(&self) -> OutputLimits {
        **self.limits.load()
    }

    /// Whether this node belongs to a meta group.
    #[must_use]
    pub fn in_cluster(&self) -> bool {
        !self.cells[Key::Meta as usize].text.load().is_empty()
    }

    /// Returns the number of databases that SELECT accepts.
    #[must_use]
    pub fn databases(&self) -> u64 {
        match (self.in_cluster(), self.is_plain()) {
            (false, _) => self.size(Key::Databases),
            (true, false) => 1,
            (true, true) => capstan_proto::topology::PLAIN_GROUP_DATABASES.into(),
        }
    }

    /// Subscribes to changes. The watched counter grows whenever settings change.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns the value of a setting in canonical form.
    #[must_use]
    pub fn shown(&self, key: Key) -> String {
        if key == Key::Databases {
            return self.databases().to_string();
        }
        let kind = &key.row().kind;
        match kind {
            Kind::Maxmemory if self.is_maxmemory_a_percentage() => self.text(key).as_ref().clone(),
            Kind::Text | Kind::Secret | Kind::Checked(_) | Kind::OutputLimits | Kind::Fixed(_) => {
                self.text(key).as_ref().clone()
            }
            Kind::YesNo
            | Kind::Int { .. }
            | Kind::PowerOfTwo { .. }
            | Kind::Floored { .. }
            | Kind::Memory { .. }
            | Kind::Maxmemory
            | Kind::Choice { .. } => kind.show(&Value::Number(self.number(key))),
        }
    }

    /// Returns the name and value of each setting whose name or alias matches one of `patterns`. No name is
    /// listed twice.
    #[must_use]
    pub fn matching<'p>(
        &self,
        patterns: impl Iterator<Item = &'p [u8]> + Clone,
    ) -> Vec<(&'static str, String)> {
        let wanted = |name: &str| patterns.clone().any(|p| glob::matches(p, name.as_bytes(), Case::Ignored));
        let names = ROWS.iter().flat_map(|row| row.names().map(|name| (name, row.key)));
        let own = names.filter(|(name, _)| wanted(name) && !lists::is_list(name));
        let foreign = foreign::all().filter(|it| wanted(it.name));
        let foreign = foreign.filter_map(|it| Some((it.name, self.shown_ignored(it)?)));
        // Clients expect a number for `maxmemory`, even if it was set as a percentage.
        let value = |key| if key == Key::Maxmemory { self.size(key).to_string() } else { self.shown(key) };
        own.map(|(name, key)| (name, value(key))).chain(foreign).collect()
    }

    /// Validates the pairs of one CONFIG SET. Returns all the changes, or the first error.
    pub fn plan(&self, pairs: &[(&[u8], &[u8])]) -> Result<Vec<Change>, SetError> {
        let mut rows = Vec::with_capacity(pairs.len());
        for pair @ (name, text) in pairs {
            let name = String::from_utf8_lossy(name).into_owned();
            if let Some(row) = rows::find(&name) {
                rows.push((row, pair));
                continue;
            }
            let directive = foreign::find(&name).ok_or_else(|| SetError::Unknown(name.clone()))?;
            if let Some(why) = directive.refusal(&String::from_utf8_lossy(text)) {
                return Err(SetError::Refused { name, why });
            }
        }
        let mut changes: Vec<Change> = Vec::with_capacity(pairs.len());
        for (row, (name, text)) in rows {
            let refused = |why: String| SetError::Refused { name: String::from_utf8_lossy(name).into(), why };
            if row.when == Mutability::Start {
                return Err(refused("can't set immutable config".into()));
            }
            if changes.iter().any(|change| change.key == row.key) {
                return Err(refused("duplicate parameter".into()));
            }
            let text =
                std::str::from_utf8(text).map_err(|_| refused("argument must be UTF-8 text".into()))?;
            let value = self.read(row, text).map_err(refused)?;
            self.check_allowed(row.key, &value).map_err(refused)?;
            if row.key == Key::Maxclients {
                descriptors::check(&value, capstan_proto::env::RealNet::descriptors()).map_err(refused)?;
            }
            let raised = row.was_raised(text, &value);
            changes.push(Change { key: row.key, value, raised_from: raised.then(|| text.into()) });
        }
        let clustered = changes.iter().filter(|change| change.key.row().scope == Scope::Cluster).count();
        if self.in_cluster() && clustered > 0 && changes.len() > 1 {
            let name = String::from_utf8_lossy(pairs[0].0).into();
            let why = "a cluster-wide setting cannot be set together with others".into();
            return Err(SetError::Refused { name, why });
        }
        Ok(changes)
    }

    fn read(&self, row: &Row, text: &str) -> Result<Value, String> {
        match row.kind {
            Kind::OutputLimits => Ok(Value::Text(self.output_limits().changed(text)?.to_string())),
            Kind::Fixed(why) if !text.eq_ignore_ascii_case(row.default) => Err(why.into()),
            Kind::YesNo
            | Kind::Int { .. }
            | Kind::PowerOfTwo { .. }
            | Kind::Floored { .. }
            | Kind::Memory { .. }
            | Kind::Maxmemory
            | Kind::Choice { .. }
            | Kind::Text
            | Kind::Secret
            | Kind::Checked(_) => row.read(text),
            Kind::Fixed(_) => row.kind.read(row.default),
        }
    }

    /// Rejects a value that is valid in itself but not allowed in the node's current state.
    fn check_allowed(&self, key: Key, value: &Value) -> Result<(), String> {
        if key == Key::Requirepass && *value == Value::Text(String::new()) && !self.listens_on_loopback_only()
        {
            return Err("a node that listens beyond loopback needs a password".into());
        }
        if key == Key::Appendonly && *value == Value::Number(1) && self.text(Key::Dir).is_empty() {
            return Err("this node has no data directory: start it with --dir".into());
        }
        if key == Key::StandbyPasswordFile {
            self.check_standby_password_file(value)?;
        }
        if !self.in_cluster() && key.needs_cluster() && key.row().kind.show(value) != key.row().default {
            return Err("this node is standalone, and only a cluster obeys this setting".into());
        }
        Ok(())
    }

    /// Whether every address to listen on is a loopback address.
    #[must_use]
    pub fn listens_on_loopback_only(&self) -> bool {
        self.bind_addresses().iter().chain(&self.admin_addresses()).all(|(address, _)| is_loopback(address))
    }

    /// Returns the addresses to listen on, and whether each is required.
    #[must_use]
    pub fn bind_addresses(&self) -> Vec<(String, BindPolicy)> {
        self.addresses_of(Key::Bind)
    }

    fn addresses_of(&self, key: Key) -> Vec<(String, BindPolicy)> {
        let text = self.text(key);
        let one = |word: &str| match word.strip_prefix('-') {
            Some(address) => (address.to_owned(), BindPolicy::Optional),
            None => (word.to_owned(), BindPolicy::Required),
        };
        text.split_ascii_whitespace().map(one).collect()
    }

    /// Applies and logs the changes that [`Self::plan`] returned.
    pub fn apply(&self, changes: Vec<Change>) {
        let mut book = self.book.lock();
        for change in changes {
            let row = change.key.row();
            if let Some(asked) = &change.raised_from {
                tracing::warn!(
                    setting = row.name,
                    asked,
                    "the value is below the minimum: using the minimum"
                );
            }
            self.warn_if_unused(row, &row.kind.show(&change.value));
            self.store(change.key, change.value);
            book.unsaved.insert(change.key);
            self.log(row);
        }
        drop(book);
        self.apply_default_save();
        self.changes.send_modify(|count| *count += 1);
    }

    /// Applies the cluster-wide settings from the meta group. A setting that is missing from `settings`
    /// returns to its default at feature level `level`. If this version cannot parse a value, the setting
    /// keeps its current value.
    pub fn follow_cluster(&self, settings: &BTreeMap<String, String>, level: Level) {
        // The first call, at startup, replaces the configured values with those of the cached cluster state
        // (or the defaults). Do not log those as changes.
        let is_logged = std::mem::replace(&mut self.book.lock().follows_cluster, true);
        let mut changed = false;
        for row in ROWS.iter().filter(|row| row.scope == Scope::Cluster && row.when == Mutability::Running) {
            let default = ClusterSetting::find(row.name).map_or(row.default, |it| it.at_level(level).default);
            let text = settings.get(row.name).map_or(default, String::as_str);
            match row.kind.read(text) {
                Ok(value) if row.kind.show(&value) != self.shown(row.key) => {
                    self.store(row.key, value);
                    if is_logged {
                        self.log(row);
                    }
                    changed = true;
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(
                        setting = row.name,
                        text,
                        error,
                        "the cluster's value is invalid for this version: keeping the current one"
                    )
                }
            }
        }
        if changed {
            self.changes.send_modify(|count| *count += 1);
        }
    }

    fn log(&self, row: &Row) {
        if row.kind.is_secret() {
            tracing::info!(setting = row.name, "setting changed");
        } else {
            tracing::info!(setting = row.name, value = self.shown(row.key), "setting changed");
        }
    }

    fn store(&self, key: Key, value: Value) {
        let cell = &self.cells[key as usize];
        match value {
            Value::Number(number) => {
                cell.text.store(Arc::default());
                cell.number.store(number, Relaxed);
            }
            Value::Text(text) => {
                if key == Key::ClientOutputBufferLimit
                    && let Ok(limits) = OutputLimits::default().changed(&text)
                {
                    self.limits.store(Arc::new(limits));
                }
                cell.text.store(Arc::new(text));
                if key == Key::Maxmemory {
                    self.resolve_maxmemory();
                }
            }
        }
    }
}

/// Whether a listen address is required.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BindPolicy {
    /// The node does not start unless it can bind the address.
    Required,
    /// The address is skipped if the host does not have it.
    Optional,
}

/// Returns whether `address` is a loopback address. Host names are not resolved: only `localhost` counts.
#[must_use]
pub fn is_loopback(address: &str) -> bool {
    let bare = address.trim_start_matches('[').trim_end_matches(']');
    bare.parse::<std::net::IpAddr>().map_or(bare == "localhost", |ip| ip.is_loopback())
}

#[cfg(test)]
mod tests;
