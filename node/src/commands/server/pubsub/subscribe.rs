//! The commands that subscribe and unsubscribe.
//!
//! Their confirmations are pushes, sent while the registry of subscriptions is locked. A message therefore
//! never precedes the confirmation of its subscription, or follows the confirmation of the unsubscription.

use crate::clients::{Client, ClientKind};
use crate::commands::framework::invoke::call::Within;
use crate::commands::{Args, Ctx, Outcome};
use crate::pubsub::{self, Kind};
use capstan_node_engine::config::{Key, Mode};
use capstan_node_engine::engine::output;
use capstan_node_resp::{Error, Reply};
use std::sync::Arc;

/// The limit for one connection to the Sentinel port, which may be anonymous.
const SENTINEL_SUBSCRIPTIONS_BYTES_MAX: usize = 64 << 10;

fn own_client(ctx: &mut Ctx<'_>) -> Result<Arc<Client>, Error> {
    ctx.session.receives_pushes = true;
    ctx.session.client.clone().ok_or_else(|| Error::err("subscriptions need a client connection"))
}

/// Sends the confirmation of a subscription or an unsubscription: as a push, or inside a transaction as part
/// of the reply to EXEC.
fn confirm(ctx: &mut Ctx<'_>, client: &Client, word: &str, name: Option<&[u8]>, count: usize) {
    if ctx.within != Within::Connection {
        return pubsub::confirm(ctx.out, word, name, count);
    }
    let mut push = Reply::over(output::borrow(), ctx.session.resp);
    pubsub::confirm(&mut push, word, name, count);
    client.push(&ctx.core.engine, push.bytes());
    output::give_back(push.into_bytes());
}

/// `SUBSCRIBE`, `PSUBSCRIBE` and `SSUBSCRIBE`
pub(super) fn subscribe(ctx: &mut Ctx<'_>, args: Args<'_>, kind: Kind) -> Outcome {
    if kind == Kind::Shard && ctx.within != Within::Connection {
        return Err(Error::err("SSUBSCRIBE isn't allowed for a DENY BLOCKING client"));
    }
    if kind == Kind::Pattern {
        args.from(1).try_for_each(super::check_pattern)?;
    }
    let (core, client) = (ctx.core, own_client(ctx)?);
    let channels = ctx.session.channels(core);
    let size = channels.size_with(&client, kind, args.from(1));
    if size as u64 > core.config().size(Key::ClientQueryBufferLimit) && client.kind != ClientKind::Link {
        return Err(Error::err("subscriptions exceed client-query-buffer-limit"));
    }
    if ctx.session.is_sentinel && size > SENTINEL_SUBSCRIPTIONS_BYTES_MAX {
        return Err(Error::err("subscriptions on the Sentinel port exceed 64 KiB"));
    }
    for name in args.from(1) {
        channels.subscribe(&client, kind, name, |count| {
            confirm(ctx, &client, kind.subscribed(), Some(name), count);
        });
    }
    crate::commands::framework::acl_check::after_subscribing(ctx, &client);
    ctx.session.has_subscribed =
        core.engine.mode == Mode::Cluster && !ctx.session.is_sentinel && client.kind != ClientKind::Link;
    if kind == Kind::Shard
        && client.kind == ClientKind::Direct
        && crate::commands::framework::invoke::pubsub::check(core, ctx.session, args.from(1)).is_err()
    {
        // The channel's slot has moved to another shard since the command's routing was checked, so end the
        // subscription again.
        core.pubsub.end_foreign_subscriptions();
    }
    Ok(())
}

/// `UNSUBSCRIBE`, `PUNSUBSCRIBE` and `SUNSUBSCRIBE`
pub(super) fn unsubscribe(ctx: &mut Ctx<'_>, args: Args<'_>, kind: Kind) -> Outcome {
    let (channels, client) = (ctx.session.channels(ctx.core), own_client(ctx)?);
    let all = if args.len() == 1 { channels.names_of(&client, kind) } else { Vec::new() };
    if args.len() == 1 && all.is_empty() {
        confirm(ctx, &client, kind.unsubscribed(), None, kind.count(client.subscriptions()));
    }
    let was_in_subscriber_mode = client.is_in_subscriber_mode();
    for name in args.from(1).chain(all.iter().map(|name| &**name)) {
        channels.unsubscribe(&client, kind, name, |count| {
            confirm(ctx, &client, kind.unsubscribed(), Some(name), count);
        });
    }
    if ctx.within != Within::Connection && was_in_subscriber_mode && !client.is_subscriber() {
        // A RESP2 client has subscribed and unsubscribed within this transaction. Discard the messages that
        // arrived in between, which would follow EXEC's reply and be mistaken for replies.
        ctx.session.take_pushes(&mut Reply::default());
    }
    Ok(())
}

/// Ends all subscriptions for RESET. Pending messages are written before the reply to RESET.
pub(crate) fn reset(ctx: &mut Ctx<'_>) {
    if let Some(client) = &ctx.session.client {
        ctx.session.channels(ctx.core).forget(client);
    }
    ctx.session.take_pushes(ctx.out);
}
