//! Tests that an import or comparison does not harm its source, and handles the behaviour of real sources.

use super::{CUTOVER, Job, ask, redis, run};
use capstan_tests::newer::Newer;
use capstan_tests::process::{capstan_node, redis_server};
use capstan_tests::source::{RedisCluster, await_reply};
use capstan_tests::wait::until;

fn field(info: &str, name: &str) -> u64 {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.and_then(|text| text.parse().ok()).expect("a numeric field")
}

#[test]
#[ignore = "needs Redis"]
fn reading_values_of_very_different_sizes_neither_evicts_nor_touches_keys() {
    let program = Newer::Redis.program("server");
    let source = redis_server(&program, &["--rdbcompression", "no"]).expect("it starts");
    let target = capstan_node(&[]).expect("a node");
    run(&source, "EVAL \"for i=1,1500 do redis.call('SET',i,i) end\" 0");
    run(&source, "EVAL \"for i=1,24 do redis.call('SETRANGE','large:'..i,1000000,'x') end\" 0");
    run(&source, "EVAL \"redis.call('RESTORE','idle',0,redis.call('DUMP',1),'IDLETIME',5000)\" 0");
    let limit = field(&run(&source, "INFO memory"), "used_memory") + (4 << 20);
    run(&source, &format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-lru"));
    let job = Job::new(source.address(), target.address());
    job.import(&["--method", "scan"]);
    assert_eq!(job.compare(&[], 0)["source_keys"], 1525);
    assert_eq!(field(&run(&source, "INFO stats"), "evicted_keys"), 0);
    assert!(run(&source, "OBJECT IDLETIME idle")[1..].parse::<u64>().expect("seconds") >= 4999);
    run(&source, "CONFIG SET maxmemory 0; ACL SETUSER default -memory -client");
    assert_eq!(job.compare(&[], 0)["source_keys"], 1525);
}

#[test]
#[ignore = "needs Valkey"]
fn a_valkey_source_can_open_a_slot_and_does_not_count_the_import_for_wait() {
    let program = Newer::Valkey.program("server");
    let source = RedisCluster::start(&program, 1, true, &[]).expect("a cluster");
    let (primary, target) = (&source.primaries[0], capstan_node(&[]).expect("a node"));
    // Only the newer format of snapshots can hold an expiring field.
    run(primary, "HSET hash f 1; HEXPIRE hash 9000 FIELDS 1 f");
    let job = Job::new(primary.address(), target.address());
    for value in ["snapshot", "continued"] {
        let mut import = job.start(&[]);
        import.event("in_sync", "");
        run(primary, &format!("SET key {value}"));
        await_reply(target.address(), "GET key", value).expect("it follows");
        run(primary, "CLUSTER SETSLOT 5 STABLE TIMEOUT 20000");
        assert_ne!(run(primary, "SET other 1; WAIT 2 300"), ":2");
        assert!(!import.0.output().contains("trying again"), "{}", import.0.output());
    }
    job.compare(&["--match", "hash"], 0);
}

#[test]
#[ignore = "needs Redis"]
fn an_import_waits_for_a_source_at_maxclients_at_its_start_and_later() {
    let source = redis(&[]);
    let target = capstan_node(&[]).expect("a node");
    let mut admin = source.connect().expect("it accepts");
    let mut tell = |line: &str| admin.tell(line).expect("it answers");
    tell("CONFIG SET requirepass secret maxclients 1");
    let job = Job::new(source.address(), target.address());
    let mut import = job.spawn(job.command("import", &[]).env("CAPSTAN_SOURCE_PASSWORD", "secret"));
    until("it tries repeatedly", || field(&tell("INFO stats"), "rejected_connections") > 3);
    tell("CONFIG SET maxclients 100");
    import.event("in_sync", "");
    for line in ["CONFIG SET maxclients 1", "CONFIG RESETSTAT", "CLIENT KILL TYPE replica"] {
        tell(line);
    }
    until("it reconnects repeatedly", || field(&tell("INFO stats"), "rejected_connections") > 1);
    tell("CONFIG SET maxclients 100");
    tell("SET later 1");
    await_reply(target.address(), "EXISTS later", ":1").expect("it follows");
}

#[test]
#[ignore = "needs Redis"]
fn an_import_waits_for_a_source_that_is_busy_with_a_script() {
    let source = redis(&["--busy-reply-threshold", "1"]);
    let target = capstan_node(&[]).expect("a node");
    run(&source, "SET a 1");
    let mut script = source.connect().expect("it accepts");
    script.send(b"EVAL \"while true do end\" 0\r\n").expect("it is sent");
    await_reply(source.address(), "PING", "BUSY").expect("it is busy");
    let job = Job::new(source.address(), target.address());
    job.refused(&["--once", "--timeout", "1"], "BUSY");
    let mut import = job.start(&["--once"]);
    // A command that is started later and gives up after a second shows that the first one has met the
    // script.
    job.spawn(&mut job.command("compare", &["--timeout", "1"])).exits_with(3);
    run(&source, "SCRIPT KILL");
    import.exits_with(0);
}

#[test]
#[ignore = "needs Redis"]
fn a_cluster_is_reached_by_its_host_names_or_else_by_its_addresses() {
    let program = Newer::Redis.program("server");
    let names = ["--bind", "127.0.0.1", "--cluster-announce-hostname", "localhost"];
    let source = RedisCluster::start(&program, 2, false, &names).expect("a cluster");
    run(&source.primaries[0], "SET b 1");
    run(&source.primaries[1], "SET a 1");
    // Nothing listens at this address. Only its host name leads to the first node now.
    run(&source.primaries[0], "CONFIG SET cluster-announce-ip 127.0.0.2");
    await_reply(source.addresses()[0], "CLUSTER NODES", "127.0.0.2").expect("it is announced");
    for preference in ["hostname", "ip"] {
        run(&source.primaries[0], &format!("CONFIG SET cluster-preferred-endpoint-type {preference}"));
        let target = capstan_node(&[]).expect("a node");
        Job::new(source.addresses()[0], target.address()).import(&["--once"]);
        assert_eq!(ask(target.address(), "DBSIZE"), ":2");
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_cutover_copies_delivery_counts_that_the_source_does_not_replicate() {
    let source = redis(&[]);
    let target = capstan_node(&[]).expect("a node");
    run(&source, "EVAL \"for i=1,4000 do redis.call('XADD','large','*','f',string.rep(i,100)) end\" 0");
    run(&source, "XADD small * f v; XGROUP CREATE small g 0; XGROUP CREATE large g 0");
    run(&source, "XREADGROUP GROUP g c COUNT 1 STREAMS small large > >");
    let job = Job::new(source.address(), target.address());
    job.import(&["--once"]);
    run(&source, "XREADGROUP GROUP g c STREAMS small large 0 0");
    assert_eq!(job.compare(&["--recheck", "0"], 1)["different"], 2);
    job.import(&CUTOVER);
    job.compare(&[], 0);
}

#[test]
#[ignore = "needs Redis"]
fn a_cutover_warns_if_the_target_refuses_to_have_pending_streams_copied_again() {
    for (restriction, reason) in
        [("ACL SETUSER default -scan", "NOPERM"), ("CONFIG SET maxmemory 900000", "OOM")]
    {
        let source = redis(&[]);
        let target = capstan_node(&[]).expect("a node");
        run(
            &source,
            "XADD s * f v; XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >; SETRANGE big 1000000 x",
        );
        let job = Job::new(source.address(), target.address());
        job.import(&["--once"]);
        run(&target, restriction);
        let mut import = job.start(&CUTOVER);
        import.exits_with(0);
        let warning = import.event("notice", "delivery counts").to_string();
        assert!(warning.contains(reason), "{warning}");
        assert_eq!(run(&target, "XLEN s"), ":1");
    }
}
