//! Idempotent XADD, XCFGSET and XIDMPRECORD. A *token* is what Redis calls an idempotent ID.
//!
//! A token is ignored as soon as it expires. A later XADD to the stream removes it.

use super::{Edit, ids, name_at};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::object::Stream;
use capstan_node_store::object::stream::{Change, Id, Idempotency};
use std::borrow::Cow;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

/// Maximum number of expired idempotent IDs that one XADD removes. An XADD adds at most one, so removal keeps
/// up.
const EXPIRED_PER_ADD_MAX: usize = 8;

/// The IDMP option of XADD: a producer and its idempotent ID (`token`). `token` is `None` for IDMPAUTO.
#[derive(Debug, Clone, Copy)]
pub(super) struct Token<'a> {
    producer: &'a [u8],
    token: Option<&'a [u8]>,
}

impl<'a> Token<'a> {
    /// Parses IDMP or IDMPAUTO at argument `at` into `into`. Returns the number of arguments consumed, or
    /// `None` if it is neither option.
    pub(super) fn read(args: Args<'a>, at: usize, into: &mut Option<Self>) -> Result<Option<usize>, Error> {
        let mut options = [("IDMP", 3), ("IDMPAUTO", 2)].into_iter();
        let Some((name, len)) = options.find(|(name, len)| at + len <= args.len() && args.is(at, name))
        else {
            return Ok(None);
        };
        let this = Self { producer: name_at(args, at + 1)?, token: (len == 3).then(|| args.at(at + 2)) };
        let problem = match into.replace(this) {
            Some(_) => "IDMP/IDMPAUTO specified multiple times".to_owned(),
            None if this.producer.is_empty() => format!("{name} requires a non-empty producer ID"),
            None if this.token.is_some_and(<[u8]>::is_empty) => {
                format!("{name} requires a non-empty idempotent ID")
            }
            None => return Ok(Some(len)),
        };
        Err(Error::err(format!("syntax error, {problem}")))
    }

    /// Returns the producer and the idempotent ID. For IDMPAUTO, the ID is an order-independent hash of the
    /// entry's field-value pairs.
    pub(super) fn resolve(self, args: Args<'_>, fields_at: usize) -> (&'a [u8], Cow<'a, [u8]>) {
        let hashed = || {
            let pairs = (fields_at..args.len()).step_by(2);
            let hashes = pairs.map(|at| xxh3_128_with_seed(args.at(at + 1), xxh3_64(args.at(at))));
            Cow::Owned(hashes.fold(0, u128::wrapping_add).to_le_bytes().to_vec())
        };
        (self.producer, self.token.map_or_else(hashed, Cow::Borrowed))
    }
}

/// Returns the ID of the entry that `producer` added with the idempotent ID `token`, unless `token` is
/// unknown or has expired.
pub(super) fn find(stream: &Stream, producer: &[u8], token: &[u8], now: u64) -> Option<Id> {
    let producers = stream.producers();
    producers.get(producer)?.get(token).filter(|id| !producers.idempotency.has_expired(*id, now))
}

fn update(edit: &mut Edit<'_, '_>, change: impl FnOnce(&mut Idempotency)) {
    if let Some(mut idempotency) = edit.view().map(|stream| stream.producers().idempotency) {
        change(&mut idempotency);
        edit.apply(Change::Idempotency(idempotency));
    }
}

pub(super) fn count_duplicate(edit: &mut Edit<'_, '_>) {
    update(edit, |it| it.duplicates = it.duplicates.saturating_add(1));
}

/// Records that `producer` added entry `id` with the idempotent ID `token`. If the producer already has the
/// maximum number of idempotent IDs, its oldest is evicted.
pub(super) fn record(edit: &mut Edit<'_, '_>, producer: &[u8], token: &[u8], id: Id) {
    let displaced = edit.view().and_then(|stream| {
        let (most, known) = (stream.producers().idempotency.tokens_max, stream.producers().get(producer)?);
        (known.tokens().len() as u64 >= most && known.get(token).is_none()).then_some(())?;
        known.tokens().next().map(|(oldest, _)| oldest.to_vec())
    });
    if let Some(token) = &displaced {
        edit.apply(Change::Token { producer, token, id: None });
    }
    edit.apply(Change::Token { producer, token, id: Some(id) });
    update(edit, |it| it.added = it.added.saturating_add(1));
}

/// Removes up to `EXPIRED_PER_ADD_MAX` expired idempotent IDs.
pub(super) fn remove_expired(edit: &mut Edit<'_, '_>, now: u64) {
    for _ in 0..EXPIRED_PER_ADD_MAX {
        let expired = edit.view().and_then(|stream| {
            let (producer, token, id) = stream.producers().oldest()?;
            stream.producers().idempotency.has_expired(id, now).then(|| (producer.to_vec(), token.to_vec()))
        });
        let Some((producer, token)) = &expired else { return };
        edit.apply(Change::Token { producer, token, id: None });
    }
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`
pub(super) fn xcfgset(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    const SETTINGS: [(&str, u64, &str); 2] = [
        ("IDMP-DURATION", Idempotency::SECONDS_MAX, "seconds"),
        ("IDMP-MAXSIZE", Idempotency::TOKENS_MAX, "entries"),
    ];
    let mut edit = ctx.data.edit::<Stream>(args.key(0))?;
    let before = edit.view().ok_or(Error::NoSuchKey)?.producers().idempotency;
    let mut values = [None; 2];
    for at in (2..args.len()).step_by(2) {
        let which = SETTINGS.iter().position(|(name, ..)| args.is(at, name) && at + 1 < args.len());
        let which = which.ok_or(Error::Syntax)?;
        let (name, most, unit) = SETTINGS[which];
        if values[which].is_some() {
            return Err(Error::err(format!("{name} specified multiple times")));
        }
        let value = u64::try_from(args.int(at + 1)?).ok().filter(|value| (1..=most).contains(value));
        values[which] =
            Some(value.ok_or_else(|| Error::err(format!("{name} must be between 1 and {most} {unit}")))?);
    }
    if values == [None; 2] {
        return Err(Error::err("At least one parameter must be specified"));
    }
    let (seconds, tokens_max) = (values[0].unwrap_or(before.seconds), values[1].unwrap_or(before.tokens_max));
    if (seconds, tokens_max) != (before.seconds, before.tokens_max) {
        edit.apply(Change::ForgetTokens);
        edit.apply(Change::Idempotency(Idempotency { seconds, tokens_max, ..before }));
    }
    ctx.out.ok();
    Ok(())
}

/// `XIDMPRECORD key pid iid stream-id`
pub(super) fn xidmprecord(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (producer, token, is_import) = (name_at(args, 2)?, args.at(3), ctx.is_import());
    let id = ids::exact(args.at(4))?;
    for (text, name) in [(producer, "producer"), (token, "idempotent")] {
        if text.is_empty() {
            return Err(Error::err(format!("{name} ID must be non-empty")));
        }
    }
    let mut edit = ctx.data.edit::<Stream>(args.key(0))?;
    let stream = edit.view().ok_or(Error::NoSuchKey)?;
    if stream.entries.get(id).is_none() && !is_import {
        return Err(Error::err("No such message in stream"));
    }
    match stream.producers().get(producer).and_then(|known| known.get(token)) {
        Some(known) if known == id => {}
        Some(_) if !is_import => {
            return Err(Error::err("IID already exists for this producer with a different stream ID"));
        }
        Some(_) | None => record(&mut edit, producer, token, id),
    }
    ctx.out.ok();
    Ok(())
}
