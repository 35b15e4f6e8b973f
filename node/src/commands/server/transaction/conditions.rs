//! The conditions of Valkey's EXEC: `IFEQ key value`, `IFNE key value`, `NX key` and `XX key`. All of them must hold
//! for the transaction to run.

use crate::commands::types::typed;
use crate::commands::{Args, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::Data;
use std::iter::successors;

#[derive(Debug, Clone, Copy)]
enum Test {
    Equal,
    /// Also holds for a missing key.
    NotEqual,
    Missing,
    Exists,
}

/// The keyword of each test, and the number of its arguments including the keyword.
const TESTS: [(&str, usize, Test); 4] = [
    ("IFEQ", 3, Test::Equal),
    ("IFNE", 3, Test::NotEqual),
    ("NX", 2, Test::Missing),
    ("XX", 2, Test::Exists),
];

#[derive(Debug, Clone, Copy)]
struct Condition {
    test: Test,
    key_at: usize,
    /// The position of the argument after the condition.
    end: usize,
}

/// Iterates over the conditions, up to the first malformed one.
fn conditions(args: Args<'_>) -> impl Iterator<Item = Condition> {
    let read = move |at: usize| {
        let (_, len, test) =
            TESTS.into_iter().find(|(word, len, _)| at + len <= args.len() && args.is(at, word))?;
        Some(Condition { test, key_at: at + 1, end: at + len })
    };
    successors(read(1), move |condition| read(condition.end))
}

/// Appends the positions of the conditions' keys to `found`.
pub(super) fn find_keys(args: Args<'_>, found: &mut Vec<u32>) {
    found.extend(conditions(args).map(|condition| condition.key_at as u32));
}

/// Checks that all arguments of EXEC belong to conditions. Arguments that do not start like one get Redis' error.
pub(crate) fn check_syntax(args: Args<'_>) -> Outcome {
    if conditions(args).last().map_or(1, |last| last.end) == args.len() {
        Ok(())
    } else if TESTS.iter().any(|(word, ..)| args.is(1, word)) {
        Err(Error::err("invalid check condition syntax"))
    } else {
        Err(Error::WrongArity("exec".into()))
    }
}

/// Returns whether all conditions hold. They must have passed [`check_syntax`], and their lanes must be locked.
pub(super) fn all_hold(data: &mut Data<'_>, args: Args<'_>) -> Result<bool, Error> {
    for (Condition { test, key_at, .. }, key) in conditions(args).zip(args.keys()) {
        let holds = match test {
            Test::Equal => typed::text(data.peek_value(key))? == Some(args.at(key_at + 1)),
            Test::NotEqual => typed::text(data.peek_value(key))? != Some(args.at(key_at + 1)),
            Test::Missing => data.peek(key).is_none(),
            Test::Exists => data.peek(key).is_some(),
        };
        if !holds {
            return Ok(false);
        }
    }
    Ok(true)
}
