//! Writes a key that BLESS protects. RESTORE and BLESS SET run in one transaction, because a full target could evict the
//! key between them.

use crate::client::Request;
use crate::resp::{self, Reply};
use crate::values::NO_EVICT;

/// What the target has done with a protected key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    /// The key is protected, or has expired already.
    Complete,
    /// RESTORE has failed. With `has_stray_mark`, BLESS SET has then protected the value that it should have replaced.
    Refused { why: String, has_stray_mark: bool },
    /// The target cannot protect the key, and may not have written it.
    Unprotected { why: String },
}

pub(super) fn bless_command(subcommand: &[u8], key: &[u8]) -> Vec<u8> {
    resp::encode::<&[u8]>(&[b"BLESS", subcommand, key, NO_EVICT])
}

/// Returns the request that runs the command `restore` and protects its `key`.
pub(super) fn request(db: u8, key: &[u8], restore: Vec<u8>) -> Request {
    let commands = [resp::encode(&["MULTI"]), restore, bless_command(b"SET", key), resp::encode(&["EXEC"])];
    Request::of_several(db, key, &commands)
}

impl Arrival {
    /// Interprets the reply to a [`request`].
    pub(super) fn of(reply: &Reply) -> Self {
        let refused = |why: &str, bless: &Reply| Self::Refused {
            why: why.to_owned(),
            has_stray_mark: *bless == Reply::Integer(1),
        };
        let (restore, bless) = match reply.items() {
            [_, _, _, exec] if let [restore, bless] = exec.items() => match bless {
                // Nothing is evicted during a transaction, so the expiry time has passed.
                Reply::Error(why) if why == "ERR no such key" => (restore, &Reply::Integer(0)),
                _ => (restore, bless),
            },
            // The commands have run singly, if the target refuses MULTI. Otherwise it has discarded them.
            [_, restore, bless @ (Reply::Error(_) | Reply::Integer(_)), _]
            | [_, restore @ Reply::Error(_), bless, _] => (restore, bless),
            [_, restore, _, exec @ Reply::Error(_)] => (restore, exec),
            _ => return refused("unexpected reply to EXEC", &Reply::Nil),
        };
        match (restore, bless) {
            (Reply::Error(why), _) => refused(why, bless),
            // On OOM, the write fails instead of copying the key without protection.
            (_, Reply::Error(why)) if resp::cause(why).starts_with("OOM") => refused(why, bless),
            (_, Reply::Error(why)) => Self::Unprotected { why: why.clone() },
            _ => Self::Complete,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses replies that are separated by commas.
    fn replies(text: &str) -> Vec<Reply> {
        let reply = |line: &str| match line.split_at(1) {
            ("-", why) => Reply::Error(why.into()),
            (":", number) => Reply::Integer(number.parse().unwrap()),
            _ => Reply::Text(line.to_owned().into()),
        };
        text.split(',').map(reply).collect()
    }

    fn refused(why: &str) -> Arrival {
        Arrival::Refused { why: why.into(), has_stray_mark: false }
    }

    fn unprotected(why: &str) -> Arrival {
        Arrival::Unprotected { why: why.into() }
    }

    #[test]
    fn executed_transaction_is_judged_by_both_results() {
        for (results, expected) in [
            ("OK,:1", Arrival::Complete),
            ("OK,-ERR no such key", Arrival::Complete),
            ("OK,-ERR level", unprotected("ERR level")),
            ("-ERR format,-ERR no such key", refused("ERR format")),
            ("-ERR format,:1", Arrival::Refused { why: "ERR format".into(), has_stray_mark: true }),
        ] {
            let all = [replies("OK,QUEUED,QUEUED"), vec![Reply::Array(replies(results))]].concat();
            assert_eq!(Arrival::of(&Reply::Array(all)), expected, "{results}");
        }
    }

    #[test]
    fn failed_transaction_is_judged_by_its_first_error() {
        let full = "EXECABORT Transaction discarded because of: OOM";
        for (all, expected) in [
            ("OK,-OOM,QUEUED,-EXECABORT", refused("OOM")),
            ("OK,QUEUED,-OOM,-EXECABORT", refused("OOM")),
            (&format!("OK,QUEUED,QUEUED,-{full}"), refused(full)),
            ("OK,QUEUED,-NOPERM,-EXECABORT", unprotected("NOPERM")),
            ("-NOPERM,OK,:1,-ERR EXEC without MULTI", Arrival::Complete),
            ("-NOPERM,OK,-ERR no such key,-ERR EXEC without MULTI", unprotected("ERR no such key")),
        ] {
            assert_eq!(Arrival::of(&Reply::Array(replies(all))), expected, "{all}");
        }
    }
}
