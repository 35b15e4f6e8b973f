//! How a setting of one node relates to the same setting of other nodes: whether the values are expected to
//! differ, whether one command may change it everywhere, and whether a failover exposes a difference.
//!
//! Nodes and the command line both read these tables. The module does no I/O.

use super::load::Source;
use super::{Config, Key, Kind, Mutability, Row, Scope};

/// The condition under which a replica's value makes the shard behave worse, or differently, after a
/// failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MattersIf {
    /// It differs from the primary's.
    Different,
    /// It is a lower number than the primary's.
    Lower,
    /// It comes before the primary's value in this list.
    Weaker(&'static [&'static str]),
    /// It allows fewer bytes than the primary's `maxmemory`, or only one of the two nodes has a limit.
    LessMemory,
}

/// A setting in which a replica should match its primary.
#[derive(Debug, Clone, Copy)]
pub struct FailoverSetting {
    pub key: Key,
    pub matters_if: MattersIf,
    /// The setting has no effect on a node on which this other setting is `0` or `no`.
    pub only_with: Option<Key>,
    /// What would happen, as the end of a sentence that begins with "after a failover,".
    pub effect: &'static str,
}

const fn compared(key: Key, matters_if: MattersIf, effect: &'static str) -> FailoverSetting {
    FailoverSetting { key, matters_if, only_with: None, effect }
}

/// The settings that `capstan check` compares within each shard. A usage report has their values in this
/// order and without names, so **rows are only ever appended**.
pub const FAILOVER_SETTINGS: &[FailoverSetting] = {
    use MattersIf::{Different, LessMemory, Lower, Weaker};
    &[
        compared(
            Key::Maxmemory,
            LessMemory,
            "the shard evicts keys, refuses writes or runs out of memory at another size",
        ),
        FailoverSetting {
            only_with: Some(Key::Maxmemory),
            ..compared(
                Key::MaxmemoryPolicy,
                Different,
                "a full shard evicts other keys, or refuses writes with OOM",
            )
        },
        compared(Key::Appendonly, Weaker(&["no", "yes"]), "the primary keeps no WAL"),
        FailoverSetting {
            only_with: Some(Key::Appendonly),
            ..compared(
                Key::Appendfsync,
                Weaker(&["no", "everysec", "always"]),
                "a power failure can lose more writes",
            )
        },
        compared(Key::NotifyKeyspaceEvents, Different, "subscribers get other keyspace events, or none"),
        compared(Key::Maxclients, Lower, "the primary accepts fewer clients"),
        compared(Key::ProtoMaxBulkLen, Lower, "large values are refused"),
        compared(Key::ClientQueryBufferLimit, Lower, "clients with large requests are disconnected"),
        compared(Key::ClientOutputBufferLimit, Different, "slow readers are disconnected at another limit"),
        compared(
            Key::MaxmemoryClients,
            Different,
            "clients with large buffers are disconnected at another limit",
        ),
        compared(Key::MaxmemorySearch, Different, "searches have another memory budget"),
        compared(Key::Timeout, Different, "idle clients are disconnected after another time"),
        compared(Key::ReplicaMaxLag, Different, "reads from replicas have another limit on their age"),
        compared(
            Key::ReplicaServeStaleData,
            Different,
            "a replica without its primary treats reads differently",
        ),
        compared(
            Key::ClusterPreferredEndpointType,
            Different,
            "clients are redirected to another kind of address",
        ),
        compared(Key::AnnouncedRedisVersion, Different, "clients see another version of Redis"),
        compared(Key::FollowerModules, Different, "Redis servers that follow the shard get other commands"),
        compared(Key::TlsAuthClients, Different, "TLS clients meet another rule on certificates"),
        compared(Key::TlsAuthClientsUser, Different, "TLS clients are logged in as other users"),
        compared(Key::ValueCompression, Weaker(&["no", "yes"]), "the same keys need more memory"),
    ]
};

const _: () = assert!(FAILOVER_SETTINGS.len() <= capstan_proto::usage::REPORTED_SETTINGS_MAX);

/// The ports, addresses, places and files of one node, apart from its TLS files.
const PER_NODE: &[Key] = &[
    Key::Port,
    Key::Bind,
    Key::GatewayPort,
    Key::SentinelPort,
    Key::SentinelAnnouncePort,
    Key::AdminPort,
    Key::AdminBind,
    Key::Unixsocket,
    Key::Dir,
    Key::Meta,
    Key::Aclfile,
    Key::ClusterAnnounceIp,
    Key::ClusterAnnouncePort,
    Key::ClusterAnnounceTlsPort,
    Key::ClusterAnnounceBusPort,
    Key::ClusterAnnounceHostname,
    Key::Zone,
    Key::PhysicalHost,
    Key::Logfile,
    Key::Pidfile,
    Key::SecretFile,
    Key::TlsPort,
    Key::MetricsPort,
    Key::MetricsBind,
];

/// What administrators see in place of a secret.
const SECRET_IS_SET: &str = "set";
const SECRET_IS_NOT_SET: &str = "not set";

impl Row {
    /// Returns whether nodes are expected to differ in this setting.
    #[must_use]
    pub fn is_per_node(&self) -> bool {
        let is_path = self.name.ends_with("-file") || self.name.ends_with("-dir");
        PER_NODE.contains(&self.key) || self.name.starts_with("tls-") && is_path
    }

    /// Returns the default on a node of a cluster, in the form of [`Config::shown_to_admins`].
    #[must_use]
    pub fn default_in_cluster(&self) -> &'static str {
        match self.key {
            Key::Appendonly => "yes",
            _ if self.kind.is_secret() => SECRET_IS_NOT_SET,
            _ => self.default,
        }
    }

    /// Checks that one command may change this setting on many nodes. The error says what to do instead.
    pub fn check_changeable_on_all_nodes(&self) -> Result<(), String> {
        let why = if self.scope == Scope::Cluster {
            "is cluster-wide, so the meta group changes it"
        } else if self.key == Key::User {
            "holds passwords: change users with ACL SETUSER, which applies to the whole cluster"
        } else if self.when == Mutability::Start {
            "is read only at startup: change it in each node's configuration, then run `capstan rolling-restart`"
        } else if self.key == Key::Requirepass {
            "is a secret, which a command line shows to other users: change it with `capstan access set-password`"
        } else if self.kind.is_secret() {
            "is a secret, which a command line shows to other users: put it into each node's file or environment, \
             and restart the node or send it CONFIG SET"
        } else if self.is_per_node() {
            "differs from node to node: send CONFIG SET and CONFIG REWRITE to the one node"
        } else if self.name.starts_with("tls-") && matches!(self.kind, Kind::Text) {
            "can cut a node off from its cluster: send CONFIG SET and CONFIG REWRITE to one node at a time"
        } else {
            return Ok(());
        };
        Err(format!("{} {why}", self.name))
    }
}

impl Config {
    /// Returns the value of a setting in canonical form, or for a secret only whether it is set.
    #[must_use]
    pub fn shown_to_admins(&self, key: Key) -> String {
        if !key.row().kind.is_secret() {
            return self.shown(key);
        }
        if self.text(key).is_empty() { SECRET_IS_NOT_SET } else { SECRET_IS_SET }.to_owned()
    }

    /// Returns the values of [`FAILOVER_SETTINGS`], for the usage report.
    #[must_use]
    pub fn failover_values(&self) -> Vec<String> {
        FAILOVER_SETTINGS.iter().map(|setting| self.shown_to_admins(setting.key)).collect()
    }

    /// Returns the flag or the variable that overrides the configuration file with another value than
    /// `value`, which is in canonical form.
    #[must_use]
    pub fn overriding_place(&self, key: Key, value: &str) -> Option<String> {
        let book = self.book.lock();
        let configured = book.configured.get(&key)?;
        (configured.source != Source::File && configured.value != value).then(|| configured.place.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ROWS, load};

    #[test]
    fn compared_settings_keep_their_order_and_can_be_corrected_by_one_command() {
        let names = Vec::from_iter(FAILOVER_SETTINGS.iter().map(|setting| setting.key.row().name)).join(" ");
        let released = "maxmemory maxmemory-policy appendonly appendfsync notify-keyspace-events maxclients \
            proto-max-bulk-len client-query-buffer-limit client-output-buffer-limit maxmemory-clients \
            maxmemory-search timeout replica-max-lag replica-serve-stale-data cluster-preferred-endpoint-type \
            announced-redis-version follower-modules tls-auth-clients tls-auth-clients-user";
        assert!(names.starts_with(released), "{names}");
        for setting in FAILOVER_SETTINGS {
            let row = setting.key.row();
            assert_eq!(row.check_changeable_on_all_nodes(), Ok(()));
            assert!(
                setting.only_with.is_none_or(|key| FAILOVER_SETTINGS.iter().any(|other| other.key == key))
            );
            if let MattersIf::Weaker(words) = setting.matters_if {
                assert!(words.iter().all(|word| row.read(word).is_ok()), "{}", row.name);
            }
        }
    }

    #[test]
    fn secrets_are_neither_shown_nor_changed_and_only_link_files_are_free_text() {
        for row in ROWS.iter().filter(|row| matches!(row.kind, Kind::Secret | Kind::Text)) {
            let is_link_file = row.name.starts_with("standby-") && row.name.ends_with("-file");
            assert_eq!(row.check_changeable_on_all_nodes().is_ok(), is_link_file, "{}", row.name);
        }
        for row in ROWS.iter().filter(|row| row.kind.is_secret()) {
            let config = Config::default();
            assert_eq!(config.shown_to_admins(row.key), row.default_in_cluster());
            config.store(row.key, crate::config::Value::Text("hunter2".to_owned()));
            assert_eq!(config.shown_to_admins(row.key), "set");
        }
    }

    #[test]
    fn only_a_flag_or_variable_with_another_value_overrides_the_file() {
        let variable = |name: &str| (name == "CAPSTAN_TIMEOUT").then(|| "2".to_owned());
        let flags = [("maxmemory".to_owned(), "1kb".to_owned())];
        let config = load::load(Some("maxclients = 11"), variable, flags).expect("valid");
        assert_eq!(config.overriding_place(Key::Maxmemory, "0").as_deref(), Some("--maxmemory"));
        assert_eq!(config.overriding_place(Key::Timeout, "0").as_deref(), Some("CAPSTAN_TIMEOUT"));
        assert_eq!(config.overriding_place(Key::Maxmemory, "1024"), None);
        assert_eq!(config.overriding_place(Key::Maxclients, "12"), None);
    }
}
