//! Loads a node's settings at startup from the file, the environment and the flags. Later sources take
//! precedence.
//!
//! It does no I/O: the caller supplies the inputs. An invalid value is an error that names its location. So
//! is a name that neither Capstan nor Redis knows, because a mistyped limit must not go unnoticed.

use super::configured::Configured;
use super::file::{self, Contents, Format};
use super::foreign::{self, Omission};
use super::rows::{self, Key, ROWS, Row};
use super::{Config, Kind, PEER_PORT_OFFSET, origin};
use capstan_proto::settings::closest;
use std::path::Path;

/// Where a setting came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The configuration file.
    File,
    /// An environment variable `CAPSTAN_…`.
    Environment,
    /// `--name value`.
    Flag,
}

/// Why a node does not start with these settings.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The file cannot be used.
    #[error(transparent)]
    File(#[from] file::FileError),
    /// An unknown setting name.
    #[error("{place}: there is no such setting{}", .closest.map(|name| format!(" (did you mean '{name}'?)")).unwrap_or_default())]
    Unknown {
        /// Where the name appears.
        place: String,
        /// A similar name to suggest.
        closest: Option<&'static str>,
    },
    /// An invalid value.
    #[error("{place}: {why}")]
    Value {
        /// Where the value appears.
        place: String,
        why: String,
    },
    /// The node would listen on this non-loopback address without a password.
    #[error(
        "bind: without a password the node listens on loopback addresses only, and '{0}' is not one: set requirepass, or bind 127.0.0.1 (in admin-bind too)"
    )]
    Exposed(String),
}

/// Like [`load_from`], but takes the text of a TOML file.
pub fn load(
    file: Option<&str>,
    variable: impl Fn(&str) -> Option<String>,
    flags: impl IntoIterator<Item = (String, String)>,
) -> Result<Config, LoadError> {
    let contents =
        file.map(|text| file::parse_toml("the configuration file", text.as_bytes())).transpose()?;
    load_from(&contents.unwrap_or_default(), Path::new("."), variable, flags)
}

/// Applies the file, the environment and the flags over the defaults. `variable` looks up an environment
/// variable, and `flags` are name-value pairs.
pub fn load_from(
    file: &Contents,
    working_dir: &Path,
    variable: impl Fn(&str) -> Option<String>,
    flags: impl IntoIterator<Item = (String, String)>,
) -> Result<Config, LoadError> {
    let config = Config::default();
    config.book.lock().origin = origin::Origin::of(file);
    for entry in &file.entries {
        let place = format!("{}: '{}'", entry.place, entry.written);
        set(&config, Source::File, place, &entry.name, &entry.value)?;
    }
    let flags: Vec<(String, String)> = flags.into_iter().collect();
    let is_flag = |key| flags.iter().any(|(name, _)| rows::find(name).is_some_and(|row| row.key == key));
    for row in ROWS.iter().filter(|row| !is_flag(row.key) || row.adds_up_over_sources()) {
        // Ignore a port variable that Kubernetes has injected: if a service is named capstan (or
        // capstan-metrics), every pod in its namespace gets CAPSTAN_PORT=tcp://... (or CAPSTAN_METRICS_PORT).
        let is_ours = |value: &String| !row.name.ends_with("port") || !value.starts_with("tcp://");
        if let Some((name, value)) = row
            .names()
            .find_map(|name| Some((name, variable(&rows::variable(name))?)))
            .filter(|(_, value)| is_ours(value))
        {
            set(&config, Source::Environment, rows::variable(name), name, &value)?;
        }
    }
    for (name, value) in flags {
        set(&config, Source::Flag, format!("--{name}"), &name, &value)?;
    }
    if file.format != Format::Toml {
        origin::take_defaults(&config, file.format, working_dir);
    }
    // A cluster node has a WAL by default. A standalone node has none by default, like Redis.
    if config.in_cluster() && !config.text(Key::Dir).is_empty() {
        config.preset(Key::Appendonly, "yes");
    }
    config.apply_default_save();
    origin::check(&config)?;
    check(&config)?;
    Ok(config)
}

fn set(config: &Config, source: Source, place: String, name: &str, text: &str) -> Result<(), LoadError> {
    let Some(row) = rows::find(name) else { return ignore_or_reject(config, place, name, text) };
    if let Kind::Fixed(why) = row.kind {
        let mut book = config.book.lock();
        book.origin.ignored.remove(row.name);
        if !text.eq_ignore_ascii_case(row.default) {
            // The value is ignored, but must still be valid for Redis, where each of these settings is a
            // number or yes/no.
            let kind = if row.default == "0" { Kind::Int { min: 0, max: i64::MAX } } else { Kind::YesNo };
            kind.read(text).map_err(|why| LoadError::Value { place, why })?;
            book.origin.ignored.insert(row.name.to_owned(), why);
        }
        return Ok(());
    }
    let earlier = config
        .book
        .lock()
        .configured
        .remove(&row.key)
        .filter(|it| it.source == source || row.adds_up_over_sources());
    let value = config.read_after(row, earlier.as_ref().map(|it| it.value.as_str()), text);
    let value = value.map_err(|why| LoadError::Value { place: place.clone(), why })?;
    let shown = row.kind.show(&value);
    let raised_from = row.was_raised(text, &value).then(|| text.to_owned());
    config.book.lock().configured.insert(row.key, Configured { source, place, value: shown, raised_from });
    config.store(row.key, value);
    Ok(())
}

/// Handles a name that is not in the settings table: ignores a harmless Redis directive, and rejects anything
/// else.
fn ignore_or_reject(config: &Config, place: String, name: &str, text: &str) -> Result<(), LoadError> {
    let Some(directive) = foreign::find(name) else {
        let known = ROWS.iter().flat_map(Row::names).chain(foreign::all().map(|directive| directive.name));
        return Err(LoadError::Unknown { place, closest: closest(name, known) });
    };
    if directive.name.starts_with("shutdown-on-") {
        let asks_for_dump = text.split_ascii_whitespace().any(|word| word.eq_ignore_ascii_case("save"));
        let requests = &mut config.book.lock().origin.dumps_at_exit;
        requests.remove(directive.name);
        requests.extend(asks_for_dump.then(|| (directive.name, place.clone())));
    }
    match directive.omission(text) {
        Omission::Harmless(why) => _ = config.book.lock().origin.ignored.insert(name.to_owned(), why),
        Omission::Unsafe(why) => {
            return Err(LoadError::Value { place, why: format!("it is not supported: {why}") });
        }
    }
    Ok(())
}

/// Checks the constraints that involve several settings.
fn check(config: &Config) -> Result<(), LoadError> {
    let logs = config.check_allowed(Key::Appendonly, &super::Value::Number(config.number(Key::Appendonly)));
    logs.map_err(|why| LoadError::Value { place: "appendonly".into(), why })?;
    if config.in_cluster() && config.size(Key::Port) > u64::from(u16::MAX - PEER_PORT_OFFSET) {
        let why = format!(
            "it must be {} at most in a cluster, because the peer port is port + {PEER_PORT_OFFSET}",
            u16::MAX - PEER_PORT_OFFSET
        );
        return Err(LoadError::Value { place: "port".into(), why });
    }
    config.check_admin_port().map_err(|why| LoadError::Value { place: "admin-port".into(), why })?;
    config.check_gateway_port().map_err(|why| LoadError::Value { place: "gateway-port".into(), why })?;
    config.check_sentinel_port().map_err(|why| LoadError::Value { place: "sentinel-port".into(), why })?;
    config.check_tls().map_err(|(place, why)| LoadError::Value { place: place.into(), why })?;
    let addresses = config.bind_addresses();
    if addresses.is_empty() {
        let why = "at least one address to listen on is needed".into();
        return Err(LoadError::Value { place: "bind".into(), why });
    }
    // Without a password, allow only loopback addresses. If ACL users are configured, this check is made
    // later, once the rules of the `default` user have been read.
    if [Key::Requirepass, Key::Aclfile, Key::User].iter().all(|key| config.text(*key).is_empty())
        && let Some((open, _)) = addresses
            .into_iter()
            .chain(config.admin_addresses())
            .find(|(address, _)| !super::is_loopback(address))
    {
        return Err(LoadError::Exposed(open));
    }
    Ok(())
}

/// Returns the path of the configuration file: `named` if given, otherwise `capstan.toml` in the data
/// directory.
#[must_use]
pub fn file_of(named: Option<&Path>, dir: Option<&Path>) -> Option<std::path::PathBuf> {
    named.map(Path::to_owned).or_else(|| dir.map(|dir| dir.join("capstan.toml")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
    }

    #[test]
    fn flags_override_environment_which_overrides_file() {
        let file = "maxmemory = '1mb'\ntimeout = 1\nmaxclients = 11\n";
        let variable = |name: &str| match name {
            "CAPSTAN_TIMEOUT" => Some("2".into()),
            "CAPSTAN_MAXCLIENTS" => Some("22".into()),
            _ => None,
        };
        let config = load(Some(file), variable, flags(&[("maxclients", "33")])).expect("valid");
        assert_eq!(config.number(Key::Maxmemory), 1 << 20);
        assert_eq!(config.number(Key::Timeout), 2);
        assert_eq!(config.number(Key::Maxclients), 33);
    }

    #[test]
    fn overridden_and_kubernetes_service_variables_are_ignored() {
        let port = |text: &str, given: &[(&str, &str)]| {
            let variable = |name: &str| (name == "CAPSTAN_PORT").then(|| text.to_owned());
            load(None, variable, flags(given)).map(|config| config.number(Key::Port)).ok()
        };
        assert_eq!(port("tcp://10.96.0.1:6379", &[]), Some(6379));
        assert_eq!(port("nonsense", &[("port", "7000")]), Some(7000));
        assert_eq!(port("60999", &[]), Some(60999), "a standalone node has no peer port");
        assert_eq!(port("60999", &[("meta", "a:1")]), None);
    }

    #[test]
    fn cluster_node_has_a_wal_by_default() {
        let logs =
            |file| load(Some(file), |_| None, flags(&[("dir", "d")])).expect("valid").shown(Key::Appendonly);
        assert_eq!(["meta = 'a:1'", "meta = 'a:1'\nappendonly = false", ""].map(logs), ["yes", "no", "no"]);
    }

    #[test]
    fn invalid_value_error_names_its_location() {
        let error = |file: Option<&str>, variable: Option<&str>, flag: &[(&str, &str)]| {
            let ask = |name: &str| variable.filter(|_| name == "CAPSTAN_PORT").map(Into::into);
            load(file, ask, flags(flag)).expect_err("refused").to_string()
        };
        assert!(
            error(Some("port = 'x'"), None, &[])
                .starts_with("the configuration file, line 1: 'port': argument")
        );
        assert!(error(None, Some("x"), &[]).starts_with("CAPSTAN_PORT: argument"));
        assert!(error(None, None, &[("port", "x")]).starts_with("--port: argument"));
        assert!(error(Some("prot = 1"), None, &[]).ends_with("no such setting (did you mean 'port'?)"));
        assert!(error(Some("colour = 1"), None, &[]).ends_with("there is no such setting"));
        assert!(error(Some("port 7000"), None, &[]).contains("name = value"));
        assert!(error(None, None, &[("bind", "")]).starts_with("bind: at least one"));
    }

    #[test]
    fn without_a_password_only_loopback_is_listened_on() {
        let none = |_: &str| None;
        let error = load(None, none, flags(&[("bind", "0.0.0.0")])).expect_err("open").to_string();
        assert!(error.contains("set requirepass"), "{error}");
        assert!(load(None, none, flags(&[("bind", "0.0.0.0"), ("requirepass", "x")])).is_ok());
    }
}
