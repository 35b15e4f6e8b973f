//! A thousand nodes under three meta servers (Capstan only). Measures the idle leader's CPU, the time for a
//! change to reach the last node, and recovery after half of all primaries are killed at once.
//!
//! Four processes run a quarter of the nodes each: the primaries of each half of the shards, and the replicas
//! of each half. They share this machine with the meta servers, so all times include waiting for a core.

pub(crate) mod crowd;
mod fleet;
pub(crate) mod large;
mod metas;
pub(crate) mod overload;
mod stand_ins;

use crate::proc::Cpu;
use crate::report::{Row, short};
use crate::stats::median;
use bytes::Bytes;
use capstan_proto::env::{BootInstant, Clock, Random, RealClock, RealNet, RealRandom};
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1::{self, verb::Verb};
use capstan_proto::settings::RESTART_WAIT;
use capstan_proto::slot::SLOTS;
use capstan_proto::timing::LEASE_TTL_DEFAULT_MS;
use capstan_testkit::process::{free_port, wait_until};
use crowd::{Crowd, Members, Wanted};
use metas::Metas;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

const LEADER_CORES_MAX: f64 = 0.35;
const CHANGE_MS_MAX: f64 = 250.0;
const REPLACED_S_MAX: f64 = 2.0;
/// Interval between the starts of consecutive changes.
const CHANGE_INTERVAL: Duration = Duration::from_millis(250);
/// The kinds of change, used in rotation.
const KINDS: [&str; 4] = ["a node is drained", "a setting", "a drain ends", "a slot begins to move"];

/// The options of the `thousand` scenario.
#[derive(clap::Args, Debug, Clone, Copy)]
pub(crate) struct Plan {
    /// Number of data nodes, two per shard; rounded down to a multiple of four.
    #[arg(long, default_value_t = Self::FULL.nodes, value_parser = clap::value_parser!(u32).range(4..=2000))]
    nodes: u32,
    /// Number of changes to time.
    #[arg(long, default_value_t = Self::FULL.changes, value_parser = clap::value_parser!(u32).range(4..=10_000))]
    changes: u32,
    /// Seconds for which the idle leader is measured.
    #[arg(long, default_value_t = Self::FULL.rest, value_parser = clap::value_parser!(u64).range(1..))]
    rest: u64,
}

impl Plan {
    pub(crate) const FULL: Self = Self { nodes: 1000, changes: 100, rest: 5 };
    /// Enough nodes that watches spread across servers and changes are sent together.
    pub(crate) const SMALL: Self = Self { nodes: 160, changes: 8, rest: 1 };
}

/// The primaries of half the shards, and their replicas.
struct Half {
    primaries: Crowd,
    replicas: Crowd,
}

struct Cluster {
    halves: [Half; 2],
    metas: Metas,
}

/// Fails if anything else has failed over than what was killed.
pub(crate) fn run(binary: &Path, plan: Plan, say: &mut dyn FnMut(String)) -> io::Result<Vec<Row>> {
    RealNet::raise_descriptors()?;
    let (dir, began) = (tempfile::tempdir()?, RealClock.boot());
    let metas = Metas::start(binary)?;
    let (list, port, count) = (metas.list.clone(), free_port()?, plan.nodes / 4);
    let net = 1 + (RealRandom.u64() % 250) as u8;
    let crowd = |at: u8| {
        Crowd::start(Members { first: Ipv4Addr::new(127, net, 4 * at, 1), port, count }, &list, dir.path())
    };
    let half = |at| io::Result::Ok(Half { primaries: crowd(at)?, replicas: crowd(at + 1)? });
    let mut cluster = Cluster { halves: [half(0)?, half(2)?], metas };
    cluster.form()?;
    say(format!("{} nodes serve in {} shards after {} s", 4 * count, 2 * count, short(seconds(began))));
    let term = cluster.metas.led()?.term;
    let mut rows = vec![cluster.at_rest(Duration::from_secs(plan.rest))?, cluster.changes(plan.changes)?];

    cluster.halves[0].primaries.kill()?;
    let proved = RealClock.boot();
    cluster.metas.tell_deaths(&cluster.halves[0].primaries.incarnations)?;
    rows.push(cluster.replaced(0, proved, "with proof", REPLACED_S_MAX)?);

    // They come back as replicas: the second blow hits as large a cluster.
    cluster.halves[0].primaries = crowd(0)?;
    cluster.halves[0].primaries.until(Wanted::Whole)?;
    cluster.until_known(cluster.metas.led()?.topology.version.index)?;
    let (killed, lease) = (RealClock.boot(), Duration::from_millis(LEASE_TTL_DEFAULT_MS));
    cluster.halves[1].primaries.kill()?;
    rows.push(cluster.replaced(1, killed, "without proof", lease.as_secs_f64() + REPLACED_S_MAX)?);

    let led = cluster.metas.led()?;
    say(format!("elections of a meta leader meanwhile: {}", led.term - term));
    match led.topology.shards.values().filter(|shard| shard.epoch.0 != 2).count() {
        0 => Ok(rows),
        others => Err(io::Error::other(format!("{others} shards have not failed over exactly once"))),
    }
}

impl Cluster {
    /// The primary and the replica that each shard begins with. A shard has the id of that primary.
    fn pairs(&self) -> Vec<(Bytes, Bytes)> {
        let bytes = |node: &NodeId| Bytes::copy_from_slice(&node.0);
        let pairs = self
            .halves
            .iter()
            .flat_map(|half| half.primaries.incarnations.iter().zip(&half.replicas.incarnations));
        pairs.map(|((primary, _), (replica, _))| (bytes(primary), bytes(replica))).collect()
    }

    fn crowds(&mut self) -> impl Iterator<Item = &mut Crowd> {
        self.halves.iter_mut().flat_map(|half| [&mut half.primaries, &mut half.replicas])
    }

    fn until_known(&mut self, index: u64) -> io::Result<()> {
        self.crowds().try_for_each(|crowd| crowd.until(Wanted::At(index)))
    }

    fn form(&mut self) -> io::Result<()> {
        for verbs in founding(&self.pairs()) {
            self.until_known(self.metas.commit(verbs)?)?;
        }
        for half in &mut self.halves {
            half.replicas.until(Wanted::Whole)?;
            half.primaries.until(Wanted::Serving)?;
        }
        self.until_known(self.metas.led()?.topology.version.index)
    }

    fn at_rest(&mut self, rest: Duration) -> io::Result<Row> {
        let mut pids = vec![self.metas.led()?.pid];
        pids.extend(self.crowds().map(|crowd| crowd.pid()));
        let look = || pids.iter().map(|pid| Cpu::of(*pid)).collect::<io::Result<Vec<_>>>();
        let (began, before) = (RealClock.boot(), look()?);
        wait_until(rest, || false);
        let (took, after) = (seconds(began), look()?);
        let cores: Vec<f64> =
            after.iter().zip(&before).map(|(a, b)| a.since(b) as f64 / 1e9 / took).collect();
        let notes = vec![format!("all nodes together: {} cores", short(cores[1..].iter().sum()))];
        let row = Row { notes, ..row("the leader at rest", "cores", cores[0], LEADER_CORES_MAX) };
        Ok(row.captioned(("idle", "CPU of the meta leader, in cores"), "Idle cluster"))
    }

    /// Each is timed from before it is asked for, which is earlier than its commit.
    fn changes(&mut self, count: u32) -> io::Result<Row> {
        let (pairs, mut took) = (self.pairs(), Vec::new());
        for number in 0..count as usize {
            let asked = RealClock.boot();
            self.until_known(self.metas.commit([change(&pairs, number)])?)?;
            took.push(1e3 * seconds(asked));
            wait_until(asked.after(CHANGE_INTERVAL).since(RealClock.boot()), || false);
        }
        let note = |(at, kind)| {
            let own: Vec<f64> = took.iter().copied().skip(at).step_by(KINDS.len()).collect();
            let slowest = own.iter().copied().fold(0.0, f64::max);
            format!("{kind}: median {}, slowest {}", short(median(&own)), short(slowest))
        };
        let notes = KINDS.iter().enumerate().map(note).collect();
        took.sort_by(f64::total_cmp);
        let p99 = took[(99 * took.len()).div_ceil(100) - 1];
        let row = Row { notes, ..row("to the last watcher, p99", "ms", p99, CHANGE_MS_MAX) };
        let topic = ("change", "Time from a change request until the last node has applied it, in ms");
        Ok(row.captioned(topic, format!("p99 of {count} changes")))
    }

    /// Until the last replica of a half is a primary under a lease.
    fn replaced(&mut self, half: usize, since: BootInstant, how: &str, bound: f64) -> io::Result<Row> {
        let successors = &mut self.halves[half].replicas;
        successors.until(Wanted::Serving)?;
        let name = format!("{} replaced {how}", successors.incarnations.len());
        let topic = ("failover", "Time to replace primaries that are killed at once, in seconds");
        let label = name.replace("replaced", "primaries,").replace("proof", "exit reports");
        Ok(row(&name, "s", seconds(since), bound).captioned(topic, label))
    }
}

/// Returns the three rounds of changes that make a shard of each pair of a primary and a replica.
fn founding(pairs: &[(Bytes, Bytes)]) -> [Vec<Verb>; 3] {
    let founds = |(node, _): (Bytes, Bytes)| v1::JoinVerb { new_shard: node.clone(), node, shard: None };
    let owns = |(at, (shard, _))| {
        let (first, next) = (first_slot(at, pairs.len()), first_slot(at + 1, pairs.len()));
        v1::AddSlotsVerb { shard, runs: vec![v1::SlotRun { first, last: next - 1, owner: None }] }
    };
    let follows = |(shard, node)| v1::JoinVerb { node, shard: Some(shard), new_shard: Bytes::new() };
    let each = || pairs.iter().cloned();
    [
        each().map(founds).map(Verb::Join).collect(),
        each().enumerate().map(owns).map(Verb::AddSlots).collect(),
        each().map(follows).map(Verb::Join).collect(),
    ]
}

fn first_slot(shard: usize, shards: usize) -> u32 {
    (shard * usize::from(SLOTS) / shards) as u32
}

/// One of each of the [`KINDS`] for a shard, then for the next.
fn change(pairs: &[(Bytes, Bytes)], number: usize) -> Verb {
    let turn = number / KINDS.len();
    let at = turn % pairs.len();
    let (shard, replica) = pairs[at].clone();
    let slot = first_slot(at, pairs.len()) + (turn / pairs.len()) as u32;
    match number % KINDS.len() {
        0 => Verb::Drain(v1::DrainVerb { node: replica, end: false }),
        1 => Verb::SetSetting(v1::Setting {
            name: RESTART_WAIT.to_owned(),
            value: (10_001 + turn).to_string(),
        }),
        2 => Verb::Drain(v1::DrainVerb { node: replica, end: true }),
        _ => Verb::BeginMigration(v1::Migration {
            id: Some(v1::MigrationId { source: shard, attempt: 0 }),
            target: Some(pairs[(at + pairs.len() / 2) % pairs.len()].0.clone()),
            slots: vec![v1::SlotRun { first: slot, last: slot, owner: None }],
            ..v1::Migration::default()
        }),
    }
}

fn seconds(since: BootInstant) -> f64 {
    RealClock.boot().since(since).as_secs_f64()
}

fn row(name: &str, unit: &'static str, result: f64, bound: f64) -> Row {
    Row { bound: Some(bound), ..Row::single(name.to_owned(), unit, result) }
}
