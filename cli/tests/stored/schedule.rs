//! Tests of a running schedule, and of how `check` reports it.

use super::{formed, is_refused, run};
use crate::servers::Servers;
use crate::{addresses, list};

fn is_overdue(servers: &Servers) -> bool {
    list(&run(servers, "check")["soon"]).iter().any(|found| found["kind"] == "backup-overdue")
}

#[test]
#[ignore = "slow"]
fn schedule_keeps_its_newest_backups_and_check_reports_when_it_stops() {
    let (temp_dir, mut servers) = (tempfile::tempdir().expect("a directory"), formed(1, 0));
    let dir = temp_dir.path().display().to_string();
    servers.wait("the level is raised", |all| all.json(&["topology"])["level"].as_u64() >= Some(8));
    run(&servers, &format!("backup create {dir}/shape --topology-only"));
    assert!(run(&servers, "check")["backup"]["last"].is_null());
    let manual = run(&servers, &format!("backup create {dir}/manual"));
    assert!(run(&servers, "check")["backup"]["age_ms"].is_u64() && !is_overdue(&servers), "{manual}");

    let schedule = servers.spawn_subcommand(&["backup", "schedule", &dir, "--every", "1s", "--keep", "2"]);
    let removed = schedule.line_with("removed ");
    assert_eq!(schedule.interrupt(), Some(0));
    servers.wait("a backup is overdue", is_overdue);
    is_refused(
        &servers,
        &format!("backup create {}", removed.trim().trim_start_matches("removed ")),
        "schedule",
    );

    run(&servers, &format!("backup schedule {dir} --once --every 1s --keep 1"));
    let last = run(&servers, &format!("backup schedule {dir} --once --every 24h --keep 1"));
    assert_eq!(last["backup"]["settings"], serde_json::json!({}), "the record is not a setting");
    assert_eq!(
        list(&run(&servers, &format!("backup list {dir}"))).len(),
        4,
        "two manual ones, and one of each interval"
    );
    assert!(!is_overdue(&servers) && servers.verb(&["check"]).1.contains("the last good one is"));

    is_refused(
        &servers,
        &format!("backup schedule {dir}/manual/manifest --once --every 1s --keep 1"),
        "manifest",
    );
    servers.wait("a failing schedule is reported", is_overdue);
    run(&servers, "backup unschedule --dry-run");
    assert!(is_overdue(&servers));
    run(&servers, "backup unschedule");
    assert!(!is_overdue(&servers));

    retention_spares_backups_with_keys_that_newer_ones_lack(&mut servers, &format!("{dir}/spared"));
}

fn retention_spares_backups_with_keys_that_newer_ones_lack(servers: &mut Servers, dir: &str) {
    let node = &addresses(servers)[0];
    let once = |servers: &Servers| {
        let (code, out, err) =
            servers.verb(&["backup", "schedule", dir, "--once", "--every", "1h", "--keep", "1"]);
        assert_eq!(code, 0, "{out}{err}");
        out
    };
    let keys = |servers: &Servers| {
        let listed = run(servers, &format!("backup list {dir}"));
        Vec::from_iter(list(&listed).iter().filter_map(|it| it["keys"].as_u64()))
    };
    assert_eq!(servers.set("key", "value"), "+OK");
    once(servers);
    servers.stop_node(node);
    std::fs::remove_dir_all(servers.dir(node).join("data")).expect("the node has data");
    servers.node_at(node, &["--bind", "127.0.0.1"]);
    servers.wait("the history has the loss", |all| run(all, "history").to_string().contains("data lost"));
    assert!(once(servers).contains("before a shard lost its data"));
    assert_eq!(keys(servers), [1, 0]);

    run(servers, "settings set cluster-require-full-coverage no");
    assert_eq!(servers.tell(node, "CLUSTER DELSLOTSRANGE 0 99"), "+OK");
    let said = once(servers);
    assert!(said.contains("will lack the keys of 100 slots") && said.contains("100 slots missing"), "{said}");
    assert_eq!(keys(servers), [1, 0, 0]);
}
