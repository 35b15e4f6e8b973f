//! A standby together with dumps, searches, transactions, blocked readers and restricted users.

use super::interruptions::SMALL_BACKLOG;
use super::pair::{NEW_COPY, Pair, Size};
use super::{assert_contains, reply, run_all};
use crate::aside::listed;
use crate::cluster::ClusterAdmin;
use crate::holders;
use crate::talk::{Talk, key_in};
use crate::wired::Links;
use capstan_proto::slot::SLOTS;
use capstan_tests::fleet::node_name;
use capstan_tests::ports::local;
use capstan_tests::wait::until;
use capstan_tests::wire::tell;
use rustix::process::Signal;
use serde_json::json;
use std::process::Stdio;

const ONE_NODE: Size = Size::without_replicas(1);

fn followed(links: Links, flags: &[&str]) -> Pair {
    let mut pair = Pair::start(ONE_NODE, ONE_NODE, links, flags);
    pair.follow();
    pair
}

#[test]
#[ignore = "slow"]
fn former_source_that_restarts_from_its_dump_repeats_no_write() {
    let mut pair = followed(Links::Direct, &["--appendonly=no", "--save=3600 1"]);
    run_all(pair.source.ports[0], ["RPUSH jobs a b c"]);
    pair.switch_over();
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    run_all(source, ["LPOP jobs", "RPUSH jobs d"]);
    pair.catch_up();

    pair.standby.fleet.take_node(standby).stop(Signal::TERM);
    pair.standby.start_node(standby);
    pair.standby.wait_until_ready();
    pair.catch_up();
    assert_eq!(Talk::to(standby).ask("LRANGE jobs 0 -1"), "*3 b c d");
    assert_eq!(
        listed(&pair.standby.fleet.path(&node_name(standby)), "name"),
        [""; 0],
        "nothing is set aside"
    );
}

#[test]
#[ignore = "slow"]
fn standby_that_restarts_from_its_dump_still_stops_if_the_source_has_lost_writes() {
    let mut pair = followed(Links::Relayed, &["--appendfsync=always"]);
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    pair.source.run("settings set failover-max-loss 8");
    let data = pair.source.fleet.path(&node_name(source)).join("data");
    let earlier_data = data.with_extension("earlier");
    holders::copy(&data, &earlier_data);
    run_all(source, ["SET lost value"]);
    pair.catch_up();
    pair.cut_until_links_end();
    run_all(standby, ["CONFIG SET appendonly no", "SAVE"]);
    pair.standby.fleet.take_node(standby).stop(Signal::TERM);
    pair.standby.start_node(standby);
    pair.source.fleet.take_node(source).stop(Signal::INT);
    std::fs::remove_dir_all(&data).expect("the node has stored data");
    std::fs::rename(earlier_data, data).expect("the copy exists");
    pair.source.start_node(source);
    pair.cuts.mend();
    pair.standby.wait_for_finding("standby-stopped");
    pair.standby.retry("standby promote --force --yes --allow-missing-slots");
    until("the standby serves the lost write", || reply(standby, "GET lost") == "value");
}

#[test]
#[ignore = "slow"]
fn standby_that_restarts_from_its_dump_counts_its_slots_as_not_copied() {
    let mut pair = followed(Links::Relayed, &["--appendonly=no", "--save=3600 1"]);
    let standby = pair.standby.ports[0];
    run_all(pair.source.ports[0], ["SET key value"]);
    pair.catch_up();
    pair.cut_until_links_end();
    pair.standby.fleet.take_node(standby).stop(Signal::TERM);
    pair.standby.start_node(standby);
    until("the slots count as not copied", || pair.standby.status()["uncopied_slots"] == SLOTS);
    pair.standby.assert_refuses("standby promote --force --yes", "--allow-missing-slots");
    pair.standby.retry("standby promote --force --yes --allow-missing-slots");
    until("the dump's keys are served", || reply(standby, "GET key") == "value");
}

#[test]
#[ignore = "slow"]
fn dropindex_with_dd_ends_when_the_source_is_demoted() {
    let mut pair = Pair::start(Size::without_replicas(2), ONE_NODE, Links::Direct, &[]);
    pair.follow();
    let [first, second] = [0, 1].map(|index| pair.source.ports[index]);
    let [deleted, kept] = [0, SLOTS - 1].map(key_in);
    run_all(first, ["FT.CREATE docs SCHEMA title TEXT".to_owned(), format!("HSET {deleted} title old")]);
    // The command keeps retrying the paused shard.
    run_all(second, [format!("HSET {kept} title old"), "CLIENT PAUSE 600000 WRITE".to_owned()]);
    let mut client = Talk::to(first);
    client.say("FT.DROPINDEX docs DD");
    until("the command has begun", || reply(first, &format!("EXISTS {deleted}")) == ":0");

    pair.switch_over();
    run_all(second, ["CLIENT UNPAUSE"]);
    run_all(pair.source.ports[0], [format!("HSET {kept} title new")]);
    pair.switch_over();
    pair.assert_equal("switchover back");
    assert_eq!(reply(second, &format!("HGET {kept} title")), "new");
}

#[test]
#[ignore = "slow"]
fn promoted_standby_has_no_part_of_a_transaction_with_a_flush() {
    const STOP_MARK: &str = "the-link-stops-here";
    let mut pair = followed(Links::Relayed, &["--plain"]);
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    run_all(source, ["SET price old"]);
    pair.catch_up();

    // The first value fills a step of the link. One of the repeated marks is whole, wherever the stream is divided.
    pair.cuts.stop_before(STOP_MARK.as_bytes());
    let (large, marked) =
        (format!("SET large {}", "v".repeat(1 << 20)), format!("SET price {}", STOP_MARK.repeat(3)));
    run_all(source, ["MULTI", "SET price interim", &large, "FLUSHDB", &marked, "EXEC"]);
    until("the link has stopped", || pair.cuts.has_stopped());
    pair.source.fleet.take_node(source).stop(Signal::INT);
    pair.standby.run("standby promote --force --yes");
    assert_eq!([reply(standby, "GET price"), reply(standby, "DBSIZE")], ["old", ":1"]);
}

#[test]
#[ignore = "slow"]
fn blocked_reader_gets_an_entry_that_arrives_in_a_new_copy() {
    let pair = followed(Links::Relayed, &["--plain", "--appendonly=no", SMALL_BACKLOG]);
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    let mut reader = Talk::to(standby);
    reader.say("XREAD BLOCK 0 STREAMS events 0");
    until("the reader is blocked", || reply(standby, "INFO clients").contains("blocked_clients:1"));

    pair.cut_until_links_end();
    run_all(source, ["XADD events 1-1 name entry"]);
    run_all(source, (0..200).map(|number| format!("SET key:{number} {}", "v".repeat(10_000))));
    pair.cuts.mend();
    assert_contains(&reader.hear(), "1-1");
    assert!(pair.source.has_logged(NEW_COPY));
}

#[test]
#[ignore = "slow"]
fn user_who_is_limited_to_some_keys_cannot_use_standby() {
    let pair = followed(Links::Direct, &[]);
    let source = pair.source.ports[0];
    for (name, patterns, is_refused) in [
        ("shop", "~cart:*", true),
        ("selector", "(~cart:*)", true),
        ("link", "resetkeys", false),
        ("reader", "%R~*", false),
    ] {
        run_all(source, [format!("ACL SETUSER {name} on nopass +standby {patterns}")]);
        let mut client = Talk::to(source);
        assert_eq!(client.ask(&format!("AUTH {name} any")), "+OK");
        for subcommand in ["CALL", "LINK"] {
            let reply = client.ask(&format!("STANDBY {subcommand} ~"));
            assert_contains(&reply, if is_refused { "-NOPERM" } else { "cannot be read" });
        }
    }
}

#[test]
#[ignore = "slow"]
fn source_knows_no_lag_while_some_of_its_slots_are_not_followed() {
    let size = Size::without_replicas(2);
    let mut pair = Pair::start(size, Size::without_replicas(3), Links::Direct, &[]);
    pair.follow();
    let has_lag = |pair: &Pair| pair.source.status()["lag_ms"].is_u64();
    until("the source knows the lag", || has_lag(&pair));

    let (from, to) = (pair.source.ports[0], pair.source.ports[1]);
    run_all(from, [format!("SET {} value", key_in(7))]);
    run_all(to, [format!("CLUSTER SETSLOT 7 IMPORTING {}", reply(from, "CLUSTER MYID"))]);
    run_all(from, [format!("CLUSTER SETSLOT 7 MIGRATING {}", reply(to, "CLUSTER MYID"))]);
    until("an open slot makes the lag unknown", || !has_lag(&pair));
    pair.source.retry("repair --yes");
    until("the source knows the lag again", || has_lag(&pair));

    // Both shards of the source keep a link to another shard of the standby.
    pair.standby.fleet.take_node(pair.standby.ports[1]).stop(Signal::INT);
    pair.source.wait_for_finding("standby-absent");
    assert!(!has_lag(&pair));
}

#[test]
#[ignore = "slow"]
fn old_source_without_its_meta_group_refuses_writes_once_it_hears_of_a_promotion() {
    let mut pair = Pair::start(Size { shards: 1, replicas: 1 }, ONE_NODE, Links::Direct, &[]);
    pair.follow();
    let source = pair.source.shard(1).primary;
    until("the source has witnesses", || {
        pair.source.json(&["status"]).is_some_and(|status| status["shards_without_witnesses"] == json!([]))
    });
    run_all(source, ["SET key old"]);
    pair.source.fleet.kill_meta(1);
    pair.standby.run("standby promote --force --yes");
    let reply_to = |line| tell(local(source), line).unwrap_or_default();
    until("the old source refuses writes", || reply_to("SET key old").starts_with("-READONLY"));
    until("the old source serves reads", || reply_to("GET key") == "old");
}

#[test]
#[ignore = "slow"]
fn reported_time_covers_users_and_functions() {
    let pair = followed(Links::Direct, &[]);
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    // The summaries are a second apart, so a time that ignored the definitions would pass them in most rounds.
    for name in ["first", "second", "third"] {
        let library =
            format!("#!lua name={name}\nredis.register_function('{name}', function() return 1 end)");
        let loaded = Talk::to(source).0.call(&["FUNCTION", "LOAD", &library]).expect("a reply");
        assert_eq!(loaded.error(), None);
        run_all(source, [format!("ACL SETUSER {name} on nopass")]);
        pair.catch_up();
        assert_contains(&reply(standby, "FUNCTION LIST"), name);
        assert_contains(&reply(standby, "ACL USERS"), name);

        run_all(source, [format!("ACL DELUSER {name}")]);
        pair.catch_up();
        assert!(!reply(standby, "ACL USERS").contains(name));
    }
}

#[test]
#[ignore = "slow"]
fn switchover_checks_the_memory_settings_and_calls_of_every_node() {
    let size = Size { shards: 1, replicas: 1 };
    let mut pair = Pair::start(size, size, Links::Direct, &["--maxmemory-policy=allkeys-lru"]);
    let source = pair.source.shard(1);
    run_all(source.primary, (0..40).map(|number| format!("SET key:{number} {}", "v".repeat(100_000))));
    pair.follow();
    let replica = pair.standby.shard(1).replicas[0];
    until("the replica has the keys", || reply(replica, "DBSIZE") == ":40");

    run_all(replica, ["CONFIG SET maxmemory 3900000"]);
    let refusal = format!("node {} holds", local(replica));
    until("the switchover is refused", || {
        pair.standby.attempt("standby switchover --yes --timeout 2").1.contains(&refusal)
    });
    assert_contains(&pair.standby.run("standby promote --force --dry-run"), &format!("warning: {refusal}"));

    run_all(replica, ["CONFIG SET maxmemory 0 appendfsync no"]);
    run_all(source.replicas[0], ["CONFIG SET standby-tls yes"]);
    let said = pair.standby.run("standby switchover --dry-run --json --timeout 60");
    assert_contains(
        &said,
        "warning: appendfsync is everysec or no in this cluster, but everysec in the source",
    );
    assert_contains(&said, &format!("warning: the source's node {} cannot call", local(source.replicas[0])));
    pair.switch_over();
    assert_eq!(reply(pair.source.shard(1).primary, "DBSIZE"), ":40");
}

#[test]
#[ignore = "slow"]
fn switchover_is_refused_while_a_restore_at_the_source_is_unfinished() {
    let mut pair = followed(Links::Direct, &[]);
    let (source, backup) = (pair.source.ports[0], pair.source.fleet.path("backup").display().to_string());
    let keys = Vec::from_iter((0..24).map(|number| key_in(number * 100)));
    run_all(source, keys.iter().map(|key| format!("SETRANGE {key} 1048575 x")));
    pair.source.run(&format!("backup create {backup}"));
    let restored_count = || keys.iter().filter(|key| reply(source, &format!("STRLEN {key}")) != ":3").count();
    until("a restore is killed half way", || {
        run_all(source, keys.iter().map(|key| format!("SET {key} new")));
        let mut command =
            pair.source.fleet.meta_admin().command(&["backup", "restore", &backup, "--replace", "--yes"]);
        let mut restore = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
        until("a key is restored", || restored_count() > 0);
        restore.kill().and_then(|()| restore.wait()).expect("it ends");
        pair.source.printed(&["check"]).contains("accept-partial")
    });
    pair.standby.assert_refuses("standby switchover --yes --timeout 5", "has not finished");
    pair.source.run("backup accept-partial --yes");
    until("the standby has heard that", || pair.standby.attempt("standby switchover --dry-run").0 == 0);
    pair.switch_over();
}

#[test]
#[ignore = "slow"]
fn full_standby_follows_again_once_the_sources_data_fits() {
    let pair = followed(Links::Direct, &[]);
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    run_all(standby, ["CONFIG SET maxmemory 8mb"]);
    // The deletion directly follows the one large value, but lies far behind the limit with many small ones.
    for (count, bytes, needs_copy) in [(1, 12 << 20, false), (300, 100_000, true)] {
        run_all(source, (0..count).map(|number| format!("SET key:{number} {}", "v".repeat(bytes))));
        until("the standby is full", || {
            run_all(source, ["INCR counter"]);
            pair.standby.links().iter().any(|link| link["trouble"].to_string().contains("maxmemory"))
        });
        run_all(source, (0..count).map(|number| format!("DEL key:{number}")));
        pair.assert_equal("the source has shrunk");
        assert_eq!(pair.source.has_logged(NEW_COPY), needs_copy);
    }
}

#[test]
#[ignore = "slow"]
fn source_that_cannot_call_its_standby_is_still_fenced() {
    let mut pair = Pair::start(ONE_NODE, ONE_NODE, Links::Direct, &[]);
    run_all(pair.source.ports[0], ["CONFIG SET standby-user unknown"]);
    pair.follow();
    pair.standby.run("standby promote --force --yes");
    pair.source.wait_for_role("fenced");
}

#[test]
#[ignore = "slow"]
fn standby_that_has_stopped_following_says_so_in_follow_and_in_its_backups() {
    let pair = followed(Links::Direct, &[]);
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    run_all(standby, ["CONFIG SET maxmemory 8mb"]);
    run_all(source, [format!("SET large {}", "v".repeat(12 << 20))]);
    until("the standby is full", || {
        run_all(source, ["INCR counter"]);
        pair.standby.links().iter().any(|link| link["trouble"].to_string().contains("maxmemory"))
    });
    let (code, output) = pair.standby.attempt(&format!("standby follow {} --wait 1", local(source)));
    assert_eq!(code, 3, "{output}");
    let backup = pair.standby.fleet.path("backup");
    assert_contains(&pair.standby.run(&format!("backup create {}", backup.display())), "of a paired cluster");
}
