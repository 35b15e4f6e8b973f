//! Key-by-key moves of a slot, with MIGRATE or `redis-cli --cluster reshard`. Most are left unfinished. Clients
//! then change the keys of the open slot, and `capstan repair` or `redis-cli --cluster fix` closes it.

use crate::model::{Command, Key, command};
use crate::operator::advice::{self, spawn_redis_cli};
use crate::operator::cluster::{NODE_TIMEOUT, Outcome, Shard, WriteSafety};
use crate::operator::faults::Fault;
use crate::operator::run::Run;
use capstan_tests::ports::local;
use capstan_tests::talk::{ask, key_in};
use capstan_tests::wait::{until, wait_until};
use capstan_tests::wire::{Value, Wire, encode, tell};
use rand::RngExt;
use rand::seq::SliceRandom;
use std::time::Duration;

/// MIGRATE's timeout in `redis-cli --cluster`.
const PATIENT: Duration = Duration::from_secs(60);
const IMPATIENT: Duration = Duration::from_millis(400);
/// Longer than a command waits for a key that is being migrated.
const LONG_FREEZE: Duration = Duration::from_secs(11);
/// Enough for a lease to expire, and for the wait for a primary whose replica lags.
const FAILOVER_WAIT: Duration = Duration::from_secs(15);
/// More than the sockets to a frozen replica hold, and less than `failover-max-loss`.
const BALLAST_MIB: usize = 12;
const RESHARDED_SLOTS: usize = 3;

/// A slot that is MIGRATING at its source, and IMPORTING at its target.
struct OpenSlot {
    slot: u16,
    source: Shard,
    target: Shard,
    keys: Vec<Key>,
    /// The name by which MIGRATE reaches the target.
    host: &'static str,
}

impl OpenSlot {
    /// Fills a slot and opens it. Some of its keys are then moved without a fault.
    fn open(run: &mut Run) -> Self {
        let [source, target] = run.draw_shards();
        let slot = *source.slots.first().expect("the shard has slots");
        let keys = run.keys.crowd(slot);
        run.await_replicas();
        println!("  open slot {slot} from {} to {}", source.primary, target.primary);
        for (at, mark, other) in [(&target, "IMPORTING", &source), (&source, "MIGRATING", &target)] {
            let line = format!("CLUSTER SETSLOT {slot} {mark} {}", node_id(other.primary));
            assert_eq!(ask(at.primary, &line), "+OK");
        }
        let open = Self { slot, source, target, keys, host: run.choose(&["127.0.0.1", "localhost"]) };
        // `redis-cli --cluster fix` decides by the numbers of keys, so either shard may get most of them.
        let moved = &open.keys[..run.random.random_range(1..open.keys.len() * 2 / 3)];
        let reply = reply_of(open.start_migrate(moved, PATIENT));
        assert!(reply.as_ref().is_some_and(Value::is_ok), "MIGRATE fails without a fault: {reply:?}");
        open
    }

    /// Returns some keys that [`Self::open`] has left at the source.
    fn unmoved(&self) -> &[Key] {
        &self.keys[self.keys.len() * 2 / 3..]
    }

    /// Sends MIGRATE to the source, and returns the connection on which the reply arrives.
    fn start_migrate(&self, keys: &[Key], timeout: Duration) -> Wire {
        // The two spaces enclose the empty key name.
        let line = format!("MIGRATE {} {}  0 {} KEYS", self.host, self.target.primary, timeout.as_millis());
        println!("  {line} ({} keys)", keys.len());
        let words: Command =
            line.split(' ').chain(keys.iter().map(|key| &*key.name)).map(String::from).collect();
        let mut wire = Wire::connect(local(self.source.primary)).expect("the source listens");
        wire.send(&encode(&words)).expect("sent");
        wire
    }

    /// Starts to migrate the unmoved keys, and waits until the target has received some of them.
    fn start_migrate_until_received(&self) -> Wire {
        let before = keys_in_slot(self.target.primary, self.slot);
        let wire = self.start_migrate(self.unmoved(), PATIENT);
        // A target may hide the keys until the move is decided, so this is no condition for going on.
        wait_until(Duration::from_secs(2), || keys_in_slot(self.target.primary, self.slot) > before);
        wire
    }
}

fn node_id(port: u16) -> String {
    tell(local(port), "CLUSTER MYID").expect("the node answers")
}

fn keys_in_slot(port: u16, slot: u16) -> i64 {
    let words = ["CLUSTER", "COUNTKEYSINSLOT", &slot.to_string()];
    Wire::connect(local(port))
        .and_then(|mut wire| wire.call(&words))
        .ok()
        .and_then(|it| it.integer())
        .unwrap_or(0)
}

/// Returns the reply to MIGRATE, or `None` if the source has closed the connection.
fn reply_of(mut wire: Wire) -> Option<Value> {
    let reply = wire.value().ok();
    println!("    {reply:?}");
    reply
}

fn await_only_open_slots(run: &Run) {
    until("only the open slots are left to repair", || {
        run.cluster.errors().iter().all(|error| error["kind"] == "open-slots")
    });
}

/// Changes `keys` in their open slots, and closes the slots with either tool.
fn write_and_close(run: &mut Run, keys: &[Key]) {
    await_only_open_slots(run);
    let mut keys = keys.to_vec();
    keys.shuffle(&mut run.random);
    run.keys.assert_served(&keys, "after the interruption");
    run.keys.change(&keys);
    run.keys.assert_served(&keys, "after writes to the open slot");
    let (port, uses_redis_cli) = (run.draw_shards()[0].primary, run.random.random_bool(0.5));
    let outcome =
        run.under_writes(
            |cluster| if uses_redis_cli { advice::fix(cluster, port) } else { advice::repair(cluster) },
        );
    assert!(outcome.is_success(), "the slot cannot be closed: {}", outcome.text);
    run.keys.assert_served(&keys, "after the slot was closed");
}

/// Stops after some keys have moved. One of the shards may then fail over as planned.
pub(super) fn abandoned_move(run: &mut Run) {
    let open = OpenSlot::open(run);
    run.keys.change(&open.keys);
    if let Some(shard) = run.choose(&[None, Some(open.source.number), Some(open.target.number)]) {
        run.under_writes(|cluster| cluster.insist(&format!("failover {shard}")));
    }
    write_and_close(run, &open.keys);
}

/// Tries to abort a move with SETSLOT STABLE at both shards, which must not hide the keys that have moved.
pub(super) fn move_closed_by_hand(run: &mut Run) {
    let open = OpenSlot::open(run);
    run.keys.change(&open.keys);
    let mut ports = [open.source.primary, open.target.primary];
    ports.shuffle(&mut run.random);
    for port in ports {
        println!("  close slot {} at {port}", open.slot);
        assert_eq!(ask(port, &format!("CLUSTER SETSLOT {} STABLE", open.slot)), "+OK");
    }
    let uses_redis_cli = run.random.random_bool(0.5);
    let outcome = std::thread::scope(|scope| {
        let client = scope.spawn(|| run.keys.change(&open.keys));
        wait_until(IMPATIENT, || client.is_finished());
        if uses_redis_cli { advice::fix(&run.cluster, ports[0]) } else { advice::repair(&run.cluster) }
    });
    assert!(outcome.is_success(), "the slot cannot be closed: {}", outcome.text);
    run.keys.assert_served(&open.keys, "after the slot was closed");
}

/// Lets MIGRATE time out at a frozen target, which runs the commands later.
pub(super) fn migrate_times_out_at_target(run: &mut Run) {
    migrate_times_out(run, |target| target.primary);
}

/// Lets MIGRATE time out after the target has the keys, because the target's replica is frozen.
pub(super) fn migrate_times_out_at_replica(run: &mut Run) {
    migrate_times_out(run, Shard::replica);
}

fn migrate_times_out(run: &mut Run, victim: fn(&Shard) -> u16) {
    let open = OpenSlot::open(run);
    let frozen = run.cluster.freeze(victim(&open.target));
    let wire = open.start_migrate(open.unmoved(), IMPATIENT);
    // The reply may itself wait for the frozen node.
    wire.stream.set_read_timeout(Some(5 * IMPATIENT)).expect("a socket");
    let _ = wire.stream.peek(&mut [0]);
    // Clients write while neither shard knows the outcome.
    std::thread::scope(|scope| {
        let client = scope.spawn(|| run.keys.change(open.unmoved()));
        wait_until(IMPATIENT, || client.is_finished());
        drop(frozen);
    });
    wire.stream.set_read_timeout(Some(PATIENT)).expect("a socket");
    assert!(reply_of(wire).is_some(), "MIGRATE gets no reply");
    write_and_close(run, &open.keys);
}

/// Deletes keys while their MIGRATE waits for a frozen replica of the target.
pub(super) fn delete_while_migrate_waits(run: &mut Run) {
    // MIGRATE does not wait for a replica that has failed.
    run.cluster.run("settings set cluster-node-timeout 20s");
    let open = OpenSlot::open(run);
    let frozen = run.cluster.freeze(open.target.replica());
    let wire = open.start_migrate_until_received();
    std::thread::scope(|scope| {
        let client = scope.spawn(|| open.unmoved()[..3].iter().for_each(|key| run.keys.delete(key)));
        wait_until(LONG_FREEZE, || client.is_finished());
        drop(frozen);
    });
    assert!(reply_of(wire).is_some(), "MIGRATE gets no reply");
    run.cluster.run(&format!("settings set cluster-node-timeout {NODE_TIMEOUT}"));
    write_and_close(run, &open.keys);
}

/// Kills the source or the target while MIGRATE waits for a frozen replica of the target.
pub(super) fn node_dies_during_migrate(run: &mut Run) {
    let open = OpenSlot::open(run);
    let victim = run.choose(&[open.source.primary, open.target.primary]);
    let frozen = run.cluster.freeze(open.target.replica());
    let wire = open.start_migrate_until_received();
    if run.random.random_bool(0.5) {
        run.cluster.crash_worker(victim);
        drop(frozen);
    } else {
        run.cluster.kill_node(victim);
        drop(frozen);
        run.cluster.start_node(victim);
    }
    reply_of(wire);
    write_and_close(run, &open.keys);
}

/// Promotes a replica of the source that has missed the deletion of moved keys. The target has acknowledged
/// writes to those keys, and loses none of them.
pub(super) fn source_fails_over_to_lagging_replica(run: &mut Run) {
    let open = OpenSlot::open(run);
    let source = &open.source;
    let ballast = key_in(*source.slots.last().expect("the shard has slots")) + "ballast";
    let frozen = run.cluster.freeze(source.replica());
    run.keys.client.call(0, &vec![command(&["SET", &ballast, &"x".repeat(1 << 20)]); BALLAST_MIB]);
    reply_of(open.start_migrate(open.unmoved(), 5 * IMPATIENT));
    // The failover may lose writes at the source, so only the keys that it has given away are changed.
    let is_moved = |key: &&Key| ask(source.primary, &format!("EXISTS {}", key.name)).starts_with("-ASK");
    let moved = Vec::from_iter(open.keys.iter().filter(is_moved).cloned());
    run.keys.change(&moved);
    run.cluster.kill_node(source.primary);
    drop(frozen);
    // A strict shard waits for its primary, because the replica has left the in-sync set.
    if run.cluster.setup.safety == WriteSafety::Async {
        let is_primary = || ask(source.replica(), "INFO replication").contains("role:master");
        println!("  the replica is promoted: {}", wait_until(FAILOVER_WAIT, is_primary));
    }
    run.cluster.start_node(source.primary);
    run.keys.client.call(0, &[command(&["DEL", &ballast])]);
    write_and_close(run, &open.keys);
}

/// Interrupts `capstan repair` as it starts to close a slot.
pub(super) fn interrupted_repair(run: &mut Run) {
    let open = OpenSlot::open(run);
    Fault::draw(run, &[open.source, open.target]).interrupt(
        run,
        |cluster| cluster.spawn("repair --yes"),
        |_, tool| tool.output().contains("slot"),
    );
    write_and_close(run, &open.keys);
}

/// Interrupts `redis-cli --cluster fix`. That tool closes the slot at its future owner before it moves the keys there,
/// so no client uses the slot until `capstan repair` has finished the move.
pub(super) fn interrupted_fix(run: &mut Run) {
    let open = OpenSlot::open(run);
    run.keys.change(&open.keys);
    run.confirm_writes();
    let port = open.source.primary;
    Fault::draw(run, &[open.source, open.target]).interrupt_without_clients(
        &mut run.cluster,
        |cluster| spawn_redis_cli(cluster, port, "fix"),
        |_, tool| tool.output().contains("Fixing open slot"),
    );
}

/// Fills the slots that a reshard takes from `source`, and returns them with their keys and the tool's arguments.
fn prepare_reshard(run: &mut Run, source: &Shard, target: &Shard) -> (Vec<u16>, Vec<Key>, String) {
    let slots = Vec::from_iter(source.slots.iter().copied().take(RESHARDED_SLOTS));
    let keys = slots.iter().flat_map(|slot| run.keys.crowd(*slot)).collect();
    let (from, to) = (node_id(source.primary), node_id(target.primary));
    let line = format!(
        "reshard --cluster-from {from} --cluster-to {to} --cluster-slots {RESHARDED_SLOTS} \
         --cluster-pipeline 2 "
    );
    (slots, keys, line)
}

fn assert_owns(run: &Run, shard: &Shard, slots: &[u16]) {
    let owned = run.cluster.shard(shard.number).slots;
    assert!(
        slots.iter().all(|slot| owned.contains(slot)),
        "the reshard has succeeded without moving {slots:?}"
    );
}

pub(super) fn reshard(run: &mut Run) {
    let [source, target] = run.draw_shards();
    let (slots, _, line) = prepare_reshard(run, &source, &target);

    let outcome = run.under_writes(|cluster| Outcome::of(spawn_redis_cli(cluster, source.primary, &line)));
    assert!(outcome.is_success(), "the reshard fails without a fault: {}", outcome.text);
    assert_owns(run, &target, &slots);
}

pub(super) fn interrupted_reshard(run: &mut Run) {
    let shards = run.draw_shards();
    let [source, target] = &shards;
    let (slots, keys, line) = prepare_reshard(run, source, target);
    let line = format!("{line} --cluster-timeout {}", run.choose(&[IMPATIENT, PATIENT]).as_millis());
    let outcome = Fault::draw(run, &shards).interrupt(
        run,
        |cluster| spawn_redis_cli(cluster, source.primary, &line),
        |_, _| keys_in_slot(target.primary, slots[0]) > 0,
    );
    if outcome.is_success() {
        assert_owns(run, target, &slots);
    }
    write_and_close(run, &keys);
}
