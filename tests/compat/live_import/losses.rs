//! Tests that an import notices when either side has lost data or its role, and then does not report a
//! complete copy.

use super::{ALLOW, CUTOVER, Job, ask, redis, run};
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::process::{Server, capstan_node, pause};
use capstan_tests::source::await_reply;
use capstan_tests::wait::until;
use capstan_tests::wire::tell;
use rustix::process::Signal;

#[test]
#[ignore = "needs Redis"]
fn a_target_that_is_flushed_after_a_rehearsal_is_filled_again() {
    let source = redis(&[]);
    let target = capstan_node(&[]).expect("a node");
    run(&source, "MSET a 1 b 2");
    let job = Job::new(source.address(), target.address());
    job.import(&["--once"]);
    run(&target, "FLUSHALL");
    job.import(&CUTOVER);
    assert_eq!(job.compare(&[], 0)["target_keys"], 2);
}

#[test]
#[ignore = "needs Redis"]
fn a_failover_of_the_target_is_noticed_although_no_process_restarts() {
    let source = redis(&[]);
    let target = DevCluster::start(Shape { shards: 1, replicas: 1, meta: 1 }, &[]).expect("a cluster");
    run(&source, "MSET a 1 b 2");
    let job = Job::new(source.address(), target.nodes()[0]);
    job.import(&["--once"]);
    for failovers in [1, 2] {
        for _ in 0..failovers {
            let mut nodes = target.nodes();
            nodes.sort_by_key(|node| ask(*node, "INFO replication").contains("role:master"));
            let [replica, primary] = nodes[..] else { panic!("two nodes") };
            await_reply(replica, "INFO replication", "master_link_status:up").expect("a replica");
            // This stands for a write that the replica never received.
            await_reply(primary, "DEL a", ":").expect("a primary");
            // A busy machine may make one attempt time out.
            until("a failover", || {
                ask(replica, "CLUSTER FAILOVER");
                ask(replica, "INFO replication").contains("role:master")
            });
            await_reply(primary, "INFO replication", "role:slave").expect("a demotion");
        }
        job.refused(&["--once"], ALLOW);
        assert_eq!(job.compare(&[], 1)["target_keys"], 1, "a client may have deleted the key");
        job.import(&["--once", ALLOW]);
        assert_eq!(job.compare(&[], 0)["target_keys"], 2);
    }
}

#[test]
#[ignore = "needs Redis"]
fn an_import_that_outlives_the_switch_undoes_no_write_of_the_clients() {
    for (method, at_source) in [("psync", "PING"), ("psync", "FLUSHALL"), ("scan", "PING")] {
        let source = redis(&[]);
        let target = capstan_node(&[]).expect("a node");
        run(&source, "MSET changed old deleted old same old");
        let (job, args) = (Job::new(source.address(), target.address()), ["--method", method]);
        let mut import = job.start(&args);
        import.event(if method == "scan" { "done" } else { "in_sync" }, "");
        run(&target, "SET changed new; DEL deleted");
        run(&source, at_source);
        assert_eq!(import.exits_with((method == "psync").into()).contains(ALLOW), method == "psync");
        run(&source, "PEXPIRE changed 1");
        job.refused(&args, "clients may have written to the target");
        job.refused(&CUTOVER, "clients may have written to the target");
        let found = ["GET changed", "EXISTS deleted", "GET same"].map(|line| run(&target, line));
        assert_eq!(found, ["new", ":0", "old"], "{method}, {at_source}");
        job.import(&["--method", method, "--once", ALLOW]);
        assert_eq!(run(&target, "EXISTS changed"), ":0");
    }
}

#[test]
#[ignore = "needs Redis"]
fn an_import_stops_when_clients_switch_in_the_middle_of_a_second_copy() {
    const KEYS: usize = 5000;
    const BATCH_MAX: usize = 1024;
    let source = redis(&[]);
    let target = capstan_node(&[]).expect("a node");
    let set_all = |value| format!("EVAL \"for i=1,{KEYS} do redis.call('SET',i,'{value}') end\" 0");
    run(&source, &set_all("old"));
    let job = Job::new(source.address(), target.address());
    let mut import = job.start(&[]);
    import.event("in_sync", "");
    // The flush makes it copy all keys again, and the pause holds its first batch.
    pause(import.0.pid());
    run(&target, "FUNCTION FLUSH; CLIENT PAUSE 600000 WRITE");
    import.0.signal(Signal::CONT);
    import.event("notice", "copying all keys again");
    pause(import.0.pid());
    run(&target, &format!("CLIENT UNPAUSE; {}", set_all("new")));
    until("its last check of the target is over a second old", || {
        let is_active = |line: &&str| line.contains(" idle=0 ") || line.contains(" idle=1 ");
        run(&target, "CLIENT LIST").lines().filter(is_active).count() == 1
    });
    import.0.signal(Signal::CONT);
    assert!(import.exits_with(1).contains(ALLOW));
    job.refused(&[], ALLOW);
    let count = format!(
        "EVAL \"local n=0 for i=1,{KEYS} do if redis.call('GET',i)=='old' then n=n+1 end end return n\" 0"
    );
    let overwritten: usize = run(&target, &count)[1..].parse().expect("a number");
    assert!(overwritten <= BATCH_MAX, "{overwritten} keys were overwritten");
}

#[test]
#[ignore = "needs Redis"]
fn a_target_that_no_client_has_written_to_is_filled_again_after_a_restart() {
    let source = redis(&[]);
    let mut target = DevCluster::start(Shape { shards: 1, replicas: 0, meta: 1 }, &[]).expect("a cluster");
    run(&source, "MSET a 1 b 2");
    let job = Job::new(source.address(), target.nodes()[0]);
    let mut import = job.start(&[]);
    import.event("in_sync", "");
    await_reply(target.nodes()[0], "GET a", "1").expect("a reader is no writer");
    target.stop().and_then(|()| target.restart()).expect("it restarts");
    import.event("notice", "copying all keys again");
    run(&source, "SET c 3");
    await_reply(target.nodes()[0], "GET c", "3").expect("the import goes on");
}

#[test]
#[ignore = "needs Redis"]
fn the_target_keeps_the_keys_that_a_new_source_lacks() {
    let (first, second) = (redis(&[]), redis(&[]));
    let target = capstan_node(&[]).expect("a node");
    run(&first, "MSET a 1 b 1 c 1");
    run(&second, "SET a 2");
    let mut job = Job::new(first.address(), target.address());
    job.import(&["--once", "--state", "state"]);
    // The state now looks as if the second server had taken the first one's address.
    let (path, address) = (job.dir.path().join("state/state.json"), second.address().to_string());
    let state = std::fs::read_to_string(&path).expect("a checkpoint");
    let state = state.replace(&format!("{:?}", job.sides[0]), &format!("{address:?}"));
    std::fs::write(&path, state).expect("it is written");
    job.sides[0] = address;
    for method in ["psync", "scan"] {
        job.refused(&["--once", "--state", "state", "--method", method], "lacks 2 of 3 imported keys");
        assert_eq!([run(&target, "DBSIZE"), run(&target, "GET a")], [":3", "1"]);
    }
    run(&target, "FLUSHALL");
    job.import(&["--once", "--state", "state"]);
    assert_eq!(job.compare(&[], 0)["target_keys"], 1);
}

#[test]
#[ignore = "needs Redis"]
fn a_source_that_becomes_a_replica_is_not_cut_over() {
    // The import waits for its snapshot while the source is demoted.
    let source = redis(&["--repl-diskless-sync-delay", "1000"]);
    let successor = redis(&[]);
    let target = capstan_node(&[]).expect("a node");
    let mut sentinel = source.connect().expect("it accepts");
    sentinel.tell("SUBSCRIBE __sentinel__:hello").expect("it answers");
    let job = Job::new(source.address(), target.address());
    let mut import = job.start(&CUTOVER);
    import.event("notice", "Sentinel watches the source");
    run(&source, &format!("REPLICAOF 127.0.0.1 {}", successor.address().port()));
    assert!(import.exits_with(1).contains("a cutover needs its primary"));
}

#[test]
#[ignore = "needs Redis"]
fn compare_says_when_both_sides_are_one_server() {
    let server = redis(&[]);
    let job = Job::new(server.address(), server.address());
    assert_eq!(job.compare(&[], 0)["same_server"], true);
    assert_eq!(job.compare(&["--db", "0", "--target-db", "1"], 0)["same_server"], false);
}

#[test]
#[ignore = "needs Redis"]
fn an_older_copy_of_the_state_directory_is_noticed_at_a_key_that_it_cannot_delete() {
    let [source, target] = [(); 2].map(|()| redis(&[]));
    let job = Job::new(source.address(), target.address());
    run(&source, "SET first 1");
    job.import(&["--once", "--state", "current"]);
    crate::starts::copy(&job.dir.path().join("current"), &job.dir.path().join("older"));
    run(&source, "SET second 1");
    job.import(&["--once", "--state", "current"]);
    run(&source, "DEL second");
    let output = job.start(&["--once", "--state", "older"]).exits_with(0);
    assert!(output.contains("does not list it as imported"), "{output}");
    let cutover = [&CUTOVER[..], &["--state", "older"]].concat();
    assert!(job.start(&cutover).exits_with(1).contains("the cutover is refused"));
    run(&target, "UNLINK second");
    job.import(&cutover);
}

#[test]
fn functions_that_have_changed_their_libraries_arrive() {
    let [source, target] = [(); 2].map(|()| capstan_node(&[]).expect("a node"));
    let job = Job::new(source.address(), target.address());
    let load = |library: &str, function: &str| {
        let code = format!("redis.register_function('{function}', function() return '{library}' end)");
        run(&source, &format!(r##"FUNCTION LOAD "#!lua name={library}\n{code}""##));
    };
    for (with_f, with_g) in [("a", "b"), ("b", "a"), ("c", "a")] {
        run(&source, "FUNCTION FLUSH");
        load(with_f, "f");
        load(with_g, "g");
        job.import(&["--once"]);
        assert_eq!([run(&target, "FCALL f 0"), run(&target, "FCALL g 0")], [with_f, with_g]);
    }
}

/// Restarts a node from its last dump.
fn lose_unsaved_writes(node: &mut Server) {
    assert!(tell(node.address(), "SHUTDOWN NOSAVE").is_err(), "the node closes the connection");
    node.start_again().expect("the node starts");
    until("the node has loaded", || tell(node.address(), "DBSIZE").is_ok_and(|it| it.starts_with(':')));
}

#[test]
#[ignore = "needs Redis"]
fn deleted_key_and_library_that_the_target_brings_back_are_deleted_again() {
    let (source, mut target) = (redis(&[]), capstan_node(&[]).expect("a node"));
    let job = Job::new(source.address(), target.address());
    run(&source, "MSET kept 1 deleted 1");
    run(&source, r##"FUNCTION LOAD "#!lua name=a\nredis.register_function('f', function() end)""##);
    let mut import = job.start(&[]);
    import.event("in_sync", "");
    run(&target, "SAVE");
    run(&source, "DEL deleted; FUNCTION FLUSH");
    let await_copy = |target: &Server| {
        until("the target is like the source", || {
            ["KEYS *", "FUNCTION LIST"].iter().all(|line| run(target, line) == run(&source, line))
        });
    };
    await_copy(&target);
    lose_unsaved_writes(&mut target);
    await_copy(&target);
}

#[test]
#[ignore = "needs Redis"]
fn revived_key_or_library_is_no_conflict_when_the_source_creates_it_again() {
    let load = |library: &str, function: &str| {
        let code = format!("redis.register_function('{function}', function() end)");
        format!(r##"FUNCTION LOAD "#!lua name={library}\n{code}""##)
    };
    for [create_old, delete, create_new] in [
        ["SET again old", "DEL again", "SET again new"],
        [&load("a", "f"), "FUNCTION DELETE a", &load("a", "g")],
        [&load("a", "f"), "FUNCTION DELETE a", &load("b", "f")],
    ] {
        let (source, mut target) = (redis(&[]), capstan_node(&[]).expect("a node"));
        let await_copy = |target: &Server| {
            until("the target is like the source", || {
                let lines = ["GET again", "FUNCTION LIST"];
                lines.iter().all(|line| run(target, line) == run(&source, line))
            });
        };
        let job = Job::new(source.address(), target.address());
        run(&source, create_old);
        let mut import = job.start(&[]);
        import.event("in_sync", "");
        run(&target, "SAVE");
        run(&source, delete);
        await_copy(&target);
        // The import gets the new value before its periodic check notices the restart.
        pause(import.0.pid());
        lose_unsaved_writes(&mut target);
        run(&source, create_new);
        import.0.signal(Signal::CONT);
        import.event("notice", "copying all keys again");
        await_copy(&target);
    }
}

#[test]
fn key_of_another_writer_stays_although_the_import_has_deleted_one_of_that_name() {
    let [source, mut target] = [(); 2].map(|()| capstan_node(&[]).expect("a node"));
    let job = Job::new(source.address(), target.address());
    run(&source, "MSET kept 1 cart old");
    job.import(&["--once"]);
    run(&source, "DEL cart");
    job.import(&["--once"]);
    run(&target, "SET cart new; SAVE");
    lose_unsaved_writes(&mut target);
    let mut import = job.start(&[&CUTOVER[..], &["--allow-target-writes"]].concat());
    assert!(import.exits_with(1).contains("the cutover is refused"));
    assert_eq!(run(&target, "GET cart"), "new");
}

#[test]
#[ignore = "needs Redis"]
fn an_import_that_is_repeated_after_a_cutover_copies_all_keys_again() {
    let (source, target) = (redis(&[]), capstan_node(&[]).expect("a node"));
    let job = Job::new(source.address(), target.address());
    run(&source, "MSET changed 1 deleted 1");
    job.import(&[&CUTOVER[..], &["--state", "state"]].concat());
    run(&target, "SET changed 2; DEL deleted");
    run(&source, "CLIENT UNPAUSE");
    std::fs::remove_file(job.dir.path().join("state/finished")).expect("the cutover is recorded");
    job.import(&["--once", "--state", "state", "--allow-target-writes"]);
    job.compare(&[], 0);
}
