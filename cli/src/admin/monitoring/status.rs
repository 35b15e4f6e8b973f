//! `capstan status`: summarizes the cluster's health and lists its problems.
//!
//! [`health`] finds the problems. This module adds the counts and formats the report.

use super::primaries::{self, NoReport, PrimaryLease};
use super::sentinels::PlainGroup;
use crate::admin::client::{AskError, Client};
use crate::admin::finding::Finding;
use crate::admin::health;
use crate::admin::migration::MigrationProgress;
use crate::admin::stale::Stale;
use crate::admin::view::{Role, View};
use crate::admin::{in_sync, levels, names, witnesses};
use crate::args::monitoring::{DataNodeOptions, StatusArgs};
use crate::output::{self, Ended};
use capstan_meta::maintenance::outages::OUTAGE_AFTER;
use capstan_proto::autopilot::Mode;
use capstan_proto::rpc::v1;
use capstan_proto::slot::SLOTS;
use capstan_proto::topology::ShardRow;
use serde::{Serialize, Serializer};
use std::time::Duration;

/// The delay before polling again while the meta leader is new, or a shard is choosing its witnesses.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// For how many polls a shard may lack witnesses. That is normal for a moment after a failover or a restart.
const WITNESS_POLLS_MAX: usize = 15;

#[derive(Serialize)]
pub(super) struct Meta {
    quorum: bool,
    pub(super) leader: u64,
    term: u64,
    members: usize,
    reachable: usize,
}

#[derive(Serialize)]
struct Nodes {
    total: usize,
    primaries: usize,
    /// Primaries that hold a grant, or say that they serve.
    serving: usize,
    /// Primaries that have no grant, but may be serving on promises.
    may_be_serving: usize,
    /// Those of `may_be_serving` that have not said whether they serve.
    #[serde(skip)]
    in_doubt: usize,
    replicas: usize,
    unassigned: usize,
}

impl Nodes {
    fn of(view: &View) -> Self {
        let nodes = || view.topology.nodes.values();
        let count = |role| nodes().filter(|node| view.role(node) == role).count();
        let shards = || view.topology.shards.values();
        Self {
            total: nodes().count(),
            primaries: count(Role::Primary),
            serving: shards().filter(|it| view.holds_lease(it.primary) || view.says_it_serves(it)).count(),
            may_be_serving: shards().filter(|it| view.may_be_serving(it)).count(),
            in_doubt: shards().filter(|it| view.may_be_serving(it) && !view.says_it_serves(it)).count(),
            replicas: count(Role::Replica),
            unassigned: count(Role::Unassigned),
        }
    }

    /// Formats the node counts as one line. Serving nodes are shown as a fraction of the primaries, not of
    /// all nodes, so that replicas do not look like failures.
    fn line(&self) -> String {
        let Self { total, primaries, serving, in_doubt, replicas, unassigned, .. } = self;
        let more = if *in_doubt > 0 { format!(", {in_doubt} may be serving") } else { String::new() };
        format!(
            "{total}: {serving} of {primaries} primaries serving{more}, {replicas} replicas, {unassigned} unassigned"
        )
    }
}

#[derive(Serialize)]
struct Slots {
    owned: usize,
    /// Slots whose primary holds a grant, or says that it serves.
    served: usize,
    /// Slots whose primary has no grant, but may be serving on promises.
    may_be_served: usize,
    /// Those of `may_be_served` whose primary has not said whether it serves.
    #[serde(skip)]
    in_doubt: usize,
    unassigned: usize,
}

/// The status of the cluster. `--json` prints this struct.
#[derive(Serialize)]
pub(super) struct StatusReport {
    /// `ok`, `degraded` (all slots are served, something else is wrong), `down` (some slot is not known
    /// to be served), or `asking`: the meta leader is new, and not all primaries have reported to it yet.
    pub(super) state: &'static str,
    group: Option<String>,
    /// The meta server that was asked.
    via: String,
    version: String,
    pub(super) meta: Meta,
    nodes: Nodes,
    shards: usize,
    slots: Slots,
    migrations: Vec<MigrationProgress>,
    feature_level: levels::FeatureLevel,
    /// `on`, `paused` or `off`.
    autopilot: &'static str,
    /// The strict-mode summary for text output. JSON omits it, because `shards --json` has the same facts.
    #[serde(skip)]
    safety: Option<String>,
    /// The shards that would stop serving without the meta group, or `None` if witnesses are not used.
    shards_without_witnesses: Option<Vec<u32>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    plain_group: Option<PlainGroup>,
    /// The answers of the primaries that may be serving on promises.
    primaries: Vec<PrimaryLease>,
    #[serde(serialize_with = "as_lines")]
    pub(super) problems: Vec<Finding>,
    #[serde(flatten)]
    stale: Option<Stale>,
}

fn as_lines<S: Serializer>(problems: &[Finding], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(problems.iter().map(Finding::line))
}

pub(super) async fn run(args: StatusArgs) -> Result<Ended, Ended> {
    let mut client = primaries::connect(&args.options, &args.data_nodes)?;
    let report = loop {
        // `--check` gates rolling updates, whose next step may stop a meta server.
        let patience = if args.check { Patience::AwaitWitnesses } else { Patience::None };
        let report =
            fetch(&mut client, &args.data_nodes, patience).await.map_err(|it| it.print(args.options.json))?;
        // `--check` needs a definite answer, so poll until the primaries have reported to the new meta
        // leader.
        if report.state != ASKING || !args.check {
            break report;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    if args.options.json {
        output::json(&report);
    } else {
        report.lines().iter().for_each(output::line);
    }
    if args.check && report.state != "ok" {
        return Err(Ended::refused(format!("the cluster is {}", report.state)));
    }
    Ok(Ended::Success)
}

/// Whether to give shards that lack witnesses a moment to choose them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    None,
    AwaitWitnesses,
}

/// Fetches the meta group's members and the cluster's view, which is stale if the group has no quorum.
pub(super) async fn observe(
    client: &mut Client,
    patience: Patience,
) -> Result<(View, v1::MembersReply), AskError> {
    let mut members = client.group().await?;
    client.confirm_lag(&mut members).await;
    let mut reply = client.state(members.quorum).await;
    // A leader does not notice at once that it has lost its quorum.
    if let Err(AskError::NoQuorum(outage)) = reply {
        members = outage.members;
        reply = client.state(false).await;
    }
    let mut view = view_of(reply?, &members)?;
    let polls = if members.quorum && patience == Patience::AwaitWitnesses { WITNESS_POLLS_MAX } else { 0 };
    for _ in 0..polls {
        let is_choosing =
            |it: &ShardRow| view.holds_lease(it.primary) && witnesses::lacks_witnesses(&view, it);
        if !view.topology.shards.values().any(is_choosing) {
            break;
        }
        tokio::time::sleep(view.poll_delay(RETRY_INTERVAL)).await;
        view = View::fetch_or_stale(client, true).await?;
    }
    Ok((View { leader_stall_ms: client.leader_stall_ms(), ..view }, members))
}

/// Converts `reply` to a view that has only the heartbeats which count in the present state of the group.
pub(in crate::admin) fn view_of(reply: v1::StateReply, members: &v1::MembersReply) -> Result<View, AskError> {
    let mut view = View::read(reply)?.marked(Stale::of(members));
    if view.leader_is_new {
        // A leader that has regained its quorum still has the heartbeats from before the outage.
        let listening = view.levels.listening + OUTAGE_AFTER;
        view.reports.retain(|_, report| Duration::from_millis(report.heartbeat_age_ms) <= listening);
    }
    Ok(view)
}

/// Fetches the cluster's current status.
pub(super) async fn fetch(
    client: &mut Client,
    data_nodes: &DataNodeOptions,
    patience: Patience,
) -> Result<StatusReport, NoReport> {
    let (mut view, members) = match observe(client, patience).await {
        Ok(observed) => observed,
        Err(error) => return Err(NoReport::of(error, client, data_nodes).await),
    };
    let primaries = primaries::ask(client, data_nodes, &mut view).await;
    Ok(StatusReport { primaries, ..build_report(&view, &members) })
}

const ASKING: &str = "asking";

fn build_report(view: &View, members: &v1::MembersReply) -> StatusReport {
    let (served, problems) = health::assess(view, members);
    let unassigned_slots = view.unassigned_slots();
    let all = usize::from(SLOTS);
    let known = served.confirmed + served.confirmed_by_primary;
    StatusReport {
        state: match (known == all, known + served.unconfirmed == all, problems.is_empty()) {
            (true, _, true) => "ok",
            (true, _, false) => "degraded",
            (false, true, _) => ASKING,
            (false, false, _) => "down",
        },
        group: view.topology.group.map(|group| group.to_string()),
        via: via(members),
        version: view.topology.version.to_string(),
        meta: Meta {
            quorum: members.quorum,
            leader: members.leader,
            term: members.term,
            members: members.members.len(),
            reachable: members.members.iter().filter(|m| m.reachable).count(),
        },
        nodes: Nodes::of(view),
        shards: view.topology.shards.len(),
        slots: Slots {
            owned: all - unassigned_slots,
            served: known,
            in_doubt: served.on_promises - served.confirmed_by_primary,
            may_be_served: served.on_promises,
            unassigned: unassigned_slots,
        },
        migrations: view.topology.migrations.values().map(|it| MigrationProgress::of(view, it)).collect(),
        feature_level: levels::FeatureLevel::of(view, members),
        autopilot: view.topology.autopilot.mode.name(),
        safety: in_sync::summary(view),
        shards_without_witnesses: witnesses::shards_without(view),
        plain_group: PlainGroup::of(&view.topology),
        primaries: Vec::new(),
        problems,
        stale: view.stale,
    }
}

fn via(members: &v1::MembersReply) -> String {
    let asked = members.members.iter().find(|member| member.id == members.answered_by);
    asked.map(|member| member.address.clone()).unwrap_or_default()
}

impl StatusReport {
    pub(super) fn lines(&self) -> Vec<String> {
        let Self { meta, nodes, slots, .. } = self;
        let leader = if meta.quorum { format!("leader {}", meta.leader) } else { "no quorum".to_owned() };
        let group = self.group.as_ref().map_or_else(|| "not founded yet".to_owned(), names::short);
        let why = self.reason();
        let age = self.stale.map(|stale| format!(" ({})", stale.describe())).unwrap_or_default();
        let more = match slots.in_doubt {
            0 => String::new(),
            count => format!(", {count} may be served"),
        };
        let (answer, members, term) = (meta.reachable, meta.members, meta.term);
        let mut rows = vec![
            ("cluster", format!("{group} via {}, cluster state {}{age}", self.via, self.version)),
            ("state", format!("{}{why}", self.state)),
            ("meta", format!("{answer} of {members} servers reachable, {leader}, term {term}")),
            ("nodes", nodes.line()),
            ("shards", self.shards.to_string()),
            ("slots", format!("{} of {SLOTS} served{more}, {} owned", slots.served, slots.owned)),
            ("level", self.feature_level.line()),
        ];
        rows.extend(self.plain_group.iter().map(|group| ("kind", group.line())));
        rows.extend((self.autopilot != Mode::Off.name()).then(|| ("autopilot", self.autopilot.to_owned())));
        rows.extend(self.safety.clone().map(|line| ("writes", line)));
        rows.extend(self.witnesses_line().map(|line| ("witnesses", line)));
        rows.extend(self.primaries.iter().map(PrimaryLease::row));
        rows.extend(self.migrations.iter().map(|migration| ("moving", migration.sentence())));
        rows.extend(self.problems.iter().map(|problem| ("problem", problem.lines())));
        output::lay_out_pairs(rows)
    }

    /// Returns the clause that follows the state in the text output, or an empty string.
    fn reason(&self) -> &'static str {
        let Slots { served, may_be_served, in_doubt, .. } = self.slots;
        let all = usize::from(SLOTS);
        match self.state {
            ASKING => ": the meta leader is new, and not all nodes have found it yet",
            _ if served == all && !self.meta.quorum => ": every slot is served, but no failover is possible",
            "degraded" if may_be_served > 0 => ": every slot is served, but some without a grant",
            _ if served + in_doubt == all && in_doubt > 0 => {
                ": some primaries have no grant and do not say whether they serve on promises"
            }
            _ if served + in_doubt < all && !self.meta.quorum => ": some slots are not served",
            _ => "",
        }
    }

    /// Names the shards without witnesses. Returns `None` if there are none.
    fn witnesses_line(&self) -> Option<String> {
        let numbers = self.shards_without_witnesses.as_ref().filter(|numbers| !numbers.is_empty())?;
        let list = Vec::from_iter(numbers.iter().map(u32::to_string)).join(", ");
        let shards = if numbers.len() == 1 { "shard" } else { "shards" };
        Some(format!("none for {shards} {list}, which cannot serve without the meta group"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, SHARD, incarnation, node, well, witness_set, witnessed};
    use crate::admin::view::Report as Heard;
    use capstan_proto::ids::{NodeId, ShardEpoch};
    use capstan_proto::topology::{NodeRow, Row};

    fn state_and_problems(view: &View) -> (&'static str, String) {
        let members = v1::MembersReply { quorum: true, ..v1::MembersReply::default() };
        let report = build_report(view, &members);
        let problems: Vec<String> = report.problems.iter().map(Finding::line).collect();
        (report.state, problems.join("; "))
    }

    #[test]
    fn replicas_are_not_expected_to_serve() {
        assert_eq!(Nodes::of(&well()).line(), "2: 1 of 1 primaries serving, 1 replicas, 0 unassigned");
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
        assert!(
            state_and_problems(&view).1.contains("unreachable for 7.0 s"),
            "{}",
            state_and_problems(&view).1
        );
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
        assert!(state == "down" && problems.contains("may be serving on promises"), "{problems}");
        view.reports.clear();
        let without_quorum = |view: &View| build_report(view, &v1::MembersReply::default());
        let report = without_quorum(&view);
        assert_eq!(
            (report.state, report.nodes.may_be_serving, report.slots.may_be_served),
            ("down", 1, 16384)
        );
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
                    "down: some slots are not served",
                    "witness (127.0.0.1:7002)",
                    " 0 of 16384 served, 16384 o",
                ],
            ),
            (None, ["down: some primaries have no grant", "1 may be serving", "16384 may be served"]),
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
        assert!(state == "degraded" && problems.contains("but is serving on promises"), "{problems}");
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
        assert!(problems[0].what.contains("127.0.0.1:7051: its disk"), "{problems:?}");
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
}
