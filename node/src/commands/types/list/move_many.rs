//! Commands that move several elements between lists: LMOVEM, BLMOVEM.

use super::ends::{checked_len, remove_from_end};
use super::{end, notify_pop, notify_push};
use crate::commands::framework::work::Value;
use crate::commands::types::timeout;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::Data;
use capstan_node_store::edit::Edit;
use capstan_node_store::object::list::{Change, View};
use capstan_node_store::object::{End, Kind, List};

/// The arguments of a move, apart from its keys.
#[derive(Debug, Clone, Copy)]
struct Move {
    from: End,
    to: End,
    /// Nothing moves if the source has fewer elements.
    count_min: usize,
    count_max: usize,
    /// Whether the elements arrive in reverse order, as they do one by one (OBO) between equal ends.
    reverses: bool,
}

/// `LMOVEM source destination LEFT | RIGHT LEFT | RIGHT [COUNT count | EXACTLY count OBO | BULK]`
pub(super) fn lmovem(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    if !Move::read(args, 5)?.run(ctx.data, ctx.out, args.key(0), args.key(1))? {
        ctx.out.null_array();
    }
    Ok(())
}

/// `BLMOVEM source destination LEFT | RIGHT LEFT | RIGHT timeout [COUNT count | EXACTLY count OBO | BULK]`
pub(super) fn blmovem(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (request, timeout) = (Move::read(args, 6)?, timeout::read(args, 5)?);
    ctx.move_or_block(args, Kind::List, request.count_min, timeout, move |data, out, source, target| {
        request.run(data, out, source, target)
    })
}

/// Estimates the work of LMOVEM or BLMOVEM on `value`, from the count before the last argument.
pub(super) fn work(args: Args<'_>, value: &Value<'_>) -> usize {
    let has_count = args.len() > 6 && value.key.hash == args.key(0).hash;
    if has_count { value.part(|len| args.count(args.len() - 2).unwrap_or(0).min(len)) } else { 0 }
}

impl Move {
    /// Parses the two ends, and the options that start at argument `at`.
    fn read(args: Args<'_>, at: usize) -> Result<Self, Error> {
        let (from, to) = (end(args, 3)?, end(args, 4)?);
        if args.len() == at {
            return Ok(Self { from, to, count_min: 1, count_max: 1, reverses: false });
        }
        let (is_exact, is_one_by_one) = (args.is(at, "EXACTLY"), args.is(at + 2, "OBO"));
        let has_keywords = (is_exact || args.is(at, "COUNT")) && (is_one_by_one || args.is(at + 2, "BULK"));
        if args.len() != at + 3 || !has_keywords {
            return Err(Error::Syntax);
        }
        let count = args.int_from(at + 1, 1, "count should be greater than 0")?;
        let count_max = usize::try_from(count).unwrap_or(usize::MAX);
        let count_min = if is_exact { count_max } else { 1 };
        Ok(Self { from, to, count_min, count_max, reverses: is_one_by_one && from == to })
    }

    /// Moves the elements, and replies with them in the order that they have in `target`. Returns `false`, without a
    /// reply, if `source` has too few.
    fn run(
        self,
        data: &mut Data<'_>,
        out: &mut Reply,
        source: Key<'_>,
        target: Key<'_>,
    ) -> Result<bool, Error> {
        let mut list = data.edit::<List>(source)?;
        let Some(view) = list.view().filter(|view| view.len() >= self.count_min) else { return Ok(false) };
        let (len, elements) = (view.len(), self.copy_elements(view));
        let count = elements.len();
        if source.bytes != target.bytes {
            drop(list);
            let mut list = data.edit::<List>(target)?;
            checked_len(list.view().map_or(0, View::len), count)?;
            self.push(&mut list, &elements);
            drop(list);
            remove_from_end(&mut data.edit::<List>(source)?, self.from, count);
        } else if count < len {
            remove_from_end(&mut list, self.from, count);
            self.push(&mut list, &elements);
            drop(list);
        } else {
            // The list must not become empty in between, or a client of PSYNC would drop its expiry.
            checked_len(len, count)?;
            self.push(&mut list, &elements);
            remove_from_end(&mut list, if self.to == End::Left { End::Right } else { End::Left }, count);
            drop(list);
        }
        notify_push(data, target, self.to);
        notify_pop(data, source, self.from);
        out.array(count);
        elements.iter().for_each(|element| out.bulk(element));
        Ok(true)
    }

    /// Returns the elements to move, in the order that they will have in the destination.
    fn copy_elements(self, source: View<'_>) -> Vec<Vec<u8>> {
        let count = self.count_max.min(source.len());
        let begin = if self.from == End::Left { 0 } else { source.len() - count };
        let mut elements = Vec::from_iter(source.iter_between(begin, begin + count).map(|it| it.to_vec()));
        if self.reverses {
            elements.reverse();
        }
        elements
    }

    /// Adds `elements` to `list`, where they keep their order.
    fn push(self, list: &mut Edit<'_, '_, List>, elements: &[Vec<u8>]) {
        let push = |value: &Vec<u8>| _ = list.apply(Change::Push { end: self.to, value });
        match self.to {
            End::Left => elements.iter().rev().for_each(push),
            End::Right => elements.iter().for_each(push),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;

    #[test]
    fn only_one_by_one_between_equal_ends_reverses_the_elements() {
        for (options, moved, target) in [
            ("LEFT LEFT COUNT 2 OBO", "2 1", "2 1 x"),
            ("LEFT LEFT COUNT 2 BULK", "1 2", "1 2 x"),
            ("LEFT RIGHT COUNT 2 OBO", "1 2", "x 1 2"),
            ("RIGHT LEFT COUNT 2 OBO", "2 3", "2 3 x"),
            ("RIGHT RIGHT EXACTLY 2 OBO", "3 2", "x 3 2"),
            ("RIGHT RIGHT EXACTLY 2 BULK", "2 3", "x 2 3"),
        ] {
            TestNode::new().expect(&[
                ("RPUSH a 1 2 3", ":3"),
                ("RPUSH b x", ":1"),
                (&format!("LMOVEM a b {options}"), &format!("*2 {moved}")),
                ("LRANGE b 0 -1", &format!("*3 {target}")),
                ("LLEN a", ":1"),
            ]);
        }
    }

    #[test]
    fn move_that_fails_or_finds_too_few_changes_nothing() {
        TestNode::new().expect(&[
            ("RPUSH a 1 2", ":2"),
            ("SET text x", "+OK"),
            ("LMOVEM a b LEFT LEFT EXACTLY 3 BULK", "*-1"),
            ("LMOVEM a text LEFT LEFT", "-WRONGTYPE"),
            ("LMOVEM a b LEFT LEFT COUNT 0 BULK", "-ERR count should be greater than 0"),
            ("LMOVEM a b LEFT LEFT COUNT 1", "-ERR syntax"),
            ("LMOVEM a b LEFT LEFT COUNT 9 BULK", "*2 1 2"),
            ("LMOVEM a b LEFT LEFT", "*-1"),
        ]);
    }

    #[test]
    fn move_within_a_list_keeps_its_expiry() {
        TestNode::new().expect(&[
            ("RPUSH a 1 2 3", ":3"),
            ("EXPIRE a 100", ":1"),
            ("LMOVEM a a LEFT LEFT EXACTLY 2 OBO", "*2 2 1"),
            ("LMOVEM a a RIGHT RIGHT COUNT 9 OBO", "*3 3 1 2"),
            ("LMOVEM a a LEFT RIGHT", "*1 3"),
            ("LRANGE a 0 -1", "*3 1 2 3"),
            ("TTL a", ":100"),
        ]);
    }
}
