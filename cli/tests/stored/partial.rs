//! Tests that an unfinished restore is reported until another one completes, or an operator accepts the
//! partial result.

use super::{client, formed, run};
use crate::servers::Servers;
use capstan_proto::slot::Slot;

/// Number of 1 MiB keys. A restore writes 4 MiB per step, so it takes several steps.
const KEYS: usize = 24;

fn is_reported(servers: &Servers) -> bool {
    let (code, out, _) = servers.verb(&["check"]);
    assert_eq!(code == 1, out.contains("accept-partial"), "{code} {out}");
    code == 1
}

/// Kills a restore once its first key is written. Retries if the restore finished first.
fn leave_a_mixture(servers: &Servers, backup: &str, keys: &[String]) {
    let mut client = client(servers);
    let first = keys.iter().max_by_key(|key| Slot::of_key(key.as_bytes())).expect("keys");
    servers.wait("a restore is killed half way", |all| {
        keys.iter().for_each(|key| drop(client.ask(&format!("SET {key} new"))));
        let restore = all.spawn_subcommand(&["backup", "restore", backup, "--replace", "--yes"]);
        all.wait("the first key is restored", |_| client.ask(&format!("STRLEN {first}")) != ":3");
        drop(restore);
        keys.iter().any(|key| client.ask(&format!("STRLEN {key}")) == ":3")
    });
}

#[test]
#[ignore = "slow"]
fn a_killed_restore_is_reported_until_one_completes_or_the_mixture_is_accepted() {
    let (temp_dir, servers) = (tempfile::tempdir().expect("a directory"), formed(1, 0));
    let (dir, mut client) = (temp_dir.path().display(), client(&servers));
    let keys = Vec::from_iter((0..KEYS).map(|number| format!("key{number}")));
    keys.iter().for_each(|key| drop(client.ask(&format!("SETRANGE {key} 1048575 x"))));
    let backup = format!("{dir}/whole");
    run(&servers, &format!("backup create {backup}"));
    assert!(!is_reported(&servers));

    leave_a_mixture(&servers, &backup, &keys);
    assert!(is_reported(&servers));
    assert_eq!(servers.verb(&["status", "--check"]).0, 1);
    // The marker of an unfinished restore is not a setting, so commands for settings do not show, copy or
    // clear it.
    let shape = run(&servers, &format!("backup create {dir}/shape --topology-only"));
    assert_eq!(shape["backup"]["settings"], serde_json::json!({}));
    for verb in [&["settings"][..], &["apply", "--export"]] {
        assert!(!servers.verb(verb).1.contains("unfinished"), "{verb:?}");
    }
    assert_eq!(servers.verb(&["settings", "set", "unfinished-restore", "0"]).0, 1);
    run(&servers, &format!("backup restore {dir}/shape --topology-only --yes"));
    run(&servers, "backup accept-partial --dry-run");
    assert_eq!(servers.verb(&["backup", "accept-partial"]).0, 1, "it asks first");
    assert!(is_reported(&servers));

    run(&servers, &format!("backup restore {backup} --replace --yes"));
    assert!(!is_reported(&servers));
    assert!(keys.iter().all(|key| client.ask(&format!("STRLEN {key}")) == ":1048576"));

    leave_a_mixture(&servers, &backup, &keys);
    assert!(is_reported(&servers));
    run(&servers, "backup accept-partial --yes");
    assert!(!is_reported(&servers));
}
