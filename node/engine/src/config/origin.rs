//! Handles configurations written for Redis or Ferrite: their defaults, their cluster mode, and warnings
//! about ignored directives.
//!
//! With a redis.conf, a missing `dir` is created, although Redis would stop. A relative path in `include`
//! starts at the last `dir` above it, as in Redis.

use super::dumps::REDIS_SAVE;
use super::file::{Contents, Format, Place};
use super::load::{LoadError, Source};
use super::{Config, Key, ROWS, Value};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The default checkpoint schedule of Ferrite, another server whose configuration files Capstan can read. A
/// Ferrite configuration without an AOF relies on it for persistence.
const FERRITE_SAVE: &str = "300 1";

const NO_META_GROUP: &str = "the configuration enables a cluster but names no meta group, so this node runs alone and owns \
    all slots: start one with `capstan meta`, then restart this node with `--meta 127.0.0.1:7050` or CAPSTAN_META";

/// Where a node's configuration came from.
#[derive(Debug, Clone, Default)]
pub(super) struct Origin {
    pub(super) format: Format,
    /// The configured directives that have no effect in Capstan, each with an explanation for the warning,
    /// which may be empty.
    pub(super) ignored: BTreeMap<String, &'static str>,
    /// The location of the first `user` line that comes from an included file, if any. CONFIG REWRITE cannot
    /// change such a line.
    pub(super) included_list: Option<Place>,
    /// The `shutdown-on-*` directives that ask for a dump, each with its location.
    pub(super) dumps_at_exit: BTreeMap<&'static str, String>,
    /// Whether the configuration or a CONFIG SET has given `save` a value. If so, the default dump schedule
    /// is not applied.
    pub(super) save_is_explicit: bool,
}

impl Origin {
    pub(super) fn of(file: &Contents) -> Self {
        let is_included = |place: &Place| place.file != file.name;
        let included =
            file.entries.iter().find(|entry| entry.name == Key::User.row().name && is_included(&entry.place));
        Self {
            format: file.format,
            ignored: file.ignored.iter().cloned().collect(),
            included_list: included.map(|entry| entry.place.clone()),
            dumps_at_exit: BTreeMap::new(),
            save_is_explicit: false,
        }
    }
}

/// Applies the defaults of the server that the file was written for (Redis or Ferrite), where they differ
/// from Capstan's. Also makes relative paths absolute, as that server would resolve them.
pub(super) fn take_defaults(config: &Config, format: Format, working_dir: &Path) {
    let absolute = |base: &Path, key: Key| {
        let path: PathBuf = base.join(&*config.text(key)).components().collect();
        config.store(key, Value::Text(path.display().to_string()));
        path
    };
    let dir = absolute(working_dir, Key::Dir);
    if !config.in_cluster() && config.shown(Key::ClusterMode) == "auto" {
        config.preset(Key::ClusterEnabled, "no");
    }
    // Redis changes its working directory to `dir`, so paths in its file are relative to `dir`. Ferrite does
    // not.
    let base = if format == Format::Redis { dir.as_path() } else { working_dir };
    if format == Format::Redis {
        config.preset(Key::Save, REDIS_SAVE);
    } else {
        config.preset(Key::Appendonly, "yes");
        if config.number(Key::Appendonly) == 0 {
            config.preset(Key::Save, FERRITE_SAVE);
        }
    }
    let is_path = |name: &str| {
        ["aclfile", "logfile", "pidfile", "unixsocket"].contains(&name)
            || name.starts_with("standby-") && name.ends_with("-file")
            || name.starts_with("tls-") && (name.ends_with("-file") || name.ends_with("-dir"))
    };
    for row in ROWS.iter().filter(|row| is_path(row.name) && !config.text(row.key).is_empty()) {
        if config.book.lock().configured.get(&row.key).is_some_and(|it| it.source == Source::File) {
            absolute(base, row.key);
        }
    }
}

/// Rejects contradictory settings, such as a standalone mode together with a meta group.
pub(super) fn check(config: &Config) -> Result<(), LoadError> {
    let refuse = |key: Key, why: &str| {
        let place = config.book.lock().configured.get(&key).map(|it| it.place.clone());
        Err(LoadError::Value {
            place: place.unwrap_or_else(|| key.row().name.to_owned()),
            why: why.to_owned(),
        })
    };
    let mode = config.shown(Key::ClusterMode);
    let standalone =
        "it asks for a standalone node, but --meta, CAPSTAN_META or the file names a meta group: remove one";
    let dump_at_exit = config.book.lock().origin.dumps_at_exit.values().next().cloned();
    if let Some(place) = dump_at_exit.filter(|_| config.is_persistence_off()) {
        let why = "it is not supported, and the data would be lost at shutdown: add a rule such as \
            `save 86400 1`, which also writes a dump then";
        Err(LoadError::Value { place, why: why.to_owned() })
    } else if config.in_cluster() && mode == "emulated" {
        refuse(Key::ClusterMode, standalone)
    } else if config.is_plain() && mode != "auto" {
        refuse(Key::ClusterEnabled, &format!("it contradicts cluster-mode {mode}: remove one"))
    } else if config.in_cluster() && config.has_only_unix_socket() {
        refuse(
            Key::Port,
            "0 asks for a Unix socket alone, but a node with a meta group needs a port: set one",
        )
    } else {
        Ok(())
    }
}

/// Returns the startup warnings about the configuration. Each ignored name appears in exactly one warning.
pub(super) fn warnings(config: &Config) -> Vec<String> {
    let origin = config.book.lock().origin.clone();
    let (others, explained): (Vec<_>, Vec<_>) = origin.ignored.iter().partition(|(_, why)| why.is_empty());
    let mut warnings =
        Vec::from_iter(explained.iter().map(|(name, why)| format!("{name} has no effect: {why}")));
    if !others.is_empty() {
        let names = Vec::from_iter(others.iter().map(|(name, _)| name.as_str())).join(", ");
        warnings.push(format!("these settings have no effect in Capstan and are ignored: {names}"));
    }
    // Warn if this file would have made Redis serve other hosts, which this node will not. Without `bind`,
    // Redis does so if it has a password or protected mode is off.
    let has_login =
        [Key::Requirepass, Key::Aclfile, Key::User].iter().any(|key| !config.text(*key).is_empty());
    let was_open = has_login || origin.ignored.contains_key("protected-mode");
    if origin.format == Format::Redis && was_open && !config.is_configured(Key::Bind) {
        warnings
            .push("the node listens on loopback addresses only: set `bind` to serve other hosts".to_owned());
    }
    let expects_cluster = match config.shown(Key::ClusterMode).as_str() {
        "auto" => config.is_configured(Key::ClusterEnabled) && !config.is_plain(),
        mode => mode == "yes",
    };
    if expects_cluster && !config.in_cluster() {
        warnings.push(NO_META_GROUP.to_owned());
    }
    warnings
}
