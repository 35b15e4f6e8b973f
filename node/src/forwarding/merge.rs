//! Combines the replies to the parts of one command. It does no I/O.

use super::partial;
use crate::gateway::frames;
use capstan_node_resp::Reply;
use std::collections::BTreeSet;

/// How the replies to a command's parts become its reply. Unless stated otherwise, the first error is the reply.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Merge {
    /// The first reply.
    First,
    /// An array with one value for each key. Holds the number of the part that has each key.
    Values(Vec<u16>),
    /// Like `Values`, for a write that can fail for single keys. The error of a part is the result of each of its keys.
    Results(Vec<u16>),
    /// The sum of integers. In arrays, the integers at each position are added.
    Count,
    /// Like `Count`, but takes the smallest integer instead of the sum.
    Minimum,
    /// Like `Count`, but takes the largest integer instead of the sum.
    Maximum,
    /// Like `Count`, for a write: an error in only some parts gives PARTIAL.
    DeletedCount,
    /// Like `First`, for a write.
    AllWritten,
    /// The concatenation of texts.
    Lines,
    /// The distinct elements of arrays.
    Union,
    /// For SCRIPT KILL and FUNCTION KILL: the first success, or else the first error other than NOTBUSY.
    Killed,
    /// The reply to FUNCTION STATS that shows a running function, if there is one.
    RunningFunction,
}

impl Merge {
    /// Writes the reply that `replies`, which must not be empty, amount to. Returns whether it is PARTIAL.
    pub(crate) fn write(&self, replies: &[&[u8]], out: &mut Reply) -> bool {
        let (first, error) = (replies[0], replies.iter().find(|reply| frames::is_error(reply)));
        let success = replies.iter().find(|reply| !frames::is_error(reply));
        match (self, error) {
            (Self::Killed, _) => {
                let informative = || replies.iter().find(|reply| !reply.starts_with(b"-NOTBUSY"));
                out.raw(success.or_else(informative).unwrap_or(&first));
            }
            (Self::DeletedCount | Self::AllWritten, Some(error)) if success.is_some() => {
                out.error(&partial(&frames::error_text(error).unwrap_or_default()));
                return true;
            }
            (Self::Results(part_of_key), _) if success.is_some() => write_by_key(part_of_key, replies, out),
            (_, Some(error)) => out.raw(error),
            (Self::First | Self::AllWritten, None) => out.raw(first),
            (Self::Values(part_of_key) | Self::Results(part_of_key), None) => {
                write_by_key(part_of_key, replies, out)
            }
            (Self::Count | Self::DeletedCount, None) => fold(replies, i64::saturating_add, out),
            (Self::Minimum, None) => fold(replies, i64::min, out),
            (Self::Maximum, None) => fold(replies, i64::max, out),
            (Self::Lines, None) => {
                let texts = Vec::from_iter(replies.iter().filter_map(|reply| frames::string(reply)));
                out.verbatim(*b"txt", &texts.concat());
            }
            (Self::Union, None) => {
                let distinct = BTreeSet::from_iter(replies.iter().flat_map(|reply| frames::elements(reply)));
                out.array(distinct.len());
                distinct.iter().for_each(|element| out.raw(element));
            }
            (Self::RunningFunction, None) => {
                let shows_one =
                    |reply: &&&[u8]| frames::elements(reply).nth(1).is_some_and(|it| !frames::is_null(it));
                out.raw(replies.iter().find(shows_one).unwrap_or(&first));
            }
        }
        false
    }
}

/// Writes the elements of `replies` in the order of their keys.
fn write_by_key(part_of_key: &[u16], replies: &[&[u8]], out: &mut Reply) {
    let mut parts = Vec::from_iter(replies.iter().map(|reply| (*reply, frames::elements(reply))));
    out.array(part_of_key.len());
    for part in part_of_key {
        let part = parts.get_mut(usize::from(*part));
        match part
            .and_then(|(reply, values)| if frames::is_error(reply) { Some(*reply) } else { values.next() })
        {
            Some(value) => out.raw(value),
            None => out.error(&capstan_node_resp::Error::err("a node has answered for too few keys")),
        }
    }
}

/// Combines integers, or arrays of equal shape position by position. Other values are taken from the first reply.
fn fold(replies: &[&[u8]], combine: fn(i64, i64) -> i64, out: &mut Reply) {
    match replies {
        [[b':', ..], ..] => {
            out.int(replies.iter().filter_map(|it| frames::number(it)).reduce(combine).unwrap_or(0))
        }
        [first @ [b'*', ..], ..] => {
            let mut arrays = Vec::from_iter(replies.iter().map(|reply| frames::elements(reply)));
            let len = frames::elements(first).count();
            out.array(len);
            for _ in 0..len {
                fold(&Vec::from_iter(arrays.iter_mut().filter_map(Iterator::next)), combine, out);
            }
        }
        _ => replies.iter().take(1).for_each(|first| out.raw(first)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_resp::Resp;

    fn merged(merge: Merge, replies: &[&str]) -> String {
        let mut out = Reply::over(Vec::new(), Resp::Two);
        merge.write(&Vec::from_iter(replies.iter().map(|reply| reply.as_bytes())), &mut out);
        String::from_utf8(out.into_bytes()).unwrap()
    }

    #[test]
    fn values_return_to_the_order_of_their_keys() {
        let replies = ["*2\r\n$1\r\na\r\n$-1\r\n", "*1\r\n$1\r\nb\r\n"];
        assert_eq!(merged(Merge::Values(vec![0, 1, 0]), &replies), "*3\r\n$1\r\na\r\n$1\r\nb\r\n$-1\r\n");
    }

    #[test]
    fn error_of_a_part_is_the_result_of_each_of_its_keys() {
        let (results, error) = (Merge::Results(vec![0, 1, 0]), "-OOM full\r\n");
        assert_eq!(merged(results.clone(), &[error, "*1\r\n:7\r\n"]), format!("*3\r\n{error}:7\r\n{error}"));
        assert_eq!(merged(results, &[error, error]), error);
    }

    #[test]
    fn only_a_write_that_has_changed_some_slots_is_partial() {
        let error = "-OOM full\r\n";
        assert!(merged(Merge::AllWritten, &["+OK\r\n", error]).starts_with("-PARTIAL "));
        assert!(merged(Merge::DeletedCount, &[error, ":1\r\n"]).ends_with("Cause: OOM full\r\n"));
        assert_eq!(merged(Merge::AllWritten, &[error, error]), error);
        assert_eq!(merged(Merge::Count, &[":1\r\n", error]), error);
    }

    #[test]
    fn arrays_are_combined_position_by_position() {
        let counts = ["*2\r\n$1\r\na\r\n:1\r\n", "*2\r\n$1\r\na\r\n:2\r\n"];
        assert_eq!(merged(Merge::Count, &counts), "*2\r\n$1\r\na\r\n:3\r\n");
        assert_eq!(
            merged(Merge::Minimum, &["*2\r\n:1\r\n:0\r\n", "*2\r\n:0\r\n:2\r\n"]),
            "*2\r\n:0\r\n:0\r\n"
        );
    }

    #[test]
    fn kill_reports_the_shard_that_had_a_script() {
        let (idle, unkillable) = ("-NOTBUSY none\r\n", "-UNKILLABLE wrote\r\n");
        assert_eq!(merged(Merge::Killed, &[idle, "+OK\r\n", unkillable]), "+OK\r\n");
        assert_eq!(merged(Merge::Killed, &[idle, unkillable]), unkillable);
        assert_eq!(merged(Merge::Killed, &[idle, idle]), idle);
    }
}
