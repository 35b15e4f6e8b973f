//! The names of the cluster-wide settings, and the formats and validation of their values.
//!
//! Per-node settings are part of the node's configuration instead. Values are stored and sent as text in
//! canonical form. From feature level 6 on, a reset to the default is stored too, so that no node's
//! configuration can undo it.

mod spelling;
mod table;

pub use spelling::{closest, suggestion};
pub use table::CLUSTER_SETTINGS;

use crate::backups::{BACKUP_INTERVAL, BACKUP_SCHEDULE_START, LAST_BACKUP};
use crate::level::Level;
use crate::timing::{
    FAILURE_TIMEOUT_DEFAULT_MS, FAILURE_TIMEOUT_FLOOR_MS, LEASE_TTL_CEILING_MS, LEASE_TTL_DEFAULT_MS,
};
use crate::topology::Topology;
use table::PROGRESS_MARKERS;

/// The maximum length of a setting's value.
pub const VALUE_MAX: usize = 256;

/// The format of a setting's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// An integer in `min..=max`.
    Number { min: u64, max: u64 },
    /// An integer up to `max`. A value below `floor` is accepted, raised to `floor` and reported as clamped.
    Clamped { floor: u64, max: u64 },
    /// A number of bytes, with an optional suffix such as `kb`, `mb` or `gb`, as in Redis' configuration.
    Bytes { max: u64 },
    /// `yes` or `no`.
    YesNo,
    /// One of these words.
    Word(&'static [&'static str]),
    /// A name that [`check_name`] accepts.
    Name,
}

/// The definition of a cluster-wide setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterSetting {
    /// The name, as used in CONFIG.
    pub name: &'static str,
    /// The default value, in canonical form.
    pub default: &'static str,
    pub form: Form,
    /// The unit of a numeric value: `ms`, `s`, `bytes`, or empty.
    pub unit: &'static str,
    /// A one-line description.
    pub about: &'static str,
}

/// A validated value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Accepted {
    /// The value in its canonical form.
    pub value: String,
    /// Whether the value was below the setting's minimum and has been raised to it.
    pub clamped: bool,
}

/// The duration of a primary's lease, under the name that Redis uses for its node timeout.
pub const NODE_TIMEOUT: &str = "cluster-node-timeout";
/// Whether primaries keep serving on the promises of their witnesses while they get no grant.
pub const SERVE_WITHOUT_META: &str = "cluster-serve-without-meta";
/// Whether one slot without an owner stops the whole cluster.
pub const FULL_COVERAGE: &str = "cluster-require-full-coverage";
/// Whether reads are served while the cluster is down.
pub const READS_WHEN_DOWN: &str = "cluster-allow-reads-when-down";
/// Whether a primary without a replica gets one from another shard.
pub const REPLICA_MIGRATION: &str = "cluster-allow-replica-migration";
/// How many replicas a shard must keep when one of them is moved to a shard that has none.
pub const MIGRATION_BARRIER: &str = "cluster-migration-barrier";
/// For how many failure timeouts a replica may have been disconnected and still be promoted automatically.
pub const VALIDITY_FACTOR: &str = "cluster-replica-validity-factor";
/// How many replicas a primary must have to accept writes.
pub const MIN_REPLICAS_TO_WRITE: &str = "min-replicas-to-write";
/// After how many seconds without a response a replica stops counting for `min-replicas-to-write`.
pub const MIN_REPLICAS_MAX_LAG: &str = "min-replicas-max-lag";
/// Whether replies wait for the in-sync set.
pub const WRITE_SAFETY: &str = "write-safety";
/// How many replicas a strict shard needs in its in-sync set to accept writes.
pub const MIN_IN_SYNC: &str = "min-in-sync";
/// How long a replica may take to acknowledge a write before it leaves the in-sync set.
pub const STALLED_MEMBER_TIMEOUT: &str = "stalled-member-timeout";
/// How long a planned failover or a migration may pause clients.
pub const HOLD_LIMIT: &str = "hold-limit";
/// By how many bytes of replication log a replica may lag and still be promoted without waiting for the
/// primary to restart.
pub const FAILOVER_MAX_LOSS: &str = "failover-max-loss";
/// How long a failover waits for the primary to restart if all replicas lag by more than `failover-max-loss`.
pub const RESTART_WAIT: &str = "restart-wait";
/// Whether the gateway splits a command on several slots, or refuses it.
pub const GATEWAY_CROSS_SLOT: &str = "gateway-cross-slot";
/// For how long the gateway retries a command that no node can run.
pub const GATEWAY_TIMEOUT: &str = "gateway-timeout";
/// How many events the history keeps.
pub const HISTORY_LENGTH: &str = "history-length";
/// For how many seconds nodes keep WAL that a checkpoint has made obsolete.
pub const LOG_RETENTION: &str = "log-retention";
/// The maximum number of bytes of obsolete WAL that each node keeps.
pub const LOG_RETENTION_SIZE: &str = "log-retention-size";
/// The maximum number of bytes per second that a node sends in slot migrations.
pub const MIGRATION_RATE: &str = "migration-rate";
/// How many migrations a node may send at a time, and how many it may receive.
pub const MIGRATIONS_PER_NODE: &str = "migrations-per-node";
/// The dialect of a search without DIALECT.
pub const SEARCH_DEFAULT_DIALECT: &str = "search-default-dialect";
/// The scorer of a search that names none.
pub const SEARCH_DEFAULT_SCORER: &str = "search-default-scorer";
/// How far into its matches the page of an FT.SEARCH may reach.
pub const SEARCH_MAX_RESULTS: &str = "search-max-search-results";
/// The timeout of a search without TIMEOUT.
pub const SEARCH_TIMEOUT: &str = "search-timeout";
/// The name under which the Sentinel ports of a plain group know its primary.
pub const SENTINEL_PRIMARY_NAME: &str = "sentinel-primary-name";
/// Whether autopilot may exchange replicas although a shard then has one copy, or refuses writes.
pub const AUTOPILOT_EXCHANGE: &str = "autopilot-exchange";
/// An internal setting that `capstan autopilot exchange` sets to the revision of autopilot's row. It stands for
/// `autopilot-exchange` until that revision changes, or no exchange is left.
pub const EXCHANGE_CONSENT: &str = "exchange-consent";
/// An internal setting that is `yes` while `capstan create` still has to move slots from the first shard to
/// the others.
pub const UNFINISHED_CREATE: &str = "unfinished-create";
/// An internal setting that is set while a backup is being restored. Its value is the time of the backup, in
/// Unix milliseconds.
pub const UNFINISHED_RESTORE: &str = "unfinished-restore";

/// The start of the description of a setting that is stored but not acted on.
const NO_EFFECT: &str = "No effect";

/// Returns whether `name` is an internal setting, rather than a setting for operators.
#[must_use]
pub fn is_mark(name: &str) -> bool {
    PROGRESS_MARKERS.iter().any(|row| row.name.eq_ignore_ascii_case(name))
}

const _: () = assert!(
    LEASE_TTL_DEFAULT_MS == 1000 && FAILURE_TIMEOUT_DEFAULT_MS == 5000,
    "the defaults of cluster-node-timeout are also written as text in this module"
);

impl ClusterSetting {
    /// Looks up a setting by case-insensitive name, including the internal ones in `PROGRESS_MARKERS`.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        CLUSTER_SETTINGS.iter().chain(PROGRESS_MARKERS).find(|row| row.name.eq_ignore_ascii_case(name))
    }

    /// Returns the feature level that introduced the setting.
    #[must_use]
    pub fn since(&self) -> Level {
        match self.name {
            GATEWAY_CROSS_SLOT | GATEWAY_TIMEOUT => Level::GATEWAY,
            SEARCH_DEFAULT_SCORER => Level::DEFAULT_SCORER,
            SEARCH_DEFAULT_DIALECT | SEARCH_MAX_RESULTS | SEARCH_TIMEOUT => Level::EXTENDED_SEARCH,
            AUTOPILOT_EXCHANGE | EXCHANGE_CONSENT => Level::REPLICA_TRADES,
            LAST_BACKUP | BACKUP_INTERVAL | BACKUP_SCHEDULE_START => Level::BACKUP_RECORDS,
            SENTINEL_PRIMARY_NAME => Level::PLAIN_GROUPS,
            SERVE_WITHOUT_META => Level::WITNESSES,
            UNFINISHED_CREATE | UNFINISHED_RESTORE => Level::UNFINISHED_MARKS,
            VALIDITY_FACTOR => Level::MISSED_WRITES,
            LOG_RETENTION | LOG_RETENTION_SIZE => Level::PERSISTENCE,
            MIGRATION_RATE | MIGRATIONS_PER_NODE => Level::MIGRATION_LIMITS,
            _ => Level::FIRST,
        }
    }

    /// Returns the setting as it is defined in a cluster at feature level `level`. Below level 7,
    /// `cluster-node-timeout` has the default and the floor of the older releases.
    #[must_use]
    pub fn at_level(&self, level: Level) -> Self {
        if self.name != NODE_TIMEOUT || level >= Level::SHORT_LEASES {
            return *self;
        }
        let form = Form::Clamped { floor: FAILURE_TIMEOUT_FLOOR_MS, max: LEASE_TTL_CEILING_MS };
        Self { default: "5000", form, ..*self }
    }

    /// Returns whether this version stores the setting but does not act on it.
    #[must_use]
    pub fn has_no_effect(&self) -> bool {
        self.about.starts_with(NO_EFFECT)
    }

    /// Validates `text` and converts it to canonical form. An empty text means the default. The error
    /// describes the valid values.
    pub fn check(&self, text: &str) -> Result<Accepted, String> {
        let text = text.trim();
        let text = if text.is_empty() { self.default } else { text };
        let plain = |value| Ok(Accepted { value, clamped: false });
        match self.form {
            Form::Number { min, max } => match text.parse::<u64>() {
                Ok(number) if (min..=max).contains(&number) => plain(number.to_string()),
                Ok(_) | Err(_) => Err(self.want()),
            },
            Form::Clamped { floor, max } => match text.parse::<u64>() {
                Ok(number) if number <= max => {
                    Ok(Accepted { value: number.max(floor).to_string(), clamped: number < floor })
                }
                Ok(_) | Err(_) => Err(self.want()),
            },
            Form::Bytes { max } => match parse_bytes(text) {
                Some(number) if number <= max => plain(number.to_string()),
                Some(_) | None => Err(self.want()),
            },
            Form::YesNo => self.word(text, &["yes", "no"]),
            Form::Word(words) => self.word(text, words),
            Form::Name => check_name(text).and_then(plain),
        }
    }

    fn word(&self, text: &str, words: &[&str]) -> Result<Accepted, String> {
        let word = words.iter().find(|word| word.eq_ignore_ascii_case(text)).ok_or_else(|| self.want())?;
        Ok(Accepted { value: (*word).to_owned(), clamped: false })
    }

    /// Describes the valid values of the setting, for error messages.
    #[must_use]
    pub fn want(&self) -> String {
        let unit = if self.unit.is_empty() { String::new() } else { format!(" ({})", self.unit) };
        match self.form {
            Form::Number { .. } if self.name == "databases" => {
                "only 1 in a cluster (a plain group always has 16; only a standalone node can have 1 to 16)"
                    .to_owned()
            }
            Form::Number { min, max } if min == max => format!("only {min} in this version"),
            Form::Number { min, max } => format!("a whole number from {min} to {max}{unit}"),
            Form::Clamped { floor, max } => {
                format!("a whole number up to {max}{unit}; below {floor} it becomes {floor}")
            }
            Form::Bytes { max } => format!("a number of bytes up to {max}, also as 100kb, 16mb, 1gb"),
            Form::YesNo => "yes or no".to_owned(),
            Form::Name => NAME_RULE.to_owned(),
            Form::Word([only]) => format!("only '{only}' in this version"),
            Form::Word(words) => format!("one of {}", words.join(", ")),
        }
    }
}

const NAME_RULE: &str = "1 to 64 letters, digits and . - _";

/// Validates a name that must be safe in replies whose fields are separated by spaces and commas.
pub fn check_name(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    let is_valid = (1..=64).contains(&text.len()) && text.bytes().all(is_allowed);
    if is_valid { Ok(text.to_owned()) } else { Err(NAME_RULE.to_owned()) }
}

/// Parses a Redis memory size: `k`, `m` and `g` are powers of 1000, and `kb`, `mb` and `gb` are powers
/// of 1024.
fn parse_bytes(text: &str) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, suffix) = text.split_at(digits);
    let factor = match suffix.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}

impl Topology {
    /// Returns the value of a cluster-wide setting, or its default if it is not set. Returns `None` for an
    /// unknown name.
    #[must_use]
    pub fn setting(&self, name: &str) -> Option<&str> {
        let row = ClusterSetting::find(name)?.at_level(self.level);
        Some(self.settings.get(row.name).map_or(row.default, String::as_str))
    }

    /// Returns the names and values of the settings that differ from their defaults.
    pub fn changed_settings(&self) -> impl Iterator<Item = (&String, &String)> {
        self.settings.iter().filter(|(name, value)| {
            !is_mark(name)
                && ClusterSetting::find(name)
                    .is_none_or(|row| row.at_level(self.level).default != value.as_str())
        })
    }

    /// Returns whether a yes/no setting is `yes`.
    #[must_use]
    pub fn setting_on(&self, name: &str) -> bool {
        self.setting(name) == Some("yes")
    }

    /// Returns the value of a numeric setting, or 0 if the setting is unknown or not numeric.
    #[must_use]
    pub fn setting_number(&self, name: &str) -> u64 {
        self.setting(name).and_then(|text| text.parse().ok()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
