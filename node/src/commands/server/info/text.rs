//! Formats the INFO reply. Each section is a `# Section` heading followed by `field:value` lines. Lines end
//! with CRLF, and a blank line separates sections.

use super::Section;
use super::facts::Facts;
use super::replication;
use crate::commands::server::module;
use capstan_node_datatype::Module;
use capstan_node_engine::CAPSTAN_VERSION;
use capstan_node_engine::config::memory::human;
use capstan_proto::env::UnixMs;
use std::fmt::{Display, Write};

/// Formats `sections` in the given order.
#[must_use]
pub(crate) fn print(facts: &Facts, sections: &[Section]) -> String {
    let mut text = Text(String::with_capacity(4096));
    for section in sections {
        if !text.0.is_empty() {
            text.0.push_str("\r\n");
        }
        let _ = write!(text.0, "# {}\r\n", section.heading());
        match section {
            Section::Server => server(&mut text, facts),
            Section::Clients => clients(&mut text, facts),
            Section::Memory => memory(&mut text, facts),
            Section::Persistence => persistence(&mut text, facts),
            Section::Stats => stats(&mut text, facts),
            Section::Replication => {
                replication::print(&mut text, &facts.replication);
                replication::standby(&mut text, facts.standby);
            }
            Section::Cpu => cpu(&mut text, facts),
            Section::Modules => modules(&mut text),
            Section::Latencystats => facts.latencies.iter().for_each(|(name, value)| text.field(name, value)),
            Section::Commandstats => commandstats(&mut text, facts),
            Section::Errorstats => errorstats(&mut text, facts),
            Section::Cluster => {
                text.field("cluster_enabled", u8::from(!facts.is_plain));
                let lease = facts.lease.iter().flat_map(|lease| lease.info_fields());
                lease.for_each(|(name, value)| text.field(name, value));
                if facts.clustered {
                    text.field("capstan_refusals", facts.refusals.names());
                }
                facts
                    .plain_group_epoch
                    .iter()
                    .for_each(|epoch| text.field("capstan_plain_group_epoch", epoch));
            }
            Section::Keyspace => keyspace(&mut text, facts),
        }
    }
    text.0
}

/// The INFO reply under construction.
pub(super) struct Text(String);

impl Text {
    pub(super) fn field(&mut self, name: &str, value: impl Display) {
        // Writing to a string cannot fail.
        let _ = write!(self.0, "{name}:{value}\r\n");
    }

    pub(super) fn fields<V: Display>(&mut self, fields: &[(&str, V)]) {
        fields.iter().for_each(|(name, value)| self.field(name, value));
    }
}

fn server(text: &mut Text, facts: &Facts) {
    text.field("redis_version", &facts.redis_version);
    text.field("capstan_version", CAPSTAN_VERSION);
    text.field("redis_git_sha1", "00000000");
    text.field("redis_git_dirty", 0);
    text.field("redis_mode", if facts.is_plain { "standalone" } else { "cluster" });
    text.field("capstan_mode", if facts.clustered { "cluster" } else { "emulated" });
    text.field("os", std::env::consts::OS);
    text.field("arch_bits", usize::BITS);
    text.field("multiplexing_api", "epoll");
    text.field("process_id", std::process::id());
    text.field("run_id", &facts.run_id);
    text.field("tcp_port", facts.port);
    text.field("server_time_usec", facts.unix_micros);
    text.field("uptime_in_seconds", facts.uptime.as_secs());
    text.field("uptime_in_days", facts.uptime.as_secs() / 86_400);
    text.field(
        "executable",
        std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default(),
    );
    text.field("config_file", &facts.config_file);
    text.field("io_threads_active", u8::from(facts.worker_threads > 1));
    text.field("availability_zone", &facts.zone);
    text.field("capstan_gateway", u8::from(facts.is_behind_gateway));
    text.field("capstan_client_port", facts.client_port);
    text.field("capstan_feature_level", facts.feature_level);
    text.field("capstan_worker_threads", facts.worker_threads);
}

fn clients(text: &mut Text, facts: &Facts) {
    let clients = &facts.clients;
    text.fields(&[
        // As in Redis, a replica counts the link to its primary as a client. Client libraries that pick the
        // least busy node rely on this.
        ("connected_clients", clients.count + u64::from(facts.replication.link_up)),
        ("cluster_connections", 0),
        ("maxclients", clients.max_clients),
        ("client_recent_max_input_buffer", clients.largest.0),
        ("client_recent_max_output_buffer", clients.largest.1),
        ("blocked_clients", clients.blocked),
        ("tracking_clients", facts.tracking.clients),
        ("pubsub_clients", facts.pubsub.clients),
        ("clients_in_timeout_table", clients.waits.clients_with_timeout),
        ("total_blocking_keys", clients.waits.keys),
        ("total_blocking_keys_on_nokey", clients.waits.keys_on_nokey),
    ]);
    if let Some(gateway) = &facts.gateway {
        text.fields(&[
            ("gateway_clients", gateway.clients),
            ("gateway_links", gateway.links),
            ("gateway_incoming_links", gateway.incoming_links),
        ]);
    }
    text.fields(&crate::commands::server::client::pause::info_fields(facts.pause));
}

fn memory(text: &mut Text, facts: &Facts) {
    let (memory, process) = (&facts.memory, &facts.process);
    let mut both = |name: &str, bytes: u64| {
        text.field(name, bytes);
        text.field(&format!("{name}_human"), human(bytes));
    };
    both("used_memory", memory.used);
    both("used_memory_rss", process.resident);
    both("used_memory_peak", memory.peak);
    let percent = |part: u64, whole: u64| part as f64 * 100.0 / (whole.max(1)) as f64;
    text.field("used_memory_peak_perc", format_args!("{:.2}%", percent(memory.used, memory.peak)));
    text.field("used_memory_overhead", memory.used - memory.data);
    text.field("used_memory_startup", memory.startup);
    text.field("used_memory_dataset", memory.data);
    text.field("used_memory_dataset_perc", format_args!("{:.2}%", percent(memory.data, memory.used)));
    let mut both = |name: &str, bytes: u64| {
        text.field(name, bytes);
        text.field(&format!("{name}_human"), human(bytes));
    };
    both("total_system_memory", process.machine_memory);
    both("maxmemory", memory.limit);
    text.fields(&facts.scripts.memory_fields());
    text.field("maxmemory_policy", &facts.policy);
    let (ratio, wasted) = memory.fragmentation(process);
    text.field("mem_fragmentation_ratio", format_args!("{ratio:.2}"));
    text.field("mem_fragmentation_bytes", wasted);
    text.field("mem_not_counted_for_evict", memory.used - memory.data - memory.startup + memory.transient);
    text.field("mem_replication_backlog", memory.backlog);
    text.field("mem_total_replication_buffers", memory.backlog + memory.replica_buffers);
    text.field("mem_clients_normal", facts.clients.buffers);
    text.field("mem_clients_slaves", memory.replica_buffers);
    text.field("mem_search", facts.search.used_bytes);
    text.field("mem_search_limit", facts.search.limit_bytes);
    text.field("compressed_values", facts.compression.compressed_values);
    text.field("compression_saved_bytes", facts.compression.saved_bytes);
    text.field("compression_dictionaries", facts.compression.dictionaries);
    text.field("compression_dictionary_bytes", facts.compression.dictionary_bytes);
    text.field("compression_tolerated_bytes", facts.tolerated_excess);
    text.field("mem_allocator", "mimalloc");
    text.field("active_defrag_running", facts.compaction_percent);
    text.field("lazyfree_pending_bytes", memory.freeing);
    text.field("lazyfree_pending_objects", facts.objects_pending);
    text.field("lazyfreed_objects", facts.objects_freed);
}

fn persistence(text: &mut Text, facts: &Facts) {
    text.fields(&facts.disk);
    text.fields(&facts.dumps);
}

fn stats(text: &mut Text, facts: &Facts) {
    let (totals, rates) = (&facts.totals, &facts.rates);
    text.fields(&[
        ("total_connections_received", totals.connections),
        ("total_commands_processed", totals.commands),
        ("instantaneous_ops_per_sec", rates.commands),
        ("total_net_input_bytes", totals.bytes_in),
        ("total_net_output_bytes", totals.bytes_out),
    ]);
    text.field("instantaneous_input_kbps", format_args!("{:.2}", rates.kib_in));
    text.field("instantaneous_output_kbps", format_args!("{:.2}", rates.kib_out));
    text.fields(&[
        ("rejected_connections", totals.connections_rejected),
        ("sync_full", facts.replication.sync_counts.0),
        ("sync_partial_ok", facts.replication.sync_counts.1),
        ("sync_partial_err", facts.replication.sync_counts.2),
        ("expired_subkeys", facts.lanes.expired_fields),
        ("expired_keys", facts.lanes.expired),
        ("evicted_keys", facts.lanes.evicted),
        ("blessed_keys", facts.protected_keys),
        ("evicted_clients", totals.evicted_clients),
        ("evicted_scripts", facts.scripts.evicted()),
        ("total_eviction_exceeded_time", totals.exceeded.1.as_millis() as u64),
        ("current_eviction_exceeded_time", totals.exceeded.0.as_millis() as u64),
        ("keyspace_hits", facts.lanes.hits),
        ("keyspace_misses", facts.lanes.misses),
        ("pubsub_channels", facts.pubsub.channels),
        ("pubsub_patterns", facts.pubsub.patterns),
        ("pubsubshard_channels", facts.pubsub.shard_channels),
        ("searches_waiting", facts.search.waiting),
        ("searches_refused", facts.search.refusals),
        ("pubsub_peer_messages_sent", facts.pubsub.sent),
        ("pubsub_peer_messages_received", facts.pubsub.received),
        ("pubsub_peer_messages_dropped", facts.pubsub.dropped),
        ("latest_fork_usec", 0),
        ("total_forks", 0),
        ("migrate_cached_sockets", facts.migrate_cached_sockets),
        ("tracking_total_keys", facts.tracking.keys),
        ("tracking_total_items", facts.tracking.items),
        ("tracking_total_prefixes", facts.tracking.prefixes),
        ("total_error_replies", totals.errors),
        ("acl_access_denied_auth", totals.logins_refused),
        ("acl_access_denied_cmd", totals.denied[0]),
        ("acl_access_denied_key", totals.denied[1]),
        ("acl_access_denied_channel", totals.denied[2]),
        ("client_query_buffer_limit_disconnections", totals.query_limit_disconnects),
        ("client_output_buffer_limit_disconnections", totals.output_limit_disconnects),
    ]);
    text.fields(&facts.compaction);
    if let Some(gateway) = &facts.gateway {
        text.fields(&[
            ("gateway_commands", gateway.commands),
            ("gateway_retries", gateway.retries),
            ("gateway_timeouts", gateway.timeouts),
            ("gateway_unknown_outcomes", gateway.unknown_outcomes),
            ("gateway_partial_writes", gateway.partial_writes),
            ("gateway_refusals", gateway.refusals),
        ]);
    }
}

fn cpu(text: &mut Text, facts: &Facts) {
    let process = &facts.process;
    for (name, time) in [
        ("used_cpu_sys", process.cpu_system),
        ("used_cpu_user", process.cpu_user),
        ("used_cpu_sys_children", process.cpu_children.1),
        ("used_cpu_user_children", process.cpu_children.0),
    ] {
        text.field(name, format_args!("{:.6}", time.as_secs_f64()));
    }
}

fn modules(text: &mut Text) {
    for Module { name, version } in module::built_in() {
        text.field(
            "module",
            format_args!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]"),
        );
    }
}

fn commandstats(text: &mut Text, facts: &Facts) {
    for command in &facts.commands {
        let usec = command.time.as_micros();
        let per_call = command.time.as_secs_f64() * 1e6 / command.calls.max(1) as f64;
        text.field(
            &format!("cmdstat_{}", command.name),
            format_args!(
                "calls={},usec={usec},usec_per_call={per_call:.2},rejected_calls={},failed_calls={}",
                command.calls, command.rejected, command.failed
            ),
        );
    }
}

fn errorstats(text: &mut Text, facts: &Facts) {
    for (code, count) in &facts.errors {
        // Scripts can choose any error code. As in Redis, replace the characters that would break the line
        // format.
        let code = code.replace(['#', ':', '\r', '\n'], "_");
        text.field(&format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

/// Writes the Keyspace section. An empty database gets no line, because `redis-cli --cluster` takes any
/// `db0:` line to mean that the node has keys.
fn keyspace(text: &mut Text, facts: &Facts) {
    for (number, database) in facts.databases.iter().enumerate().filter(|(_, database)| database.keys > 0) {
        let average_ttl = database.average_ttl_ms(UnixMs(facts.unix_micros / 1000));
        text.field(
            &format!("db{number}"),
            format_args!("keys={},expires={},avg_ttl={average_ttl}", database.keys, database.expiring),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_store::lane::DatabaseCount;

    #[test]
    fn an_empty_database_has_no_line() {
        let empty = DatabaseCount::default();
        let full = DatabaseCount { keys: 3, expiring: 1, expiry_sum: 500 };
        let facts = Facts { databases: vec![empty, full], ..Facts::default() };
        let text = print(&facts, &[Section::Keyspace]);
        assert_eq!(text, "# Keyspace\r\ndb1:keys=3,expires=1,avg_ttl=500\r\n");
    }

    #[test]
    fn fragmentation_excludes_data_and_idle_overhead() {
        for (used_mib, resident_mib, ratio) in [(0, 20, "1.00"), (1000, 2052, "2.00"), (1000, 500, "0.50")] {
            let mut facts = Facts::default();
            (facts.memory.used, facts.process.resident, facts.process.code) =
                (used_mib << 20, resident_mib << 20, 10 << 20);
            let text = print(&facts, &[Section::Memory]);
            assert!(text.contains(&format!("mem_fragmentation_ratio:{ratio}\r\n")), "{text}");
        }
    }

    #[test]
    fn lines_are_well_formed_and_field_names_are_unique() {
        let mut seen = std::collections::HashSet::new();
        let text = print(&Facts { redis_version: "7.2.4".into(), ..Facts::default() }, &Section::ALL);
        for line in text.split_terminator("\r\n").filter(|line| !line.is_empty() && !line.starts_with("# ")) {
            let (name, _) = line.split_once(':').unwrap_or_else(|| panic!("{line:?} is no field"));
            assert!(seen.insert(name.to_owned()) || name == "module", "{name} stands twice");
        }
        assert!(text.contains("\r\ncluster_enabled:1\r\n") && text.contains("redis_version:7.2.4\r\n"));
    }
}
