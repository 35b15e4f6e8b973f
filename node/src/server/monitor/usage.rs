//! The node's usage metrics: commands, clients, memory, keys and the disk. The values are the same as in
//! INFO.

use crate::commands::framework::lookup::Command;
use crate::commands::server::info::facts::Facts;
use crate::commands::table;
use crate::core::NodeCore;
use capstan_io::metrics::Page;

/// Converts pairs of a label value and a number to the samples of a metric with one label.
fn by<const N: usize>(samples: [(&str, u64); N]) -> [([String; 1], u64); N] {
    samples.map(|(label, value)| ([label.to_owned()], value))
}

pub(super) fn commands(page: &mut Page, core: &NodeCore, facts: &Facts) {
    let used = || facts.commands.iter().map(|command| ([command.name.clone()], command));
    page.counters(
        "capstan_commands_total",
        "Commands that ran, including those of transactions and scripts",
        ["command"],
        used().map(|(name, command)| (name, command.calls)),
    );
    page.counters(
        "capstan_commands_failed_total",
        "Commands that ran and returned an error",
        ["command"],
        used().map(|(name, command)| (name, command.failed)),
    );
    page.counters(
        "capstan_commands_rejected_total",
        "Commands that were refused or redirected before they ran",
        ["command"],
        used().map(|(name, command)| (name, command.rejected)),
    );
    let times = |it: &Command| core.sampled_times.of(it.id).map(|times| (it.spec.full_name(), times));
    page.histograms(
        "capstan_command_duration_seconds",
        "Execution time of commands; estimated from samples under load",
        "command",
        table().all().iter().filter_map(times).collect(),
    );
    page.counter("capstan_error_replies_total", "Error replies, including redirections", facts.totals.errors);
    page.counters(
        "capstan_errors_total",
        "Error replies by their first word, for the first 128 different words",
        ["code"],
        facts.errors.iter().map(|(code, count)| ([code.clone()], *count)),
    );
    let longest = core.control.busy.longest(core.now()).map(|(_, time)| time);
    let help = "Elapsed time of the oldest long-running command in progress";
    page.gauge("capstan_busy_seconds", help, longest.unwrap_or_default());
}

pub(super) fn clients(page: &mut Page, facts: &Facts) {
    let (clients, totals, pubsub) = (&facts.clients, &facts.totals, &facts.pubsub);
    page.gauge("capstan_connected_clients", "Open client connections", clients.count);
    page.gauge("capstan_max_clients", "The setting maxclients", clients.max_clients);
    page.gauge("capstan_blocked_clients", "Clients in a blocking command or CLIENT PAUSE", clients.blocked);
    page.gauge("capstan_pubsub_clients", "Clients with a subscription", pubsub.clients);
    page.counter("capstan_connections_total", "Client connections that were accepted", totals.connections);
    let help = "Client connections that were refused at maxclients";
    page.counter("capstan_connections_rejected_total", help, totals.connections_rejected);
    page.counters(
        "capstan_connections_dropped_total",
        "Client connections that were closed at a buffer limit",
        ["limit"],
        by([
            ("query", totals.query_limit_disconnects),
            ("output", totals.output_limit_disconnects),
            ("memory", totals.evicted_clients),
        ]),
    );
    page.counter("capstan_auth_failures_total", "Logins that were refused", totals.logins_refused);
    page.counter("capstan_net_input_bytes_total", "Bytes read from clients", totals.bytes_in);
    page.counter("capstan_net_output_bytes_total", "Bytes written to clients", totals.bytes_out);
    let help = "Messages that were not delivered to a slow or unreachable node";
    page.counter("capstan_pubsub_dropped_total", help, pubsub.dropped);
}

pub(super) fn gateway(page: &mut Page, facts: &Facts) {
    let Some(gateway) = &facts.gateway else { return };
    let help = "Open connections to the gateway port";
    page.gauge("capstan_gateway_clients", help, gateway.clients);
    let help = "Open links from this node's gateway to the nodes that run its commands";
    page.gauge("capstan_gateway_links", help, gateway.links);
    let help = "Open links from gateways to this node";
    page.gauge("capstan_gateway_incoming_links", help, gateway.incoming_links);
    let help = "Commands of gateway clients that were not run locally";
    page.counter("capstan_gateway_commands_total", help, gateway.commands);
    let help = "Requests that the gateway sent again, because their node could not run them";
    page.counter("capstan_gateway_retries_total", help, gateway.retries);
    let help = "Commands that got TRYAGAIN after gateway-timeout";
    page.counter("capstan_gateway_timeouts_total", help, gateway.timeouts);
    let help = "Gateway clients that were disconnected, because the outcome of a write was unknown";
    page.counter("capstan_gateway_unknown_outcomes_total", help, gateway.unknown_outcomes);
    let help = "Writes on several slots that got PARTIAL";
    page.counter("capstan_gateway_partial_writes_total", help, gateway.partial_writes);
    let help = "Commands that the gateway cannot offer, as with CROSSSLOT";
    page.counter("capstan_gateway_refusals_total", help, gateway.refusals);
}

pub(super) fn memory(page: &mut Page, facts: &Facts) {
    let memory = &facts.memory;
    page.gauge("capstan_memory_used_bytes", "The field used_memory of INFO", memory.used);
    page.gauge("capstan_memory_dataset_bytes", "Memory used by keys, values and their tables", memory.data);
    page.gauge("capstan_memory_clients_bytes", "Memory used by client buffers", facts.clients.buffers);
    page.gauge("capstan_memory_backlog_bytes", "Memory used by the replication backlog", memory.backlog);
    let help = "Memory used by the log that lagging replicas and migrations need beyond the backlog";
    page.gauge("capstan_memory_replica_buffers_bytes", help, memory.replica_buffers);
    let help = "Memory that value-compression saves, before subtracting its dictionaries";
    page.gauge("capstan_compression_saved_bytes", help, facts.compression.saved_bytes as u64);
    let help = "Memory used by the dictionaries of value-compression";
    page.gauge("capstan_compression_dictionary_bytes", help, facts.compression.dictionary_bytes as u64);
    page.gauge("capstan_memory_max_bytes", "The setting maxmemory; 0 means no limit", memory.limit);
    let policy = [([facts.policy.clone()], true)];
    page.gauges("capstan_memory_policy_info", "Always 1. The setting maxmemory-policy", ["policy"], policy);
    let help = "How long the data has been above maxmemory; 0 while it is not";
    page.gauge("capstan_memory_exceeded_seconds", help, facts.totals.exceeded.0);
}

pub(super) fn keys(page: &mut Page, facts: &Facts) {
    let shown = facts.databases.iter().enumerate().filter(|(number, db)| *number == 0 || db.keys > 0);
    let shown: Vec<_> = shown.map(|(number, db)| ([number.to_string()], db)).collect();
    let help = "Keys in database 0, and in each other database that has any";
    page.gauges("capstan_keys", help, ["db"], shown.iter().map(|(label, db)| (label.clone(), db.keys)));
    let expiring = shown.iter().map(|(label, db)| (label.clone(), db.expiring));
    page.gauges("capstan_keys_expiring", "Keys with an expiry time", ["db"], expiring);
    let lanes = &facts.lanes;
    page.counter("capstan_keyspace_hits_total", "Reads that found their key", lanes.hits);
    page.counter("capstan_keyspace_misses_total", "Reads that did not find their key", lanes.misses);
    page.counter("capstan_keys_expired_total", "Keys that were removed because they expired", lanes.expired);
    page.counter("capstan_keys_evicted_total", "Keys that were evicted at maxmemory", lanes.evicted);
}

pub(super) fn disk(page: &mut Page, facts: &Facts) {
    let text = |name: &str| {
        let found = facts.disk.iter().chain(&facts.dumps).find(|(field, _)| *field == name);
        found.map_or("", |(_, value)| value.as_str())
    };
    let number = |name: &str| text(name).parse::<u64>().unwrap_or(0);
    page.gauge("capstan_loading", "1 while the node loads its data", number("loading"));
    page.gauge("capstan_wal_enabled", "1 if the node keeps a write-ahead log", number("aof_enabled"));
    page.gauge(
        "capstan_wal_failed",
        "1 while the WAL cannot be written",
        text("aof_last_write_status") == "err",
    );
    if number("aof_enabled") != 0 {
        let checkpoint = number("aof_base_size");
        let grown = number("aof_current_size").saturating_sub(checkpoint);
        page.gauge("capstan_wal_bytes", "Size of the WAL since the last checkpoint", grown);
        page.gauge(
            "capstan_wal_queued_bytes",
            "Bytes queued for writing to the WAL",
            number("aof_buffer_length"),
        );
        let unsynced = facts.replication.offset.saturating_sub(number("capstan_synced_offset"));
        page.gauge("capstan_wal_unsynced_batches", "Batches that are not fsynced yet", unsynced);
        page.gauge("capstan_checkpoint_bytes", "Size of the last checkpoint", checkpoint);
    }
    let help = "1 while a checkpoint is due or being written";
    page.gauge("capstan_checkpoint_running", help, number("aof_rewrite_in_progress"));
    page.counter("capstan_checkpoints_total", "Checkpoints that were written", number("aof_rewrites"));
    let failures = number("aof_rewrites_consecutive_failures");
    page.gauge("capstan_checkpoint_failures", "Checkpoints that have failed in a row", failures);
    page.counter("capstan_dumps_total", "RDB dumps that were written", number("rdb_saves"));
    page.gauge(
        "capstan_dump_failed",
        "1 if the last RDB dump failed",
        text("rdb_last_bgsave_status") == "err",
    );
}
