//! Tests of the state and the text of `capstan status`.

use super::*;
use crate::admin::fixtures::{
    PRIMARY, REPLICA, SHARD, incarnation, node, refuse, well, witness_set, witnessed,
};
use crate::admin::view::Report as Heard;
use capstan_proto::backups::{BACKUP_INTERVAL, LAST_BACKUP};
use capstan_proto::ids::{NodeId, ShardEpoch};
use capstan_proto::topology::{NodeRow, Row};

fn build_report(view: &View, members: &v1::MembersReply) -> StatusReport {
    super::build_report(view, members, UnixMs(600_000))
}

fn state_and_problems(view: &View) -> (&'static str, String) {
    let members = v1::MembersReply { quorum: true, ..v1::MembersReply::default() };
    let report = build_report(view, &members);
    let problems: Vec<String> = report.problems.iter().map(Finding::line).collect();
    (report.state, problems.join("; "))
}

#[test]
fn replicas_are_not_expected_to_serve() {
    assert_eq!(
        Nodes::of(&well(), &health::service(&well())).line(),
        "2: 1 of 1 primaries serving, 1 replicas, 0 unassigned"
    );
}

#[test]
fn replica_is_a_problem_until_its_full_sync_completes() {
    let mut view = well();
    assert_eq!(state_and_problems(&view), ("ok", String::new()));
    node(&mut view, REPLICA).whole = false;
    let (state, problems) = state_and_problems(&view);
    assert!(
        state == "degraded" && problems.contains("127.0.0.1:7002 has not finished its full sync"),
        "{problems}"
    );
    let mut view = well();
    view.reports.entry(REPLICA).or_default().synced_with = None;
    let (state, problems) = state_and_problems(&view);
    assert!(state == "degraded" && problems.contains("127.0.0.1:7002 has not caught up"), "{problems}");
}

#[test]
fn lost_replica_is_a_problem_until_it_is_replaced() {
    let mut view = well();
    view.reports.entry(REPLICA).or_default().heartbeat_age_ms = 60_000;
    let (state, problems) = state_and_problems(&view);
    assert!(state == "degraded" && problems.contains("capstan lost 127.0.0.1:7002"), "{problems}");
    view.reports.remove(&REPLICA);
    assert_eq!(state_and_problems(&view).0, "degraded", "it was never heard of");
    node(&mut view, REPLICA).dead = true;
    view.topology.set(Row::Drain { node: REPLICA, on: true });
    let (state, problems) = state_and_problems(&view);
    assert!(state == "degraded" && problems.contains("every replica is lost"), "{problems}");
    let fresh = NodeId([3; 20]);
    let row = NodeRow { id: fresh, dead: false, ..node(&mut view, REPLICA).clone() };
    view.topology.set(Row::Node(row));
    view.reports.insert(fresh, Heard { synced_with: Some((SHARD, ShardEpoch(1))), ..Heard::default() });
    view.topology.shards.get_mut(&SHARD).expect("there").replicas.push(fresh);
    assert_eq!(state_and_problems(&view), ("ok", String::new()));
}

#[test]
fn primary_without_a_lease_is_reported_with_the_reason() {
    let mut view = well();
    view.reports.entry(PRIMARY).or_default().lease_left_ms = 0;
    node(&mut view, PRIMARY).incarnation = incarnation(2);
    let (state, problems) = state_and_problems(&view);
    assert!(state == "down" && problems.contains("came back empty"), "{problems}");
    view.reports.entry(PRIMARY).or_default().heartbeat_age_ms = 7000;
    assert!(state_and_problems(&view).1.contains("unreachable for 7.0 s"), "{}", state_and_problems(&view).1);
}

#[test]
fn state_is_asking_instead_of_down_under_a_new_meta_leader() {
    let mut view = well();
    view.reports.clear();
    view.leader_is_new = true;
    assert_eq!(state_and_problems(&view), (ASKING, String::new()));
    view.leader_is_new = false;
    assert_eq!(state_and_problems(&view).0, "down");
}

#[test]
fn primary_with_witnesses_but_no_grant_may_be_serving() {
    let mut view = witnessed();
    assert_eq!(state_and_problems(&view), ("ok", String::new()));
    view.reports.entry(PRIMARY).or_default().lease_left_ms = 0;
    let (state, problems) = state_and_problems(&view);
    assert!(state == "down" && problems.contains("shard 1 may be down"), "{problems}");
    view.reports.clear();
    let without_quorum = |view: &View| build_report(view, &v1::MembersReply::default());
    let report = without_quorum(&view);
    assert_eq!((report.state, report.nodes.may_be_serving, report.slots.may_be_served), ("down", 1, 16384));
    assert!(report.problems[0].what.contains("no failover"), "{:?}", report.problems);
    witness_set(&mut view).witnesses = None;
    let report = without_quorum(&view);
    assert_eq!(report.slots.may_be_served, 0);
    assert!(report.lines().iter().any(|line| line.contains("none for shard 1")), "{:?}", report.lines());
}

#[test]
fn state_without_a_quorum_follows_the_answers_of_the_primaries() {
    let text = |answer: Option<bool>| {
        let members = v1::MembersReply { state_age_ms: Some(42_000), ..v1::MembersReply::default() };
        let mut view = witnessed().marked(Stale::of(&members));
        view.says_serving.extend(answer.map(|serves| (PRIMARY, serves)));
        build_report(&view, &members).lines().join("\n")
    };
    for (answer, parts) in [
        (
            Some(true),
            [
                "degraded: every slot is served",
                "1 of 1 primaries serving, 1 r",
                "16384 of 16384 served, 16384 o",
            ],
        ),
        (
            Some(false),
            [
                "down: 16,384 of 16,384 slots are not served",
                "witness (127.0.0.1:7002)",
                " 0 of 16384 served, 16384 o",
            ],
        ),
        (None, ["down: it is not known whether any slot", "1 may be serving", "16384 may be served"]),
    ] {
        let text = text(answer);
        assert!(parts.iter().all(|part| text.contains(part)) && text.contains("42.0 s old"), "{text}");
    }
}

#[test]
fn cut_off_primary_that_says_it_serves_is_not_down() {
    let mut view = witnessed();
    view.reports.entry(PRIMARY).or_default().lease_left_ms = 0;
    view.says_serving.insert(PRIMARY, true);
    let (state, problems) = state_and_problems(&view);
    assert!(state == "degraded" && problems.contains("and is serving on promises"), "{problems}");
}

#[test]
fn first_line_names_a_refusal_and_only_limits_can_be_ignored() {
    for (refusal, first_line, slots, is_only_at_limits) in [
        (Refusal::OutOfMemory, "degraded: shard 1 refuses writes (OOM)", "16384 of 16384 served,", true),
        (Refusal::DiskFailed, "degraded: shard 1 refuses writes (MISCONF)", "16384 of 16384 served,", false),
        (
            Refusal::Loading,
            "down: shard 1 refuses all commands (LOADING)",
            " 0 of 16384 served, 16384 refused",
            false,
        ),
    ] {
        let mut view = well();
        refuse(&mut view, PRIMARY, &[refusal]);
        let report = build_report(&view, &v1::MembersReply { quorum: true, ..Default::default() });
        let lines = report.lines();
        assert!(lines[0].ends_with(first_line) && lines.join("\n").contains(slots), "{lines:?}");
        assert_eq!(report.is_only_at_limits(), is_only_at_limits);
    }
}

#[test]
fn refusal_is_confirmed_by_a_heartbeat_sent_after_status_began() {
    let mut view = well();
    assert!(!has_refusal_older_than(&view, Duration::ZERO));
    refuse(&mut view, PRIMARY, &[Refusal::OutOfMemory]);
    view.reports.entry(PRIMARY).or_default().heartbeat_age_ms = 300;
    assert_eq!([200, 400].map(|ms| has_refusal_older_than(&view, Duration::from_millis(ms))), [true, false]);
}

#[test]
fn server_with_a_stalled_disk_is_named() {
    let mut view = well();
    view.reports.entry(REPLICA).or_default().health.disk_ms = 4000;
    let sick = v1::Member {
        id: 2,
        address: "127.0.0.1:7051".into(),
        reachable: true,
        disk_hangs_ms: 3000,
        ..v1::Member::default()
    };
    let members = v1::MembersReply { quorum: true, members: vec![sick], ..v1::MembersReply::default() };
    let problems = build_report(&view, &members).problems;
    assert!(problems[0].what.contains("127.0.0.1:7051 has had a stalled disk"), "{problems:?}");
    assert!(problems[1].what.contains("127.0.0.1:7002: its disk"), "{problems:?}");
}

#[test]
fn an_empty_cluster_is_down_and_a_lost_quorum_is_named_first() {
    let report = build_report(&View::default(), &v1::MembersReply::default());
    assert_eq!(report.state, "down");
    assert!(report.problems[0].what.contains("quorum"), "{:?}", report.problems);
    let (state, problems) = state_and_problems(&View::default());
    assert_eq!((state, problems), ("down", String::new()));
}

#[test]
fn overdue_backup_is_shown_but_leaves_the_state_ok() {
    let (mut view, members) = (well(), v1::MembersReply { quorum: true, ..Default::default() });
    assert!(build_report(&view, &members).lines().join("\n").contains("none recorded"));
    for (name, value) in [(LAST_BACKUP, "300000"), (BACKUP_INTERVAL, "10000")] {
        view.topology.set(Row::Setting { name: name.to_owned(), value: value.to_owned() });
    }
    let report = build_report(&view, &members);
    assert!(report.lines().join("\n").contains("5 min ago, overdue"), "{:?}", report.lines());
    let json = serde_json::to_value(&report).unwrap();
    assert!(
        json["state"] == "ok" && json["backup"]["age_ms"] == 300_000 && json["backup"]["overdue"] == true
    );
}

#[test]
fn error_of_the_pair_fails_the_check() {
    let replies = crate::admin::live::tests::healthy();
    let mut report = build_report(&replies.view, &replies.group);
    report.add_problems(Vec::new());
    assert_eq!(report.state, OK);
    let subject = crate::admin::finding::Subject::Cluster;
    report.add_problems(vec![Finding::new(Kind::StandbyLinkDown, subject, "the link is down")]);
    assert_eq!((report.state, report.is_only_at_limits()), (DEGRADED, false));
    assert!(report.lines().iter().any(|line| line.contains("the link is down")));
}
