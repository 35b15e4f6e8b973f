//! Tests of EXEC with conditions, whose keys need not be those of the queue.

use super::*;

/// Runs a transaction that increments `count`, and returns the reply to its EXEC.
fn exec(bench: &mut Bench, conditions: &str) -> String {
    assert_eq!(bench.say("MULTI\nINCR count\n"), "+OK\r\n+QUEUED\r\n");
    let reply = bench.say(&format!("EXEC {conditions}\n"));
    assert!(bench.session.multi.is_none(), "{conditions}");
    reply
}

#[test]
fn transaction_runs_only_if_all_conditions_hold() {
    let mut bench = Bench::new();
    bench.say("SET a 1\nRPUSH list x\n");
    for conditions in ["IFEQ a 2", "IFNE a 1", "NX a", "XX b", "IFEQ b 1", "XX a NX list"] {
        assert_eq!(exec(&mut bench, conditions), "*-1\r\n", "{conditions}");
    }
    assert!(exec(&mut bench, "IFNE list x").starts_with("-WRONGTYPE"));
    assert!(exec(&mut bench, "XX a IFEQ a").ends_with("invalid check condition syntax\r\n"));
    assert_eq!(exec(&mut bench, "IFEQ a 1 IFNE a 2 IFNE b 1 NX b XX list"), "*1\r\n:1\r\n");
    assert_eq!(bench.say("EXEC NX b\n"), "-ERR EXEC without MULTI\r\n");
}
