//! FT.CREATE, FT.ALTER, FT.DROPINDEX, the aliases and FT.SYNUPDATE.
//!
//! A standalone node applies a change itself. With a meta group, a change is one commit, and its reply waits until
//! every live member has it.

use crate::acl::selector::Access;
use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::framework::queries;
use crate::commands::framework::{acl_check, level};
use crate::commands::{Args, Ctx, Outcome};
use crate::control::admin::{AdminError, MetaRequest};
use crate::control::propose::Proposer;
use crate::distributed_search::Caller;
use capstan_node_engine::config::{Key, Mode};
use capstan_node_engine::engine::offload::Offload;
use capstan_node_engine::persistence::search_indexes;
use capstan_node_live_indexes::{Command, Schema};
use capstan_node_resp::Error;
use capstan_node_store::indexing::INDEXED_DB;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::search_index::{self, Catalog, Conflict, IndexChange, IndexRow, ROW_BYTES_MAX};
use std::sync::Arc;

/// As in Redis, the error for an existing index has no code. Applications compare its whole text.
fn refused(why: impl ToString) -> Error {
    let text = why.to_string();
    if text == Conflict::IndexExists.to_string() { Error::Custom(text.into()) } else { Error::err(text) }
}

fn parse_name(name: &[u8]) -> Result<String, Error> {
    search_index::parse_name(name).map(str::to_owned).map_err(refused)
}

/// `FT.CREATE index [options] SCHEMA field ...`
pub(super) fn create(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if ctx.session.db != INDEXED_DB {
        return Err(Error::err("Cannot create index on db != 0"));
    }
    let row = IndexRow { name: parse_name(args.at(1))?, ..IndexRow::default() };
    let row = with_part(ctx, args, row, 2)?;
    // Applications create their indexes at every start, which must also work without the meta group.
    if ctx.core.engine.indexes.catalog().get(&row.name).is_some() {
        return Err(refused(Conflict::IndexExists));
    }
    commit(ctx, IndexChange::Create(row))
}

/// `FT.ALTER index [SKIPINITIALSCAN] SCHEMA ADD field ...`
pub(super) fn alter(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let row = IndexRow::clone(&*permitted_row(ctx, args, args.at(1), Access::FULL)?);
    let first = 2 + usize::from(args.is(2, "SKIPINITIALSCAN"));
    if !(args.is(first, "SCHEMA") && args.is(first + 1, "ADD")) {
        return Err(Error::err("FT.ALTER expects SCHEMA ADD after the name of the index"));
    }
    let row = with_part(ctx, args, row, first + 2)?;
    commit(ctx, IndexChange::Alter(row))
}

/// Appends the arguments from position `first` on to the definition in `row`, and checks the result.
fn with_part(ctx: &Ctx<'_>, args: Args<'_>, mut row: IndexRow, first: usize) -> Result<Arc<IndexRow>, Error> {
    row.parts.push(args.from(first).map(Vec::from).collect());
    if row.bytes() > ROW_BYTES_MAX {
        return Err(refused(Conflict::RowTooLarge));
    }
    let schema = Schema::parse(&row.name, &row.parts).map_err(refused)?;
    acl_check::permit_prefixes(ctx, args, &schema.definition.prefixes, Access::READ)?;
    if let Some(option) = schema.definition.extended_option() {
        super::require_extended_search(ctx, option)?;
    }
    Ok(Arc::new(row))
}

/// `FT.DROPINDEX index [DD]`
pub(super) fn drop_index(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let deletes_keys = match args.len() {
        2 => false,
        // Some versions of redis-py send an empty argument in place of DD.
        3 if args.is(2, "DD") || args.at(2).is_empty() => args.is(2, "DD"),
        _ => return Err(Error::Syntax),
    };
    // Libraries that drop an index before they create it compare the whole text with that of their server's version.
    let version = ctx.core.config().text(Key::AnnouncedRedisVersion);
    let is_before_redis_8 = version.split('.').next().and_then(|major| major.parse::<u32>().ok()) < Some(8);
    if is_before_redis_8 && ctx.core.engine.indexes.row(args.at(1)).is_err() {
        return Err(Error::Custom("Unknown Index name".into()));
    }
    let row = permitted_row(ctx, args, args.at(1), Access::FULL)?;
    if deletes_keys && ctx.session.db != INDEXED_DB {
        return Err(Error::err("DD deletes keys of database 0: select it first"));
    }
    if deletes_keys && !ctx.within.may_wait() {
        return Err(Error::err("FT.DROPINDEX with DD is not allowed inside a transaction"));
    }
    if deletes_keys { drop_with_keys(ctx, args, row) } else { commit(ctx, IndexChange::Drop(row)) }
}

fn drop_with_keys(ctx: &mut Ctx<'_>, args: Args<'_>, row: Arc<IndexRow>) -> Outcome {
    let (schema, proposer) = (Schema::of(&row).map_err(refused)?, proposer(ctx)?);
    if schema.definition.has_skip_option {
        return Err(Error::err(
            "DD would also delete the keys that SKIPINITIALSCAN was to leave out: drop the index without DD, and delete its keys yourself",
        ));
    }
    let (search, disk, began) = (Arc::clone(&ctx.core.search), Arc::clone(&ctx.core.disk), ctx.core.now());
    let caller = Caller {
        resp: ctx.session.resp,
        user: String::new(),
        reads_replica: false,
        index_name: Vec::new(),
        reads_all_keys: false,
    };
    let (change, offload) = (IndexChange::Drop(Arc::clone(&row)), Offload::of(&ctx.core.engine.env));
    let indexes = Arc::clone(&ctx.core.engine.indexes);
    let failed = |state: &str, why: Error| Error::err(format!("{state} ({why})"));
    reply_later(ctx, async move {
        if let Some(proposer) = proposer.as_ref().filter(|_| !search.peers_know_all_commands()) {
            match proposer.change(request_for(&change)).await {
                // The drop is committed, so the client could not ask for the deletions again.
                Ok(_) | Err(AdminError::NotInForce(_)) => {}
                Err(error) => return Err(reply_to(error)),
            }
            let deleted = search.run(schema, Command::DeleteDropped(row.parts.clone()), caller, began).await;
            return deleted
                .map(drop)
                .map_err(|why| failed("the index is dropped, but some of its keys may remain", why.into()));
        }
        if let Some(proposer) = &proposer {
            proposer.check_quorum().await.map_err(reply_to)?;
        }
        // The deletions may wait for minutes, and must not go on with another index of this name.
        let mut deleting = Box::pin(Arc::clone(&search).run(schema, Command::Delete, caller, began));
        let deleted = std::future::poll_fn(|context| {
            indexes.check_unchanged(&row)?;
            deleting.as_mut().poll(context)
        })
        .await;
        let outcome = match deleted {
            Err(why) => {
                Err(failed("the index was not dropped, but some of its keys may be deleted", why.into()))
            }
            Ok(_) => {
                search.finished_deletions.add(&row);
                let dropped = if let Some(proposer) = proposer {
                    proposer.change(request_for(&change)).await.map(drop).map_err(reply_to)
                } else {
                    let apply = move || {
                        search_indexes::change(&disk, &|catalog| catalog.apply(&change)).map_err(refused)
                    };
                    offload.run(apply).await.unwrap_or_else(|| Err(Error::err("the node is stopping")))
                };
                // The meta group may know of another drop before this node does.
                let is_gone = dropped == Err(refused(Conflict::IndexNotFound(row.name.clone())));
                if is_gone {
                    Ok(())
                } else {
                    dropped.map_err(|why| failed("the keys are deleted, but the index may remain", why))
                }
            }
        };
        let is_done = search.finished_deletions.contains(&row) && indexes.catalog().get(&row.name).is_none();
        if is_done { Ok(()) } else { outcome }
    });
    queries::time_until_reply(ctx, args, began);
    Ok(())
}

/// `FT.ALIASADD alias index`
pub(super) fn add_alias(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let index = permitted_row(ctx, args, args.at(2), Access::READ)?.name.clone();
    commit(ctx, IndexChange::AddAlias { alias: parse_name(args.at(1))?, index })
}

/// `FT.ALIASUPDATE alias index`
pub(super) fn update_alias(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let index = permitted_row(ctx, args, args.at(2), Access::READ)?.name.clone();
    let alias = permitted_alias(ctx, args)?;
    commit(ctx, IndexChange::UpdateAlias { alias, index })
}

/// `FT.ALIASDEL alias`
pub(super) fn delete_alias(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let alias = permitted_alias(ctx, args)?;
    commit(ctx, IndexChange::DeleteAlias { alias })
}

/// `FT.SYNUPDATE index group [SKIPINITIALSCAN] word ...`
pub(super) fn add_synonyms(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let index = permitted_row(ctx, args, args.at(1), Access::FULL)?.name.clone();
    super::require_extended_search(ctx, "FT.SYNUPDATE")?;
    let first = 3 + usize::from(args.is(3, "SKIPINITIALSCAN"));
    if first == args.len() {
        return Err(Error::err("FT.SYNUPDATE expects at least one word after the name of the group"));
    }
    if args.from(2).map(|argument| 1 + argument.len()).sum::<usize>() > ROW_BYTES_MAX {
        return Err(refused(Conflict::RowTooLarge));
    }
    let words = args.from(first).map(capstan_search_engine::lower_case).collect();
    commit(ctx, IndexChange::AddSynonyms { index, group: args.at(2).to_vec(), words })
}

/// Returns the first argument, unless it names an index whose keys the user may not write.
fn permitted_alias(ctx: &Ctx<'_>, args: Args<'_>) -> Result<String, Error> {
    if ctx.core.engine.indexes.row(args.at(1)).is_ok() {
        permitted_row(ctx, args, args.at(1), Access::FULL)?;
    }
    parse_name(args.at(1))
}

/// A definition that cannot be parsed counts as covering every key, so that it can still be dropped.
pub(super) fn permitted_row(
    ctx: &Ctx<'_>,
    args: Args<'_>,
    name: &[u8],
    needs: Access,
) -> Result<Arc<IndexRow>, Error> {
    let row = ctx.core.engine.indexes.row(name)?;
    let prefixes = Schema::parse(&row.name, &row.parts)
        .map_or(vec![Vec::new()], |schema| schema.definition.prefixes.clone());
    acl_check::permit_prefixes(ctx, args, &prefixes, needs).map(|()| row)
}

fn commit(ctx: &mut Ctx<'_>, change: IndexChange) -> Outcome {
    if let Some(proposer) = proposer(ctx)? {
        reply_later(
            ctx,
            async move { proposer.change(request_for(&change)).await.map(drop).map_err(reply_to) },
        );
    } else {
        search_indexes::change(&ctx.core.disk, &|catalog| catalog.apply(&change)).map_err(refused)?;
        ctx.out.ok();
    }
    Ok(())
}

/// Returns the way to the meta group, or `None` on a standalone node.
fn proposer(ctx: &Ctx<'_>) -> Result<Option<Arc<Proposer>>, Error> {
    match ctx.core.engine.mode {
        Mode::Emulated => Ok(None),
        Mode::Cluster if !ctx.within.may_wait() => Err(Error::err(
            "the search indexes of a cluster or plain group cannot be changed inside a transaction",
        )),
        Mode::Cluster => {
            let proposer = ctx.core.control.admin.get().filter(|_| ctx.core.engine.view().shard().is_some());
            proposer.cloned().map(Some).ok_or_else(|| {
                Error::err("this node has not joined a cluster yet: send the command to a member")
            })
        }
    }
}

fn request_for(change: &IndexChange) -> MetaRequest {
    MetaRequest::Direct(Verb::SearchIndex(change.into()))
}

fn reply_to(error: AdminError) -> Error {
    if !error.is_read_only()
        && let AdminError::Rejected { redis: Some(why), .. } = &error
    {
        refused(why)
    } else {
        error.reply("changing the index")
    }
}

/// Replies with OK or the error of `change`, which goes on if the client leaves.
fn reply_later(ctx: &mut Ctx<'_>, change: impl Future<Output = Outcome> + Send + 'static) {
    let answer = async { Answer::without_data(change.await.map(|()| Some(b"+OK\r\n".to_vec()))) };
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, answer));
}

/// Drops the indexes of a standalone node whose database 0 is about to be flushed, as Redis does. With a meta group
/// they stay, because a flush must not need a quorum.
pub(crate) fn drop_all_for_flush(ctx: &mut Ctx<'_>) -> Outcome {
    let engine = &ctx.core.engine;
    if engine.mode == Mode::Cluster || engine.indexes.catalog().is_empty() || level::is_import(&ctx.data) {
        return Ok(());
    }
    queries::block_holding_lanes(ctx, |ctx| search_indexes::replace(&ctx.core.disk, &Catalog::default()))
        .map_err(refused)
}
