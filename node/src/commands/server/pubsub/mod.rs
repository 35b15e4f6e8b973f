//! The pub/sub commands.

mod rows;
mod subscribe;

pub(crate) use rows::ROWS;
pub(crate) use subscribe::reset;

use crate::commands::framework::invoke::call::Within;
use crate::commands::framework::invoke::pubsub;
use crate::commands::{Args, Ctx, Outcome};
use crate::pubsub::Reach;
use crate::pubsub::{Kind, OpenTransaction};
use capstan_node_resp::Error;
use capstan_node_resp::glob::{self, Case};

/// Maximum bytes after the first `*` of a pub/sub pattern. Matching may compare each of them with each byte
/// of a channel name, and it runs on a worker thread for every PUBLISH, keyspace event and message from
/// another node.
const BYTES_AFTER_STAR_MAX: usize = 256;

/// Refuses a pattern that could take too long to match.
fn check_pattern(pattern: &[u8]) -> Outcome {
    let after_star = pattern.splitn(2, |byte| *byte == b'*').nth(1).unwrap_or_default();
    if after_star.len() > BYTES_AFTER_STAR_MAX {
        return Err(Error::err(format!(
            "pattern is too long: at most {BYTES_AFTER_STAR_MAX} bytes may follow its first '*'"
        )));
    }
    Ok(())
}

/// `PING [message]` in subscriber mode.
pub(crate) fn pong(ctx: &mut Ctx<'_>, args: Args<'_>) {
    ctx.out.array(2);
    ctx.out.bulk(b"pong");
    ctx.out.bulk(args.get(1).unwrap_or_default());
}

/// `PUBLISH channel message`. As in Redis Cluster, the reply counts the subscribers of this node only.
fn publish(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let reach = if ctx.session.is_behind_gateway() { Reach::All } else { Reach::Subscribed };
    let count = ctx.core.pubsub.publish_with(reach, args.at(1), args.at(2), open_transaction(ctx));
    ctx.out.count(count);
    Ok(())
}

/// `SPUBLISH shardchannel message`
fn spublish(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if ctx.within != Within::Connection {
        // The slot may have moved since the command was queued.
        pubsub::check(ctx.core, ctx.session, args.from(1).take(1))?;
    }
    let count = ctx.core.pubsub.publish_to_shard(args.at(1), args.at(2), open_transaction(ctx));
    ctx.out.count(count + ctx.core.link_channels.publish_to_shard_local(args.at(1), args.at(2)));
    Ok(())
}

/// Returns the transaction or script that the current command is part of, if it runs on a primary.
fn open_transaction<'s>(ctx: &'s mut Ctx<'_>) -> Option<&'s OpenTransaction> {
    let may_write = ctx.within != Within::Connection && ctx.core.engine.log.primary_epoch().0 != 0;
    may_write.then(|| &*ctx.session.publishing.get_or_insert_default())
}

/// `PUBSUB CHANNELS [pattern]` and `PUBSUB SHARDCHANNELS [pattern]`
fn channels(ctx: &mut Ctx<'_>, args: Args<'_>, kind: Kind) -> Outcome {
    if args.len() > 3 {
        let name = String::from_utf8_lossy(args.at(1));
        return Err(Error::err(format!(
            "unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP."
        )));
    }
    args.get(2).map_or(Ok(()), check_pattern)?;
    let mut names = ctx.core.pubsub.names(kind);
    names.retain(|name| args.get(2).is_none_or(|pattern| glob::matches(pattern, name, Case::Exact)));
    ctx.out.array(names.len());
    names.iter().for_each(|name| ctx.out.bulk(name));
    Ok(())
}

/// `PUBSUB NUMSUB [channel ...]` and `PUBSUB SHARDNUMSUB [shardchannel ...]`
fn numsub(ctx: &mut Ctx<'_>, args: Args<'_>, kind: Kind) -> Outcome {
    ctx.out.array(2 * (args.len() - 2));
    for name in args.from(2) {
        ctx.out.bulk(name);
        ctx.out.count(ctx.core.pubsub.subscribers(kind, name));
    }
    Ok(())
}

/// `PUBSUB NUMPAT`
fn numpat(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.out.count(ctx.core.pubsub.counts().patterns as usize);
    Ok(())
}
