//! Commands that move members, with their scores, between sorted sets: ZMOVE, BZMOVE, ZMOVEMEMBER.

use super::bounds::ByScore;
use super::pop::Side;
use crate::commands::framework::work::Value;
use crate::commands::types::list::mpop_count;
use crate::commands::types::{timeout, typed};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::Data;
use capstan_node_store::events::Class;
use capstan_node_store::object::zset::{Change, View};
use capstan_node_store::object::{Kind, Score, Zset};
use foldhash::HashSet;
use std::ops::Range;

/// Copies of the members that move, with their scores, in the order of the reply.
type Moved = Vec<(Box<[u8]>, Score)>;

/// The members that ZMOVE or BZMOVE takes from the source.
#[derive(Debug, Clone, Copy)]
struct Selection {
    among: Among,
    count_max: usize,
}

#[derive(Debug, Clone, Copy)]
enum Among {
    End(Side),
    Scores(ByScore),
}

/// `ZMOVE source destination MIN | MAX | BYSCORE min max [COUNT count]`
pub(super) fn zmove(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    if !Selection::of_zmove(args)?.run(ctx.data, ctx.out, args.key(0), args.key(1))? {
        ctx.out.null_array();
    }
    Ok(())
}

/// `BZMOVE source destination MIN | MAX timeout [COUNT count]`
pub(super) fn bzmove(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (selection, timeout) = (Selection::at_end(args, 5)?, timeout::read(args, 4)?);
    ctx.move_or_block(args, Kind::Zset, 1, timeout, move |data, out, source, target| {
        selection.run(data, out, source, target)
    })
}

/// Estimates the work of ZMOVE on `value`, from the number of members that it selects.
pub(super) fn zmove_work(args: Args<'_>, value: &Value<'_>) -> usize {
    let Some(selection) = Selection::of_zmove(args).ok().filter(|_| value.key.hash == args.key(0).hash)
    else {
        return 0;
    };
    let Ok(Some(zset)) = typed::zset(value.entry()) else { return 0 };
    let (begin, end) = selection.ranks(zset);
    value.part(|_| end - begin)
}

impl Selection {
    fn of_zmove(args: Args<'_>) -> Result<Self, Error> {
        if !args.is(3, "BYSCORE") || args.len() < 6 {
            return Self::at_end(args, 4);
        }
        let among = Among::Scores(ByScore::read(args.at(4), args.at(5))?);
        Ok(Self { among, count_max: if args.len() == 6 { usize::MAX } else { mpop_count(args, 6)? } })
    }

    /// Parses MIN or MAX, and the optional `COUNT count` at argument `count_at`.
    fn at_end(args: Args<'_>, count_at: usize) -> Result<Self, Error> {
        Ok(Self { among: Among::End(Side::read(args, 3)?), count_max: mpop_count(args, count_at)? })
    }

    /// Returns the ranks of the selected members, as half-open `(begin, end)`.
    fn ranks(self, zset: View<'_>) -> (usize, usize) {
        match self.among {
            Among::End(side) => side.ranks(zset, self.count_max),
            Among::Scores(range) => {
                let (begin, end) = range.ranks(zset);
                (begin, end.min(begin.saturating_add(self.count_max)))
            }
        }
    }

    /// Moves the selected members. Returns `false`, without a reply, if `source` does not exist.
    fn run(
        self,
        data: &mut Data<'_>,
        out: &mut Reply,
        source: Key<'_>,
        target: Key<'_>,
    ) -> Result<bool, Error> {
        let event = match self.among {
            Among::End(Side::Min) => "zpopmin",
            Among::End(Side::Max) => "zpopmax",
            Among::Scores(_) => "zremrangebyscore",
        };
        transfer(data, out, [source, target], event, |zset, _| {
            let (begin, end) = self.ranks(zset);
            let mut moved: Moved =
                zset.range(begin, end).map(|(member, score)| (member.into(), score)).collect();
            if matches!(self.among, Among::End(Side::Max)) {
                moved.reverse();
            }
            moved
        })
    }
}

/// `ZMOVEMEMBER source destination [NX | XX] MEMBERS count member [member ...]`
pub(super) fn zmovemember(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let NamedMembers { positions, must_be_in_target } = NamedMembers::read(args)?;
    let select = |source: View<'_>, target: Option<View<'_>>| {
        let is_in_target = |member: &[u8]| target.is_some_and(|zset| zset.score(member).is_some());
        let mut seen = HashSet::default();
        positions
            .map(|at| args.at(at))
            .filter(|member| must_be_in_target.is_none_or(|wanted| is_in_target(member) == wanted))
            .filter(|member| seen.insert(*member))
            .filter_map(|member| Some((member.into(), source.score(member)?)))
            .collect()
    };
    if !transfer(ctx.data, ctx.out, [args.key(0), args.key(1)], "zrem", select)? {
        ctx.out.null_array();
    }
    Ok(())
}

/// The options of ZMOVEMEMBER.
struct NamedMembers {
    /// The positions of the members among the arguments.
    positions: Range<usize>,
    /// `true` for XX, and `false` for NX.
    must_be_in_target: Option<bool>,
}

impl NamedMembers {
    /// Parses the options. NX or XX may come before or after the members.
    fn read(args: Args<'_>) -> Result<Self, Error> {
        let (mut positions, mut must_be_in_target, mut at) = (None, None, 3);
        while at < args.len() {
            if args.is(at, "NX") || args.is(at, "XX") {
                let wanted = args.is(at, "XX");
                if *must_be_in_target.get_or_insert(wanted) != wanted {
                    return Err(Error::err("XX and NX options at the same time are not compatible"));
                }
                at += 1;
            } else if args.is(at, "MEMBERS") && at + 1 < args.len() && positions.is_none() {
                let count = args.int_from(at + 1, 1, "Number of members must be a positive integer")?;
                let first = at + 2;
                at = first.saturating_add(usize::try_from(count).unwrap_or(usize::MAX));
                if at > args.len() {
                    return Err(Error::err("Number of members can't be greater than number of args"));
                }
                positions = Some(first..at);
            } else {
                return Err(Error::Syntax);
            }
        }
        Ok(Self { positions: positions.ok_or(Error::Syntax)?, must_be_in_target })
    }
}

/// Moves the members that `select` chooses, given the source and the destination, and replies with them or with null.
/// Raises `event` for the source. Returns `false`, without a reply, if the source does not exist.
fn transfer(
    data: &mut Data<'_>,
    out: &mut Reply,
    [source, target]: [Key<'_>; 2],
    event: &'static str,
    select: impl FnOnce(View<'_>, Option<View<'_>>) -> Moved,
) -> Result<bool, Error> {
    if typed::zset(data.peek_value(source))?.is_none() {
        return Ok(false);
    }
    typed::zset(data.peek_value(target))?;
    let moved = {
        let entries = data.looked_up([source, target].into_iter());
        match entries.iter().map(typed::zset).collect::<Result<Vec<_>, _>>()?[..] {
            [Some(from), to] if source.bytes != target.bytes => select(from, to),
            _ => Moved::new(),
        }
    };
    if moved.is_empty() {
        out.null_array();
        return Ok(true);
    }
    let mut zset = data.edit::<Zset>(target)?;
    zset.ensure_room(moved.len())?;
    moved.iter().for_each(|(member, score)| _ = zset.apply(Change::Set { member, score: *score }));
    drop(zset);
    let mut zset = data.edit::<Zset>(source)?;
    if zset.view().is_some_and(|zset| zset.len() == moved.len()) {
        zset.clear();
    } else {
        moved.iter().for_each(|(member, _)| _ = zset.apply(Change::Remove { member }));
    }
    drop(zset);
    data.notify(Class::ZSET, "zadd", target);
    data.notify_removal(Class::ZSET, event, source);
    out.array(moved.len());
    for (member, score) in &moved {
        out.array(2);
        out.bulk(member);
        out.double(score.value());
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;

    #[test]
    fn zmove_takes_an_end_or_a_range_of_scores() {
        TestNode::new().expect(&[
            ("ZADD a 1 v 2 w 3 x 4 y 5 z", ":5"),
            ("ZADD b 9 v", ":1"),
            ("ZMOVE a b MIN", "*1 *2 v 1"),
            ("ZSCORE b v", "1"),
            ("BZMOVE a b MAX 0 COUNT 2", "*2 *2 z 5 *2 y 4"),
            ("ZMOVE a b BYSCORE (3 9", "*-1"),
            ("ZMOVE a a MIN", "*-1"),
            ("ZMOVE a b MIN COUNT 0", "-ERR count should be greater than 0"),
            ("ZMOVE a b BYSCORE 1", "-ERR syntax"),
            ("ZMOVE a b BYSCORE -inf +inf COUNT 1", "*1 *2 w 2"),
            ("ZMOVE a b BYSCORE -inf +inf", "*1 *2 x 3"),
            ("EXISTS a", ":0"),
            ("ZCARD b", ":5"),
        ]);
    }

    #[test]
    fn zmovemember_moves_each_member_once_if_it_meets_the_condition() {
        TestNode::new().expect(&[
            ("ZADD a 1 x 2 y 3 NX", ":3"),
            ("ZADD b 9 x", ":1"),
            ("SET text x", "+OK"),
            ("ZMOVEMEMBER a text MEMBERS 1 x", "-WRONGTYPE"),
            ("ZMOVEMEMBER a c XX MEMBERS 1 x", "*-1"),
            ("ZMOVEMEMBER a b NX MEMBERS 0", "-ERR Number of members must be a positive"),
            ("ZMOVEMEMBER a b MEMBERS 2 x", "-ERR Number of members"),
            ("ZMOVEMEMBER a b NX MEMBERS 1 x XX", "-ERR XX and NX"),
            ("ZMOVEMEMBER a b NX MEMBERS 4 NX x missing NX", "*1 *2 NX 3"),
            ("ZMOVEMEMBER a b MEMBERS 2 y x XX", "*1 *2 x 1"),
            ("ZRANGE a 0 -1", "*1 y"),
            ("EXISTS c", ":0"),
        ]);
    }
}
