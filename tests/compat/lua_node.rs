//! Tests of scripts on a standalone node: undeclared keys under contention, long scripts, the cache, and
//! statistics.
//!
//! These scripts contain no spaces, because `Talk` splits commands at spaces.

use capstan_tests::process::{Server, capstan_node, signal};
use capstan_tests::talk::{Talk, key_in};
use capstan_tests::wait::until;
use rustix::process::Signal;

const FOR_EVER: &str = "repeat--[[]]until(false)";
/// A loop that runs long enough for the script to hand its I/O worker over to another thread.
const LEAVE_WORKER: &str = "for--[[]]i=1,(1e6)do--[[]]end;";

fn start(settings: &[&str]) -> (Server, impl Fn() -> Talk + use<>) {
    let node = capstan_node(settings).expect("a node starts");
    let port = node.address().port();
    (node, move || Talk::to(port))
}

fn info(client: &mut Talk, field: &str) -> String {
    let text = client.0.tell("INFO everything").expect("INFO");
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {field} in {text}")).to_owned()
}

#[test]
fn scripts_on_undeclared_keys_are_atomic_against_multi_lane_commands() {
    const ROUNDS: usize = 300;
    let (_node, connect) = start(&["--worker-threads", "4", "--lanes", "4", "--appendonly", "yes"]);
    let [a, b, c] = [0, 1, 2].map(key_in);
    let transfer = |from: &str, to: &str| {
        format!(
            "EVAL redis.call('DECR',KEYS[1])redis.call('INCR',ARGV[1])return(redis.call('INCR','runs')) 1 {from} {to}"
        )
    };
    connect().ask(&format!("MSET {a} 0 {b} 0 {c} 0"));
    std::thread::scope(|scope| {
        for line in [transfer(&c, &a), transfer(&a, &b), transfer(&b, &c), transfer(&c, &b)] {
            let mut client = connect();
            scope.spawn(move || (0..ROUNDS).for_each(|_| assert!(client.ask(&line).starts_with(':'))));
        }
        let mut whole = connect();
        scope.spawn(move || (0..ROUNDS / 10).for_each(|_| assert_eq!(whole.ask("SWAPDB 1 2"), "+OK")));
        let mut reader = connect();
        for _ in 0..ROUNDS {
            let values = reader.ask(&format!("MGET {a} {b} {c}"));
            let sum: i64 =
                values.split(' ').skip(1).map(|value| value.parse::<i64>().expect("a number")).sum();
            assert_eq!(sum, 0, "{values}");
        }
    });
    assert_eq!(connect().ask("GET runs"), (4 * ROUNDS).to_string());
}

/// Repeats `check` while transactions replace all 16 keys with those of the next generation.
fn while_keys_are_replaced(check: impl Fn(&mut Talk)) {
    let (_node, connect) = start(&["--worker-threads", "4"]);
    let (mut writer, mut reader) = (connect(), connect());
    (0..16).for_each(|key| assert_eq!(writer.ask(&format!("SET 0:{key} 1")), "+OK"));
    std::thread::scope(|scope| {
        let replacing = scope.spawn(move || {
            for old in 0..300 {
                let deletions = (0..16).map(|key| format!("DEL {old}:{key}"));
                let writes = (0..16).map(|key| format!("SET {}:{key} 1", old + 1));
                for line in ["MULTI".into()].into_iter().chain(deletions).chain(writes) {
                    assert!(writer.ask(&line).starts_with('+'));
                }
                assert!(writer.ask("EXEC").starts_with("*32"));
            }
        });
        while !replacing.is_finished() {
            check(&mut reader);
        }
    });
}

#[test]
fn keys_sees_no_half_of_a_transaction() {
    while_keys_are_replaced(|reader| {
        let keys = reader.ask("KEYS *");
        let generations = Vec::from_iter(keys.split(' ').skip(1).map(|key| key.split(':').next()));
        assert_eq!(generations, [generations[0]; 16], "{keys}");
    });
}

#[test]
fn dbsize_sees_no_half_of_a_short_transaction() {
    while_keys_are_replaced(|reader| assert_eq!(reader.ask("DBSIZE"), ":16"));
}

#[test]
fn a_long_script_blocks_only_its_lanes_and_can_be_killed_even_on_one_worker() {
    let (_node, connect) = start(&["--worker-threads", "1", "--lua-time-limit", "50"]);
    let (mut runner, mut other) = (connect(), connect());
    let [declared, undeclared, free] = [0, 1, 2].map(key_in);
    // Neither pcall nor a closed connection gets in the way of the kill.
    let script = format!("redis.call('GET',ARGV[1])repeat(pcall)(function(){FOR_EVER}end)until(false)");
    for stays in [true, false] {
        runner.say(&format!("EVAL {script} 1 {declared} {undeclared}"));
        if !stays {
            runner = connect();
        }
        until("the script holds both lanes", || other.ask(&format!("GET {undeclared}")).starts_with("-BUSY"));
        for line in [&format!("GET {declared}"), "EVAL return(1) 0", "KEYS *", "FUNCTION KILL"] {
            assert!(other.ask(line).starts_with("-BUSY Redis is busy running a script"), "{line}");
        }
        assert_eq!(connect().ask(&format!("SET {free} 1")), "+OK");
        assert_eq!(other.ask("DBSIZE"), ":1");
        assert_eq!(other.ask("SCRIPT KILL"), "+OK");
        if stays {
            assert!(runner.hear().starts_with("-ERR Script killed by user with SCRIPT KILL"));
        }
        until("the script has ended", || other.ask("EVAL return(1) 0") == ":1");
        assert_eq!(runner.ask(&format!("EXISTS {declared} {undeclared}")), ":0");
    }
    assert!(other.ask("SCRIPT KILL").starts_with("-NOTBUSY"));
}

#[test]
fn a_long_function_is_shown_and_killed() {
    let (_node, connect) = start(&["--busy-reply-threshold", "20"]);
    let (mut runner, mut other) = (connect(), connect());
    let library = format!("#!lua name=lib\nredis.register_function('spin',function(){FOR_EVER}end)");
    runner.0.ask(&["FUNCTION", "LOAD", &library]).expect("a reply");
    runner.say("FCALL spin 1 key");
    until("it is busy", || other.ask("GET key").contains("FUNCTION KILL"));
    assert!(other.ask("FUNCTION STATS").contains("name spin command *4 FCALL spin 1 key duration_ms"));
    assert!(other.ask("SCRIPT KILL").starts_with("-BUSY"));
    assert_eq!(other.ask("FUNCTION KILL"), "+OK");
    assert!(runner.hear().starts_with("-ERR Script killed by user"));
}

#[test]
fn script_that_wrote_cannot_be_killed_and_shutdown_drops_its_writes() {
    let dir = tempfile::tempdir().expect("a directory");
    let settings = ["--appendonly", "yes", "--busy-reply-threshold", "20"];
    let start = || capstan_tests::process::capstan_node_in(dir.path(), &settings).expect("a node starts");
    let mut node = start();
    let [mut runner, mut other] = [(); 2].map(|()| Talk::to(node.address().port()));
    assert_eq!(
        runner.ask("EVAL redis.call('SET','a','whole')redis.call('SET','b','whole')return(1) 0"),
        ":1"
    );
    assert_eq!(runner.ask("WAITAOF 1 0 0"), "*2 :1 :0");
    runner.say(&format!("EVAL redis.call('SET','a','half')redis.call('SET','b','half'){FOR_EVER} 0"));
    until("it is busy", || other.ask("GET b").starts_with("-BUSY"));
    assert!(other.ask("SCRIPT KILL").starts_with("-UNKILLABLE"));
    other.say("SHUTDOWN NOSAVE");
    assert!(node.ends_well(), "{}", node.output());
    let node = start();
    let mut client = Talk::to(node.address().port());
    until("the data is loaded", || !client.ask("GET a").starts_with("-LOADING"));
    assert_eq!(client.ask("MGET a b"), "*2 whole whole");
}

#[test]
#[ignore = "slow"]
fn stuck_script_makes_shutdown_busy_and_is_named_by_a_saving_stop() {
    for (command, can_be_killed) in [("GET", true), ("INCR", false)] {
        let dir = tempfile::tempdir().expect("a directory");
        let settings = ["--save", "3600 1", "--busy-reply-threshold", "20"];
        let mut node = capstan_tests::process::capstan_node_in(dir.path(), &settings).expect("a node starts");
        let [mut runner, mut other] = [(); 2].map(|()| Talk::to(node.address().port()));
        until("the node is loaded", || other.ask("SET kept 1") == "+OK");
        let sha =
            runner.ask(&format!("SCRIPT LOAD redis.call('{command}','a')redis.call('GET','b'){FOR_EVER}"));
        runner.say(&format!("EVALSHA {sha} 0"));
        until("it is busy", || other.ask("GET b").starts_with("-BUSY"));
        for line in ["SHUTDOWN", "SHUTDOWN SAVE", "SHUTDOWN FORCE"] {
            assert!(other.ask(line).starts_with("-BUSY"), "{line}");
        }
        signal(node.pid(), Signal::TERM);
        assert_eq!(node.ends_well(), can_be_killed, "{}", node.output());
        assert_eq!(dir.path().join("dump.rdb").exists(), can_be_killed);
        assert_eq!(node.output().contains(&format!("script {sha} has written")), !can_be_killed);
    }
}

#[test]
fn scripts_of_eval_are_evicted_and_loaded_ones_are_not() {
    let (_node, connect) = start(&[]);
    let mut client = connect();
    let loaded = client.ask("SCRIPT LOAD return(-1)");
    let first = client.ask("EVAL return(redis.sha1hex(ARGV[1])) 0 return(redis.sha1hex(ARGV[1]))");
    (0..600).for_each(|n| assert_eq!(client.ask(&format!("EVAL return({n}) 0")), format!(":{n}")));
    assert_eq!(client.ask(&format!("EVALSHA {loaded} 0")), ":-1");
    assert!(client.ask(&format!("EVALSHA {first} 0 x")).starts_with("-NOSCRIPT"));
    assert_eq!(info(&mut client, "number_of_cached_scripts"), "501");
    assert_eq!(info(&mut client, "evicted_scripts"), "101");
    assert_ne!(info(&mut client, "used_memory_lua"), "0");
}

#[test]
fn a_source_or_a_string_over_the_limit_is_refused() {
    let (_node, connect) = start(&[]);
    let mut client = connect();
    assert!(client.ask(&format!("EVAL --{} 0", "x".repeat(16 << 20))).starts_with("-ERR"));
    assert!(client.ask("EVAL return(#string.rep(string.rep('x',2^20),1500)) 0").starts_with('-'));
    assert_eq!(client.ask("EVAL return(1) 0"), ":1");
}

#[test]
fn script_commands_are_counted_and_reach_waiting_clients() {
    let (_node, connect) = start(&["--slowlog-log-slower-than", "0"]);
    let (mut client, mut subscriber, mut blocked) = (connect(), connect(), connect());
    subscriber.ask("SUBSCRIBE news");
    blocked.say("BLPOP jobs 0");
    until("it waits", || info(&mut client, "blocked_clients") == "1");
    let script =
        "redis.call('RPUSH','jobs','a','b')redis.call('PUBLISH','news','x')return(redis.call('LPOP','jobs'))";
    assert_eq!(
        client.ask(&format!("EVAL {LEAVE_WORKER}{script} 0")),
        "a",
        "the blocked client is served after the script"
    );
    assert_eq!((blocked.hear(), subscriber.hear()), ("*2 jobs b".into(), "*3 message news x".into()));
    let slow = client.ask("SLOWLOG GET 2");
    assert!(slow.contains("EVAL") && slow.contains("LPOP jobs"), "{slow}");
    client.ask("EVAL return(redis.call('LPOP','jobs','x')) 0");
    for (field, start) in [("cmdstat_eval", "calls=2,"), ("cmdstat_lpop", "calls=2,")] {
        let value = info(&mut client, field);
        assert!(value.starts_with(start) && value.ends_with("failed_calls=1"), "{field}: {value}");
    }
    assert_eq!(info(&mut client, "total_error_replies"), "1");
}
