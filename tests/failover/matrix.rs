//! The crash matrix of slot migration with real processes: one cluster, and one migration for each fault in
//! each phase.
//!
//! The servers need no test hooks. The relays between them keep a migration in its phase by withholding the
//! message that would end the phase. Once the cluster shows the phase, the fault is injected and the withheld
//! message is delivered late. `CAPSTAN_MATRIX_RUNS` sets the number of runs and `CAPSTAN_MATRIX_FROM` the
//! first one. 49 runs cover every cell.

use crate::cluster::{ClusterAdmin, SHORT_LEASE_MS, Shard, alive, signal};
use crate::load::{Load, Outcome};
use crate::pauses::address;
use crate::wired::{Links, Wired};
use capstan_proto::slot::Slot;
use capstan_tests::matrix::{Cell, Hit, MigrationFault, Phase, Side, table};
use capstan_tests::process::wait_until;
use capstan_tests::proxy::Link;
use capstan_tests::wire::{Wire, encode, number};
use rustix::process::Signal;
use serde_json::Value;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Default number of runs.
const RUNS: u64 = 3;
/// The slots that move back and forth.
const MOVING: RangeInclusive<u16> = 0..=2047;
/// Number of lists that are written at the start and never changed.
const OLD_KEYS: usize = 2000;
const OLD_ELEMENTS: [&str; 3] = ["one", "two", "and a third that makes the copy more than one message long"];
const CLIENTS: u64 = 8;
/// Timeout for the cluster to show a phase. Leases and pauses expire, so a migration cannot be held for
/// longer. On a timeout, the next migration is tried.
const PHASE_TIMEOUT: Duration = Duration::from_secs(4);
const MISSES_MAX: u32 = 10;
/// Maximum time span of lost writes. A failover loses at most half a second of writes, and their replies may
/// reach clients up to half a second later.
const LOST_MS: u64 = 1000;

/// The prefixes of messages between the two primaries (`node/engine/src/replication/wire/migration.rs`):
/// version, magic, kind.
const WISH: &[u8] = &[2, 0xC9, 8, 0];
pub(crate) const END: &[u8] = &[2, 0xC9, 13, 0];
const TAKEN: &[u8] = &[2, 0xC9, 14, 0];
/// The line that a target logs when it and its replica have all keys.
const IMPORT_COMPLETE: &str = "imported all keys";

#[test]
#[ignore = "slow"]
fn migration_is_atomic_for_any_crash_in_any_phase() {
    let asked = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = asked("CAPSTAN_MATRIX_FROM").unwrap_or(0);
    let runs = first..first + asked("CAPSTAN_MATRIX_RUNS").unwrap_or(RUNS);
    let mut matrix = Matrix::start();
    let hit = |run| {
        let cell = Cell::of(run);
        println!("run {run}: {cell:?}");
        (0..MISSES_MAX).find_map(|_| matrix.run(cell)).expect("a move is seen in that phase")
    };
    println!("{}", table(&runs.map(hit).collect::<Vec<Hit>>()));
    matrix.cluster.nobody_served_twice();
}

/// The two shards. The source is the one that currently owns the slots.
#[derive(Debug, PartialEq, Eq)]
struct Sides {
    source: Shard,
    target: Shard,
}

impl Sides {
    const fn of(&self, side: Side) -> &Shard {
        match side {
            Side::Source => &self.source,
            Side::Target => &self.target,
        }
    }
}

struct Matrix {
    cluster: Wired,
    old: Vec<String>,
    /// Number of migrations so far. Each one uses its own clients.
    moves: u64,
}

impl Matrix {
    fn start() -> Self {
        let cluster = Wired::start(2, 1, Links::Relayed);
        cluster.set_lease(SHORT_LEASE_MS);
        let old = (0..).map(|n| format!("old-{n}.")).filter(|key| MOVING.contains(&slot(key)));
        let matrix = Self { cluster, old: old.take(OLD_KEYS).collect(), moves: 0 };
        let pushes = matrix.old.iter().map(|key| encode(&[&["RPUSH", key][..], &OLD_ELEMENTS].concat()));
        let replies = ask(matrix.sides().source.primary, pushes).expect("it serves");
        assert!(replies.iter().all(|reply| number(reply) == Some(3)));
        matrix.until_keys_are_at_their_owner();
        matrix
    }

    /// One move under load, and the blow if it was seen in its phase.
    fn run(&mut self, cell: Cell) -> Option<Hit> {
        self.moves += 1;
        let clients = self.moves * CLIENTS..(self.moves + 1) * CLIENTS;
        let load = Load::paced(&self.cluster.clients(), clients, Duration::from_millis(1));
        let before = self.sides();
        let is_hit = self.keep_in(cell.phase, &before);
        match is_hit {
            true => self.strike(cell.blow, &before),
            false => println!("the move was not seen in that phase"),
        }
        self.cluster.cuts.mend();
        let is_over = || self.cluster.json(&["migrations"]) == Some(Value::Array(Vec::new()));
        self.cluster.wait("the move is over", is_over);
        self.cluster.wait_until_whole();
        self.until_keys_are_at_their_owner();
        load.wait_for(400);
        let (outcome, after) = (load.finish(), self.sides());
        let moved = after.source.number == before.target.number;
        assert!(moved || !is_hit || cell.phase < Phase::Committed, "a commit was taken back");
        only_failovers_have_lost(&outcome, is_hit.then_some(cell), &before, &after);
        is_hit.then(|| Hit { cell, moved, acknowledged: outcome.acked, lost: outcome.lost() })
    }

    /// Begins a move and stops it in a phase. Says whether the cluster shows it there.
    fn keep_in(&self, phase: Phase, Sides { source, target }: &Sides) -> bool {
        let (cluster, cuts) = (&self.cluster, &self.cluster.cuts);
        // In the middle of the copy, whether that goes by lanes or by slots.
        let middle = self.old.iter().find(|key| slot(key) % 64 == 40 && (1000..1500).contains(&slot(key)));
        cuts.stop_before(match phase {
            Phase::Begun => WISH,
            Phase::Copying => middle.expect("there are many keys").as_bytes(),
            Phase::Following => TAKEN,
            Phase::LetGo | Phase::Whole | Phase::Committed | Phase::Freeing => END,
        });
        let times_whole = || cluster.log(target.primary).matches(IMPORT_COMPLETE).count();
        let whole_before = times_whole();
        let (from, to) = (source.number.to_string(), target.number.to_string());
        let slots = format!("{}-{}", MOVING.start(), MOVING.end());
        let begin = || cluster.succeeds(&["move-slots", &from, &to, &slots, "--no-wait"]);
        cluster.wait("the slots begin to move", begin);
        let shows = |what: &dyn Fn() -> bool| wait_until(PHASE_TIMEOUT, what);
        if !shows(&|| cuts.has_stopped() && self.phase() == Some(phase.min(Phase::LetGo))) {
            return false;
        }
        match phase {
            Phase::Begun | Phase::Copying | Phase::Following | Phase::LetGo => true,
            Phase::Whole => {
                cuts.cut_only(&[Link::Meta(target.primary)]);
                shows(&|| times_whole() > whole_before) && self.phase().is_some()
            }
            Phase::Committed => {
                cuts.cut_only(&[Link::Meta(source.primary)]);
                shows(&|| self.sides().source.number == target.number) && keys(source.primary) > Some(0)
            }
            Phase::Freeing => {
                cuts.cut_only(&[Link::Peers(source.replicas[0])]);
                shows(&|| keys(source.primary) == Some(0)) && keys(source.replicas[0]) > Some(0)
            }
        }
    }

    /// How far the move is by what the meta group has heard.
    fn phase(&self) -> Option<Phase> {
        let all = self.cluster.json(&["migrations"])?;
        let shown = all.get(0)?;
        Some(match (shown["keys"].as_u64()?, shown["keys_expected"].as_u64()?) {
            _ if shown["phase"] == "changes hands" => Phase::LetGo,
            (0, _) => Phase::Begun,
            (keys, expected) if keys < expected => Phase::Copying,
            _ => Phase::Following,
        })
    }

    /// Returns when the cluster has noticed it.
    fn strike(&mut self, blow: MigrationFault, sides: &Sides) {
        let cluster = &mut self.cluster;
        match blow {
            MigrationFault::Kill(side) => kill(cluster, sides.of(side).primary),
            MigrationFault::KillReplica(side) => kill(cluster, sides.of(side).replicas[0]),
            MigrationFault::KillMetaLeader => {
                let leader = cluster.meta_leader();
                cluster.kill_meta(leader);
                cluster.cuts.mend();
                cluster.wait("another meta leader", || cluster.meta_leader() != leader);
                cluster.start_meta(leader);
            }
            MigrationFault::Cut(side) => {
                let Shard { number, primary, .. } = *sides.of(side);
                cluster.cuts.cut_only(&[Link::Meta(primary), Link::Peers(primary)]);
                let successor = sides.of(side).replicas[0];
                let role = || ask(successor, [encode(&["ROLE"])].into_iter()).unwrap_or_default().concat();
                cluster.wait("its replica leads", || String::from_utf8_lossy(&role()).contains("master"));
                assert_eq!(cluster.shard(number).primary, successor);
            }
        }
    }

    /// The shards as they are now. Asserts that the slots have one owner (I9).
    fn sides(&self) -> Sides {
        let is_shown = |shards: &Vec<Shard>| shards.first().is_some_and(|shard| shard.primary != 0);
        let mut shards = self.cluster.wait_for("the shards", || Some(self.cluster.shards()).filter(is_shown));
        shards.sort_by_key(|shard| !shard.owns(*MOVING.start()));
        let [source, target] = <[Shard; 2]>::try_from(shards).expect("two shards");
        assert!(MOVING.into_iter().all(|slot| source.owns(slot)), "a part has moved: {source:?}");
        Sides { source, target }
    }

    /// Both nodes of the owner have every old key as it was written, and the other two have no key of these
    /// slots.
    fn until_keys_are_at_their_owner(&self) {
        let Sides { source, target } = self.sides();
        for port in [source.primary, source.replicas[0]] {
            let reads = || self.old.iter().map(|key| encode(&["LRANGE", key, "0", "-1"]));
            let is_whole = || ask(port, reads()) == Some(vec![encode(&OLD_ELEMENTS); OLD_KEYS]);
            self.cluster.wait(&format!("node {port} has the old keys"), is_whole);
        }
        for port in [target.primary, target.replicas[0]] {
            self.cluster.wait(&format!("node {port} has freed the slots"), || keys(port) == Some(0));
        }
    }
}

/// Kills a worker with SIGKILL, and waits until its next incarnation has registered.
fn kill(cluster: &Wired, port: u16) {
    let (worker, incarnation) = (cluster.worker(port), cluster.node(port).incarnation);
    signal(worker, Signal::KILL);
    cluster.wait("the worker has ended", || !alive(worker));
    cluster.cuts.mend();
    cluster.wait_for_worker_other_than(port, worker);
    cluster.wait_for_restart(port, incarnation);
}

/// Asserts that a write is lost only with a primary that has served its key and was replaced, and none by the
/// move.
fn only_failovers_have_lost(outcome: &Outcome, cell: Option<Cell>, before: &Sides, after: &Sides) {
    let replaced = |old: &Shard| {
        [&after.source, &after.target].iter().any(|new| new.number == old.number && new.epoch != old.epoch)
    };
    // For the last phase a replica is kept behind on purpose.
    if cell.is_some_and(|cell| cell.phase != Phase::Freeing) {
        assert!(outcome.lost_ms() <= LOST_MS, "the writes of {} ms are lost", outcome.lost_ms());
    }
    let committed = cell.map(|cell| cell.phase >= Phase::Committed);
    for key in outcome.lost.keys() {
        let may = match (MOVING.contains(&slot(key)), committed) {
            (true, Some(true)) => replaced(&before.target),
            (true, Some(false)) => replaced(&before.source),
            (true, None) => replaced(&before.source) || replaced(&before.target),
            (false, _) => {
                [&before.source, &before.target].iter().any(|it| it.owns(slot(key)) && replaced(it))
            }
        };
        assert!(may, "I9: no failover explains what {key} has lost: {outcome:?}");
    }
}

fn slot(key: &str) -> u16 {
    Slot::of_key(key.as_bytes()).number()
}

/// How many keys a node holds in the slots that move.
fn keys(port: u16) -> Option<i64> {
    let counts = MOVING.map(|slot| encode(&["CLUSTER", "COUNTKEYSINSLOT", &slot.to_string()]));
    ask(port, counts)?.iter().map(|reply| number(reply)).sum()
}

/// What a node answers a client that has said READONLY.
fn ask(port: u16, commands: impl Iterator<Item = Vec<u8>>) -> Option<Vec<Vec<u8>>> {
    let mut wire = Wire::connect(address(port)).ok()?;
    wire.ask(&["READONLY"]).ok()?;
    let mut replies = Vec::new();
    // So many at a time fit into the sockets.
    for some in commands.collect::<Vec<_>>().chunks(256) {
        wire.send(&some.concat()).ok()?;
        for _ in some {
            replies.push(wire.reply().ok()?);
        }
    }
    Some(replies)
}
