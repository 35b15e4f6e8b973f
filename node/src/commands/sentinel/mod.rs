//! The commands of the Sentinel port, which tells clients who the primary of a plain group is.
//!
//! The port shares the commands about a connection with the client port, and has its own SENTINEL, INFO, ROLE
//! and channels. No command here touches a lane, so neither CLIENT PAUSE nor a busy script delays a look-up.
//! Every user may look up, whatever its ACL rules.
//!
//! The port is on the data nodes, because meta servers know neither RESP nor ACL users, and look-ups would
//! stop with them. A node that is cut off may name a former primary for the failure timeout, but that one
//! acknowledges nothing. SENTINEL appears in neither COMMAND nor ACL rules, which older nodes would refuse.
//! The flag `failover_in_progress` is never set: a planned failover takes milliseconds, and node-redis sleeps
//! for a second when it sees the flag.

mod describe;
pub(crate) mod events;
mod group;
mod subcommands;

pub(crate) use group::Group;

use crate::commands::framework::invoke::account::Account;
use crate::commands::framework::invoke::call::{self, Call};
use crate::commands::framework::invoke::pubsub;
use crate::commands::framework::lookup::Command;
use crate::commands::framework::{acl_check, login};
use crate::commands::{Args, Ctx, Flags, Outcome, Spec};
use capstan_node_engine::config::Key;
use capstan_node_resp::Error;

/// Returns whether the Sentinel port runs this command of the client port.
fn is_shared(spec: &Spec) -> bool {
    matches!(
        (spec.container, spec.name),
        ("", "auth" | "hello" | "ping" | "quit" | "reset" | "info" | "role" | "client")
            | ("", "subscribe" | "psubscribe" | "unsubscribe" | "punsubscribe")
            | ("client", "getname" | "id" | "info" | "setinfo" | "setname")
            | ("client", "no-evict" | "no-touch" | "tracking")
    )
}

/// Checks and runs a command on the Sentinel port. `ctx` holds no lane.
#[cold]
pub(crate) fn run(ctx: &mut Ctx<'_>, account: &mut Account<'_>, call: &Call<'_>) -> Outcome {
    if call.args.is(0, "sentinel") {
        check_may_look_up(ctx)?;
        if ctx.session.is_in_subscriber_mode() {
            return Err(pubsub::not_in_subscriber_mode("sentinel"));
        }
        return subcommands::run(ctx, call.args);
    }
    let command = match call.command {
        Some(command) if is_shared(command.spec) => command,
        Some(Command { spec, .. }) if !spec.container.is_empty() => {
            return Err(unknown(spec.full_name().as_bytes()));
        }
        Some(_) | None => return Err(unknown(call.args.at(0))),
    };
    let spec = command.spec;
    call::check_arity(spec, call)?;
    if !spec.flags.contains(Flags::NO_AUTH) {
        check_may_look_up(ctx)?;
    }
    pubsub::admit(ctx.core, ctx.session, spec, call.args)?;
    match spec.name {
        "info" if spec.container.is_empty() => info(ctx, call.args),
        "role" => role(ctx),
        // Clients set up this connection as they do those to a primary. It reads no keys, so these do nothing.
        "no-evict" | "no-touch" | "tracking" => ctx.out.simple("OK"),
        name => {
            if matches!(name, "subscribe" | "psubscribe") {
                current_group(ctx)?;
            }
            call::call(ctx, account, command, call.args).map_err(|_| unknown(call.args.at(0)))?;
        }
    }
    Ok(())
}

fn unknown(name: &[u8]) -> Error {
    let name = String::from_utf8_lossy(&name[..name.len().min(128)]);
    Error::UnknownCommand(format!("'{name}' on the Sentinel port: send it to the client port").into())
}

fn check_may_look_up(ctx: &Ctx<'_>) -> Outcome {
    if login::needs_login_on_this_port(ctx.core, ctx.session) { Err(Error::NoAuth) } else { Ok(()) }
}

/// Checks that the client has logged in as a user who may run FAILOVER.
fn check_may_change(ctx: &Ctx<'_>, args: Args<'_>) -> Outcome {
    let failover = ctx.table.command(b"failover").ok_or_else(|| unknown(args.at(0)))?;
    acl_check::admit(ctx.core, ctx.session, failover, args)
}

/// Returns the group. If this node cannot tell who the primary is, closes the connection, so that the client
/// asks another. Clients take LOADING for a server that is unavailable, and other errors for a final answer.
fn current_group(ctx: &mut Ctx<'_>) -> Result<Group, Error> {
    Group::current(ctx.core).ok_or_else(|| {
        ctx.session.closing = true;
        Error::Custom(match ctx.core.engine.topology().shards.is_empty() {
            true => "LOADING This node knows no primary yet: has `capstan create --plain` formed the group?"
                .into(),
            false if ctx.core.engine.view().is_read_only() => {
                "LOADING This group takes no writes (see `capstan standby`): ask a Sentinel of the active group".into()
            }
            false => "LOADING This node cannot tell who the primary is now: ask another Sentinel".into(),
        })
    })
}

fn role(ctx: &mut Ctx<'_>) {
    let group = Group::current(ctx.core);
    ctx.out.array(2);
    ctx.out.bulk(b"sentinel");
    ctx.out.array(group.iter().len());
    group.iter().for_each(|group| ctx.out.bulk(group.name.as_bytes()));
}

fn info(ctx: &mut Ctx<'_>, args: Args<'_>) {
    let (engine, group) = (&ctx.core.engine, Group::current(ctx.core));
    let server = format!(
        "# Server\r\nredis_version:{}\r\nredis_mode:sentinel\r\ncapstan_version:{}\r\nrun_id:{}\r\ntcp_port:{}\r\n\
         uptime_in_seconds:{}\r\n",
        engine.config.shown(Key::AnnouncedRedisVersion),
        capstan_node_engine::CAPSTAN_VERSION,
        engine.run_id(),
        engine.config.number(Key::SentinelPort),
        engine.now().since(engine.started()).as_secs(),
    );
    let mut sentinel = format!(
        "# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\nsentinel_running_scripts:0\r\n\
         sentinel_scripts_queue_length:0\r\n",
        group.iter().len()
    );
    if let Some(Group { name, primary, replicas, other_sentinels, .. }) = &group {
        let status = if primary.is_down { "odown" } else { "ok" };
        let (address, replicas, sentinels) = (primary.address(), replicas.len(), other_sentinels.len() + 1);
        sentinel += &format!(
            "master0:name={name},status={status},address={address},slaves={replicas},sentinels={sentinels}\r\n"
        );
    }
    let is_wanted = |section: &str| {
        args.len() == 1
            || (1..args.len())
                .any(|at| [section, "all", "default", "everything"].iter().any(|word| args.is(at, word)))
    };
    let sections =
        [("server", server), ("sentinel", sentinel)].into_iter().filter(|(name, _)| is_wanted(name));
    ctx.out.verbatim(*b"txt", Vec::from_iter(sections.map(|(_, text)| text)).join("\r\n").as_bytes());
}
