//! Tests of the throttling of clients that write vectors faster than they are linked.

use super::*;

/// Runs `command`, which must succeed, and returns whether its client must wait.
fn is_throttled(bench: &mut Bench, command: &str) -> bool {
    bench.arrive(format!("{command}\n").as_bytes());
    let (reply, ..) = bench.run();
    assert!(reply.starts_with(':'), "{command}: {reply}");
    bench.session.throttled_until.take().is_some()
}

#[test]
fn only_writers_of_vectors_wait_and_only_behind_a_full_queue() {
    let mut bench = Bench::new();
    // These parameters make linking far slower than writing.
    let field = "v VECTOR HNSW 10 TYPE UINT8 DIM 64 DISTANCE_METRIC IP M 512 EF_CONSTRUCTION 10000";
    assert_eq!(emptied(&mut bench, &format!("FT.CREATE index PREFIX 1 doc: SCHEMA {field}")), "+OK\r\n");
    capstan_testkit::wait::until("the index is built", || {
        bench.core.engine.indexes.usage_report().iter().any(|index| index.indexed_percent == 100)
    });
    bench.clock.2.store(1000, Ordering::Relaxed);
    let first_throttled =
        (0..200_000).find(|number| is_throttled(&mut bench, &format!("HSET doc:{number} v {number:064}")));
    assert!(first_throttled.is_some_and(|number| number >= 4096), "{first_throttled:?}");
    for command in ["HSET other v 1", "HLEN doc:1", "DEL doc:1"] {
        assert!(!is_throttled(&mut bench, command), "{command}");
    }
    let pipeline = (1_000_000..1_002_000).map(|number| format!("HSET doc:{number} v {number:064}\n"));
    bench.arrive(String::from_iter(pipeline).as_bytes());
    // The linker may shorten the queue a little between two commands.
    assert!((0..20).any(|_| bench.run().0 == ":1\r\n" && bench.session.throttled_until.take().is_some()));
}

#[test]
fn pipeline_of_costly_commands_yields_within_a_chunk() {
    let mut bench = Bench::new();
    (0..200).for_each(|number| {
        assert_eq!(emptied(&mut bench, &format!("VADD set VALUES 2 1 {number} {number}")), ":1\r\n")
    });
    bench.arrive("VADD set VALUES 2 1 1 1\n".repeat(40).as_bytes());
    let (replies, step, ..) = bench.run();
    assert!(matches!(step, NextStep::Yield) && replies.lines().count() < 20, "{step:?}: {replies}");
}
