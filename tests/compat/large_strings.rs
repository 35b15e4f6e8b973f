//! Reads of large strings, whose replies share the stored value, between commands that change that value.

use crate::pair::{Pair, Protocol, show};

#[test]
#[ignore = "needs Redis"]
fn reply_keeps_the_value_that_its_command_read() {
    let pair = Pair::start(&[]);
    let mut both = pair.connect(Protocol::Resp2);
    let lines = "GET k; SETRANGE k 9 changed; GET k; SETBIT k 3 1; MGET k missing k; BITFIELD k INCRBY u8 0 1; GET k; \
                 APPEND k more; GET k; EXPIRE k 100; GET k; PERSIST k; \
                 MULTI; GET k; SETRANGE k 0 queued; GET k; EVAL return(redis.call('GET','k')) 0; GET k; EXEC; \
                 GET k; RENAME k other; GET other; SET other short; GET other; DEL other";
    let words = |line: &str| line.split(' ').map(Vec::from).collect();
    let commands: Vec<Vec<Vec<u8>>> = lines.split("; ").map(words).collect();
    for len in [8191, 8192, 16_384, 70_000, 3_000_000] {
        let value: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
        both.ask(&[b"SET".as_slice(), b"k", &value]);
        for (command, replies) in commands.iter().zip(both.pipeline(&commands)) {
            assert!(replies.redis == replies.capstan, "{} on {len} bytes", show(command));
        }
    }
}
