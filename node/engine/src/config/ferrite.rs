//! Translates the tables of Ferrite's TOML configuration into Capstan's settings.
//!
//! Pure. A key without a matching setting is ignored with a warning, unless ignoring it would drop a
//! protection that the file asks for.

use super::file::{Contents, Entry, FileError};
use super::toml::Pair;
use super::{foreign, rows};
use std::net::IpAddr;

/// The keys of Ferrite's TOML configuration, and the differently named Capstan settings that they map to.
/// Other keys of `[server]` and `[cluster]` are looked up by their own name.
const KEYS: [(&str, &str); 21] = [
    ("server.max_connections", "maxclients"),
    ("server.acl_file", "aclfile"),
    ("server.password", "requirepass"),
    ("storage.data_dir", "dir"),
    ("storage.databases", "databases"),
    ("storage.max_memory", "maxmemory"),
    ("storage.eviction_policy", "maxmemory-policy"),
    ("persistence.aof_enabled", "appendonly"),
    ("persistence.aof_sync", "appendfsync"),
    ("replication.backlog_size", "repl-backlog-size"),
    ("replication.replica_read_only", "replica-read-only"),
    ("replication.replicaof", "replicaof"),
    ("logging.level", "loglevel"),
    ("logging.format", "log-format"),
    ("metrics.port", "metrics-port"),
    ("metrics.bind", "metrics-bind"),
    ("tls.port", "tls-port"),
    ("tls.cert_file", "tls-cert-file"),
    ("tls.key_file", "tls-key-file"),
    ("tls.ca_file", "tls-ca-cert-file"),
    ("tls.require_client_cert", "tls-auth-clients"),
];

/// Values that are spelled differently: (setting, Ferrite's value, Capstan's value).
const VALUE_ALIASES: [(&str, &str, &str); 8] = [
    ("appendfsync", "everysecond", "everysec"),
    ("maxmemory-policy", "no-eviction", "noeviction"),
    ("proto-max-bulk-len", "0", "536870912"),
    ("loglevel", "trace", "debug"),
    ("loglevel", "info", "notice"),
    ("loglevel", "warn", "warning"),
    ("loglevel", "error", "warning"),
    ("log-format", "pretty", "text"),
];

/// Keys of a Ferrite configuration that are ignored, each with the reason that the warning gives.
const REASONS: [(&str, &str); 7] = [
    ("cluster.bus_port_offset", foreign::PEER_PORT),
    ("cluster.config_file", foreign::CLUSTER_STATE),
    ("cluster.failover_enabled", foreign::PROMOTION),
    ("cluster.known_nodes", "a node finds the others through its meta group"),
    ("logging.file", foreign::LOG),
    ("persistence.aof_path", "Ferrite's files are not loaded, and the WAL is in the data directory"),
    ("storage.backend", "all data is kept in memory"),
];

/// The tables of a Ferrite configuration that are read without `enabled = true`. `[metrics]` is skipped if it
/// has `enabled = false`.
const TABLES: [&str; 7] =
    ["server", "cluster", "storage", "persistence", "replication", "logging", "metrics"];
/// The tables of a Ferrite configuration that are read only with `enabled = true`. A table with a reason is
/// unsupported, and enabling it is a startup error that gives that reason.
const OPTIONAL: [(&str, Option<&str>); 5] = [
    ("tls", None),
    ("cloud", None),
    ("otel", None),
    ("audit", Some("there is no audit log")),
    ("encryption", Some("files are not encrypted: use an encrypted file system")),
];

const NODE_ADDR: &str = "cluster.node_addr";
const TLS_ENABLED: &str = "tls.enabled";
const CHECKPOINTS: &str = "persistence.checkpoint_enabled";

/// One TOML table of a Ferrite configuration file.
pub(super) struct Table {
    pub(super) header: Pair,
    pub(super) pairs: Vec<Pair>,
}

/// Returns whether the value of the Ferrite key `written` maps directly to one setting, so that CONFIG
/// REWRITE can replace it in place.
pub(super) fn is_verbatim(written: &str) -> bool {
    ![NODE_ADDR, TLS_ENABLED, CHECKPOINTS].contains(&written)
}

/// Translates the `tables` of a Ferrite configuration into entries of `contents`. Settings that a key only
/// implies, such as the port in `node_addr`, come first, so that any explicit key overrides them.
pub(super) fn translate(tables: &[Table], contents: &mut Contents) -> Result<(), FileError> {
    let find = |written: &str| tables.iter().flat_map(|it| &it.pairs).find(|pair| pair.written == written);
    let mut implied = match find(NODE_ADDR) {
        Some(address) => announced(address, find("server.port"))?,
        None => Vec::new(),
    };
    let has_address = !implied.is_empty();
    for table in tables {
        if !is_on(table)? {
            continue;
        }
        for pair in &table.pairs {
            let is_unset = pair.key.starts_with("announce_") && matches!(pair.text(), Some("" | "0"));
            match (pair.written.as_str(), setting(&table.header.key, pair)) {
                (NODE_ADDR | "metrics.enabled", _) => {}
                ("cluster.bus_port_offset", _) if pair.text() == Some("10000") => {}
                (CHECKPOINTS, _) if pair.text() == Some("yes") => {}
                (CHECKPOINTS, _) if pair.text() == Some("no") => implied.push(pair.entry("save", "")),
                // With TLS enabled, apply Ferrite's defaults for the TLS port and client certificates.
                (TLS_ENABLED, _) => {
                    implied.extend([pair.entry("tls-port", "6380"), pair.entry("tls-auth-clients", "no")]);
                }
                _ if is_unset && has_address => {}
                (_, Some(name)) => {
                    contents.entries.extend(pair.entries(name)?.into_iter().map(translate_value))
                }
                (written, None) => {
                    let why = REASONS.iter().find(|(key, _)| *key == written).map_or("", |(_, why)| *why);
                    contents.ignored.push((written.to_owned(), why));
                }
            }
        }
    }
    implied.append(&mut contents.entries);
    contents.entries = implied;
    Ok(())
}

/// Returns whether a table is enabled. Fails for an unknown or unsupported table that would be in use.
fn is_on(Table { header, pairs }: &Table) -> Result<bool, FileError> {
    let name = header.key.as_str();
    let enabled = match pairs.iter().find(|pair| pair.key == "enabled").map(|pair| (pair, pair.text())) {
        None => None,
        Some((_, Some("yes"))) => Some(true),
        Some((_, Some("no"))) => Some(false),
        Some((pair, _)) => return Err(pair.place.error(format!("'{}' must be true or false", pair.written))),
    };
    match OPTIONAL.iter().find(|(table, _)| *table == name) {
        Some((_, Some(why))) if enabled == Some(true) => {
            Err(header.place.error(format!("[{name}] is not supported: {why}. Set `enabled = false` there")))
        }
        Some(_) => Ok(enabled == Some(true)),
        None if TABLES.contains(&name) => Ok(name != "metrics" || enabled != Some(false)),
        None if enabled == Some(false) => Ok(false),
        None => {
            let known = TABLES.join("], [");
            Err(header.place.error(format!("[{name}] is not a known table, such as [{known}]")))
        }
    }
}

fn setting(table: &str, pair: &Pair) -> Option<&'static str> {
    if let Some((_, name)) = KEYS.iter().find(|(key, _)| *key == pair.written) {
        return (rows::find(name).is_some() || foreign::find(name).is_some()).then_some(*name);
    }
    let name = pair.key.replace('_', "-");
    let row = match table {
        "cluster" => rows::find(&format!("cluster-{name}")).or_else(|| rows::find(&name)),
        "server" => rows::find(&name),
        // Accept these settings in any table, because a line that an operator appends to the file lands in
        // whichever table comes last.
        _ => rows::find(&name).filter(|row| ["meta", "secret-file", "requirepass"].contains(&row.name)),
    };
    row.map(|row| row.name)
}

fn translate_value(entry: Entry) -> Entry {
    let word = VALUE_ALIASES
        .iter()
        .find(|(name, word, _)| *name == entry.name && entry.value.eq_ignore_ascii_case(word));
    match word {
        Some((_, _, ours)) => Entry { value: (*ours).to_owned(), ..entry },
        None => entry,
    }
}

/// Translates `node_addr`, the address at which others reach the node. Its port is also the listen port,
/// unless `[server]` sets one.
fn announced(address: &Pair, port: Option<&Pair>) -> Result<Vec<Entry>, FileError> {
    if address.text() == Some("") {
        return Ok(Vec::new());
    }
    let parts = address.text().and_then(|text| text.rsplit_once(':'));
    let Some((host, own)) = parts.filter(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    else {
        return Err(address.place.error(format!("'{NODE_ADDR}' must be HOST:PORT")));
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let mut entries = match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Vec::new(),
        Ok(_) => vec![address.entry("cluster-announce-ip", host)],
        Err(_) => vec![address.entry("cluster-announce-hostname", host)],
    };
    match port {
        None => entries.push(address.entry("port", own)),
        Some(port) if port.text() != Some(own) => entries.push(address.entry("cluster-announce-port", own)),
        Some(_) => {}
    }
    Ok(entries)
}
