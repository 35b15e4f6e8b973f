//! Tests of strict mode with real processes. No reply is sent before the in-sync set has every write that it
//! reflects, and only a member of that set is promoted (I7, I8).

use crate::cluster::{ClusterAdmin, Shard};
use crate::load::Load;
use crate::talk::{Talk, ask};
use crate::wired::{Disks, Links, Wired};
use capstan_tests::proxy::Link;
use rustix::process::Signal;
use std::time::Duration;

/// A `stalled-member-timeout` longer than any test, so that a member is removed only if its process exits.
const NEVER_STALLED: &str = "3600000";

fn strict(cluster: Wired, settings: &[(&str, &str)]) -> Wired {
    for (name, value) in settings.iter().chain(&[("write-safety", "strict")]) {
        cluster.done(&["settings", "set", name, value]);
    }
    all_in_sync(&cluster);
    cluster
}

fn members(cluster: &Wired) -> Vec<usize> {
    cluster.rows("shards").iter().map(|row| row["in_sync"].as_array().map_or(0, Vec::len)).collect()
}

fn all_in_sync(cluster: &Wired) {
    cluster.wait_until_whole();
    cluster.wait("status is content", || cluster.succeeds(&["status", "--check"]));
}

fn words(cluster: &Wired, args: &[&str]) -> String {
    cluster.printed(args).split_whitespace().collect::<Vec<_>>().join(" ")
}

fn field(port: u16, section: &str, name: &str) -> u64 {
    let info = ask(port, &format!("INFO {section}"));
    let value = info.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix(':'));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name} in {info}"))
}

/// Sends a command on a connection of its own, and returns when the node has counted it.
fn begin(port: u16, line: &str) -> Talk {
    let name = line.split(' ').next().unwrap_or_default().to_lowercase();
    let calls = || {
        let stats = ask(port, "INFO commandstats");
        stats.split(' ').find(|stat| stat.starts_with(&format!("cmdstat_{name}:"))).map(str::to_owned)
    };
    let (before, mut talk) = (calls(), Talk::to(port));
    talk.say(line);
    capstan_tests::wait::until("the command has run", || calls() != before);
    talk
}

fn paced(cluster: &Wired, n: u64) -> Load {
    let load = Load::paced(&cluster.clients(), n * 4..(n + 1) * 4, Duration::from_millis(5));
    load.wait_for(100);
    load
}

fn cut_off(cluster: &Wired, shard: &Shard) {
    cluster.cuts.cut(Link::Meta(shard.primary));
    cluster.cuts.cut(Link::Peers(shard.primary));
}

#[test]
#[ignore = "slow"]
fn no_reply_or_event_reveals_a_write_that_a_failover_loses() {
    let cluster = strict(Wired::start(1, 1, Links::Relayed), &[("stalled-member-timeout", NEVER_STALLED)]);
    cluster.long_lease();
    let shard = cluster.shard(1);
    let port = shard.primary;
    assert_eq!(ask(port, "CONFIG SET notify-keyspace-events EA"), "+OK");
    let mut events = Talk::to(port);
    events.ask("SUBSCRIBE __keyevent@0__:set");
    assert_eq!(ask(port, "SET {k}kept 1"), "+OK");
    assert!(events.hear().ends_with("{k}kept"));
    assert_eq!(ask(port, "RPUSH {k}queue job"), ":1");
    let blocked = begin(port, "BRPOP {k}empty 0");
    cluster.cuts.cut(Link::Peers(port));
    let mut waiting = Vec::from(
        [
            "SET {k}lost 1",
            "GET {k}lost",
            "LLEN {k}lost",
            "DBSIZE",
            "EVAL_RO return(redis.call('exists',KEYS[1])) 1 {k}lost",
            "LMOVE {k}queue {k}empty LEFT LEFT",
            "BLPOP {k}queue 0.01",
        ]
        .map(|line| (line, begin(port, line))),
    );
    waiting.push(("BRPOP", blocked));
    assert!(field(port, "replication", "in_sync_offset") < field(port, "replication", "master_repl_offset"));
    cluster.done(&["failover", "1", "--force"]);
    let served = cluster.wait_for_another_primary(&shard);
    for (line, mut talk) in waiting {
        let reply = talk.0.reply().map(|reply| String::from_utf8_lossy(&reply).into_owned());
        assert!(reply.is_err(), "{line} was answered: {reply:?}");
    }
    assert_eq!(ask(served.primary, "EXISTS {k}kept {k}queue {k}lost"), ":2");
    assert!(events.ask("PING").contains("pong"), "no event comes before the answer");
}

#[test]
#[ignore = "slow"]
fn partitioned_or_killed_primary_loses_nothing_and_capstan_why_reports_it() {
    let cluster = strict(Wired::start(1, 2, Links::Relayed), &[]);
    cluster.short_lease();
    let (first, load) = (cluster.shard(1), paced(&cluster, 0));
    cut_off(&cluster, &first);
    let second = cluster.wait_for_another_primary(&first);
    cluster.cuts.mend();
    all_in_sync(&cluster);
    load.wait_for(100);
    capstan_tests::process::signal(cluster.worker(second.primary), Signal::KILL);
    cluster.wait_for_another_epoch(&second);
    load.wait_for(100);
    assert_eq!(load.finish().lost(), 0);
    assert!(words(&cluster, &["why", "1"]).contains("no acknowledged write was lost"));
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn below_min_in_sync_writes_are_refused_and_reads_go_on() {
    let cluster = strict(Wired::start(1, 1, Links::Relayed), &[("stalled-member-timeout", "200")]);
    cluster.long_lease();
    let port = cluster.shard(1).primary;
    cluster.cuts.cut(Link::Peers(port));
    let mut writer = Talk::to(port);
    writer.say("SET k 1");
    let reply = writer.0.reply().map(|reply| String::from_utf8_lossy(&reply).into_owned());
    // A busy machine may have cost the replica its place before.
    assert!(reply.as_ref().map_or(true, |reply| reply.starts_with("-NOREPLICAS")), "{reply:?}");
    cluster.wait("the replica has left the set", || members(&cluster) == [0]);
    let mut client = Talk::to(port);
    client.0.send(b"SET k 2\r\nGET other\r\n").expect("connected");
    assert!(client.hear().starts_with("-NOREPLICAS") && !client.hear().starts_with('-'));
    assert!(words(&cluster, &["check"]).contains("shard 1 refuses writes"));
    assert!(words(&cluster, &["why", "1"]).contains("the shard refuses writes"));
    cluster.cuts.mend();
    cluster.done(&["settings", "set", "stalled-member-timeout", NEVER_STALLED]);
    all_in_sync(&cluster);
    cluster.wait("it takes writes", || ask(port, "SET k 3") == "+OK");
}

/// Tests rule `promote-in-sync-only`.
#[test]
#[ignore = "slow"]
fn a_replica_outside_the_set_is_not_promoted_and_the_shard_waits_for_its_primary() {
    let settings = [("min-in-sync", "0"), ("stalled-member-timeout", "200"), ("restart-wait", "100")];
    let mut cluster = strict(Wired::on(Disks::Synced("always"), 1, 1, Links::Relayed), &settings);
    let shard = cluster.shard(1);
    cluster.cuts.cut(Link::Peers(shard.primary));
    assert_eq!((ask(shard.primary, "SET k 1").as_str(), members(&cluster)), ("+OK", vec![0]));
    cluster.kill_at_once(&[shard.primary], &[]);
    cluster.cuts.mend();
    let advice = format!("capstan lost 127.0.0.1:{}` if it is gone", shard.primary);
    cluster.wait("check names the primary", || words(&cluster, &["check"]).contains(&advice));
    let since = crate::cluster::now();
    cluster.wait("the timers have run out", || crate::cluster::now() - since > 1_000_000_000);
    assert_eq!(cluster.shard(1).epoch, shard.epoch, "{:#?}", cluster.history());
    cluster.restart(shard.primary);
    let served = cluster.wait_for_another_epoch(&shard);
    assert_eq!((served.primary, ask(served.primary, "GET k").as_str()), (shard.primary, "1"));
}

/// Tests rule `mode-change-empties-set`.
#[test]
#[ignore = "slow"]
fn switching_both_ways_planned_failovers_and_slot_moves_go_unnoticed_under_load() {
    let cluster = Wired::start(2, 1, Links::Direct);
    cluster.long_lease();
    cluster.long_hold_limit();
    cluster.done(&["settings", "set", "stalled-member-timeout", NEVER_STALLED]);
    let load = Load::patient_and_paced(&cluster.clients(), 4, Duration::from_millis(2));
    let steps: [(&[&str], [usize; 2]); 7] = [
        (&["settings", "set", "write-safety", "strict", "--shard", "2"], [0, 1]),
        (&["settings", "set", "write-safety", "strict"], [1, 1]),
        (&["failover", "1"], [1, 1]),
        (&["move-slots", "1", "2", "--count", "4000"], [1, 1]),
        (&["settings", "set", "write-safety", "async"], [0, 1]),
        (&["settings", "set", "write-safety", "", "--shard", "2"], [0, 0]),
        (&["settings", "set", "write-safety", "strict"], [1, 1]),
    ];
    for (step, expected) in steps {
        load.wait_for(50);
        cluster.done(step);
        cluster.wait(&step.join(" "), || members(&cluster) == expected);
    }
    load.wait_for(50);
    load.finish().nobody_noticed();
}

#[test]
#[ignore = "slow"]
fn plans_keep_a_shards_own_mode_and_a_restore_that_would_stall_does_not_begin() {
    let cluster = Wired::start(2, 1, Links::Direct);
    cluster.long_lease();
    cluster.done(&["settings", "set", "write-safety", "strict", "--shard", "1"]);
    let mode = |shard| words(&cluster, &["settings", "get", "write-safety", "--shard", shard]);
    assert_eq!([mode("1"), mode("2")], ["strict", "async"]);
    let (port, replica) = (cluster.shard(1).primary, cluster.shard(1).replicas[0]);
    let path = |name: &str| cluster.dir(port).with_file_name(name).display().to_string();
    let (file, backup) = (path("cluster.toml"), path("backup"));
    std::fs::write(&file, cluster.printed(&["apply", "--export"])).unwrap();
    cluster.done(&["settings", "set", "write-safety", "", "--shard", "1"]);
    cluster.done(&["apply", "--file", &file, "--yes"]);
    assert_eq!(cluster.rows("shards")[0]["write_safety"], "strict");
    all_in_sync(&cluster);

    let replica = format!("127.0.0.1:{replica}");
    for (args, note) in [
        (&["rebalance", "--weight", "1=0", "--dry-run"][..], "strict mode ends for 8192 slots of shard 1"),
        (&["remove-node", replica.as_str(), "--dry-run"][..], "shard 1 refuses writes"),
        (&["rolling-restart", "--dry-run"][..], "shard 1 refuses writes"),
    ] {
        let said = words(&cluster, args);
        assert!(said.contains(note) && !said.contains("shard 2 refuses"), "{said}");
    }

    cluster.wait("a write is taken", || ask(port, "SET b old") == "+OK");
    cluster.wait("a backup is made", || cluster.succeeds(&["backup", "create", &backup]));
    cluster.wait("a write is taken", || ask(port, "SET b new") == "+OK");
    cluster.done(&["settings", "set", "min-in-sync", "2"]);
    let refused = cluster.verb(&["backup", "restore", &backup, "--replace", "--yes"]).stderr;
    let refused = String::from_utf8_lossy(&refused);
    assert!(refused.contains("shard 1 would refuse the keys"), "{refused}");
    assert_eq!(ask(port, "GET b"), "new");
    cluster.done(&["settings", "set", "min-in-sync", "1"]);
    cluster.done(&["backup", "restore", &backup, "--replace", "--yes"]);
    assert_eq!(ask(port, "GET b"), "old");
}
