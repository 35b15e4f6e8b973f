//! Long read-only scripts that overlap stop neither replication nor a dump.

use super::{Kind, reader, shard};
use capstan_tests::wait::try_until;
use capstan_tests::wire::{Wire, tell};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

const READERS: usize = 4;
const SLOW_READ: &str =
    "redis.call('GET', KEYS[1]) local sum = 0 for n = 1, 3e6 do sum = sum + n % 7 end return 1";
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "slow"]
fn replica_applies_a_batch_and_saves_while_slow_scripts_overlap() {
    let (_fleet, [primary, replica]) = shard(Kind::Cluster);
    let (is_done, scripts_run) = (AtomicBool::new(false), AtomicUsize::new(0));
    let await_reply = |address, command: &str, expected: &str| {
        try_until(TIMEOUT, command, || match tell(address, command)? {
            reply if reply == expected => Ok(()),
            reply => Err(io::Error::other(reply)),
        })
    };
    let outcome = std::thread::scope(|scope| {
        for number in 0..READERS {
            let (mut wire, is_done, scripts_run) = (reader(Kind::Cluster, replica), &is_done, &scripts_run);
            scope.spawn(move || {
                // The replica may kill a script that delays replication, so an error reply is expected.
                while !is_done.load(SeqCst)
                    && wire.call(&["EVAL_RO", SLOW_READ, "1", &format!("key{number}")]).is_ok()
                {
                    scripts_run.fetch_add(1, SeqCst);
                }
            });
        }
        let outcome = (|| {
            let is_overlapping = || (scripts_run.load(SeqCst) >= READERS).then_some(());
            try_until(TIMEOUT, "no scripts", || is_overlapping().ok_or(io::ErrorKind::WouldBlock.into()))?;
            let write = "for n = 1, 500 do redis.call('SET', 'written' .. n, n) end";
            Wire::connect(primary)?.call(&["EVAL", write, "0"])?;
            await_reply(replica, "DBSIZE", ":500")?;
            await_reply(replica, "SAVE", "+OK")
        })();
        is_done.store(true, SeqCst);
        outcome
    });
    outcome.expect("the scripts starve nothing");
}
