//! ZADD and ZINCRBY.

use super::score;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::edit::Edit;
use capstan_node_store::events::Class;
use capstan_node_store::object::zset::Change;
use capstan_node_store::object::{Done, Score, Zset};

/// The flags of ZADD: NX, XX, GT, LT, CH and INCR.
#[derive(Debug, Clone, Copy, Default)]
struct Options {
    only_new: bool,
    only_present: bool,
    only_greater: bool,
    only_less: bool,
    counts_changed: bool,
    increments: bool,
}

impl Options {
    /// Parses the flags. Also returns the index of the first score argument.
    fn read(args: Args<'_>) -> (Self, usize) {
        let mut options = Self::default();
        let mut i = 2;
        while i < args.len() {
            let flag = if args.is(i, "NX") {
                &mut options.only_new
            } else if args.is(i, "XX") {
                &mut options.only_present
            } else if args.is(i, "CH") {
                &mut options.counts_changed
            } else if args.is(i, "INCR") {
                &mut options.increments
            } else if args.is(i, "GT") {
                &mut options.only_greater
            } else if args.is(i, "LT") {
                &mut options.only_less
            } else {
                break;
            };
            *flag = true;
            i += 1;
        }
        (options, i)
    }

    /// Returns whether every score is set unconditionally, exactly as given.
    const fn is_unconditional(self) -> bool {
        let Self { only_new, only_present, only_greater, only_less, counts_changed: _, increments } = self;
        !(only_new || only_present || only_greater || only_less || increments)
    }

    fn check(self, elements: usize) -> Outcome {
        let Self { only_new, only_present, only_greater, only_less, .. } = self;
        if only_new && only_present {
            return Err(Error::err("XX and NX options at the same time are not compatible"));
        }
        if (only_new && (only_greater || only_less)) || (only_greater && only_less) {
            return Err(Error::err("GT, LT, and/or NX options at the same time are not compatible"));
        }
        if self.increments && elements > 1 {
            return Err(Error::err("INCR option supports a single increment-element pair"));
        }
        Ok(())
    }
}

/// The result of ZADD for one member.
enum Added {
    /// The member is unchanged. Contains its score if that already equalled the new one, and `None` if NX,
    /// XX, GT or LT prevented the write.
    Nothing(Option<Score>),
    New(Score),
    Updated(Score),
}

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]`
pub(super) fn zadd(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (options, from) = Options::read(args);
    let rest = args.len() - from;
    if rest == 0 || !rest.is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    options.check(rest / 2)?;
    add(ctx, args, from, options)
}

/// `ZINCRBY key increment member`
pub(super) fn zincrby(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    add(ctx, args, 2, Options { increments: true, ..Options::default() })
}

fn add(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, from: usize, options: Options) -> Outcome {
    // Parse all scores first, so that an invalid one changes nothing. The first is kept out of the `Vec`, so
    // that a single score needs no allocation.
    let first = score(args.at(from))?;
    let others =
        (from + 2..args.len()).step_by(2).map(|i| score(args.at(i))).collect::<Result<Vec<_>, _>>()?;
    let mut zset = ctx.data.edit::<Zset>(args.key(0))?;
    zset.ensure_room(1 + others.len())?;
    let (mut new, mut updated, mut last) = (0, 0, None);
    for (i, score) in std::iter::once(first).chain(others).enumerate() {
        last = match add_one(&mut zset, args.at(from + 2 * i + 1), score, options)? {
            Added::Nothing(score) => score,
            Added::New(score) => {
                new += 1;
                Some(score)
            }
            Added::Updated(score) => {
                updated += 1;
                Some(score)
            }
        };
    }
    drop(zset);
    if new + updated > 0 {
        ctx.data.notify(Class::ZSET, if options.increments { "zincr" } else { "zadd" }, args.key(0));
    }
    match (options.increments, last) {
        (true, Some(score)) => ctx.out.double(score.value()),
        (true, None) => ctx.out.null(),
        (false, _) => ctx.out.int(if options.counts_changed { new + updated } else { new }),
    }
    Ok(())
}

fn add_one(
    zset: &mut Edit<'_, '_, Zset>,
    member: &[u8],
    given: Score,
    options: Options,
) -> Result<Added, Error> {
    if options.is_unconditional() {
        return Ok(match zset.apply(Change::Set { member, score: given }) {
            Done::Added => Added::New(given),
            Done::Changed => Added::Updated(given),
            Done::Nothing | Done::Removed => Added::Nothing(Some(given)),
        });
    }
    let Some(old) = zset.view().and_then(|zset| zset.score(member)) else {
        if options.only_present {
            return Ok(Added::Nothing(None));
        }
        zset.apply(Change::Set { member, score: given });
        return Ok(Added::New(given));
    };
    if options.only_new {
        return Ok(Added::Nothing(None));
    }
    let new = if options.increments {
        let sum = Score::new(old.value() + given.value());
        sum.ok_or_else(|| Error::err("resulting score is not a number (NaN)"))?
    } else {
        given
    };
    if (options.only_less && new >= old) || (options.only_greater && new <= old) {
        return Ok(Added::Nothing(None));
    }
    if new == old {
        return Ok(Added::Nothing(Some(new)));
    }
    zset.apply(Change::Set { member, score: new });
    Ok(Added::Updated(new))
}
