//! FT.CREATE, FT.ALTER, FT.DROPINDEX and the aliases.
//!
//! A standalone node applies a change itself. With a meta group, a change is one commit, and its reply waits until
//! every live member has it.

use crate::acl::selector::Access;
use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::framework::{acl_check, level};
use crate::commands::{Args, Ctx, Outcome};
use crate::config::Mode;
use crate::control::admin::{AdminError, MetaRequest};
use crate::persistence::search_indexes;
use crate::resp::{Error, Resp};
use crate::search::{Caller, Search};
use crate::store::indexing::INDEXED_DB;
use capstan_node_indexes::{Command, Schema};
use capstan_proto::env::BootInstant;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::search_index::{self, Catalog, Conflict, IndexChange, IndexRow, ROW_BYTES_MAX};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The index whose keys are to be deleted, and the command for that.
type Deletion = (Arc<Schema>, Command);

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
    let row = IndexRow { name: parse_name(args.at(1))?, parts: Vec::new(), aliases: BTreeSet::new() };
    let row = with_part(ctx, args, row, 2)?;
    // Applications create their indexes at every start, which must also work without the meta group.
    if ctx.core.engine.indexes.catalog().get(&row.name).is_some() {
        return Err(refused(Conflict::IndexExists));
    }
    commit(ctx, IndexChange::Create(row), None)
}

/// `FT.ALTER index SCHEMA ADD field ...`
pub(super) fn alter(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let row = IndexRow::clone(&*ctx.core.engine.indexes.row(args.at(1))?);
    if args.is(2, "SKIPINITIALSCAN") {
        return Err(refused(capstan_search::Error::Unsupported("SKIPINITIALSCAN")));
    }
    if !(args.is(2, "SCHEMA") && args.is(3, "ADD")) {
        return Err(Error::err("FT.ALTER expects SCHEMA ADD after the name of the index"));
    }
    let row = with_part(ctx, args, row, 4)?;
    commit(ctx, IndexChange::Alter(row), None)
}

/// Appends the arguments from position `first` on to the definition in `row`, and checks the result.
fn with_part(ctx: &Ctx<'_>, args: Args<'_>, mut row: IndexRow, first: usize) -> Result<Arc<IndexRow>, Error> {
    row.parts.push(args.from(first).map(Vec::from).collect());
    if row.bytes() > ROW_BYTES_MAX {
        return Err(refused(Conflict::RowTooLarge));
    }
    let schema = Schema::parse(&row.name, &row.parts).map_err(refused)?;
    acl_check::permit_prefixes(ctx, args, &schema.definition.prefixes, Access::READ)?;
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
    let row = permitted_row(ctx, args, args.at(1), if deletes_keys { Access::FULL } else { Access::READ })?;
    if deletes_keys && ctx.session.db != INDEXED_DB {
        return Err(Error::err("DD deletes keys of database 0: select it first"));
    }
    if deletes_keys && !ctx.within.may_wait() {
        return Err(Error::err("FT.DROPINDEX with DD is not allowed inside a transaction"));
    }
    let schema = deletes_keys.then(|| Schema::parse(&row.name, &row.parts)).transpose().map_err(refused)?;
    let deletion = schema.map(|schema| (schema, Command::Delete(row.parts.clone())));
    commit(ctx, IndexChange::Drop(row), deletion)
}

/// `FT.ALIASADD alias index`
pub(super) fn add_alias(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let index = permitted_row(ctx, args, args.at(2), Access::READ)?.name.clone();
    commit(ctx, IndexChange::AddAlias { alias: parse_name(args.at(1))?, index }, None)
}

/// `FT.ALIASUPDATE alias index`
pub(super) fn update_alias(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let index = permitted_row(ctx, args, args.at(2), Access::READ)?.name.clone();
    let alias = permitted_alias(ctx, args)?;
    commit(ctx, IndexChange::UpdateAlias { alias, index }, None)
}

/// `FT.ALIASDEL alias`
pub(super) fn delete_alias(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let alias = permitted_alias(ctx, args)?;
    commit(ctx, IndexChange::DeleteAlias { alias }, None)
}

/// Returns the first argument, unless it names an index that the user may not read.
fn permitted_alias(ctx: &Ctx<'_>, args: Args<'_>) -> Result<String, Error> {
    if ctx.core.engine.indexes.row(args.at(1)).is_ok() {
        permitted_row(ctx, args, args.at(1), Access::READ)?;
    }
    parse_name(args.at(1))
}

/// A definition that cannot be parsed counts as covering every key, so that it can still be dropped.
fn permitted_row(ctx: &Ctx<'_>, args: Args<'_>, name: &[u8], needs: Access) -> Result<Arc<IndexRow>, Error> {
    let row = ctx.core.engine.indexes.row(name)?;
    let prefixes = Schema::parse(&row.name, &row.parts)
        .map_or(vec![Vec::new()], |schema| schema.definition.prefixes.clone());
    acl_check::permit_prefixes(ctx, args, &prefixes, needs).map(|()| row)
}

fn commit(ctx: &mut Ctx<'_>, change: IndexChange, deletion: Option<Deletion>) -> Outcome {
    let began = ctx.core.now();
    let proposer = match ctx.core.engine.mode {
        Mode::Emulated => {
            search_indexes::change(&ctx.core.disk, &|catalog| catalog.apply(&change)).map_err(refused)?;
            if deletion.is_none() {
                ctx.out.ok();
                return Ok(());
            }
            None
        }
        Mode::Cluster if !ctx.within.may_wait() => {
            return Err(Error::err(
                "the search indexes of a cluster or plain group cannot be changed inside a transaction",
            ));
        }
        Mode::Cluster => {
            let proposer = ctx.core.control.admin.get().filter(|_| ctx.core.engine.view().shard().is_some());
            Some(proposer.cloned().ok_or_else(|| {
                Error::err("this node has not joined a cluster yet: send the command to a member")
            })?)
        }
    };
    let (search, resp) = (Arc::clone(&ctx.core.search), ctx.session.resp);
    let reply = async move {
        if let Some(proposer) = proposer {
            match proposer.change(MetaRequest::Direct(Verb::SearchIndex((&change).into()))).await {
                // The drop is committed, so the client could not ask for the deletions again.
                Err(AdminError::NotInForce(_)) if deletion.is_some() => {}
                Err(AdminError::Rejected { redis: Some(why), .. }) => return Err(refused(why)),
                result => _ = result.map_err(|error| error.reply("changing the index"))?,
            }
        }
        match deletion {
            Some(deletion) => delete_keys(search, deletion, resp, began).await,
            None => Ok(b"+OK\r\n".to_vec()),
        }
    };
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, async {
        Answer::without_data(reply.await.map(Some))
    }));
    Ok(())
}

async fn delete_keys(
    search: Arc<Search>,
    (schema, command): Deletion,
    resp: Resp,
    began: BootInstant,
) -> Result<Vec<u8>, Error> {
    search
        .run(
            schema,
            command,
            Caller { resp, reads_replica: false, index_name: Vec::new(), reads_all_keys: false },
            began,
        )
        .await
        .map_err(|failure| {
            let why = Error::from(failure);
            Error::err(format!("the index is dropped, but some of its keys may remain ({why})"))
        })
}

/// Drops the indexes of a standalone node whose database 0 is about to be flushed, as Redis does. With a meta group
/// they stay, because a flush must not need a quorum.
pub(crate) fn drop_all_for_flush(ctx: &mut Ctx<'_>) -> Outcome {
    let engine = &ctx.core.engine;
    if engine.mode == Mode::Cluster || engine.indexes.catalog().is_empty() || level::is_import(&ctx.data) {
        return Ok(());
    }
    super::block_holding_lanes(ctx, |ctx| search_indexes::replace(&ctx.core.disk, &Catalog::default()))
        .map_err(refused)
}
