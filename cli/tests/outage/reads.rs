//! Tests of each kind of subcommand during an outage of the meta group, and of the record that it leaves.

use super::{report, witnessed_shard};
use crate::servers::Servers;
use crate::{list, text};
use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::process::{pause, signal};
use capstan_testkit::wait::until;
use rustix::process::Signal;
use serde_json::Value;

fn run(servers: &Servers, line: &str) -> (i32, String, String) {
    servers.verb(&Vec::from_iter(line.split(' ')))
}

/// Returns the events of `history` that record an outage.
fn outages(history: &Value) -> Vec<&Value> {
    list(history).iter().filter(|event| text(&event["what"]).starts_with("the meta group ")).collect()
}

#[test]
#[ignore = "slow"]
fn reads_show_the_last_state_and_changes_are_refused_without_a_quorum() {
    let (mut servers, primary, replica) = witnessed_shard(3);
    servers.json(&["access", "grant-cert", "ops", "--role", "viewer"]);
    assert_eq!(servers.json(&["shards"])[0].get("stale"), None);
    [1, 2].into_iter().for_each(|id| servers.fleet.kill_meta(id));

    let (code, status) = report(&servers, "status");
    assert_eq!(
        (code, text(&status["state"]), &status["meta"]["quorum"]),
        (0, "degraded", &false.into()),
        "{status}"
    );
    assert_eq!(status["slots"]["served"], 16384);
    for line in ["shards", "nodes", "slots", "history", "settings", "access list"] {
        let (code, rows) = report(&servers, line);
        assert!(
            code == 0 && rows[0]["stale"] == true && rows[0]["state_age_ms"].as_u64() > Some(0),
            "{line}: {rows}"
        );
    }
    for line in
        ["why 1", "topology", "diff 1", "settings get hold-limit", "meta members", "access whoami", "check"]
    {
        assert!(report(&servers, line).1["state_age_ms"].as_u64() > Some(0), "{line}");
    }
    for line in ["shards", "migrations", "apply --export"] {
        let (code, _, err) = run(&servers, line);
        assert!(code == 0 && err.contains("no quorum: showing the last known state"), "{line}: {err}");
    }
    assert_eq!([run(&servers, "status --check").0, run(&servers, "check").0], [1, 1]);
    for line in [
        "failover 1",
        "settings set hold-limit 2s",
        "meta transfer 3",
        "meta members remove 1",
        "rolling-restart --yes",
    ] {
        let (code, _, err) = run(&servers, &format!("{line} --timeout 1"));
        assert!(code == 1 && err.contains("no quorum: 1 of 3 servers"), "{line}: {code} {err}");
    }

    servers.lose_host(&replica);
    servers.wait("the shard has stopped with its witness", |all| {
        let (_, out, _) = run(all, "status");
        out.contains("down: 16,384 of 16,384 slots are not served")
            && out.contains(&format!("{primary} is not serving"))
    });
}

#[test]
#[ignore = "slow"]
fn history_records_an_outage_but_no_first_start_or_hand_over() {
    let (mut servers, ..) = witnessed_shard(3);
    servers.wait("the level is raised", |all| all.json(&["topology"])["level"].as_u64() >= Some(8));
    servers.json(&["meta", "transfer"]);
    assert_eq!(servers.json(&["shards"])[0].get("stale"), None);
    assert_eq!(outages(&servers.json(&["history"])), Vec::<&Value>::new());

    (1..=3).for_each(|id| servers.fleet.kill_meta(id));
    assert_eq!(servers.set("key", "value"), "+OK");
    let (code, _, err) = run(&servers, "shards");
    assert!(code == 1 && err.contains("no meta server answered"), "{err}");
    (1..=3).for_each(|id| servers.fleet.restart_meta(id));

    let is_first_command = |event: &&Value| text(&event["what"]).contains("served its first command");
    servers.wait("both events are recorded", |all| {
        let history = report(all, "history").1;
        history.is_array()
            && outages(&history).len() == 1
            && list(&history).iter().any(|it| is_first_command(&it))
    });
    let history = servers.json(&["history"]);
    let served_ms = list(&history).iter().find(is_first_command).and_then(|event| event["time_ms"].as_u64());
    assert!(served_ms.map(|ms| ms + 3000) < outages(&history)[0]["time_ms"].as_u64(), "{history}");
}

#[test]
#[ignore = "slow"]
fn dev_and_the_history_report_frozen_meta_servers() {
    let dev = DevCluster::start(Shape { shards: 1, replicas: 1, meta: 3 }, &[]).expect("a cluster");
    let pids = Vec::from_iter(dev.meta().iter().filter_map(|address| dev.pid_at(address.port())));
    pids.iter().for_each(|pid| pause(*pid));
    until("the start is reported", || dev.output().contains("outage: the meta group has no quorum"));
    pids.iter().for_each(|pid| signal(*pid, Signal::CONT));
    until("the end is reported", || dev.output().contains("has a quorum again"));
    until("the history has it", || {
        dev.admin.run(&["history"]).1.contains("the meta group had no leader for ")
    });
}
