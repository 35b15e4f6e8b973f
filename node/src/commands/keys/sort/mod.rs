//! SORT and SORT_RO, which sort the elements of a list, a set or a sorted set.
//!
//! BY and GET patterns read keys that the command does not declare. In a cluster these keys must be in the
//! slot of the sorted key, whose lane is locked. On a standalone node they may be in any slot, and the caller
//! then locks every lane ([`needs_all_lanes`]).
//!
//! In a cluster, a GET pattern without `*` must be `#` or hash to the key's slot. While that slot migrates
//! key by key, a pattern that names a missing key gives TRYAGAIN.

mod pattern;

use crate::commands::framework::acl_check;
use crate::commands::framework::data_context::value_bytes_max;
use crate::commands::framework::invoke::call::Within;
use crate::commands::{Args, Ctx, Flags, Outcome, Spec};
use crate::core::NodeCore;
use capstan_node_resp::Error;
use capstan_node_resp::numbers::text::parse_float;
use capstan_node_store::events::Class;
use capstan_node_store::object::list::Change;
use capstan_node_store::object::{End, List, Value};
use capstan_proto::slot::Slot;
use pattern::Pattern;
use std::cmp::Ordering;

/// Whether the command may store its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Variant {
    Writes,
    ReadOnly,
}

/// What one GET option returns for each element.
#[derive(Debug, Clone, Copy)]
enum Get<'a> {
    /// The element itself (`GET #`).
    Itself,
    /// Null, because a pattern without `*` names no key.
    Null,
    /// The value of the key or hash field that the pattern names.
    Lookup(Pattern<'a>),
}

impl<'a> Get<'a> {
    /// Parses the argument of GET. As in Redis, it is checked like a pattern even if it names no key.
    fn read(ctx: &Ctx<'_>, args: Args<'_>, text: &'a [u8]) -> Result<Self, Error> {
        let own_slot = Some(args.key(0).slot);
        let (get, slot) = match Pattern::parse(text) {
            Some(pattern) => (Self::Lookup(pattern), pattern.slot()),
            None if text == b"#" => (Self::Itself, own_slot),
            None if ctx.session.is_import => (Self::Null, own_slot),
            None => (Self::Null, pattern::slot_without_star(text)),
        };
        permit(ctx, args, "GET", slot).map(|()| get)
    }

    fn value(self, ctx: &mut Ctx<'_>, element: &[u8]) -> Result<Option<Box<[u8]>>, Error> {
        match self {
            Self::Itself => Ok(Some(element.into())),
            Self::Null => Ok(None),
            Self::Lookup(pattern) => pattern.look_up(ctx, element),
        }
    }
}

/// The number of bytes that SORT's BY and GET patterns may still copy. A limit is needed because the patterns
/// can name the same large value once for every element.
#[derive(Debug)]
struct Budget(u64);

impl Budget {
    /// Creates a budget of the total size of `elements` plus `proto-max-bulk-len`.
    fn new(core: &NodeCore, elements: &[Box<[u8]>]) -> Self {
        Self(value_bytes_max(core) + elements.iter().map(|element| Self::cost(element)).sum::<u64>())
    }

    fn cost(value: &[u8]) -> u64 {
        (value.len() + size_of::<Box<[u8]>>()) as u64
    }

    /// Deducts the size of `value` from the budget and returns `value`, or fails if too little is left.
    fn spend(&mut self, value: Option<Box<[u8]>>) -> Result<Option<Box<[u8]>>, Error> {
        let left = self.0.checked_sub(Self::cost(value.as_deref().unwrap_or_default()));
        self.0 = left.ok_or_else(|| {
            Error::err("the values that SORT looks up exceed proto-max-bulk-len: use LIMIT or fewer patterns")
        })?;
        Ok(value)
    }
}

#[derive(Debug)]
struct Options<'a> {
    descending: bool,
    alpha: bool,
    sorts: bool,
    offset: i64,
    count: i64,
    by: Option<Pattern<'a>>,
    get: Vec<Get<'a>>,
    stores: bool,
}

impl<'a> Options<'a> {
    fn read(ctx: &Ctx<'_>, args: Args<'a>, variant: Variant) -> Result<Self, Error> {
        let mut options = Self {
            descending: false,
            alpha: false,
            sorts: true,
            offset: 0,
            count: -1,
            by: None,
            get: Vec::new(),
            stores: false,
        };
        let mut i = 2;
        while i < args.len() {
            let left = args.len() - i - 1;
            if args.is(i, "ASC") {
                options.descending = false;
            } else if args.is(i, "DESC") {
                options.descending = true;
            } else if args.is(i, "ALPHA") {
                options.alpha = true;
            } else if args.is(i, "LIMIT") && left >= 2 {
                (options.offset, options.count) = (args.int(i + 1)?, args.int(i + 2)?);
                i += 2;
            } else if variant == Variant::Writes && args.is(i, "STORE") && left >= 1 {
                options.stores = true;
                i += 1;
            } else if args.is(i, "BY") && left >= 1 {
                i += 1;
                options.by = Pattern::parse(args.at(i));
                if let Some(pattern) = options.by {
                    permit(ctx, args, "BY", pattern.slot())?;
                }
                options.sorts &= options.by.is_some();
            } else if args.is(i, "GET") && left >= 1 {
                i += 1;
                options.get.push(Get::read(ctx, args, args.at(i))?);
            } else {
                return Err(Error::Syntax);
            }
            i += 1;
        }
        Ok(options)
    }

    /// Returns the start and the exclusive end of the range that LIMIT selects from `len` elements.
    fn window(&self, len: usize) -> (usize, usize) {
        let begin = usize::try_from(self.offset.max(0)).unwrap_or(usize::MAX).min(len);
        let count = usize::try_from(self.count).unwrap_or(usize::MAX);
        (begin, begin.saturating_add(count).min(len))
    }
}

/// Checks that the command may read every key that the pattern of `option` can name. `slot` is the slot of
/// those keys, if they all have the same.
fn permit(ctx: &Ctx<'_>, args: Args<'_>, option: &str, slot: Option<Slot>) -> Outcome {
    let is_pinned = ctx.core.lanes().home(ctx.session.db).is_some();
    let reason = if ctx.core.engine.is_sharded && !is_pinned && slot != Some(args.key(0).slot) {
        "in Cluster mode when keys formed by the pattern may be in different slots"
    } else if !acl_check::may_read_any_key(ctx, args) {
        "due to insufficient ACL permissions"
    } else {
        return Ok(());
    };
    Err(Error::err(format!("{option} option of SORT denied {reason}.")))
}

/// Returns whether a command is a SORT with a pattern that can name keys in other slots, where that is
/// allowed.
#[inline]
pub(crate) fn needs_all_lanes(core: &NodeCore, spec: &Spec, args: Args<'_>) -> bool {
    let leaves_slot = |at: usize| {
        (args.is(at - 1, "BY") || args.is(at - 1, "GET"))
            && Pattern::parse(args.at(at)).is_some_and(|pattern| pattern.slot() != Some(args.key(0).slot))
    };
    spec.flags.contains(Flags::LONG)
        && matches!(spec.name, "sort" | "sort_ro")
        && !core.engine.is_sharded
        && (3..args.len()).any(leaves_slot)
}

/// Returns the position of the key that follows the last STORE.
pub(super) fn destination(args: Args<'_>) -> Option<u32> {
    let (mut i, mut store) = (2, None);
    while i < args.len() {
        if args.is(i, "LIMIT") {
            i += 2;
        } else if args.is(i, "BY") || args.is(i, "GET") {
            i += 1;
        } else if args.is(i, "STORE") && i + 1 < args.len() {
            i += 1;
            store = Some(i as u32);
        }
        i += 1;
    }
    store
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA] [STORE destination]`
pub(super) fn sort(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    run(ctx, args, Variant::Writes)
}

/// `SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA]`
pub(super) fn sort_ro(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    run(ctx, args, Variant::ReadOnly)
}

fn run(ctx: &mut Ctx<'_>, args: Args<'_>, variant: Variant) -> Outcome {
    let mut options = Options::read(ctx, args, variant)?;
    // Lists and sorted sets have an inherent order, so DESC reverses them even when BY disables sorting.
    let reverses = !options.sorts && options.descending;
    let mut elements: Vec<Box<[u8]>> = match ctx.data.read(args.key(0)).map(Value::of) {
        None => Vec::new(),
        Some(Value::Text(_) | Value::Hash(_) | Value::Stream(_) | Value::Registered(_)) => {
            return Err(Error::WrongType);
        }
        Some(Value::List(list)) if reverses => list.iter_from(0).rev().map(Into::into).collect(),
        Some(Value::List(list)) => list.iter_from(0).map(Into::into).collect(),
        Some(Value::Set(set)) => {
            // A stored result, and one that a script sees, must not depend on the order of the hash table.
            if (options.stores || ctx.within == Within::Script) && !options.sorts {
                (options.sorts, options.alpha, options.by) = (true, true, None);
            }
            set.at(ctx.now).iter().map(|member| (*member).into()).collect()
        }
        Some(Value::Zset(zset)) if reverses => zset.iter().rev().map(|(member, _)| member.into()).collect(),
        Some(Value::Zset(zset)) => zset.iter().map(|(member, _)| member.into()).collect(),
    };
    if options.sorts {
        put_in_order(ctx, &mut elements, &options)?;
    }
    let (begin, end) = options.window(elements.len());
    let shown = &elements[begin..end];
    let get: &[Get<'_>] = if options.get.is_empty() { &[Get::Itself] } else { &options.get };
    let mut budget = Budget::new(ctx.core, shown);
    if options.stores {
        return store(ctx, args, shown, get, budget);
    }
    ctx.out.array(shown.len() * get.len());
    for element in shown {
        for get in get {
            let value = budget.spend(get.value(ctx, element)?)?;
            ctx.out.bulk_or_null(value.as_deref());
        }
    }
    Ok(())
}

fn put_in_order(ctx: &mut Ctx<'_>, elements: &mut Vec<Box<[u8]>>, options: &Options<'_>) -> Outcome {
    let directed = |order: Ordering| if options.descending { order.reverse() } else { order };
    if let Some(by) = options.by.filter(|_| options.alpha) {
        let mut budget = Budget::new(ctx.core, elements);
        let weigh = |element: Box<[u8]>| Ok((budget.spend(by.look_up(ctx, &element)?)?, element));
        let mut weighed = elements.drain(..).map(weigh).collect::<Result<Vec<_>, Error>>()?;
        // A missing weight is the lowest. Elements of equal weight keep their order.
        weighed.sort_by(|a, b| directed(a.0.cmp(&b.0)));
        elements.extend(weighed.into_iter().map(|(_, element)| element));
        return Ok(());
    }
    if options.alpha {
        elements.sort_unstable_by(|a, b| directed(a.cmp(b)));
        return Ok(());
    }
    let number = if ctx.session.is_import { parse_weight_before_redis_8 } else { parse_weight };
    let mut weighed = Vec::with_capacity(elements.len());
    for element in elements.drain(..) {
        let weight = match options.by {
            Some(by) => by.look_up(ctx, &element)?.map_or(Some(0.0), |value| number(&value)),
            None => number(&element),
        };
        let weight = weight.ok_or_else(|| Error::err("One or more scores can't be converted into double"))?;
        // Adding zero turns -0 into 0, which `total_cmp` would tell apart.
        weighed.push((weight + 0.0, element));
    }
    weighed.sort_unstable_by(|a, b| directed(a.0.total_cmp(&b.0).then_with(|| a.1.cmp(&b.1))));
    elements.extend(weighed.into_iter().map(|(_, element)| element));
    Ok(())
}

/// Parses the number by which an element is sorted. A number that is too small for a double is refused.
fn parse_weight(text: &[u8]) -> Option<f64> {
    let is_written_as_zero = || {
        let exponent_letter = if text.iter().any(|byte| b"xX".contains(byte)) { b'p' } else { b'e' };
        let mut mantissa = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&exponent_letter));
        mantissa.all(|byte| b"+-.0xX".contains(byte))
    };
    parse_float(text).filter(|weight| *weight != 0.0 || is_written_as_zero())
}

/// Like [`parse_weight`], with the rules of C's `strtod`: leading blanks are skipped, and an empty string is
/// 0.
fn parse_weight_before_redis_8(text: &[u8]) -> Option<f64> {
    let text = text.trim_ascii_start();
    if text.is_empty() { Some(0.0) } else { parse_float(text) }
}

/// Stores the result as a list in the destination key, or deletes that key if the result is empty.
fn store(
    ctx: &mut Ctx<'_>,
    args: Args<'_>,
    shown: &[Box<[u8]>],
    get: &[Get<'_>],
    mut budget: Budget,
) -> Outcome {
    let mut values = Vec::with_capacity(shown.len());
    for element in shown {
        for get in get {
            values.push(budget.spend(get.value(ctx, element)?)?.unwrap_or_default());
        }
    }
    let (key, changes) = (args.key(1), values.iter().map(|value| Change::Push { end: End::Right, value }));
    ctx.data.notify_store(Class::LIST, "sortstore", key, |data| data.build::<List>(key, changes));
    ctx.out.count(shown.len() * get.len());
    Ok(())
}
