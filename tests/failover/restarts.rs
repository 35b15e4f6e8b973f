//! Tests in which a whole cluster under load is killed or loses power at once, and restarts in any order
//! (I11).
//!
//! `CAPSTAN_RESTARTS` sets the number of crashes of each kind, and `SEED` their timing and order. The 1.1 s
//! bound of `everysec` is enforced only if `CAPSTAN_RESTARTS` is set, because fsync time depends on the
//! machine. The tests mostly wait, so run them in parallel with `--test-threads 8`.

use crate::cluster::{ClusterAdmin, Shard, now};
use crate::device::apart;
use crate::load::{Ack, KEYS_EACH, Load, Outcome, counter};
use crate::returns::fill;
use crate::talk::{Talk, ask};
use crate::wired::{Disks, Links, METAS, Wired};
use capstan_proto::env::{Random, RealRandom};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

const CLIENTS: u64 = 6;
/// Interval between the writes of each client.
const PACE: Duration = Duration::from_millis(8);
/// Number of unchanging keys per shard. They make checkpoints and recoveries long enough for a crash to
/// interrupt them.
const OLD_KEYS: usize = 10_000;
/// No cluster restarts faster than this many nanoseconds, so a reply read within this time was sent before
/// the crash.
const RESTART_NANOS_MIN: u64 = 300_000_000;
/// The span of writes that `everysec` may lose. `CROWDED_MS` is the bound on a machine whose disk is slow,
/// but not quite slow enough to count as stalled.
const PROMISED_MS: u64 = 1100;
const CROWDED_MS: u64 = 11_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Crash {
    Kill,
    PowerCut,
}

struct Run {
    cluster: Wired,
    /// The shards as they were before the crash.
    shards: Vec<Shard>,
    rng: SmallRng,
    /// The ids of the current clients. Each crash uses new ones.
    clients: Range<u64>,
}

fn asked(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

impl Run {
    fn pass(&mut self, ms_max: u64) {
        let until = now() + self.rng.random_range(0..ms_max) * 1_000_000;
        self.cluster.wait("the instant has come", || now() >= until);
    }

    /// Clients at work, and a random instant at which some nodes have just begun a checkpoint.
    fn load(&mut self) -> Load {
        self.clients = self.clients.end..self.clients.end + CLIENTS;
        let load = Load::cold(&self.cluster.clients(), self.clients.clone(), PACE);
        load.wait_for(CLIENTS * KEYS_EACH / 2);
        self.pass(1000);
        for node in self.cluster.clients().into_iter().filter(|_| self.rng.random_bool(0.5)) {
            ask(node.port(), "BGREWRITEAOF");
        }
        self.pass(40);
        load
    }

    /// From when to when they died.
    fn strike(&mut self, blow: Crash, ports: &[u16], metas: &[u64]) -> Range<u64> {
        let begun = self.cluster.kill_at_once(ports, metas);
        if blow == Crash::PowerCut {
            self.cluster.cut_power(ports, || self.rng.next_u64());
        }
        begun..now()
    }

    /// Waits until all is as it was, in later epochs, and every counter has gone on.
    fn heals(&mut self, load: Load) -> Outcome {
        let members =
            |shard: &Shard| shard.replicas.iter().copied().chain([shard.primary]).collect::<BTreeSet<_>>();
        // Each question to the meta group is a process: none is asked before clients are served.
        let (cluster, back, mut after) = (&self.cluster, now(), Vec::new());
        cluster.wait("every counter has gone on", || load.has_gone_on(back));
        cluster.wait("all are whole, and serve", || {
            let nodes = cluster.nodes();
            after = cluster.shards_of(&nodes);
            nodes.iter().filter(|node| node.whole && !node.dead).count() == cluster.clients().len()
                && after.iter().filter(|shard| shard.serving).count() == self.shards.len()
        });
        let outcome = load.finish();
        for (after, before) in after.iter().zip(&self.shards) {
            assert_eq!(
                (&after.id, members(after), &after.slots),
                (&before.id, members(before), &before.slots)
            );
            assert!(
                after.epoch > before.epoch && after.config_epoch > before.config_epoch,
                "I3: {after:?} after {before:?}"
            );
            let old = ask(after.primary, "KEYS *old*").split(' ').count() - 1;
            assert_eq!(old, OLD_KEYS, "of shard {}", after.number);
            // The data does not grow with the rounds. Those of other shards are answered with MOVED.
            let mut primary = Talk::to(after.primary);
            self.counters().for_each(|(client, key)| primary.say(&format!("DEL {}", counter(client, key))));
            self.counters().for_each(|_| drop(primary.hear()));
        }
        self.shards = after;
        outcome
    }

    fn counters(&self) -> impl Iterator<Item = (u64, u64)> {
        self.clients.clone().flat_map(|client| (0..KEYS_EACH).map(move |key| (client, key)))
    }

    /// Every machine, and every other time once more while they come back. How many writes are lost, and of
    /// how many ms.
    fn of_all(&mut self, blow: Crash) -> (u64, u64) {
        let load = self.load();
        let ports: Vec<u16> = self.cluster.clients().iter().map(|node| node.port()).collect();
        let (metas, mut blows) = (Vec::from_iter(1..=METAS), Vec::new());
        for again in 0..self.rng.random_range(1..=2) {
            let span = [50, 1500][self.rng.random_range(0..2_usize)];
            self.pass(1 + again * span);
            blows.push(self.strike(blow, &ports, &metas));
            let mut order = Vec::from_iter(0..ports.len() + metas.len());
            order.shuffle(&mut self.rng);
            for at in order {
                self.pass(span / 5);
                match ports.get(at) {
                    Some(port) => self.cluster.start_again(*port),
                    None => self.cluster.start_meta(metas[at - ports.len()]),
                }
            }
        }
        let outcome = self.heals(load);
        let age = |ack: &Ack| {
            // A client tries again while all are down: what it began before one blow may be lost by the next.
            let blow = blows.iter().find(|blow| ack.at <= blow.end + RESTART_NANOS_MIN).or(blows.last());
            let blow = blow.filter(|blow| ack.sent <= blow.end).expect("nothing is lost after the last blow");
            blow.start.saturating_sub(ack.at).div_ceil(1_000_000)
        };
        let gone = outcome.gone();
        (outcome.lost().max(gone.len() as u64), gone.iter().map(age).max().unwrap_or_default())
    }

    /// The machine of each primary loses power. How many writes are lost, and of how many ms: none that a
    /// replica had.
    fn of_primaries(&mut self) -> (u64, u64) {
        let (before, load) = (self.shards.clone(), self.load());
        let ports = Vec::from_iter(before.iter().map(|shard| shard.primary));
        let blow = self.strike(Crash::PowerCut, &ports, &[]);
        let mut had = BTreeMap::new();
        for shard in &before {
            let mut replica = Talk::to(shard.replicas[0]);
            replica.ask("READONLY");
            for which in self.counters() {
                let value = replica.ask(&format!("GET {}", counter(which.0, which.1))).parse::<u64>();
                // Once it leads, its counters go on.
                had.extend(
                    value.ok().filter(|_| replica.ask("ROLE").contains("slave")).map(|value| (which, value)),
                );
            }
        }
        ports.iter().for_each(|port| self.cluster.start_again(*port));
        let gone = self.heals(load).gone();
        assert!(
            gone.iter().all(|ack| had.get(&ack.counter) < Some(&ack.value)),
            "a replica had it: {gone:?}"
        );
        (
            gone.len() as u64,
            gone.last().map_or(0, |ack| blow.start.saturating_sub(ack.at).div_ceil(1_000_000)),
        )
    }
}

/// What all rounds have cost: writes in all, and the most milliseconds of them.
fn rounds(name: &str, disks: Disks, blow: impl Fn(&mut Run) -> (u64, u64)) -> (u64, u64) {
    let seed = asked("SEED").unwrap_or_else(|| RealRandom.u64());
    println!("{name}: SEED={seed}");
    let cluster = Wired::on(disks, 3, 1, Links::Direct);
    cluster.require_disk_faults();
    let shards = Vec::from_iter((1..=3).map(|number| cluster.shard(number)));
    shards.iter().for_each(|shard| fill(shard, "old", OLD_KEYS));
    let mut run = Run { cluster, shards, rng: SmallRng::seed_from_u64(seed), clients: 0..0 };
    let (rounds, mut all, mut most) = (asked("CAPSTAN_RESTARTS").unwrap_or(1), 0, 0);
    for round in 1..=rounds {
        let (lost, ms) = blow(&mut run);
        println!("{name} {round}: {lost} lost, of {ms} ms");
        (all, most) = (all + lost, most.max(ms));
    }
    println!("{name}: {all} lost in {rounds} rounds\nworst {name}:lost {most}");
    (all, most)
}

fn loses_nothing(name: &str, disks: Disks, blow: Crash) {
    rounds(name, disks, |run| {
        let lost = run.of_all(blow);
        assert_eq!(lost, (0, 0), "{:#?}", run.cluster.history());
        lost
    });
}

fn loses_the_last_second(name: &str, disks: Disks) {
    let (_, ms) = rounds(name, disks, |run| run.of_all(Crash::PowerCut));
    assert!(
        ms <= asked("CAPSTAN_RESTARTS").map_or(CROWDED_MS, |_| PROMISED_MS),
        "{ms} ms of writes are lost"
    );
}

#[test]
#[ignore = "slow"]
fn with_always_a_kill_of_everything_loses_nothing() {
    loses_nothing("kill-always", Disks::Synced("always"), Crash::Kill);
}

#[test]
#[ignore = "slow"]
fn with_everysec_a_kill_of_everything_loses_nothing() {
    loses_nothing("kill-everysec", Disks::Synced("everysec"), Crash::Kill);
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn with_always_a_power_cut_of_everything_loses_nothing() {
    loses_nothing("power-cut-always", Disks::Faulty("always"), Crash::PowerCut);
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn with_everysec_a_power_cut_of_everything_loses_the_last_second() {
    loses_the_last_second("power-cut-everysec", Disks::Faulty("everysec"));
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn with_always_a_power_cut_of_the_primaries_loses_only_what_their_replicas_lack() {
    rounds("primaries-always", Disks::Faulty("always"), Run::of_primaries);
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn with_everysec_a_power_cut_of_the_primaries_loses_only_what_their_replicas_lack() {
    rounds("primaries-everysec", Disks::Faulty("everysec"), Run::of_primaries);
}

#[test]
#[ignore = "needs root"]
fn power_cut_on_real_devices_stays_within_the_loss_limits() {
    apart(|| {
        loses_nothing("device-always", Disks::Devices("always"), Crash::PowerCut);
        loses_the_last_second("device-everysec", Disks::Devices("everysec"));
    });
}
