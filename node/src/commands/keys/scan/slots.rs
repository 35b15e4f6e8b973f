//! CLUSTERSCAN: iterates over the keys of the whole cluster, slot by slot.
//!
//! A cursor has the form `fingerprint-{tag}-position`. The hash tag maps to the slot to scan next, so a
//! client routes the cursor like a key. The fingerprint identifies the server process, and the position is
//! valid only there; any other process scans the slot from its start.

use super::{Filter, Walk, readable};
use crate::commands::framework::session::own_ip;
use crate::commands::framework::table::{
    Arg, ArgKind, Categories, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec,
};
use crate::commands::types::cursor::Cursor;
use crate::commands::{Args, Ctx, Outcome};
use capstan_node_engine::view::route::Refusal;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::Access;
use capstan_proto::slot::{SLOTS, Slot};
use std::sync::LazyLock;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "clusterscan",
    arity: -2,
    flags: Flags::READONLY.union(Flags::WHOLE_NODE),
    keys: Keys::channels(&[KeySpec::at(1, KeyUse::CHANNEL)]),
    group: Group::Cluster,
    categories: Some(Categories::KEYSPACE),
    since: "9.1.0",
    complexity: "O(n), n = keys looked at",
    summary: "Scans the keys of the whole cluster with a cursor that clients route like a key",
    args: &[
        Arg::string("cursor"),
        Arg::new("pattern", ArgKind::Pattern).with_token("MATCH").optional(),
        Arg::integer("count").with_token("COUNT").optional(),
        Arg::string("type").with_token("TYPE").optional(),
        Arg::integer("slot").with_token("SLOT").optional(),
    ],
    tips: &["nondeterministic_output"],
    run: Handler::Node(clusterscan),
    ..Spec::DEFAULT
}];

/// For each slot, a number whose decimal form hashes to that slot. Cursors use it as their hash tag.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let (mut tags, mut missing, mut number) = (vec![0; SLOTS.into()], SLOTS, 0u32);
    while missing > 0 {
        number += 1;
        let tag =
            &mut tags[usize::from(Slot::of_key(itoa::Buffer::new().format(number).as_bytes()).number())];
        if *tag == 0 {
            (*tag, missing) = (number, missing - 1);
        }
    }
    tags
});

/// Parses a cursor into its slot and the position within that slot. `fingerprint` identifies this process. A
/// cursor from another process gets the start of its slot as the position.
fn parse(text: &[u8], fingerprint: &str) -> Option<(Slot, Cursor)> {
    let (made_by, rest) = std::str::from_utf8(text).ok()?.split_once("-{")?;
    let position = Cursor { place: 0, ..Cursor::decode(rest.split_once("}-")?.1.parse().ok()?) };
    Some((Slot::of_key(text), if made_by == fingerprint { position } else { Cursor::default() }))
}

/// Parses the SLOT option, if present.
fn only_slot(args: Args<'_>) -> Result<Option<Slot>, Error> {
    let Some(at) = (2..args.len()).step_by(2).rfind(|at| args.is(*at, "SLOT")) else { return Ok(None) };
    let slot = args.int(at + 1).ok().and_then(|number| Slot::new(number.try_into().ok()?));
    slot.map(Some).ok_or_else(|| Error::err("Invalid or out of range slot"))
}

/// `CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]`
fn clusterscan(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let (filter, only) = (Filter::read(args)?, only_slot(args)?);
    let fingerprint = format!("{:x}", xxh3_64(&ctx.core.lanes().hash(b"cursor").to_le_bytes()) >> 24);
    let (db, now, bulks) = (ctx.data.db(), ctx.now, Reply::over(Vec::new(), ctx.out.resp()));
    let mut walk = Walk { filter, db, now, seen: 0, probes: 0, found: 0, bulks };
    let next = if args.at(1) == b"0" {
        // Any node can answer the first call. The returned cursor routes the client to the right node.
        only.or(Slot::new(0)).map(|slot| (slot, Cursor::default()))
    } else {
        let began = parse(args.at(1), &fingerprint).ok_or_else(|| Error::err("Invalid cursor"))?;
        if only.is_some_and(|only| only != began.0) {
            return Err(Error::err("Cursor slot mismatch with SLOT argument"));
        }
        advance(ctx, &mut walk, began, only)?
    };
    let text = next.map_or_else(
        || "0".to_owned(),
        |(slot, cursor)| {
            format!("{fingerprint}-{{{}}}-{}", TAGS[usize::from(slot.number())], cursor.encode())
        },
    );
    ctx.out.array(2);
    ctx.out.bulk(text.as_bytes());
    ctx.out.array(usize::try_from(walk.found).unwrap_or(usize::MAX));
    ctx.out.raw(walk.bulks.bytes());
    Ok(())
}

/// Scans consecutive slots of this node. Returns the slot and position at which to continue, or `None` at the
/// end.
fn advance(
    ctx: &mut Ctx<'_>,
    walk: &mut Walk<'_>,
    began: (Slot, Cursor),
    only: Option<Slot>,
) -> Result<Option<(Slot, Cursor)>, Error> {
    let mut next = Some(began);
    while let Some((slot, cursor)) = next.filter(|_| !walk.is_over()) {
        let Some(lane) = ctx.data.visit(ctx.core.lanes().of(slot)) else {
            // The lane is busy. If no slot has been scanned yet, leave the command unanswered so that it is
            // retried when the lane is free.
            if slot != began.0 {
                ctx.data.ignore_busy_lane();
            }
            break;
        };
        let access = lane.slot(slot).access();
        let is_here = readable(lane.slot(slot))
            && access != Access::Importing
            && (access != Access::Replica
                || ctx.session.readonly && !ctx.core.replication.is_too_stale(ctx.core.now()));
        if !is_here && slot == began.0 {
            let view = ctx.core.engine.view();
            let refusal = view
                .for_redirects()
                .owner(slot)
                .map_or(Refusal::Unowned, |shard| Refusal::Moved(shard.primary));
            return Err(refusal.error(&view, slot, own_ip(ctx.session)));
        }
        if !is_here {
            break;
        }
        walk.probes += 1;
        next = match walk.visit(lane, slot, cursor) {
            within @ Cursor { place: 0, .. } => Some((slot, within)),
            Cursor { .. } => {
                Slot::new(slot.number() + 1).filter(|_| only.is_none()).map(|slot| (slot, Cursor::default()))
            }
        };
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;
    use std::collections::BTreeSet;

    /// Runs a complete iteration, and returns its keys.
    fn scan(node: &mut TestNode, options: &str) -> BTreeSet<String> {
        let (mut cursor, mut keys) = ("0".to_owned(), BTreeSet::new());
        loop {
            let reply = node.run_line(&format!("CLUSTERSCAN {cursor} {options}"));
            let mut bulks = reply.split_terminator("\\r\\n").filter(|line| !line.starts_with(['*', '$']));
            cursor = bulks.next().unwrap().to_owned();
            assert!(!cursor.starts_with('-'), "{reply}");
            keys.extend(bulks.map(str::to_owned));
            if cursor == "0" {
                return keys;
            }
        }
    }

    #[test]
    fn an_iteration_finds_every_key_and_flushslot_removes_those_of_one_slot() {
        let mut node = TestNode::new();
        (0..300).for_each(|n| _ = node.run_line(&format!("MSET key{n} v {{b}}{n} v")));
        assert_eq!(scan(&mut node, "COUNT 20").len(), 600);
        assert_eq!(scan(&mut node, "MATCH key1? TYPE string").len(), 10);
        // The hash tag `b` maps to slot 3300.
        assert_eq!(scan(&mut node, "SLOT 3300").len(), 300);
        assert_eq!(node.run_line("CLUSTER FLUSHSLOT 3300 ASYNC"), "+OK\\r\\n");
        assert_eq!(scan(&mut node, "").len(), 300);
        for wrong in ["1", "x-{1}-y", "0 SLOT 16384", "0 SLOT", "x-{b}-0 SLOT 1"] {
            assert!(node.run_line(&format!("CLUSTERSCAN {wrong}")).starts_with("-ERR"), "{wrong}");
        }
    }

    #[test]
    fn cursor_from_another_process_restarts_the_slot() {
        let mut node = TestNode::new();
        node.run_line("SET b v");
        let cursor = super::Cursor { step: 999, ..super::Cursor::default() };
        let text = format!("first-{{b}}-{}", cursor.encode());
        assert_eq!(super::parse(text.as_bytes(), "first").unwrap().1, cursor);
        assert_eq!(super::parse(text.as_bytes(), "second").unwrap().1, super::Cursor::default());
        assert!(node.run_line("CLUSTERSCAN other-{b}-999 SLOT 3300").ends_with("$1\\r\\nb\\r\\n"));
    }
}
