//! A whole cluster under load is killed at once, or loses power, and comes back in any order (I11).
//!
//! `CAPSTAN_RESTARTS` says how often each blow falls, `SEED` when and in which order. Only a run that asks for a number holds
//! `everysec` to its 1.1 s: how long a sync takes is the machine's doing.

use crate::cluster::{Asked, Shard, now};
use crate::load::{Ack, KEYS_EACH, Load, Outcome, counter};
use crate::returns::fill;
use crate::talk::{Talk, ask};
use crate::wired::{Disks, Links, METAS, Wired};
use capstan_proto::env::{Random, RealRandom, cut_power};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, RngCore, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

const CLIENTS: u64 = 6;
/// Keys of each shard that nobody changes: checkpoints and recoveries take long enough to be hit.
const OLD_KEYS: usize = 10_000;
/// What `everysec` may lose; and on a machine whose disk is only just not sick.
const PROMISED_MS: u64 = 1100;
const CROWDED_MS: u64 = 11_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Blow {
    Kill,
    PowerCut,
}

struct Run {
    cluster: Wired,
    dice: SmallRng,
    /// Each blow has clients of its own.
    clients: Range<u64>,
}

fn asked(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

impl Run {
    fn pass(&mut self, ms_max: u64) {
        let until = now() + self.dice.gen_range(0..ms_max) * 1_000_000;
        self.cluster.wait("the instant has come", || now() >= until);
    }

    /// Clients at work, and a random instant at which some nodes have just begun a checkpoint.
    fn load(&mut self) -> Load {
        self.clients = self.clients.end..self.clients.end + CLIENTS;
        let load = Load::paced(&self.cluster.clients(), self.clients.clone(), Duration::from_millis(1));
        self.pass(1000);
        for node in self.cluster.clients().into_iter().filter(|_| self.dice.gen_bool(0.5)) {
            ask(node.port(), "BGREWRITEAOF");
        }
        self.pass(40);
        load
    }

    /// From when to when they died.
    fn strike(&mut self, blow: Blow, ports: &[u16], metas: &[u64]) -> Range<u64> {
        let begun = now();
        self.cluster.kill_at_once(ports, metas);
        for port in ports.iter().filter(|_| blow == Blow::PowerCut) {
            cut_power(&self.cluster.dir(*port), self.dice.next_u64()).expect("its files");
        }
        begun..now()
    }

    /// Waits until all is as it was, in later epochs, and every counter has gone on.
    fn heals(&self, before: &[Shard], load: Load) -> Outcome {
        let members =
            |shard: &Shard| shard.replicas.iter().copied().chain([shard.primary]).collect::<BTreeSet<_>>();
        let after: Vec<Shard> =
            before.iter().map(|shard| self.cluster.wait_for_another_epoch(shard)).collect();
        self.cluster.wait_until_whole();
        load.wait_for(4 * CLIENTS * KEYS_EACH);
        let outcome = load.finish();
        for (after, before) in after.iter().zip(before) {
            assert_eq!(members(&self.cluster.shard(after.number)), members(before));
            let old = ask(after.primary, "KEYS *old*").split(' ').count() - 1;
            assert_eq!(old, OLD_KEYS, "of shard {}", after.number);
        }
        outcome
    }

    /// Every machine, and every other time once more while they come back. How many writes are lost, and of how many ms.
    fn of_all(&mut self, blow: Blow) -> (u64, u64) {
        let (before, load) = ([1, 2, 3].map(|number| self.cluster.shard(number)), self.load());
        let ports: Vec<u16> = self.cluster.clients().iter().map(|node| node.port()).collect();
        let (metas, mut blows) = (Vec::from_iter(1..=METAS), Vec::new());
        for again in 0..self.dice.gen_range(1..=2) {
            let span = [50, 1500][self.dice.gen_range(0..2_usize)];
            self.pass(1 + again * span);
            blows.push(self.strike(blow, &ports, &metas));
            let mut order = Vec::from_iter(0..ports.len() + metas.len());
            order.shuffle(&mut self.dice);
            for at in order {
                self.pass(span / 5);
                match ports.get(at) {
                    Some(port) => self.cluster.start_again(*port),
                    None => self.cluster.start_meta(metas[at - ports.len()]),
                }
            }
        }
        let outcome = self.heals(&before, load);
        let age = |ack: &Ack| {
            let blow =
                blows.iter().find(|blow| ack.sent <= blow.end).expect("nothing is lost after the last blow");
            blow.start.saturating_sub(ack.at).div_ceil(1_000_000)
        };
        let gone = outcome.gone();
        (outcome.lost().max(gone.len() as u64), gone.iter().map(age).max().unwrap_or_default())
    }

    /// The machine of each primary loses power. How many writes are lost: none that a replica had.
    fn of_primaries(&mut self) -> usize {
        let (before, load) = ([1, 2, 3].map(|number| self.cluster.shard(number)), self.load());
        let ports = before.each_ref().map(|shard| shard.primary);
        self.strike(Blow::PowerCut, &ports, &[]);
        let mut had = BTreeMap::new();
        for shard in &before {
            let mut replica = Talk::to(shard.replicas[0]);
            replica.ask("READONLY");
            for which in self.clients.clone().flat_map(|client| (0..KEYS_EACH).map(move |key| (client, key)))
            {
                let value = replica.ask(&format!("GET {}", counter(which.0, which.1))).parse::<u64>();
                // Once it leads, its counters go on.
                had.extend(
                    value.ok().filter(|_| replica.ask("ROLE").contains("slave")).map(|value| (which, value)),
                );
            }
        }
        ports.iter().for_each(|port| self.cluster.start_again(*port));
        let gone = self.heals(&before, load).gone();
        assert!(
            gone.iter().all(|ack| had.get(&ack.counter) < Some(&ack.value)),
            "a replica had it: {gone:?}"
        );
        gone.len()
    }
}

/// The most that a power cut of every machine has cost: writes, and milliseconds of them.
fn restarts(policy: &'static str) -> (u64, u64) {
    let seed = asked("SEED").unwrap_or_else(|| RealRandom.u64());
    println!("SEED={seed}");
    let cluster = Wired::on(Disks::Ailing(policy), 3, 1, Links::Direct);
    (1..=3).for_each(|number| fill(&cluster.shard(number), "old", OLD_KEYS));
    let (can_cut, mut most) = (cluster.can_ail(), (0, 0));
    let mut run = Run { cluster, dice: SmallRng::seed_from_u64(seed), clients: 0..0 };
    for round in 1..=asked("CAPSTAN_RESTARTS").unwrap_or(1) {
        assert_eq!(run.of_all(Blow::Kill), (0, 0), "{:#?}", run.cluster.history());
        println!("{policy} {round}: all killed, 0 lost");
        if can_cut {
            let ((lost, ms), lacked) = (run.of_all(Blow::PowerCut), run.of_primaries());
            println!(
                "{policy} {round}: power cut of all, {lost} lost, of {ms} ms; of the primaries, {lacked} lost"
            );
            most = (most.0.max(lost), most.1.max(ms));
        }
    }
    println!("worst power-cut-{policy}:lost {}", most.1);
    most
}

#[test]
fn with_always_neither_a_kill_nor_a_power_cut_of_everything_loses_a_write() {
    assert_eq!(restarts("always"), (0, 0));
}

#[test]
fn with_everysec_a_kill_of_everything_loses_nothing_and_a_power_cut_the_last_second() {
    let (_, ms) = restarts("everysec");
    assert!(
        ms <= asked("CAPSTAN_RESTARTS").map_or(CROWDED_MS, |_| PROMISED_MS),
        "{ms} ms of writes are lost"
    );
}
