//! FT.SEARCH, FT.AGGREGATE, FT.HYBRID, FT.PROFILE, FT.TAGVALS, FT.CURSOR and FT.INFO.

use crate::acl::selector::Access;
use crate::commands::framework::queries::{self, defer};
use crate::commands::framework::{acl_check, level};
use crate::commands::{Args, Ctx, Outcome};
use crate::distributed_search::Caller;
use crate::distributed_search::cursors::{Read, not_found};
use crate::distributed_search::forward::{CursorAction, CursorRequest};
use crate::distributed_search::hybrid::GatheredSide;
use capstan_node_engine::config::{Key, Mode};
use capstan_node_live_indexes::{Command, Failure, Pace, Profiled, Query, Schema};
use capstan_node_resp::{Error, Resp};
use capstan_proto::level::Level;
use capstan_proto::search_index::Arguments;
use capstan_search_engine::{Side, limits};
use std::sync::Arc;

/// `FT.SEARCH index query [options]`
pub(super) fn search(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    run(ctx, args, Command::Search(query_arguments(ctx, args)?))
}

/// `FT.AGGREGATE index query [steps]`
pub(super) fn aggregate(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let arguments = query_arguments(ctx, args)?;
    let has_old_peers = !ctx.core.search.peers_know_all_commands();
    run(
        ctx,
        args,
        if has_old_peers { Command::OldAggregate(arguments) } else { Command::Aggregate(arguments) },
    )
}

/// `FT.HYBRID index SEARCH query ... VSIM field vector ... [steps]`
pub(super) fn hybrid(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    super::require_extended_search(ctx, "FT.HYBRID")?;
    run(ctx, args, Command::Hybrid(arguments_from(args, 2)?, Side::Text))
}

/// `FT.TAGVALS index field`
pub(super) fn tag_values(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    super::require_extended_search(ctx, "FT.TAGVALS")?;
    run(ctx, args, Command::TagValues(arguments_from(args, 2)?.concat()))
}

/// `FT.INFO index`
pub(super) fn info(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    run(ctx, args, Command::Info)
}

/// `FT.PROFILE index SEARCH | AGGREGATE | HYBRID [LIMITED] QUERY query ...`. A profile never lists the terms of a pattern, so
/// LIMITED changes nothing.
pub(super) fn profile(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    level::require(ctx.core, &ctx.data, ctx.within, Level::SEARCH_PROFILES, "profiles")?;
    let kinds = [
        ("SEARCH", Profiled::Search),
        ("AGGREGATE", Profiled::Aggregate),
        ("HYBRID", Profiled::Hybrid(Side::Text)),
    ];
    let (_, kind) = (kinds.into_iter().find(|(word, _)| args.is(2, word)))
        .ok_or_else(|| Error::err("No `SEARCH`, `AGGREGATE`, or `HYBRID` provided"))?;
    let query_at = 4 + usize::from(args.is(3, "LIMITED"));
    if !args.is(query_at - 1, "QUERY") || query_at >= args.len() {
        return Err(Error::err("The QUERY keyword is expected, and then the query"));
    }
    let arguments = arguments_from(args, query_at)?;
    let arguments =
        if matches!(kind, Profiled::Hybrid(_)) { arguments } else { with_defaults(ctx, arguments) };
    run(ctx, args, Command::Profile(arguments, kind))
}

/// Returns the query and its options.
pub(super) fn query_arguments(ctx: &Ctx<'_>, args: Args<'_>) -> Result<Arguments, Failure> {
    Ok(with_defaults(ctx, arguments_from(args, 2)?))
}

/// Puts the default dialect and scorer before the options of a query, so that all shards use the same.
fn with_defaults(ctx: &Ctx<'_>, mut arguments: Arguments) -> Arguments {
    let (dialect, scorer) = (
        ctx.core.config().number(Key::SearchDefaultDialect),
        ctx.core.config().shown(Key::SearchDefaultScorer),
    );
    if dialect != 1 {
        arguments.splice(1..1, [b"DIALECT".to_vec(), dialect.to_string().into_bytes()]);
    }
    if scorer != "TFIDF" {
        arguments.splice(1..1, [b"SCORER".to_vec(), scorer.into_bytes()]);
    }
    arguments
}

fn arguments_from(args: Args<'_>, first: usize) -> Result<Arguments, Failure> {
    limits::ARGUMENTS.check(args.from(first).len())?;
    limits::REQUEST_BYTES.check(args.from(first).map(<[u8]>::len).sum())?;
    Ok(args.from(first).map(Vec::from).collect())
}

/// A node outside the shards has no definitions, and must not claim that an index does not exist.
pub(super) fn check_member(ctx: &Ctx<'_>) -> Outcome {
    let engine = &ctx.core.engine;
    if engine.mode == Mode::Cluster && engine.view().shard().is_none() {
        Err(Error::ClusterDown)
    } else {
        Ok(())
    }
}

fn run(ctx: &mut Ctx<'_>, args: Args<'_>, command: Command) -> Outcome {
    check_member(ctx)?;
    let core = ctx.core;
    let schema = core.engine.indexes.schema(args.at(1))?;
    acl_check::permit_prefixes(ctx, args, &schema.definition.prefixes, Access::READ)?;
    let reads_replica = queries::reads_replica(core);
    let reads_all_keys = acl_check::may_access_prefixes(ctx, args, &[Vec::new()], Access::READ);
    let caller = Caller {
        resp: ctx.out.resp(),
        user: ctx.session.login.user.as_ref().map_or("default", |user| &user.name).to_owned(),
        index_name: args.at(1).to_vec(),
        reads_all_keys,
        reads_replica,
    };
    if !ctx.within.may_wait() {
        if core.engine.is_sharded {
            return Err(Error::err(
                "a cluster cannot search inside a transaction or script, because it asks other nodes",
            ));
        }
        if !reads_replica && !core.engine.serving.covers(core.now()) {
            return Err(Error::err(
                "this node cannot search now: it is neither the primary nor a replica that is in sync",
            ));
        }
        return run_holding_lanes(ctx, &schema, &Arc::new(command), &caller);
    }
    let began = core.now();
    let reply = Box::pin(Arc::clone(&core.search).run(schema, command, caller, began));
    queries::reply_or_defer(ctx, args, began, reply)
}

/// Searches inside a transaction or script. It holds all lanes, and the search sees its earlier writes.
fn run_holding_lanes(
    ctx: &mut Ctx<'_>,
    schema: &Arc<Schema>,
    command: &Arc<Command>,
    caller: &Caller,
) -> Outcome {
    ctx.data.report_to_indexer();
    let (core, began) = (ctx.core, ctx.core.now());
    let reply_to = |query: Query, ctx: &Ctx<'_>, pace: &Pace<'_>| {
        let gather = |query: Query| -> Result<GatheredSide, Failure> {
            let answer = core.engine.indexes.answer_holding(&query, ctx.data.locked(), ctx.now, pace)?;
            Ok(GatheredSide { query: Arc::new(query), answers: vec![answer] })
        };
        if let Some(vector_side) = command.hybrid_side(Side::Vector) {
            let vector = Query::parse(schema, &Arc::new(vector_side), pace)?;
            return core.search.fuse(began, &mut [gather(query)?, gather(vector)?], caller, pace);
        }
        core.search.check_page(&query)?;
        let GatheredSide { query, mut answers } = gather(query)?;
        core.search.reply(began, &query, &mut answers, caller, pace)
    };
    let pace = &Pace::on_worker();
    let reply = match Query::parse(schema, command, pace).and_then(|query| reply_to(query, ctx, pace)) {
        Err(Failure::Stopped) => queries::block_holding_lanes(ctx, |ctx| {
            let query = Query::parse(schema, command, &Pace::Until(&|| false))?;
            let timeout = core.search.timeout_of(&query);
            reply_to(query, ctx, &Pace::Until(&|| core.now().since(began) >= timeout))
        }),
        reply => reply,
    };
    if let Err(Failure::Unavailable(why)) = &reply {
        return Err(Error::err(format!("a transaction or script cannot wait, and {why}: try again later")));
    }
    ctx.out.raw(&reply?);
    Ok(())
}

/// `FT.CURSOR READ index id [COUNT count]` and `FT.CURSOR DEL index id`
pub(super) fn cursor(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let action = match args.len() {
        4 if args.is(1, "DEL") => CursorAction::Delete,
        4 if args.is(1, "READ") => CursorAction::Read { count: None },
        6 if args.is(1, "READ") && args.is(4, "COUNT") => {
            CursorAction::Read { count: Some(args.count(5)?).filter(|count| *count > 0) }
        }
        _ => return Err(Error::Syntax),
    };
    let (cursors, id) = (&ctx.core.search.cursors, args.int(3)? as u64);
    let Ok(schema) = cursors.schema(id) else { return forward_cursor(ctx, args, id, action) };
    acl_check::permit_prefixes(ctx, args, &schema.definition.prefixes, Access::READ)?;
    if let Read::Needs(remainder) = cursors.run(id, action, ctx.out)? {
        if !ctx.within.may_wait() {
            return Err(Error::err("this cursor is too large to be read in a transaction or script"));
        }
        let reply = Arc::clone(&ctx.core.search).fetch_and_read(id, remainder, ctx.out.resp());
        defer(ctx, args, ctx.core.now(), Box::pin(reply));
    }
    Ok(())
}

/// Passes FT.CURSOR on to the node that holds cursor `id`.
fn forward_cursor(ctx: &mut Ctx<'_>, args: Args<'_>, id: u64, action: CursorAction) -> Outcome {
    let holders = ctx.core.search.possible_holders(id);
    if holders.is_empty() || !ctx.within.may_wait() {
        return Err(not_found().into());
    }
    let mut permitted_prefixes = None;
    if !acl_check::may_access_prefixes(ctx, args, &[Vec::new()], Access::READ) {
        let schema = ctx.core.engine.indexes.schema(args.at(2))?;
        acl_check::permit_prefixes(ctx, args, &schema.definition.prefixes, Access::READ)?;
        permitted_prefixes = Some(schema.definition.prefixes.clone());
    }
    let request = CursorRequest { id, action, is_resp3: ctx.out.resp() == Resp::Three, permitted_prefixes };
    let reply = Arc::clone(&ctx.core.search).forward(holders, request);
    defer(ctx, args, ctx.core.now(), Box::pin(reply));
    Ok(())
}
