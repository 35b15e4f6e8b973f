//! The subcommands of SENTINEL.

use super::group::{self, Group};
use super::{check_may_change, current_group, describe};
use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::{Args, Ctx, Outcome};
use crate::control::admin::MetaRequest;
use capstan_node_resp::Error;
use capstan_proto::rpc::v1::{FailoverVerb, verb::Verb};

const HELP: &[&str] = &[
    "SENTINEL <subcommand> [<arg> ...]. Subcommands are:",
    "CKQUORUM <name>: checks that a failover is possible.",
    "FAILOVER <name>: hands over to a replica, and loses no acknowledged write.",
    "GET-MASTER-ADDR-BY-NAME <name>: returns the address of the primary.",
    "MASTER <name>, MASTERS: describe the primary.",
    "MYID: returns the id of this node.",
    "REPLICAS <name>: describes the replicas.",
    "SENTINELS <name>: describes the other Sentinel ports.",
];
/// The subcommands with which Sentinel is configured, or with which Sentinels talk to each other.
const UNSUPPORTED: &[&str] = &[
    "config",
    "debug",
    "flushconfig",
    "info-cache",
    "is-master-down-by-addr",
    "monitor",
    "pending-scripts",
    "remove",
    "reset",
    "set",
    "simulate-failure",
];

type Handler = fn(&mut Ctx<'_>, Args<'_>) -> Outcome;

/// Each subcommand with its number of arguments, including `SENTINEL` and its own name. Valkey has the names
/// with "primary".
const SUBCOMMANDS: &[(&[&str], usize, Handler)] = &[
    (&["ckquorum"], 3, check_quorum),
    (&["failover"], 3, failover),
    (&["get-master-addr-by-name", "get-primary-addr-by-name"], 3, primary_address),
    (&["help"], 2, help),
    (&["master", "primary"], 3, primary),
    (&["masters", "primaries"], 2, primaries),
    (&["myid"], 2, own_id),
    (&["replicas", "slaves"], 3, replicas),
    (&["sentinels"], 3, sentinels),
];

pub(super) fn run(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let Some(name) = args.get(1) else { return Err(Error::WrongArity("sentinel".into())) };
    let name = String::from_utf8_lossy(&name[..name.len().min(128)]).to_ascii_lowercase();
    match SUBCOMMANDS.iter().find(|(names, ..)| names.contains(&name.as_str())) {
        Some((_, arity, handler)) if args.len() == *arity => handler(ctx, args),
        Some(_) => Err(Error::WrongArity(format!("sentinel|{name}").into())),
        None if UNSUPPORTED.contains(&name.as_str()) => Err(Error::err(format!(
            "SENTINEL {} is not supported: the meta group manages the nodes. See `capstan status`, `capstan settings` and `capstan add-node`",
            name.to_ascii_uppercase()
        ))),
        None => Err(Error::UnknownSubcommand(name.into(), "sentinel")),
    }
}

/// Returns the group that the command names.
fn named_group(ctx: &mut Ctx<'_>, args: Args<'_>) -> Result<Group, Error> {
    let group = current_group(ctx)?;
    (group.name.as_bytes() == args.at(2))
        .then_some(group)
        .ok_or_else(|| Error::err("No such master with that name"))
}

fn help(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.out.array(HELP.len());
    HELP.iter().for_each(|line| ctx.out.simple(line));
    Ok(())
}

fn own_id(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.out.bulk(ctx.core.engine.view().me().to_string().as_bytes());
    Ok(())
}

fn primary_address(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let group = current_group(ctx)?;
    if group.name.as_bytes() != args.at(2) {
        ctx.out.null_array();
        return Ok(());
    }
    ctx.out.array(2);
    ctx.out.bulk(group.primary.host.as_bytes());
    ctx.out.bulk(group.primary.port.to_string().as_bytes());
    Ok(())
}

fn primary(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let group = named_group(ctx, args)?;
    describe::primary(ctx.out, &group);
    Ok(())
}

fn primaries(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let group = current_group(ctx)?;
    ctx.out.array(1);
    describe::primary(ctx.out, &group);
    Ok(())
}

fn replicas(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let group = named_group(ctx, args)?;
    ctx.out.array(group.replicas.len());
    group.replicas.iter().for_each(|replica| describe::replica(ctx.out, &group, replica));
    Ok(())
}

fn sentinels(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let group = named_group(ctx, args)?;
    ctx.out.array(group.other_sentinels.len());
    group.other_sentinels.iter().for_each(|sentinel| describe::sentinel(ctx.out, &group, sentinel));
    Ok(())
}

fn check_quorum(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let group = named_group(ctx, args)?;
    let usable = 1 + group.other_sentinels.iter().filter(|sentinel| !sentinel.is_down).count();
    if !group::has_meta_leader(ctx.core) {
        let text = format!(
            "NOQUORUM {usable} usable Sentinels. This node has not heard from a meta leader, so a failover may be impossible"
        );
        return Err(Error::Custom(text.into()));
    }
    ctx.out
        .simple(&format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached"));
    Ok(())
}

/// Starts a planned failover to the replica that the meta leader chooses. Replies once its start is committed.
fn failover(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    check_may_change(ctx, args)?;
    let group = named_group(ctx, args)?;
    if group.replicas.iter().all(|replica| replica.is_down) {
        return Err(Error::Custom("NOGOODSLAVE No suitable replica to promote".into()));
    }
    let topology = ctx.core.engine.topology();
    let (Some(shard), Some(proposer)) =
        (topology.shards.values().next(), ctx.core.control.admin.get().cloned())
    else {
        return Err(Error::err("SENTINEL FAILOVER failed: the node has not joined its group yet"));
    };
    if shard.phase.planned().is_some() {
        return Err(Error::Custom("INPROG Failover already in progress".into()));
    }
    let planned = FailoverVerb { shard: shard.id.0.to_vec().into(), ..FailoverVerb::default() };
    let answer = async move {
        let begun = proposer.change(MetaRequest::Direct(Verb::Failover(planned))).await;
        Answer::without_data(
            begun.map(|_| Some(b"+OK\r\n".into())).map_err(|error| error.reply("SENTINEL FAILOVER")),
        )
    };
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, answer));
    Ok(())
}
