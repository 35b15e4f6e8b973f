//! Imports into a target that is too small for the keys with their search index.

use super::{CUTOVER, Job, run};
use capstan_tests::process::{Server, capstan_node};
use capstan_tests::wait::until;
use capstan_tests::wire::info_field;

const CREATE_INDEX: &str = "FT.CREATE i SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 1024 DISTANCE_METRIC L2";

/// Returns a source with 4 MB of different vectors, and a target that has room for them only without an index.
fn sides(policy: &str) -> (Server, Server, Job) {
    let source = capstan_node(&[]).expect("a node");
    let target = capstan_node(&["--maxmemory", "7mb", "--maxmemory-policy", policy]).expect("a node");
    run(&source, "EVAL \"for i=1,1000 do redis.call('HSET',i,'v',(1000+i)..string.rep('abc?',1023)) end\" 0");
    let job = Job::new(source.address(), target.address());
    (source, target, job)
}

fn has_evicted(server: &Server) -> bool {
    info_field(&run(server, "INFO stats"), "evicted_keys") != Some("0")
}

#[test]
#[ignore = "slow"]
fn an_import_stops_before_the_target_evicts_and_resumes_with_more_memory() {
    for (policy, method) in [("allkeys-lru", "psync"), ("allkeys-lru", "scan"), ("noeviction", "psync")] {
        let (source, target, job) = sides(policy);
        run(&source, CREATE_INDEX);
        job.refused(&["--once", "--method", method], "maxmemory");
        assert!(!has_evicted(&target), "{policy}, {method}");
        run(&target, "CONFIG SET maxmemory 64mb");
        job.import(&["--once", "--method", method]);
        job.compare(&[], 0);
    }
}

#[test]
#[ignore = "slow"]
fn an_index_that_arrives_after_the_keys_and_does_not_fit_prevents_the_cutover() {
    for policy in ["allkeys-lru", "noeviction"] {
        let (source, _target, job) = sides(policy);
        job.import(&["--once"]);
        run(&source, CREATE_INDEX);
        job.refused(&["--once"], "maxmemory");
        job.refused(&CUTOVER, "maxmemory");
        run(&source, "SET still writable");
    }
}

#[test]
#[ignore = "slow"]
fn a_cache_may_evict_if_the_flag_allows_it() {
    let (source, target, job) = sides("allkeys-lru");
    run(&source, CREATE_INDEX);
    job.import(&["--once", "--allow-eviction"]);
    assert!(has_evicted(&target));
}

#[test]
#[ignore = "slow"]
fn a_cache_that_may_evict_keeps_every_protected_key() {
    let source = capstan_node(&[]).expect("a node");
    let target =
        capstan_node(&["--maxmemory", "7mb", "--maxmemory-policy", "allkeys-random"]).expect("a node");
    run(&source, "EVAL \"for i=1,5000 do redis.call('SETRANGE',i,4000,'x') end\" 0");
    run(&source, "EVAL \"for i=1,5000,10 do redis.call('BLESS','SET',i,'NO-EVICT') end\" 0");
    Job::new(source.address(), target.address()).import(&["--once", "--allow-eviction"]);
    assert!(has_evicted(&target));
    assert_eq!(info_field(&run(&target, "INFO everything"), "blessed_keys"), Some("500"));
}

/// A Redis source continues its replication stream, which does not bring the evicted keys.
#[test]
#[ignore = "needs Redis"]
fn an_eviction_ends_the_import_and_the_next_run_copies_all_keys_again() {
    let source = super::redis(&[]);
    let target = capstan_node(&["--maxmemory-policy", "allkeys-lru"]).expect("a node");
    run(&source, "EVAL \"for i=1,1000 do redis.call('SETRANGE',i,4000,'x') end\" 0");
    let job = Job::new(source.address(), target.address());
    let mut import = job.start(&[]);
    import.event("in_sync", "");
    run(&target, "CONFIG SET maxmemory 3mb");
    until("the target evicts", || has_evicted(&target));
    run(&target, "CONFIG SET maxmemory 0");
    assert!(import.exits_with(1).contains("maxmemory"));
    job.import(&CUTOVER);
    job.compare(&[], 0);
}

#[test]
#[ignore = "needs Redis"]
fn large_key_that_the_target_has_evicted_returns_whole() {
    let source = super::redis(&[]);
    let target = capstan_node(&["--maxmemory-policy", "allkeys-lru"]).expect("a node");
    run(&source, "EVAL \"for i=1,5000 do redis.call('RPUSH','list',redis.sha1hex(i)) end\" 0");
    let job = Job::new(source.address(), target.address());
    let mut import = job.start(&["--allow-eviction"]);
    import.event("in_sync", "");
    let push = || {
        let length = run(&source, "RPUSH list more");
        until("the target has the whole list", || run(&target, "LLEN list") == length);
    };
    until("the import replays commands", || {
        push();
        run(&target, "INFO commandstats").contains("cmdstat_rpush")
    });
    run(&target, "CONFIG SET maxmemory 1");
    until("the target evicts", || has_evicted(&target));
    run(&target, "CONFIG SET maxmemory 0");
    push();
}
