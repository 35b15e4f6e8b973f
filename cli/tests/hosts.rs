//! Tests of servers in container-like conditions: wildcard binds, no IPv6, no machine id, PID 1. Each test is
//! a shell script in its own namespaces, so its ports are free and isolated, and all its processes exit with
//! it.

use capstan_testkit::needs;
use std::process::Command;

/// Setup for every script. `eventually COMMAND` retries for a minute. The host has the address 192.0.2.7 in
/// addition to loopback.
const PRELUDE: &str = r#"
set -eu
eventually() { for _ in $(seq 600); do if "$@" >/dev/null 2>&1; then return; fi; sleep 0.1; done; echo "never: $*"; "$@"; exit 1; }
lists() { "$CAPSTAN" nodes | grep -qF "$1"; }
ip link set lo up
ip address add 192.0.2.7/32 dev lo
(umask 077; echo the-secret-of-this-test-only >secret)
export CAPSTAN_SECRET_FILE="$PWD/secret" CAPSTAN_META=192.0.2.7:7050
"$CAPSTAN" meta --bind 192.0.2.7 --port 7050 --peers 1@192.0.2.7:7050 --dir meta >meta.log 2>&1 &
"#;

/// Runs a script as PID 1 in new namespaces, and asserts that it exits with 0.
fn in_a_container(script: &str) {
    let unshare = |script: &str| {
        let dir = tempfile::tempdir().expect("a directory");
        let mut command = Command::new("timeout");
        command.args([
            "--signal=KILL",
            "300",
            "unshare",
            "-rnpf",
            "--mount-proc",
            "--kill-child",
            "sh",
            "-c",
            script,
        ]);
        command.env("CAPSTAN", env!("CARGO_BIN_EXE_capstan")).env("CAPSTAN_DISK_PATIENCE", "0");
        let output = command.current_dir(dir.path()).output().expect("timeout runs");
        let logs = Command::new("sh").args(["-c", "tail -n 20 ./*.log"]).current_dir(dir.path()).output();
        let said = [output.stdout, output.stderr, logs.expect("sh runs").stdout].concat();
        (output.status.success(), String::from_utf8_lossy(&said).into_owned())
    };
    needs::programs(&["timeout", "unshare", "sh", "ip", "redis-cli"]);
    if !unshare("ip link set lo up").0 {
        needs::missing("user namespaces (`unshare -r`)");
    }
    let (passed, said) = unshare(&format!("{PRELUDE}{script}"));
    assert!(passed, "{said}");
}

#[test]
#[ignore = "needs redis-cli and user namespaces"]
fn nodes_bound_to_wildcards_learn_their_address_and_replicate() {
    in_a_container(
        r#"
export CAPSTAN_REQUIREPASS=sesame REDISCLI_AUTH=sesame
"$CAPSTAN" node --bind 0.0.0.0 --port 7000 --dir a >a.log 2>&1 &
"$CAPSTAN" node --bind '* -::*' --port 7001 --dir b >b.log 2>&1 &
"$CAPSTAN" node --bind '127.0.0.1 192.0.2.7' --port 7002 --dir c >c.log 2>&1 &
for port in 7000 7001 7002; do eventually lists 192.0.2.7:$port; done
eventually "$CAPSTAN" create 192.0.2.7:7000 192.0.2.7:7001 192.0.2.7:7002 --replicas 2 --yes
eventually "$CAPSTAN" status --check
is_written() { [ "$(redis-cli -c -h 192.0.2.7 -p 7000 set key value)" = OK ]; }
has_it() { [ "$(redis-cli -h 192.0.2.7 -p "$1" dbsize)" = 1 ]; }
eventually is_written
for port in 7000 7001 7002; do eventually has_it $port; done
"#,
    );
}

#[test]
#[ignore = "needs redis-cli and user namespaces"]
fn node_without_ipv6_or_machine_id_starts_and_restart_proves_its_exit() {
    in_a_container(
        r#"
disable=/proc/sys/net/ipv6/conf/lo/disable_ipv6
[ ! -e $disable ] || echo 1 >$disable
[ ! -e /etc/machine-id ] || mount --bind /dev/null /etc/machine-id
"$CAPSTAN" node --port 7000 --dir a >a.log 2>&1 &
supervisor=$!
eventually lists 127.0.0.1:7000
eventually "$CAPSTAN" create 127.0.0.1:7000 --replicas 0 --yes
worker=$(redis-cli -p 7000 info server | tr -d '\r' | sed -n 's/^process_id://p')
kill -STOP $supervisor
kill -KILL "$worker" $supervisor
eventually flock -n a/lock true
"$CAPSTAN" node --port 7000 --dir a >>a.log 2>&1 &
is_proved() { "$CAPSTAN" history --json | grep -q 'holds the directory lock'; }
eventually is_proved
"#,
    );
}

#[test]
#[ignore = "needs redis-cli and user namespaces"]
fn a_node_names_itself_before_it_has_registered() {
    in_a_container(
        r#"
"$CAPSTAN" node --port 7000 --dir a --meta 127.0.0.1:7059 >a.log 2>&1 &
names_itself() { redis-cli -p 7000 cluster nodes | grep -q '127.0.0.1:7000@17000 myself,master'; }
eventually names_itself
"#,
    );
}

#[test]
#[ignore = "needs redis-cli and user namespaces"]
fn as_process_1_the_keeper_reaps_the_worker_of_a_killed_supervisor() {
    in_a_container(
        r#"
unset CAPSTAN_META CAPSTAN_SECRET_FILE
unshare -pf --mount-proc --kill-child "$CAPSTAN" dev --port 7100 --shards 1 --replicas 0 --meta 1 >dev.log 2>&1 &
eventually grep -q ready dev.log
worker=$(grep -la -e --supervised /proc/[0-9]*/cmdline | cut -d/ -f3 | while read -r pid; do
  if [ "$(readlink "/proc/$pid/exe")" = "$(readlink -f "$CAPSTAN")" ]; then echo "$pid"; fi; done)
kill -KILL "$(sed -n 's/^PPid:[[:space:]]*//p' "/proc/$worker/status")"
eventually test ! -e "/proc/$worker"
"#,
    );
}
