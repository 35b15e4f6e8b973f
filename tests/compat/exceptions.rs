//! Every intentional difference from Debian's Redis 7.0.15, with its reason. Where 7.0.15 and 7.2.4 differ,
//! Capstan follows 7.2.4 (docs/start/compatibility.md).

use crate::pair::Replies;

/// One intentional difference.
pub(crate) struct Exception {
    /// The command as written in the script.
    pub(crate) command: &'static str,
    /// Capstan's reply.
    pub(crate) capstan: &'static str,
    pub(crate) reason: &'static str,
}

pub(crate) const EXCEPTIONS: &[Exception] = &[
    Exception { command: "OBJECT ENCODING float", capstan: "$3\r\nint\r\n", reason: ONE_STRING },
    Exception { command: "OBJECT ENCODING short", capstan: "$8\r\nlistpack\r\n", reason: SMALL_FORMS },
    Exception { command: "OBJECT ENCODING s", capstan: "$8\r\nlistpack\r\n", reason: SMALL_FORMS },
    Exception {
        command: "LPOS l a RANK -9223372036854775808",
        capstan: "-ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807\r\n",
        reason: "7.2 refuses the one rank whose negative does not exist",
    },
    Exception { command: "BLPOP l inf", capstan: "-ERR timeout is out of range\r\n", reason: LONG_WAITS },
    Exception { command: "BLPOP l 1e300", capstan: "-ERR timeout is out of range\r\n", reason: LONG_WAITS },
    Exception { command: r#""EXEC""#, capstan: "*-1\r\n", reason: FAILED_BITFIELD_GROWS },
    Exception { command: r#""EXEC""#, capstan: "_\r\n", reason: FAILED_BITFIELD_GROWS },
    Exception { command: "SCAN -1", capstan: "-ERR invalid cursor\r\n", reason: STRICT_NUMBERS },
    Exception { command: r#"SCAN """#, capstan: "-ERR invalid cursor\r\n", reason: STRICT_NUMBERS },
    Exception {
        command: "SORT e",
        capstan: "-ERR One or more scores can't be converted into double\r\n",
        reason: STRICT_NUMBERS,
    },
];

/// Empty strings, leading blanks in SORT, and negative cursors.
const STRICT_NUMBERS: &str = "Redis 8 refuses these numbers, which 7.0 reads with strtod and strtoul";

/// Redis does not check whether the result of INCRBYFLOAT is an integer.
const ONE_STRING: &str = "OBJECT ENCODING names what SET would give this value, whichever command has";

/// Encodings that were added in Redis 7.2.
const SMALL_FORMS: &str = "Redis 7.2 keeps short lists and small sets of texts as listpacks";

/// Infinite or overflowing timeouts.
const LONG_WAITS: &str = "7.2 says what is wrong; in 7.0 the number overflows and is called negative";
/// The script quotes this EXEC, so that the exception matches no other EXEC.
const FAILED_BITFIELD_GROWS: &str = "a BITFIELD whose only write fails has made the string longer, or made one: Redis keeps that from \
                           those who watch the key, from its replicas and from its log; here it is a change like any other";

/// Is this difference in the table, with this very answer?
pub(crate) fn explain(command: &str, replies: &Replies) -> bool {
    EXCEPTIONS.iter().any(|e| e.command == command && e.capstan.as_bytes() == replies.capstan)
}

#[test]
fn every_exception_gives_a_reason() {
    assert!(EXCEPTIONS.iter().all(|e| !e.reason.is_empty()));
}
