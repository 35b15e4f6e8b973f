//! Tests that an import distinguishes its own keys from foreign ones, including when it resumes a state
//! directory of an earlier release.

use super::{ALLOW, CUTOVER, Job, redis, run};
use capstan_tests::process::{Server, capstan_node};
use capstan_tests::source::await_reply;
use rustix::process::Signal;
use serde_json::Value;
use std::path::Path;

const LIBRARY: &str =
    r##"FUNCTION LOAD REPLACE "#!lua name=lib\nredis.register_function('f', function() return 7 end)""##;

/// Sets the keys `100` to `199`. Release 0.2.0 gives most of them the hash of another one in the next
/// database.
fn set_all(server: &Server, db: u8, value: &str) {
    let pairs: String = (100..200).map(|name| format!(" {name} {value}")).collect();
    run(server, &format!("SELECT {db}; MSET{pairs}"));
}

fn count(server: &Server, db: u8, value: &str) -> usize {
    let names: String = (100..200).map(|name| format!(" {name}")).collect();
    run(server, &format!("SELECT {db}; MGET{names}")).matches(value).count()
}

#[test]
#[ignore = "needs Redis"]
fn similar_names_in_other_databases_are_other_keys() {
    for method in ["scan", "psync"] {
        let source = redis(&[]);
        let target = capstan_node(&[]).expect("a node");
        set_all(&source, 0, "imported");
        set_all(&source, 2, "imported");
        set_all(&target, 1, "own");
        let (job, args) = (Job::new(source.address(), target.address()), ["--once", "--method", method]);
        assert_eq!(job.compare(&["--recheck", "0"], 1)["different"], 300);
        job.import(&args);
        run(&source, "FLUSHDB");
        assert_eq!(job.import(&args)["deleted"], 100);
        set_all(&source, 2, "changed");
        job.import(&args);
        set_all(&source, 1, "imported");
        job.refused(&args, "in database 1, which this import did not write");
        assert_eq!([count(&target, 1, "own"), count(&target, 2, "changed")], [100, 100]);
    }
}

/// Recreates the import that `release` was interrupted in when it wrote `state-RELEASE`: the source has the
/// keys of [`set_all`] in database 0, a library and a user, all of which are copied, and the target has its
/// own keys in database 1.
fn interrupted_import(release: &str, source: &Server, target: &Server) -> Job {
    for server in [source, target] {
        set_all(server, 0, "imported");
        run(server, &format!("{LIBRARY}; ACL SETUSER shop on >one ~* +get"));
    }
    set_all(target, 1, "own");
    let job = Job::new(source.address(), target.address());
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("compat/live_import/state-{release}"));
    let state = job.dir.path().join("state");
    std::fs::create_dir(&state).expect("a directory");
    std::fs::copy(stored.join("owned"), state.join("owned")).expect("a copy");
    let checkpoint = std::fs::read_to_string(stored.join("state.json")).expect("a checkpoint");
    let checkpoint = checkpoint.replace("127.0.0.1:7001\"", &format!("{}\"", job.sides[0]));
    let checkpoint = checkpoint.replace("127.0.0.1:7002\"", &format!("{}\"", job.sides[1]));
    std::fs::write(state.join("state.json"), checkpoint).expect("it is written");
    job
}

/// Flags for resuming. The servers differ from those in the stored checkpoint, so `--allow-target-writes`
/// must confirm that no client has switched.
const RESUME: [&str; 4] = ["--once", "--state", "state", ALLOW];

#[test]
#[ignore = "needs Redis"]
fn an_import_of_release_0_4_0_is_resumed_and_knows_its_own_keys() {
    let source = redis(&[]);
    let target = capstan_node(&[]).expect("a node");
    let job = interrupted_import("0.4.0", &source, &target);
    run(&source, &format!("SET 100 changed; DEL 101 102; {}", LIBRARY.replace('7', "8")));
    assert_eq!(job.import(&RESUME)["deleted"], 2);
    assert_eq!(
        ["GET 100", "EXISTS 101 102", "FCALL f 0"].map(|it| run(&target, it)),
        ["changed", ":0", ":8"]
    );
    set_all(&source, 1, "imported");
    job.refused(&RESUME, "in database 1, which this import did not write");
    assert_eq!([count(&target, 0, "imported"), count(&target, 1, "own")], [97, 100]);
}

#[test]
#[ignore = "needs Redis"]
fn a_hash_of_release_0_2_0_alone_deletes_and_overwrites_nothing() {
    let source = redis(&[]);
    let target = capstan_node(&[]).expect("a node");
    let job = interrupted_import("0.2.0", &source, &target);
    run(
        &source,
        &format!("SET 100 changed; DEL 101 102; ACL SETUSER shop +set; {}", LIBRARY.replace('7', "8")),
    );
    let mut import = job.start(&RESUME[1..]);
    import.event("in_sync", "");
    run(&source, "DEL 103; SET last 1");
    await_reply(target.address(), "EXISTS 103", ":0").expect("a key that equals the source's is imported");
    import.0.stop(Signal::KILL);
    for _ in 0..2 {
        let mut import = job.start(&RESUME);
        import.exits_with(0);
        let message = |notice: Value| notice["message"].as_str().expect("a text").to_owned();
        assert!(message(import.event("notice", "in database 0")).ends_with(r#": "101", "102""#));
        assert!(message(import.event("notice", "in database 1")).contains("may belong to someone else"));
        assert_eq!(
            ["GET 100", "EXISTS 101 102", "FCALL f 0"].map(|it| run(&target, it)),
            ["changed", ":2", ":8"]
        );
    }
    assert!(run(&target, "ACL LIST").contains("+set"));

    let listed = || std::fs::read_to_string(job.dir.path().join("state/unconfirmed")).expect("a list");
    let line = listed().lines().find_map(|line| line.strip_prefix("ambiguous 1 ").map(str::to_owned));
    let stranger = line.expect("a key whose hash collides");
    run(&target, "DEL 101");
    run(&source, &format!("SET 102 again; SELECT 1; SET {stranger} source"));
    job.refused(&RESUME, "does not prove that this import wrote it");
    let keep = [&RESUME[..], &["--on-conflict", "keep"]].concat();
    job.import(&keep);
    assert_eq!(run(&target, "GET 102"), "again");
    run(&source, "FLUSHALL");
    assert_eq!(job.import(&keep)["unconfirmed"], listed().lines().count());
    assert!(!listed().contains("gone"), "{}", listed());
    assert_eq!((run(&target, "DBSIZE"), count(&target, 1, "own")), (":0".into(), 100));
}

#[test]
#[ignore = "needs Redis"]
fn swapdb_at_the_source_claims_no_foreign_keys_for_an_import_of_0_2_0() {
    let source = redis(&[]);
    let target = capstan_node(&[]).expect("a node");
    let job = interrupted_import("0.2.0", &source, &target);
    run(&source, "SWAPDB 0 1");
    job.import(&[&RESUME[..], &["--on-conflict", "keep"]].concat());
    assert_eq!([count(&target, 0, "imported"), count(&target, 1, "own")], [100, 100]);
}

#[test]
#[ignore = "needs Redis"]
fn a_source_that_has_restarted_empty_is_refused_before_the_conversion() {
    let source = redis(&[]);
    let target = capstan_node(&[]).expect("a node");
    let job = interrupted_import("0.2.0", &source, &target);
    run(&source, "FLUSHALL; SET 100 blank");
    for _ in 0..2 {
        job.refused(&RESUME, "lacks 99 of 100 imported keys");
        assert_eq!(count(&target, 0, "imported"), 100);
        assert!(!job.dir.path().join("state/unconfirmed").exists());
    }
    set_all(&source, 0, "imported");
    job.import(&RESUME);
    assert_eq!([count(&target, 0, "imported"), count(&target, 1, "own")], [100, 100]);
}

#[test]
#[ignore = "needs Redis"]
fn foreign_key_with_the_hash_of_an_expired_import_is_not_overwritten() {
    let source = redis(&[]);
    let target = capstan_node(&[]).expect("a node");
    let job = interrupted_import("0.2.0", &source, &target);
    for server in [&source, &target] {
        run(server, "FLUSHDB; SET 199 imported");
    }
    run(&target, "SELECT 1; SET other 1");
    set_all(&source, 1, "source");
    // Equal values make database 1 count as imported too.
    run(&source, "SELECT 1; MSET 100 own 101 own 102 own 103 own; DEL 110 111 112 113");
    let keep = [&RESUME[..], &["--on-conflict", "keep"]].concat();
    job.import(&keep);
    assert_eq!(count(&target, 1, "own"), 100);
    job.refused(&[&keep[1..], &CUTOVER].concat(), "the cutover is refused");
    run(&source, "SELECT 1; MSET 110 source 111 source 112 source 113 source");
    job.import(&keep);
    assert_eq!(count(&target, 1, "own"), 100);
}

#[test]
#[ignore = "needs Redis"]
fn a_cutover_is_refused_until_the_keys_that_the_source_has_deleted_are_settled() {
    let source = redis(&[]);
    let target = capstan_node(&[]).expect("a node");
    let job = interrupted_import("0.2.0", &source, &target);
    run(&source, "DEL 101 102");
    let cutover = [&RESUME[1..], &CUTOVER].concat();
    job.refused(&cutover, "no longer has (2 in all)");
    assert!(!run(&source, "INFO commandstats").contains("client|pause"));
    run(&target, "UNLINK 101");
    job.refused(&cutover, "no longer has (1 in all)");
    let path = job.dir.path().join("state/unconfirmed");
    let rest = std::fs::read_to_string(&path).expect("a list").replace("gone 0 \"102\"\n", "");
    assert!(rest.contains("ambiguous 1"), "{rest}");
    std::fs::write(&path, rest).expect("it is written");
    job.import(&cutover);
    assert_eq!([count(&target, 0, "imported"), count(&target, 1, "own")], [99, 100]);
}
