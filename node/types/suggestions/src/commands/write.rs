//! FT.SUGADD and FT.SUGDEL. As in Redis, they raise no keyspace event.

use super::{bare_error, quoted};
use crate::change::Change;
use crate::dictionary::{Dictionary, LEN_MAX};
use crate::text::{BYTES_MAX, CHARS_MAX, Invalid, Text};
use capstan_node_datatype::command::{Args, Context, IfMissing, Outcome, work};
use capstan_node_datatype::numbers::text::parse_float;
use capstan_node_datatype::resp::Error;
use capstan_node_datatype::{DataType, Done, Level};

const ADD_ARGS_MAX: usize = 7;

#[derive(Debug, Default)]
struct AddOptions<'a> {
    is_increment: bool,
    payload: &'a [u8],
}

impl<'a> AddOptions<'a> {
    fn parse(args: Args<'a>) -> Result<Self, Error> {
        if args.len() > ADD_ARGS_MAX {
            return Err(Error::WrongArity("ft.sugadd".into()));
        }
        let (mut options, mut words) = (Self::default(), args.from(4));
        while let Some(word) = words.next() {
            if word.eq_ignore_ascii_case(b"INCR") {
                options.is_increment = true;
            } else if word.eq_ignore_ascii_case(b"PAYLOAD") {
                let missing = || bare_error("Invalid payload: Expected an argument, but none provided");
                options.payload = words.next().ok_or_else(missing)?;
            } else {
                return Err(bare_error(&format!("Unknown argument `{}`", quoted(word))));
            }
        }
        Ok(options)
    }
}

/// Estimates the work of a write, which follows at most two paths of the trie.
pub(super) fn work(_: Args<'_>, value: &work::Value<'_>) -> usize {
    value.view::<Dictionary>().flatten().map_or(0, |dictionary| 2 * dictionary.work_of_path())
}

pub(super) fn add(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (AddOptions { is_increment, payload }, is_replaying) =
        (AddOptions::parse(args)?, ctx.node.is_replaying());
    let len = ctx.data.edit::<Dictionary, _>(args.key(0), IfMissing::Create, |edit| {
        let score = parse_float(args.at(3)).ok_or_else(|| Error::err("invalid score"))? as f32;
        let text = match Text::new(args.at(2)) {
            // Redis ignores a score of zero, an empty string and one that is too long, but creates the key.
            Ok(text) => (score != 0.0).then_some(text),
            Err(Invalid::Empty) => None,
            Err(Invalid::TooLong) if is_replaying => None,
            Err(Invalid::TooLong) => {
                return Err(Error::err(format!(
                    "the suggestion has more than {CHARS_MAX} characters or {BYTES_MAX} bytes: shorten it, and put the rest into PAYLOAD"
                )));
            }
            Err(Invalid::NotUtf8) => return Err(Error::err("the suggestion is not UTF-8: convert it")),
        };
        let dictionary = edit.view().flatten();
        let previous = || dictionary?.get(text?).map(|entry| entry.weight);
        let weight = match score + is_increment.then(previous).flatten().unwrap_or(0.0) {
            sum if !sum.is_nan() => sum,
            _ if is_replaying => 0.0,
            _ => return Err(Error::err("the sum of the scores is not a number: set the score without INCR")),
        };
        if Dictionary::len(dictionary) == LEN_MAX && previous().is_none() {
            return Err(Error::err(format!("the dictionary is full with {LEN_MAX} suggestions: use another key")));
        }
        if dictionary.is_none() {
            edit.apply(Change::Create);
        }
        if let Some(text) = text {
            edit.apply(Change::Put { text, weight, payload });
        }
        Ok(Dictionary::len(edit.view().flatten()))
    })?;
    ctx.out.count(len);
    Ok(())
}

pub(super) fn delete(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let deletes_emptied_key = ctx.node.level() >= Level::EMPTY_DICTIONARY_DELETION;
    let is_removed = ctx.data.edit::<Dictionary, _>(args.key(0), IfMissing::Ignore, |edit| {
        let is_removed =
            Text::new(args.at(2)).is_ok_and(|text| edit.apply(Change::Remove(text)) == Done::Removed);
        if is_removed && deletes_emptied_key && Dictionary::len(edit.view().flatten()) == 0 {
            edit.delete();
        }
        Ok(is_removed)
    })?;
    ctx.out.int(is_removed.into());
    Ok(())
}
