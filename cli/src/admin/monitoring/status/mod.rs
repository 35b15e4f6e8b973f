//! `capstan status`: summarizes the cluster's health and lists its problems.
//!
//! [`health`] finds the problems. This module adds the counts and formats the report.

use super::check::backups::BackupReport;
use super::gateways::Gateways;
use super::primaries::{self, NoReport, PrimaryLease};
use super::sentinels::PlainGroup;
use crate::admin::client::{AskError, Client};
use crate::admin::finding::{Finding, Kind, Severity};
use crate::admin::health;
use crate::admin::migration::MigrationProgress;
use crate::admin::stale::Stale;
use crate::admin::standby::findings::Observation;
use crate::admin::standby::side::Side;
use crate::admin::view::{Role, UNREACHABLE_AFTER_MS, View};
use crate::admin::{in_sync, levels, names, witnesses};
use crate::args::monitoring::{DataNodeOptions, StatusArgs};
use crate::output::{self, Ended};
use capstan_meta::maintenance::outages::OUTAGE_AFTER;
use capstan_meta::monitor::service::{Lease, Service, ShardService};
use capstan_proto::autopilot::Mode;
use capstan_proto::env::{Env, UnixMs};
use capstan_proto::level::Level;
use capstan_proto::refusal::Refusal;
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
    /// Those of `serving` that refuse all commands.
    #[serde(skip)]
    refusing: usize,
    replicas: usize,
    unassigned: usize,
}

impl Nodes {
    fn of(view: &View, service: &Service) -> Self {
        let nodes = || view.topology.nodes.values();
        let count = |role| nodes().filter(|node| view.role(node) == role).count();
        let shards = || view.topology.shards.values();
        Self {
            total: nodes().count(),
            primaries: count(Role::Primary),
            serving: shards().filter(|it| view.holds_lease(it.primary) || view.says_it_serves(it)).count(),
            may_be_serving: shards().filter(|it| view.may_be_serving(it)).count(),
            in_doubt: shards().filter(|it| view.may_be_serving(it) && !view.says_it_serves(it)).count(),
            refusing: service.shards.iter().filter(|shard| refuses_despite_lease(shard)).count(),
            replicas: count(Role::Replica),
            unassigned: count(Role::Unassigned),
        }
    }

    /// Formats the node counts as one line. Serving nodes are shown as a fraction of the primaries, not of
    /// all nodes, so that replicas do not look like failures.
    fn line(&self) -> String {
        let Self { total, primaries, serving, in_doubt, refusing, replicas, unassigned, .. } = self;
        let serving = serving.saturating_sub(*refusing);
        let more = unless_zero(*refusing, "refusing") + &unless_zero(*in_doubt, "may be serving");
        format!(
            "{total}: {serving} of {primaries} primaries serving{more}, {replicas} replicas, {unassigned} unassigned"
        )
    }
}

fn refuses_despite_lease(shard: &ShardService) -> bool {
    shard.lease.is_held() && shard.refuses_all_commands()
}

/// Formats one more item of a list of counts, or nothing if `count` is 0.
fn unless_zero(count: usize, what: &str) -> String {
    if count == 0 { String::new() } else { format!(", {count} {what}") }
}

/// The shards whose primary refuses clients for one reason.
#[derive(Serialize)]
struct RefusingShards {
    reason: &'static str,
    error: &'static str,
    shards: Vec<u32>,
}

impl RefusingShards {
    fn all(service: &Service) -> Vec<Self> {
        let of = |refusal: Refusal| {
            let shards = service.refusing(refusal).map(|shard| shard.number).collect();
            Self { reason: refusal.name(), error: refusal.error(), shards }
        };
        Refusal::ALL.into_iter().map(of).filter(|refusing| !refusing.shards.is_empty()).collect()
    }
}

#[derive(Serialize)]
struct Slots {
    owned: usize,
    /// Slots whose primary holds a grant, or says that it serves.
    served: usize,
    /// Those of `served` whose primary refuses all commands, as with CLUSTERDOWN.
    refused: usize,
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
    /// `ok`, `degraded` (all slots can be read, something else is wrong), `down` (some slot is not known
    /// to be readable), or `asking`: the meta leader is new, and not all primaries have reported to it yet.
    pub(super) state: &'static str,
    /// How clients are affected. Empty if they are not.
    summary: String,
    refusals: Vec<RefusingShards>,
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
    backup: BackupReport,
    /// The strict-mode summary for text output. JSON omits it, because `shards --json` has the same facts.
    #[serde(skip)]
    safety: Option<String>,
    /// The shards that would stop serving without the meta group, or `None` if witnesses are not used.
    shards_without_witnesses: Option<Vec<u32>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    plain_group: Option<PlainGroup>,
    #[serde(skip_serializing_if = "Option::is_none")]
    gateway: Option<Gateways>,
    #[serde(skip_serializing_if = "Option::is_none")]
    standby: Option<Side>,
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
    let passes = report.state == OK || args.ignore_limits && report.is_only_at_limits();
    if args.check && !passes {
        return Err(Ended::refused(format!("the cluster is {}", report.state)));
    }
    Ok(Ended::Success)
}

/// Whether to wait briefly for shards to choose their witnesses, and for a new heartbeat from each node that
/// has reported a refusal.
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
    for poll in 0..polls {
        let is_choosing =
            |it: &ShardRow| view.holds_lease(it.primary) && witnesses::lacks_witnesses(&view, it);
        let waited = RETRY_INTERVAL * poll as u32;
        if !view.topology.shards.values().any(is_choosing) && !has_refusal_older_than(&view, waited) {
            break;
        }
        tokio::time::sleep(view.poll_delay(RETRY_INTERVAL)).await;
        view = View::fetch_or_stale(client, true).await?;
    }
    Ok((View { leader_stall_ms: client.leader_stall_ms(), ..view }, members))
}

/// Returns whether a refusal was reported in a heartbeat that is at least `age` old. The refusal may have
/// ended since then, as when a script has just raised a limit.
fn has_refusal_older_than(view: &View, age: Duration) -> bool {
    let ages_ms = age.as_millis() as u64..UNREACHABLE_AFTER_MS;
    let is_old = |(node, refusal)| {
        !matches!(refusal, Refusal::ClusterDown | Refusal::NoLease)
            && view.reports.get(&node).is_some_and(|report| ages_ms.contains(&report.heartbeat_age_ms))
    };
    health::service(view).shards.iter().flat_map(ShardService::refusals_by_node).any(is_old)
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
    let mut report = StatusReport { primaries, ..build_report(&view, &members, Env::real().clock.wall()) };
    report.add_problems(Observation::fetch(client, &view, &members).await.findings(&view, Severity::Error));
    // `--check` runs as a frequent probe, and a read of the usage reports makes all nodes report more often.
    if patience == Patience::None && view.topology.level >= Level::GATEWAY {
        report.gateway = Gateways::of(&view, &client.usage(&members, &[]).await);
    }
    Ok(report)
}

const OK: &str = "ok";
const DEGRADED: &str = "degraded";
const ASKING: &str = "asking";

fn build_report(view: &View, members: &v1::MembersReply, now: UnixMs) -> StatusReport {
    let (service, mut problems) = health::assess(view, members);
    problems.extend(super::check::certificates::findings(view, members, now).0);
    let unassigned_slots = view.unassigned_slots();
    let all = usize::from(SLOTS);
    let readable = service.count_slots(|shard| shard.lease.is_held() && !shard.refuses_all_commands());
    let awaited = service.count_slots(|shard| shard.lease == Lease::Awaited && !shard.refuses_all_commands());
    StatusReport {
        state: match (readable == all, readable + awaited == all, problems.is_empty()) {
            (true, _, true) => OK,
            (true, _, false) => DEGRADED,
            (false, true, _) => ASKING,
            (false, false, _) => "down",
        },
        summary: health::verdict(view, members, &service).map(|(_, summary)| summary).unwrap_or_default(),
        refusals: RefusingShards::all(&service),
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
        nodes: Nodes::of(view, &service),
        shards: view.topology.shards.len(),
        slots: Slots {
            owned: all - unassigned_slots,
            served: service.count_slots(|shard| shard.lease.is_held()),
            refused: service.count_slots(refuses_despite_lease),
            in_doubt: service.count_slots(|shard| shard.lease == Lease::InDoubt),
            may_be_served: service
                .count_slots(|shard| matches!(shard.lease, Lease::Promises | Lease::InDoubt)),
            unassigned: unassigned_slots,
        },
        migrations: view.topology.migrations.values().map(|it| MigrationProgress::of(view, it)).collect(),
        feature_level: levels::FeatureLevel::of(view, members),
        autopilot: view.topology.autopilot.mode.name(),
        backup: BackupReport::of(view.topology.backups(), now),
        safety: in_sync::summary(view),
        shards_without_witnesses: witnesses::shards_without(view),
        plain_group: PlainGroup::of(&view.topology),
        gateway: None,
        standby: Side::of(view),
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
    /// Adds problems that the cluster state does not show, and that leave all slots readable.
    fn add_problems(&mut self, problems: Vec<Finding>) {
        if self.state == OK && !problems.is_empty() {
            self.state = DEGRADED;
        }
        self.problems.extend(problems);
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let Self { meta, nodes, slots, .. } = self;
        let leader = if meta.quorum { format!("leader {}", meta.leader) } else { "no quorum".to_owned() };
        let group = self.group.as_ref().map_or_else(|| "not founded yet".to_owned(), names::short);
        let why = if self.summary.is_empty() { String::new() } else { format!(": {}", self.summary) };
        let age = self.stale.map(|stale| format!(" ({})", stale.describe())).unwrap_or_default();
        let served = slots.served - slots.refused;
        let more = unless_zero(slots.refused, "refused") + &unless_zero(slots.in_doubt, "may be served");
        let (answer, members, term) = (meta.reachable, meta.members, meta.term);
        let mut rows = vec![
            ("state", format!("{}{why}", self.state)),
            ("cluster", format!("{group} via {}, cluster state {}{age}", self.via, self.version)),
            ("meta", format!("{answer} of {members} servers reachable, {leader}, term {term}")),
            ("nodes", nodes.line()),
            ("shards", self.shards.to_string()),
            ("slots", format!("{served} of {SLOTS} served{more}, {} owned", slots.owned)),
            ("level", self.feature_level.line()),
            ("backup", self.backup.summary()),
        ];
        rows.extend(self.plain_group.iter().map(|group| ("kind", group.line())));
        rows.extend(self.gateway.iter().map(|gateway| ("gateway", gateway.line())));
        rows.extend(self.standby.iter().map(|side| ("pair", side.line())));
        rows.extend((self.autopilot != Mode::Off.name()).then(|| ("autopilot", self.autopilot.to_owned())));
        rows.extend(self.safety.clone().map(|line| ("writes", line)));
        rows.extend(self.witnesses_line().map(|line| ("witnesses", line)));
        rows.extend(self.primaries.iter().map(PrimaryLease::row));
        rows.extend(self.migrations.iter().map(|migration| ("moving", migration.sentence())));
        rows.extend(self.problems.iter().map(|problem| ("problem", problem.lines())));
        output::lay_out_pairs(rows)
    }

    /// Returns whether nothing is wrong, except that nodes are at `maxmemory` or `maxclients`. A restart makes
    /// neither worse, and may be what raises the limit.
    fn is_only_at_limits(&self) -> bool {
        self.state == DEGRADED
            && self
                .problems
                .iter()
                .all(|problem| matches!(problem.kind, Kind::OutOfMemory | Kind::MaxClients))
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
mod tests;
