//! Imports from one server: ownership of keys, interruptions, permissions, and the cutover.

use super::{ALLOW, CUTOVER, Job, ask, redis, run};
use capstan_tests::admin;
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::needs;
use capstan_tests::newer::Newer;
use capstan_tests::process::{Server, capstan, capstan_node, free_port, redis_server};
use capstan_tests::source::{Writers, await_reply, fill};
use capstan_tests::wait::until;
use rustix::process::Signal;

fn node() -> Server {
    capstan_node(&[]).expect("a node")
}

#[track_caller]
fn arrives(target: &Server, script: &str, wanted: &str) {
    until(&format!("{script} gives {wanted}"), || run(target, script) == wanted);
}

#[test]
fn replaced_key_loses_a_mark_that_it_lacks_at_the_source() {
    let (source, target) = (node(), node());
    run(&source, "SET k 1");
    run(&target, "SET k 0; BLESS SET k NO-EVICT");
    Job::new(source.address(), target.address()).import(&["--once", "--on-conflict", "replace"]);
    assert!(run(&target, "INFO everything").contains("blessed_keys:0"));
}

#[test]
fn resumed_import_clears_an_outdated_mark() {
    let (source, target) = (node(), node());
    let job = Job::new(source.address(), target.address());
    // The last run would stop if it took the BLESS CLEAR of the second one for the write of a client.
    for (script, marks) in
        [("SET k 1; BLESS SET k NO-EVICT", 1), ("BLESS CLEAR k NO-EVICT", 0), ("SET k 2", 0)]
    {
        run(&source, script);
        job.import(&["--once"]);
        assert!(run(&target, "INFO everything").contains(&format!("blessed_keys:{marks}")), "{script}");
    }
}

#[test]
#[ignore = "needs Redis and Valkey"]
fn every_type_arrives_from_each_server_by_either_kind_of_transfer() {
    let servers =
        [needs::program("redis-server"), Newer::Redis.program("server"), Newer::Valkey.program("server")];
    for program in servers {
        let source = redis_server(&program, &["--repl-diskless-sync-delay", "0"]).expect("it starts");
        fill(&[source.address()], 200).expect("keys");
        // Keys as integers and compressed, and a value that is larger than the window on the snapshot.
        run(&source, &format!("SELECT 5; SET 7 a; SET -300 a; SET 70000 a; SET {} a", "x".repeat(20_000)));
        for (diskless, more) in
            [("yes", "PING"), ("no", "CONFIG SET rdbcompression no; SETRANGE long 5000000 a")]
        {
            run(&source, &format!("CONFIG SET repl-diskless-sync {diskless}; {more}"));
            let target = node();
            let job = Job::new(source.address(), target.address());
            assert_eq!(job.import(&["--once"])["full_syncs"], 1);
            assert!(job.compare(&["--ttl-tolerance", "0"], 0)["target_keys"].as_u64() >= Some(207));
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn flushes_and_swaps_reach_only_the_keys_that_the_import_wrote() {
    let source = redis(&[]);
    let target = node();
    run(&source, "SET a 1; SET both source; SELECT 1; SET b 2");
    run(&target, "SET own 1; SET both target");
    let job = Job::new(source.address(), target.address());
    job.import_nothing(&target);
    job.refused(&["--once"], r#"already has the key "both""#);
    let mut import = job.start(&["--on-conflict", "keep"]);
    import.event("in_sync", "");
    job.refused(&["--once"], "another import is running");
    assert_eq!(run(&source, "SET c 3; WAIT 1 50"), ":0", "the importer is no copy to rely on");
    run(&source, "SWAPDB 0 1");
    arrives(&target, "GET b", "2");
    arrives(&target, "EXISTS a c", ":0");
    run(&source, "SELECT 1; MULTI; MOVE a 2; COPY c d DB 3; EXEC");
    arrives(&target, "SELECT 3; GET d", "3");
    arrives(&target, "SELECT 2; GET a", "1");
    run(
        &source,
        r##"FUNCTION LOAD "#!lua name=lib\nredis.register_function('f', function() return 7 end)""##,
    );
    await_reply(target.address(), "FCALL f 0", ":7").expect("the library");
    run(&source, "SET both again; DEL both; SET own 2; FUNCTION FLUSH; FLUSHALL; SET last 1");
    arrives(&target, "GET last", "1");
    arrives(&target, "FUNCTION LIST", "*0");
    import.0.signal(Signal::INT);
    assert!(import.exits_with(130).contains("run the same command again"));
    job.import(&["--once", "--on-conflict", "keep"]);
    let keyspace = run(&target, "INFO keyspace");
    assert!(keyspace.contains("db0:keys=3,") && keyspace.matches("keys=").count() == 1, "{keyspace}");
    assert_eq!([run(&target, "GET own"), run(&target, "GET both")], ["1", "target"]);
    run(&source, "SET both source");
    assert_eq!(job.import(&["--once", "--on-conflict", "keep"])["kept"], 1);
    job.import(&["--once", "--on-conflict", "replace"]);
    assert_eq!(run(&target, "GET both"), "source");
    job.refused(&["--once", "--match", "a*"], "belongs to an import");
}

impl Job {
    /// A dry run, which must leave no trace.
    fn import_nothing(&self, target: &Server) {
        let before = run(target, "INFO keyspace");
        assert_eq!(self.start(&["--dry-run"]).event("plan", "")["source_keys"], 3);
        assert_eq!(
            (run(target, "INFO keyspace"), self.dir.path().join("capstan-import").exists()),
            (before, false)
        );
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_second_snapshot_deletes_what_the_source_lost_meanwhile() {
    let source = redis(&["--repl-backlog-size", "16384"]);
    let target = node();
    run(&source, "MSET gone 1 stays 1; SELECT 4; SET x 1");
    let job = Job::new(source.address(), target.address());
    job.import(&["--once"]);
    // The stream continues in database 4, without another SELECT.
    run(&source, "SELECT 4; SET y 1");
    job.import(&["--once"]);
    run(&source, "SELECT 4; INCR x");
    assert_eq!(job.import(&["--once"])["full_syncs"], 0);
    job.compare(&[], 0);
    run(&target, "SET own 1");
    run(&source, "DEL gone");
    (0..300).for_each(|_| _ = run(&source, &format!("SET stays {}", "x".repeat(1000))));
    job.refused(&["--once"], ALLOW);
    let counters = job.import(&["--once", ALLOW]);
    assert_eq!((&counters["full_syncs"], &counters["deleted"]), (&1.into(), &1.into()));
    assert_eq!(run(&target, "DEL own"), ":1");
    job.compare(&[], 0);
}

#[test]
#[ignore = "needs Redis"]
fn the_stream_continues_on_a_promoted_replica() {
    let old = redis(&[]);
    let new = redis(&["--replicaof", "127.0.0.1", &old.address().port().to_string()]);
    let target = node();
    await_reply(new.address(), "INFO replication", "master_link_status:up").expect("a replica");
    run(&old, "MSET a 1 b 1");
    let (mut job, args) = (Job::new(old.address(), target.address()), ["--once", "--state", "state"]);
    job.import(&args);
    assert_eq!(run(&old, "INCR a; WAIT 1 0"), ":1");
    drop(old);
    run(&new, "REPLICAOF NO ONE; DEL b");
    job.sides[0] = new.address().to_string();
    let counters = job.import(&args);
    assert_eq!((&counters["partial_syncs"], &counters["full_syncs"]), (&1.into(), &0.into()));
    assert_eq!(job.compare(&[], 0)["target_keys"], 1);
}

#[test]
#[ignore = "needs Redis"]
fn writes_count_once_although_connections_break_and_the_cutover_stops_them() {
    let source = redis(&[]);
    let target = node();
    fill(&[source.address()], 100).expect("keys");
    let writers = Writers::start(&[source.address()], 100, 1000, 1);
    let job = Job::new(source.address(), target.address());
    let mut import = job.start(&[]);
    for (server, kind) in
        [(&target, "normal"), (&source, "replica"), (&target, "normal"), (&source, "normal")]
    {
        let replays =
            || run(&target, "INFO commandstats").lines().find(|it| it.contains("_xadd")).map(str::to_owned);
        let before = replays();
        until("commands on a large key are replayed", || replays() != before);
        run(server, &format!("CLIENT KILL TYPE {kind}"));
    }
    import.event("notice", "continues its replication stream");
    import.0.stop(Signal::KILL);
    let mut import = job.start(&[]);
    import.event("in_sync", "");
    let replays = |target: &Server| ask(target.address(), "INFO commandstats").contains("_rpush");
    run(&target, "CONFIG RESETSTAT");
    until("commands are replayed again", || replays(&target));
    // Another run would copy the large keys whole, and hide a command that was replayed twice.
    drop(writers);
    run(&source, "SET end 1");
    arrives(&target, "GET end", "1");
    job.compare(&[], 0);
    import.0.stop(Signal::TERM);

    let writers = Writers::start(&[source.address()], 100, 1000, 2);
    until("the writers run", || writers.acknowledged() > 100);
    job.import(&CUTOVER);
    let mut late = source.connect().expect("it accepts");
    late.send(b"SET late 1\r\n").expect("it is sent");
    job.compare(&[], 0);
    job.refused(&["--once"], "has been cut over");
    assert_eq!(run(&source, "EXISTS late"), ":0");
    run(&source, "CLIENT UNPAUSE");
    assert!(late.value().expect("a reply").is_ok());
}

#[test]
#[ignore = "needs Redis"]
fn a_target_that_restarts_empty_is_filled_again() {
    let source = redis(&[]);
    let mut target = DevCluster::start(Shape { shards: 2, replicas: 0, meta: 1 }, &[]).expect("a cluster");
    run(&source, "MSET a 1 b 2 c 3; SELECT 1; MSET x 1 y 2");
    let job = Job::new(source.address(), target.nodes()[0]);
    job.refused(&["--once"], "has no database 1");
    let one = ["--db", "1", "--target-db", "0"];
    let mut import = job.start(&one);
    import.event("in_sync", "");
    import.0.stop(Signal::TERM);
    target.nodes().into_iter().for_each(|node| assert_eq!(ask(node, "FLUSHALL"), "+OK"));
    target.stop().and_then(|()| target.restart()).expect("it restarts");
    job.start(&[&one[..], &["--once"]].concat()).event("done", "");
    assert_eq!(job.compare(&one, 0)["target_keys"], 2);
}

#[test]
#[ignore = "needs Redis"]
fn a_user_without_psync_gets_one_pass_of_scan_and_no_password_is_printed() {
    let source = redis(&[]);
    let target = node();
    run(&source, "MSET user:1 a user:2 b other c; ACL SETUSER reader on >hunter2 ~* +@all -psync -sync");
    let job = Job::new(source.address(), target.address());
    std::fs::write(job.dir.path().join("password"), "hunter2\r\n").expect("a file");
    let args = ["--source-user", "reader", "--source-password-file", "password", "--match", "user:*"];
    job.refused(&[&args[..], &["--cutover"]].concat(), "a cutover needs PSYNC");
    job.refused(&[&args[..], &["--method", "psync"]].concat(), "allow PSYNC");
    let output = job.start(&args).exits_with(0);
    assert!(output.contains("may be missed") && !output.contains("hunter2"), "{output}");
    assert_eq!(run(&target, "DBSIZE"), ":2");
    run(&source, "DEL user:1");
    assert_eq!(job.import(&args)["deleted"], 1);

    run(&source, "CONFIG SET requirepass hunter3");
    job.refused(&["--dry-run"], "NOAUTH");
    for (password, code) in [("hunter4", 1), ("hunter3", 0)] {
        let mut command = job.command("import", &["--once", "--state", "other", "--on-conflict", "replace"]);
        assert!(
            !job.spawn(command.env("CAPSTAN_SOURCE_PASSWORD", password)).exits_with(code).contains("hunter")
        );
    }
    assert_eq!(run(&target, "GET other"), "c");
    let with_password =
        Job { sides: [format!("redis://:hunter3@{}", source.address()), job.sides[1].clone()], ..job };
    assert!(!with_password.start(&[]).exits_with(2).contains("hunter"));
    Job::new(target.address(), target.address()).refused(&[], "the same server");
}

#[test]
#[ignore = "needs Redis"]
fn a_source_with_tls_is_verified() {
    let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port().expect("a port").to_string());
    let file = |name: &str| dir.path().join("certs").join(name).display().to_string();
    let (code, _, errors) = admin::run(&mut capstan(&["certs", &file("")]));
    assert_eq!(code, 0, "{errors}");
    let [ca, cert, key] = ["ca.crt", "server.crt", "server.key"].map(file);
    let tls =
        ["--tls-port", &port, "--tls-ca-cert-file", &ca, "--tls-cert-file", &cert, "--tls-key-file", &key];
    let source = redis(&tls);
    let target = node();
    fill(&[source.address()], 20).expect("keys");
    let mut job = Job::new(source.address(), target.address());
    job.sides[0] = format!("rediss://127.0.0.1:{port}");
    let [cert, key] = ["client.crt", "client.key"].map(file);
    let args = ["--cacert", &ca, "--cert", &cert, "--key", &key];
    job.refused(&[&args[..], &["--sni", "another.invalid"]].concat(), "TLS");
    job.import(&[&args[..], &["--once"]].concat());
    assert_eq!(job.compare(&args, 0)["target_keys"], 23);
}

#[test]
#[ignore = "needs Redis"]
fn a_value_that_the_target_cannot_store_is_named() {
    let program = Newer::Redis.program("server");
    let source = redis_server(&program, &["--repl-diskless-sync-delay", "0"]).expect("it starts");
    // Redis 7.0 does not read the payloads of Redis 8.
    let target = redis(&[]);
    run(&source, "SET newer a");
    let job = Job::new(source.address(), target.address());
    job.refused(&["--once"], r#"refuses the key "newer""#);
    let skipped = || job.import(&["--once", "--skip-unsupported"])["skipped"].clone();
    assert_eq!(skipped(), 1);
    run(&source, "SET second a; SET third a");
    assert_eq!(skipped(), 3, "the key of the first run still counts");
    run(&source, "DEL second");
    assert_eq!(skipped(), 2);
}

#[test]
#[ignore = "needs Redis"]
fn vector_set_follows_its_source() {
    let program = Newer::Redis.program("server");
    let (source, target) =
        (redis_server(&program, &["--repl-diskless-sync-delay", "0"]).expect("it starts"), node());
    run(&source, "VADD items VALUES 2 1 0 a BIN; VADD items VALUES 2 0.3 1 b BIN");
    let job = Job::new(source.address(), target.address());
    let mut import = job.start(&[]);
    import.event("in_sync", "");
    run(&source, "VADD items VALUES 2 5 7 c BIN CAS; VREM items a; VSETATTR items b new");
    arrives(&target, "VGETATTR items b", "new");
    job.compare(&[], 0);
}
