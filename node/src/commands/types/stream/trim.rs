//! XTRIM, and the trimming options that XADD shares with it.

use super::delete::{References, is_referenced, remove_pending};
use super::{Edit, ids};
use crate::commands::framework::work::Value;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::events::Class;
use capstan_node_store::object::Stream;
use capstan_node_store::object::stream::{Change, Id, Keep, NODE_ENTRIES_MAX, RawId};

/// The default LIMIT: the maximum number of entries that one approximate trim removes.
const LIMIT_DEFAULT: usize = 100 * NODE_ENTRIES_MAX;

/// The trimming options of a command.
#[derive(Debug, Default)]
pub(super) struct Trimming {
    keep: Option<Keep>,
    is_approximate: bool,
    limit: Option<usize>,
    references: Option<References>,
}

impl Trimming {
    /// Parses a trimming option at argument `at`. Returns the number of arguments consumed, or `None` if it
    /// is not a trimming option.
    pub(super) fn read(&mut self, args: Args<'_>, at: usize) -> Result<Option<usize>, Error> {
        let (left, is_maxlen) = (args.len() - at - 1, args.is(at, "MAXLEN"));
        if left > 0 && (is_maxlen || args.is(at, "MINID")) {
            if self.keep.is_some() {
                return Err(Error::err(
                    "syntax error, MAXLEN and MINID options at the same time are not compatible",
                ));
            }
            let operator = Some(args.at(at + 1)).filter(|word| left > 1 && matches!(*word, b"~" | b"="));
            let threshold = at + 1 + usize::from(operator.is_some());
            self.is_approximate = matches!(operator, Some(b"~"));
            self.keep = Some(match is_maxlen {
                true => Keep::Newest(not_negative(args, threshold, "MAXLEN")?),
                false => Keep::From(ids::exact(args.at(threshold))?),
            });
            return Ok(Some(threshold + 1 - at));
        }
        if left > 0 && args.is(at, "LIMIT") {
            self.limit = Some(not_negative(args, at + 1, "LIMIT")?);
            return Ok(Some(2));
        }
        if self.references.is_some() {
            return Ok(None);
        }
        self.references = References::read(args, at);
        Ok(self.references.map(|_| 1))
    }

    /// Checks that the options are compatible. An imported append-only file may combine LIMIT with `=`,
    /// because Redis logs `~` as `=` and keeps the LIMIT.
    pub(super) fn check(&self, is_import: bool) -> Outcome {
        if self.keep.is_none() && self.limit.is_some_and(|limit| limit > 0) {
            return Err(Error::err(
                "syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if self.limit.is_some() && !self.is_approximate && !is_import {
            return Err(Error::err("syntax error, LIMIT cannot be used without the special ~ option"));
        }
        Ok(())
    }

    /// Trims the stream, and returns the number of entries removed.
    pub(super) fn apply(&self, edit: &mut Edit<'_, '_>) -> usize {
        let Some(keep) = self.keep else { return 0 };
        let Some(stream) = edit.view() else { return 0 };
        let limit = self.is_approximate.then_some(match self.limit {
            None => LIMIT_DEFAULT,
            Some(0) => usize::MAX,
            Some(limit) => limit,
        });
        match self.references.unwrap_or(References::Keep) {
            References::Keep => {
                let Some((through, count)) = stream.entries.excess(keep, limit) else { return 0 };
                edit.apply(Change::Trim(through));
                count
            }
            References::Delete => {
                let gone = excess(stream, keep, limit, Id::MAX, |_| true);
                remove_pending(edit, &gone);
                gone.last().into_iter().for_each(|id| _ = edit.apply(Change::Trim(Id::of_raw(*id))));
                gone.len()
            }
            References::Acknowledged => {
                let read_by_all =
                    stream.groups().map(|(_, group)| group.progress.last).min().unwrap_or(Id::MAX);
                let gone = excess(stream, keep, limit, read_by_all, |id| !is_referenced(stream, id));
                remove_entries(edit, &gone);
                gone.len()
            }
        }
    }
}

/// Removes the entries with the ascending `ids`. Unlike XDEL, this keeps the stream's largest deleted ID.
fn remove_entries(edit: &mut Edit<'_, '_>, ids: &[RawId]) {
    let Some(stream) = edit.view() else { return };
    let (counters, oldest) = (stream.counters, stream.entries.by_node().flatten());
    let leading_count = oldest.zip(ids).take_while(|(record, id)| record.id.raw() == **id).count();
    let (leading, scattered) = ids.split_at(leading_count);
    if let Some(last) = leading.last() {
        edit.apply(Change::Trim(Id::of_raw(*last)));
    }
    if !scattered.is_empty() {
        scattered.iter().for_each(|id| _ = edit.apply(Change::Delete(Id::of_raw(*id))));
        // A follower removes these entries by XDEL, which raises its largest deleted ID. This restores that ID
        // on the follower, unless it was 0-0.
        edit.apply(Change::Counters(counters));
    }
}

fn not_negative(args: Args<'_>, at: usize, option: &str) -> Result<usize, Error> {
    usize::try_from(args.int(at)?).map_err(|_| Error::err(format!("The {option} argument must be >= 0.")))
}

/// Returns the IDs, up to `end`, of the entries that trimming removes and that `may_remove` allows. As in
/// Redis, it stops before a storage node (a chunk of entries) that might take the total above `limit`.
fn excess(
    stream: &Stream,
    keep: Keep,
    limit: Option<usize>,
    end: Id,
    may_remove: impl Fn(Id) -> bool,
) -> Vec<RawId> {
    let mut gone = Vec::new();
    for node in stream.entries.by_node() {
        if limit.is_some_and(|limit| gone.len() + node.clone().count() > limit) {
            break;
        }
        for record in node {
            if record.id > end || !keep.drops(record.id, stream.entries.len() - gone.len()) {
                return gone;
            }
            gone.extend(may_remove(record.id).then(|| record.id.raw()));
        }
    }
    gone
}

fn options(args: Args<'_>) -> Result<Trimming, Error> {
    let (mut trimming, mut at) = (Trimming::default(), 2);
    while at < args.len() {
        at += trimming.read(args, at)?.ok_or(Error::Syntax)?;
    }
    if trimming.keep.is_none() && trimming.limit.is_none_or(|limit| limit == 0) {
        return Err(Error::err("syntax error, XTRIM must be called with a trimming strategy"));
    }
    Ok(trimming)
}

/// `XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]`
pub(super) fn xtrim(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (key, trimming) = (args.key(0), options(args)?);
    trimming.check(ctx.is_import())?;
    let count = trimming.apply(&mut ctx.data.edit(key)?);
    if count > 0 {
        ctx.data.notify(Class::STREAM, "xtrim", key);
    }
    ctx.out.count(count);
    Ok(())
}

/// Estimates the work of XTRIM. It normally frees entries a whole chunk at a time, but with DELREF or ACKED
/// it must check each entry against the consumer groups.
pub(super) fn work(args: Args<'_>, value: &Value<'_>) -> usize {
    let (Ok(Some(stream)), Ok(trimming)) = (super::typed(value.entry()), options(args)) else { return 0 };
    let count = match trimming.keep {
        Some(Keep::Newest(count)) => stream.entries.len().saturating_sub(count),
        Some(Keep::From(id)) => stream.entries.at_most_between(Id::MIN, id),
        None => 0,
    };
    if trimming.references.is_none_or(|it| it == References::Keep) { count / NODE_ENTRIES_MAX } else { count }
}
