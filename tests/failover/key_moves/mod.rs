//! Tests that each key of an open slot keeps its last write when MIGRATE or a primary fails (rule `one-copy-counts`).

mod emptying;

use crate::cluster::{Cluster, ClusterAdmin, Shard, now, pass_time, pause, signal};
use crate::talk::{Talk, ask, key_in};
use capstan_tests::dev::Shape;
use rustix::process::Signal;

const SHAPE: Shape = Shape { shards: 2, replicas: 1, meta: 1 };
const SLOT: u16 = 7;

/// A cluster whose slot [`SLOT`] is open from shard 1 to shard 2, with two keys whose value is `old`.
struct OpenSlot {
    cluster: Cluster,
    source: Shard,
    target: Shard,
    /// The key that [`Self::write`] overwrites, and the one that it deletes.
    keys: [String; 2],
}

impl OpenSlot {
    fn in_cluster(cluster: Cluster) -> Self {
        cluster.wait_until_whole();
        let (source, target) = (cluster.shard(1), cluster.shard(2));
        let keys = ["overwritten", "deleted"].map(|name| key_in(SLOT) + name);
        let mut client = Talk::to(source.primary);
        let set = format!("MSET {} old {} old", keys[0], keys[1]);
        assert_eq!([client.ask(&set), client.ask("WAIT 1 0")], ["+OK", ":1"]);
        cluster.wait("the slot is open", || set_slot(target.primary, "IMPORTING", source.primary) == "+OK");
        assert_eq!(set_slot(source.primary, "MIGRATING", target.primary), "+OK");
        Self { cluster, source, target, keys }
    }

    /// Returns the MIGRATE that sends both keys to the node at `port`.
    fn migrate(&self, port: u16, timeout_ms: u64) -> String {
        format!("MIGRATE 127.0.0.1 {port}  0 {timeout_ms} KEYS {} {}", self.keys[0], self.keys[1])
    }

    /// Starts a MIGRATE that cannot finish, because the target's replica is paused. Returns its connection, and the
    /// replica's process.
    fn stalled_migrate(&self) -> (Talk, u32) {
        let (mut tool, replica) =
            (Talk::to(self.source.primary), self.cluster.worker(self.target.replicas[0]));
        pause(replica);
        tool.say(&self.migrate(self.target.primary, 600_000));
        self.cluster.wait("the keys have arrived", || count(self.target.primary) == ":2");
        (tool, replica)
    }

    /// Runs a command as a cluster client does, starting at the primary of shard 1.
    fn run(&self, line: &str) -> String {
        self.cluster.wait_for("the command runs", || {
            let mut reply = ask(self.cluster.shard(1).primary, line);
            if reply.starts_with("-ASK ") || reply.starts_with("-MOVED ") {
                let mut client = Talk::to(reply.rsplit(':').next()?.parse().ok()?);
                client.ask("ASKING");
                reply = client.ask(line);
            }
            Some(reply).filter(|reply| !reply.starts_with('-'))
        })
    }

    /// Sends the commands with which `redis-cli --cluster fix` claims the slot for `owner`, and disconnects.
    fn begin_fix(&self, owner: u16) {
        let mut tool = Talk::to(owner);
        for line in ["CLUSTER SETSLOT 7 STABLE", "MULTI", "CLUSTER DELSLOTS 7", "CLUSTER ADDSLOTS 7", "EXEC"]
        {
            let reply = tool.ask(line);
            assert!(!reply.contains('-'), "{line}: {reply}");
        }
        let id = tool.ask("CLIENT ID");
        drop(tool);
        self.cluster
            .wait("the tool has gone", || ask(owner, &format!("CLIENT LIST ID {}", &id[1..])).is_empty());
    }

    /// Sends a DEL of the second key to `owner`, repairs the slot, and asserts that the DEL has found the key.
    #[track_caller]
    fn assert_deletion_waits_for_a_repair(&self, owner: u16) {
        self.cluster.wait("the owner serves", || ask(owner, &format!("GET {}", self.keys[0])) == "old");
        let mut client = Talk::to(owner);
        client.say(&format!("GETDEL {}", self.keys[1]));
        pass_time(now(), 300);
        self.cluster.wait("the slot is repaired", || self.cluster.succeeds(&["repair", "--yes"]));
        assert_eq!(client.hear(), "old");
        self.cluster
            .wait("missing keys are served", || ask(owner, &format!("EXISTS {}", self.keys[1])) == ":0");
    }

    /// Moves one key to the target.
    fn move_key(&self, key: &str) {
        let line = format!("MIGRATE 127.0.0.1 {} {key} 0 15000", self.target.primary);
        assert_eq!(ask(self.source.primary, &line), "+OK");
    }

    fn write(&self) {
        let writes = [format!("SET {} new", self.keys[0]), format!("DEL {}", self.keys[1])];
        assert_eq!(writes.map(|line| self.run(&line)), ["+OK", ":1"]);
    }

    #[track_caller]
    fn assert_writes_survive_a_repair(&self) {
        let read =
            || [self.run(&format!("GET {}", self.keys[0])), self.run(&format!("EXISTS {}", self.keys[1]))];
        assert_eq!(read(), ["new", ":0"]);
        self.cluster.wait_until_whole();
        self.cluster.done(&["repair", "--yes"]);
        assert_eq!(read(), ["new", ":0"]);
        let mut counts = [1, 2].map(|number| count(self.cluster.shard(number).primary));
        counts.sort();
        assert_eq!(counts, [":0", ":1"]);
    }
}

fn set_slot(port: u16, state: &str, other: u16) -> String {
    ask(port, &format!("CLUSTER SETSLOT {SLOT} {state} {}", ask(other, "CLUSTER MYID")))
}

fn close_slot(port: u16) {
    assert_eq!(ask(port, &format!("CLUSTER SETSLOT {SLOT} STABLE")), "+OK");
}

fn count(port: u16) -> String {
    ask(port, &format!("CLUSTER COUNTKEYSINSLOT {SLOT}"))
}

#[test]
fn failed_migrate_withdraws_its_keys_from_the_target() {
    let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
    let replica = slot.cluster.worker(slot.target.replicas[0]);
    pause(replica);
    let reply = ask(slot.source.primary, &slot.migrate(slot.target.primary, 300));
    assert!(reply.starts_with('-'), "{reply}");
    signal(replica, Signal::CONT);
    slot.write();
    assert_eq!([count(slot.source.primary), count(slot.target.primary)], [":1", ":0"]);
    slot.assert_writes_survive_a_repair();
}

#[test]
#[ignore = "slow"]
fn write_never_passes_a_migrate_that_is_still_waiting() {
    let slot = OpenSlot::in_cluster(Cluster::with_long_lease(SHAPE));
    let (mut tool, replica) = slot.stalled_migrate();
    let [mut plain, mut script] = [(); 2].map(|()| Talk::to(slot.source.primary));
    plain.say(&format!("DEL {}", slot.keys[1]));
    script.say(&format!("EVAL return(redis.call('del',KEYS[1])) 1 {}", slot.keys[1]));
    for reply in [plain.hear(), script.hear()] {
        assert!(reply.starts_with("-TRYAGAIN"), "{reply}");
    }
    assert_eq!(plain.ask(&format!("GET {}", slot.keys[1])), "old");
    signal(replica, Signal::CONT);
    assert_eq!(tool.hear(), "+OK");
    slot.write();
    slot.assert_writes_survive_a_repair();
}

#[test]
#[ignore = "slow"]
fn keys_that_reach_a_paused_target_after_the_timeout_are_withdrawn() {
    let slot = OpenSlot::in_cluster(Cluster::with_long_lease(SHAPE));
    let (from, to) = (slot.source.primary, slot.target.primary);
    // A refused MIGRATE leaves cached connections, on which the next one sends its keys without waiting for a reply.
    let (mut client, key) = (Talk::to(to), &slot.keys[0]);
    assert_eq!([client.ask("ASKING"), client.ask(&format!("SET {key} stray"))], ["+OK"; 2]);
    let refused = ask(from, &format!("MIGRATE 127.0.0.1 {to} {key} 0 15000"));
    assert!(refused.contains("BUSYKEY"), "{refused}");
    assert_eq!([client.ask("ASKING"), client.ask(&format!("DEL {key}"))], ["+OK", ":1"]);
    let target = slot.cluster.worker(to);
    pause(target);
    let reply = ask(from, &slot.migrate(to, 200));
    signal(target, Signal::CONT);
    assert!(reply.starts_with("-IOERR"), "{reply}");
    slot.write();
    slot.assert_writes_survive_a_repair();
}

#[test]
#[ignore = "slow"]
fn migrate_leaves_one_copy_when_a_primary_is_killed_in_the_middle() {
    for killed in [&[1][..], &[2], &[1, 2]] {
        let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
        let shards: Vec<Shard> = killed.iter().map(|number| slot.cluster.shard(*number)).collect();
        let workers: Vec<u32> = shards.iter().map(|shard| slot.cluster.worker(shard.primary)).collect();
        let (_tool, replica) = slot.stalled_migrate();
        workers.into_iter().for_each(|worker| signal(worker, Signal::KILL));
        signal(replica, Signal::CONT);
        shards.iter().for_each(|shard| _ = slot.cluster.wait_for_another_epoch(shard));
        slot.write();
        slot.assert_writes_survive_a_repair();
    }
}

#[test]
#[ignore = "slow"]
fn migrate_is_refused_while_a_replica_of_the_source_lags() {
    let slot = OpenSlot::in_cluster(Cluster::with_long_lease(SHAPE));
    let replica = slot.cluster.worker(slot.source.replicas[0]);
    pause(replica);
    assert_eq!(ask(slot.source.primary, &format!("SET {} unreplicated", key_in(0))), "+OK");
    // On a slow machine, an earlier step of MIGRATE may time out.
    slot.cluster.wait("MIGRATE names the cause", || {
        let reply = ask(slot.source.primary, &slot.migrate(slot.target.primary, 500));
        assert!(reply.starts_with('-'), "{reply}");
        reply.contains("a replica of this node has not answered")
    });
    slot.write();
    signal(replica, Signal::CONT);
    slot.assert_writes_survive_a_repair();
}

#[test]
#[ignore = "slow"]
fn writes_at_the_target_survive_the_promotion_of_an_outdated_replica_of_the_source() {
    let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
    let (from, outdated) = (slot.source.primary, slot.source.replicas[0]);
    let (primary, replica) = (slot.cluster.worker(from), slot.cluster.worker(outdated));
    pause(replica);
    // These writes fill the socket to the replica, so that it never gets the deletions.
    let mut client = Talk::to(from);
    for _ in 0..24 {
        assert_eq!(client.ask(&format!("SET {} {}", key_in(0), "x".repeat(1 << 20))), "+OK");
    }
    assert_eq!(ask(from, &slot.migrate(slot.target.primary, 60_000)), "+OK");
    slot.write();
    pause(primary);
    signal(replica, Signal::CONT);
    slot.cluster.wait("the replica is promoted", || {
        slot.cluster.shard(1).primary == outdated || slot.cluster.succeeds(&["failover", "1", "--force"])
    });
    slot.cluster.wait_for_another_primary(&slot.source);
    signal(primary, Signal::CONT);
    slot.assert_writes_survive_a_repair();
}

#[test]
#[ignore = "slow"]
fn keys_that_a_failed_migrate_has_brought_to_the_owner_stay_there() {
    let slot = OpenSlot::in_cluster(Cluster::with_long_lease(SHAPE));
    let (owner, other) = (slot.source.primary, slot.target.primary);
    // An operator moves the keys away although the owner does not redirect clients, and later moves them back.
    [owner, other].into_iter().for_each(close_slot);
    assert_eq!(set_slot(other, "IMPORTING", owner), "+OK");
    assert_eq!(ask(owner, &slot.migrate(other, 15_000)), "+OK");
    slot.cluster.wait("the handover has ended", || ask(owner, &format!("DEL {}", slot.keys[1])) == ":0");
    let replica = slot.cluster.worker(slot.source.replicas[0]);
    pause(replica);
    slot.cluster.wait("the keys have arrived", || {
        let reply = ask(other, &slot.migrate(owner, 500));
        assert!(reply.starts_with('-'), "{reply}");
        count(owner) == ":2"
    });
    slot.write();
    signal(replica, Signal::CONT);
    slot.cluster.wait("the other copies are deleted", || count(other) == ":0");
    slot.assert_writes_survive_a_repair();
}

#[test]
#[ignore = "slow"]
fn key_is_not_reported_as_missing_after_an_interrupted_fix() {
    for new_owner in [1, 2] {
        let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
        let (from, to) = (slot.source.primary, slot.target.primary);
        let (owner, moved) = if new_owner == 1 { (from, &slot.keys[1]) } else { (to, &slot.keys[0]) };
        assert_eq!(ask(from, &format!("MIGRATE 127.0.0.1 {to} {moved} 0 15000")), "+OK");
        slot.begin_fix(owner);
        let mut client = Talk::to(owner);
        client.say(&format!("GETDEL {}", slot.keys[1]));
        slot.cluster.wait("the slot is repaired", || slot.cluster.succeeds(&["repair", "--yes"]));
        assert_eq!(client.hear(), "old");
        slot.cluster
            .wait("missing keys are served", || ask(owner, &format!("EXISTS {}", slot.keys[1])) == ":0");
    }
}

#[test]
#[ignore = "slow"]
fn deletions_during_an_interrupted_fix_hold_after_a_failover_of_the_owner() {
    for number in [1, 2] {
        let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
        let (from, to, [left, moved]) = (slot.source.primary, slot.target.primary, &slot.keys);
        // Both shards have the first key, as they do in the middle of a MIGRATE.
        assert_eq!(ask(from, &format!("MIGRATE 127.0.0.1 {to} {left} 0 15000 COPY")), "+OK");
        let (owner, other) = if number == 1 { (&slot.source, to) } else { (&slot.target, from) };
        if number == 1 {
            assert_eq!(ask(from, &format!("MIGRATE 127.0.0.1 {to} {moved} 0 15000")), "+OK");
        }
        slot.begin_fix(owner.primary);
        slot.cluster.wait("the other shard imports", || set_slot(other, "IMPORTING", owner.primary) == "+OK");
        let before = slot.cluster.shard(number);
        slot.cluster.done(&["failover", &number.to_string()]);
        let primary = slot.cluster.wait_for_another_primary(&before).primary;

        slot.cluster
            .wait("the key that is there is served", || ask(primary, &format!("GET {left}")) == "old");
        let undeclared = ask(primary, &format!("EVAL return(redis.call('append','{left}','x')) 0"));
        assert!(undeclared.starts_with('-'), "a script has changed one of two copies: {undeclared}");
        let mut clients = [left, moved].map(|key| {
            let mut client = Talk::to(primary);
            client.say(&format!("DEL {key}"));
            client
        });
        slot.cluster.wait("the slot is repaired", || {
            slot.cluster.succeeds(&["repair", "--yes", "--drop-duplicates"])
        });
        assert_eq!(clients.each_mut().map(Talk::hear), [":1", ":1"]);
        assert_eq!([count(primary), count(other)], [":0", ":0"]);
    }
}

#[test]
#[ignore = "slow"]
fn script_and_closing_of_the_slot_wait_for_a_stalled_migrate() {
    let slot = OpenSlot::in_cluster(Cluster::with_long_lease(SHAPE));
    let (from, to, replica) =
        (slot.source.primary, slot.target.primary, slot.cluster.worker(slot.target.replicas[0]));
    let [mut tool, mut script, mut operator] = [(); 3].map(|()| Talk::to(from));
    pause(replica);
    tool.say(&format!("MIGRATE 127.0.0.1 {to} {} 0 600000", slot.keys[1]));
    slot.cluster.wait("the key has arrived", || count(to) == ":1");
    script.say(&format!("EVAL return(redis.call('get',ARGV[1])) 0 {}", slot.keys[0]));
    operator.say(&format!("CLUSTER SETSLOT {SLOT} STABLE"));
    // A script checks its wait every 100 ms.
    pass_time(now(), 500);
    assert!(ask(from, "CLUSTER NODES").contains(&format!("[{SLOT}->-")), "the slot was closed");
    signal(replica, Signal::CONT);
    assert_eq!([tool.hear(), script.hear(), operator.hear()], ["+OK", "old", "+OK"]);
}

#[test]
#[ignore = "slow"]
fn keys_that_a_failed_migrate_has_brought_from_a_third_shard_stay_at_the_target() {
    let slot = OpenSlot::in_cluster(Cluster::with_long_lease(Shape { shards: 3, ..SHAPE }));
    let (owner, to, third) = (slot.source.primary, slot.target.primary, slot.cluster.shard(3).primary);
    assert_eq!(set_slot(third, "IMPORTING", owner), "+OK");
    assert_eq!(ask(owner, &slot.migrate(third, 15_000)), "+OK");
    let replica = slot.cluster.worker(slot.target.replicas[0]);
    pause(replica);
    let mut tool = Talk::to(third);
    tool.say(&slot.migrate(to, 3000));
    slot.cluster.wait("the keys have arrived", || count(to) == ":2");
    slot.write();
    let reply = tool.hear();
    assert!(reply.starts_with('-'), "{reply}");
    signal(replica, Signal::CONT);
    slot.cluster.wait("the third shard's copies are deleted", || count(third) == ":0");
    slot.assert_writes_survive_a_repair();
}

#[test]
#[ignore = "slow"]
fn copy_that_differs_after_failovers_of_both_shards_does_not_come_back() {
    let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
    // The target has a value that the source lacks, as when the source's failover loses the write before a MIGRATE.
    let mut client = Talk::to(slot.target.primary);
    assert_eq!([client.ask("ASKING"), client.ask(&format!("SET {} lost", slot.keys[1]))], ["+OK"; 2]);
    for shard in [&slot.target, &slot.source] {
        slot.cluster.done(&["failover", &shard.number.to_string()]);
        slot.cluster.wait_for_another_primary(shard);
    }
    slot.write();
    slot.assert_writes_survive_a_repair();
}

#[test]
#[ignore = "slow"]
fn neither_a_replica_nor_a_script_takes_a_key_of_the_other_shard_for_missing() {
    let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
    let (from, to, [left, moved]) = (slot.source.primary, slot.target.primary, &slot.keys);
    assert_eq!(ask(from, &format!("MIGRATE 127.0.0.1 {to} {moved} 0 15000")), "+OK");
    let mut reader = Talk::to(slot.source.replicas[0]);
    assert_eq!(reader.ask("READONLY"), "+OK");
    slot.cluster.wait("the replica redirects", || reader.ask(&format!("GET {moved}")).starts_with("-MOVED"));
    let reply = {
        let mut client = Talk::to(to);
        assert_eq!(client.ask("ASKING"), "+OK");
        client.ask(&format!("EVAL return(redis.call('incr',ARGV[1])) 1 {moved} {left}"))
    };
    assert!(reply.contains("undeclared keys"), "{reply}");
    assert_eq!(count(to), ":1");
}

#[test]
#[ignore = "slow"]
fn hash_moves_although_a_field_expires_meanwhile() {
    let slot = OpenSlot::in_cluster(Cluster::with_long_lease(SHAPE));
    let (from, hash) = (slot.source.primary, &slot.keys[0]);
    assert_eq!(ask(from, &format!("CLUSTER SETSLOT {SLOT} STABLE")), "+OK");
    let writes =
        [format!("DEL {hash}"), format!("HSET {hash} a 1 b 2"), format!("HPEXPIRE {hash} 2000 FIELDS 1 a")];
    assert_eq!(writes.map(|line| ask(from, &line)), [":1", ":2", "*1 :1"]);
    assert_eq!(set_slot(from, "MIGRATING", slot.target.primary), "+OK");
    let (mut tool, replica) = slot.stalled_migrate();
    slot.cluster.wait("the field has expired", || ask(from, &format!("HGETALL {hash}")) == "*2 b 2");
    signal(replica, Signal::CONT);
    assert_eq!([tool.hear(), slot.run(&format!("HGETALL {hash}"))], ["+OK", "*2 b 2"]);
}

#[test]
#[ignore = "slow"]
fn replica_that_has_missed_a_move_is_not_promoted() {
    for number in [1, 2] {
        let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
        let (shard, other) = (slot.cluster.shard(number), slot.cluster.shard(3 - number));
        let (primary, replica) = (slot.cluster.worker(shard.primary), slot.cluster.worker(shard.replicas[0]));
        pause(replica);
        // These writes fill the socket to the replica, but stay below `failover-max-loss`.
        let (mut client, ballast) = (Talk::to(shard.primary), key_in(if number == 1 { 0 } else { 16_383 }));
        (0..12)
            .for_each(|_| assert_eq!(client.ask(&format!("SET {ballast} {}", "x".repeat(1 << 20))), "+OK"));
        assert_eq!(ask(slot.source.primary, &slot.migrate(slot.target.primary, 60_000)), "+OK");
        slot.write();
        // The other shard forgets which keys were moved.
        slot.cluster.done(&["failover", &other.number.to_string()]);
        slot.cluster.wait_for_another_primary(&other);

        signal(primary, Signal::KILL);
        signal(replica, Signal::CONT);
        assert_eq!(slot.cluster.wait_for_another_epoch(&shard).primary, shard.primary);
        slot.assert_writes_survive_a_repair();
    }
}

#[test]
#[ignore = "slow"]
fn key_that_is_flushed_on_its_way_is_never_read_at_the_target() {
    let slot = OpenSlot::in_cluster(Cluster::with_long_lease(SHAPE));
    let (mut tool, replica) = slot.stalled_migrate();
    assert_eq!(ask(slot.source.primary, "FLUSHALL"), "+OK");
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| slot.run(&format!("EXISTS {}", slot.keys[0])));
        pass_time(now(), 300);
        signal(replica, Signal::CONT);
        assert_eq!(reader.join().expect("a reply"), ":0");
    });
    assert_eq!(tool.hear(), "+OK");
}

#[test]
#[ignore = "slow"]
fn key_that_is_written_at_the_target_after_it_has_expired_survives_a_failover_of_the_source() {
    let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
    let key = &slot.keys[0];
    slot.cluster.done(&["failover", "2"]);
    slot.cluster.wait_for_another_primary(&slot.target);
    assert_eq!([slot.run(&format!("PEXPIRE {key} 500")), ask(slot.source.primary, "WAIT 1 0")], [":1", ":1"]);
    // A pause keeps the source from deleting the expired key.
    assert_eq!(ask(slot.source.primary, "CLIENT PAUSE 600000 WRITE"), "+OK");
    slot.cluster
        .wait("the key has expired", || ask(slot.source.primary, &format!("GET {key}")).starts_with("-ASK"));
    let mut client = Talk::to(slot.cluster.shard(2).primary);
    assert_eq!([client.ask("ASKING"), client.ask(&format!("SET {key} new"))], ["+OK"; 2]);
    signal(slot.cluster.worker(slot.source.primary), Signal::KILL);
    slot.cluster.wait_for_another_epoch(&slot.source);
    assert_eq!(slot.run(&format!("GET {key}")), "new");
}
