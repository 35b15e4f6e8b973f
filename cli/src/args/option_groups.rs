//! Sorts the options of each subcommand under headings, and chooses the few that `-h` shows.
//!
//! `--help` shows every option. A test fails if a server has an option that is in no group.

use clap::{Arg, Command};

/// A heading of `--help`, and the names of the options below it, separated by spaces. A name that ends in `*`
/// stands for every option with that prefix. An option belongs to the first group that names it.
type Group = (&'static str, &'static str);

/// The heading of `--log` and `--log-format`, which every subcommand has.
pub(super) const LOGGING: &str = "Logging";
const TLS: &str = "TLS";

/// The groups of `node`, `machine`, `dev` and `meta`.
const SERVER_GROUPS: &[Group] = &[
    ("Process", "config dir worker-threads lanes pidfile daemonize no-respawn"),
    ("Network", "port bind unixsocket* admin-port admin-bind tcp-* announce cluster-announce-*"),
    (
        "Cluster",
        "meta id peers founders join zone physical-host cluster-enabled cluster-mode \
         cluster-preferred-endpoint-type migration-rate migrations-per-node autopilot-*",
    ),
    ("Gateway", "gateway-*"),
    ("Plain groups", "plain sentinel-*"),
    (
        "Replication and failover",
        "write-safety min-in-sync strict-reads stalled-member-timeout cluster-* failover-max-loss hold-limit \
         restart-wait min-replicas-* repl-* replica-* log-retention*",
    ),
    ("Standby cluster", "standby-*"),
    ("Persistence", "append* auto-aof-* save dbfilename leave-out-unknown recover disk-* set-aside*"),
    ("Memory", "maxmemory* lfu-* lazyfree-* value-compression activedefrag active-defrag-*"),
    ("Search", "search-*"),
    ("Encodings", "hash-max-* set-max-* zset-max-* list-* hll-*"),
    (
        "Clients",
        "maxclients timeout client-* proto-max-bulk-len databases busy-reply-threshold notify-keyspace-events \
         tracking-table-max-keys announced-redis-version follower-modules",
    ),
    (
        "Security",
        "secret-file requirepass protected-mode user role acl* auth-timeout rename-command enable-debug-command",
    ),
    (TLS, "tls-*"),
    (
        "Monitoring",
        "metrics-* console-* slowlog-* commandlog-* latency-* cluster-slot-stats-enabled history-length trace-serving",
    ),
    (LOGGING, "loglevel logfile"),
];

/// The groups of the subcommands that connect to servers. Their other options stay under "Options".
const CLIENT_GROUPS: &[Group] = &[
    ("Connection", "meta secret-file token-file timeout source-* target-user target-password-file"),
    (TLS, "tls-* cacert cert key sni insecure"),
];

/// Returns the options that `-h` shows, for a subcommand that has many more than a dozen.
fn common_options(subcommand: &str) -> Option<&'static str> {
    match subcommand {
        "node" => Some(
            "config dir port bind meta zone plain appendonly maxmemory maxmemory-policy secret-file \
             requirepass metrics-port",
        ),
        "machine" => Some(
            "config dir port bind zone join plain maxmemory maxmemory-policy secret-file requirepass \
             metrics-port console-port",
        ),
        "dev" => Some(
            "port dir plain shards replicas meta gateway-port metrics-port console-port tls in-container \
             maxmemory maxmemory-policy",
        ),
        "meta" => {
            Some("config dir port bind announce id peers join zone secret-file metrics-port console-port")
        }
        "import" => Some(
            "once cutover on-conflict match db json dry-run source-user source-password-file target-user \
             target-password-file",
        ),
        _ => None,
    }
}

fn groups_of(subcommand: &str) -> &'static [Group] {
    match subcommand {
        "node" | "machine" | "dev" | "meta" => SERVER_GROUPS,
        _ => CLIENT_GROUPS,
    }
}

fn matches(pattern: &str, option: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == option, |prefix| option.starts_with(prefix))
}

fn is_listed(patterns: &str, option: &Arg) -> bool {
    option.get_long().is_some_and(|name| patterns.split(' ').any(|pattern| matches(pattern, name)))
}

fn visible_options(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|option| !option.is_positional() && !option.is_hide_set())
}

/// Groups the options of `command` and of its subcommands.
pub(super) fn with_headings(command: Command) -> Command {
    let (groups, common) = (groups_of(command.get_name()), common_options(command.get_name()));
    let group_index = |option: &Arg| groups.iter().position(|(_, patterns)| is_listed(patterns, option));
    let options = visible_options(&command);
    let mut options = Vec::from_iter(options.map(|option| (group_index(option), option.get_id().clone())));
    options.sort_by_key(|(index, _)| *index);
    // clap orders the headings by their first option, and `mut_arg` moves an option to the end.
    let command = options.into_iter().fold(command, |command, (index, id)| {
        command.mut_arg(id, |option| {
            let heading = index.map(|index| groups[index].0);
            let is_common = common.map_or(heading != Some(TLS), |common| is_listed(common, &option));
            option.help_heading(heading).hide_short_help(!is_common)
        })
    });
    command.mut_subcommands(with_headings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_option_of_a_server_is_in_a_group() {
        let root = crate::args::command();
        for name in ["node", "machine", "meta"] {
            let server = root.find_subcommand(name).expect("a subcommand");
            let ungrouped = visible_options(server).filter(|option| option.get_help_heading().is_none());
            assert_eq!(Vec::from_iter(ungrouped.filter_map(Arg::get_long)), [""; 0], "capstan {name}");
        }
    }

    #[test]
    fn tables_name_only_options_that_exist() {
        let root = crate::args::command();
        let has = |command, pattern| visible_options(command).any(|option| is_listed(pattern, option));
        for pattern in SERVER_GROUPS.iter().chain(CLIENT_GROUPS).flat_map(|(_, names)| names.split(' ')) {
            assert!(root.get_subcommands().any(|command| has(command, pattern)), "{pattern}");
        }
        for command in root.get_subcommands() {
            for name in common_options(command.get_name()).into_iter().flat_map(|names| names.split(' ')) {
                assert!(has(command, name), "capstan {command} --{name}");
            }
        }
    }

    #[test]
    fn short_help_shows_about_a_dozen_options_at_most() {
        for command in crate::args::command().get_subcommands() {
            let shown = visible_options(command).filter(|option| !option.is_hide_short_help_set()).count();
            assert!(shown <= 15, "capstan {command} -h shows {shown} options");
        }
    }
}
