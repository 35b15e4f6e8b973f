//! CLIENT: inspects and manages connections.

mod filter;
mod filter_rows;
pub(crate) mod pause;
pub(crate) mod tracking;

use crate::clients::blocking::Unblock;
use crate::clients::{Client, ClientKind, line};
use crate::commands::framework::help;
use crate::commands::framework::session::ReplyMode;
use crate::commands::framework::session::notice_subscription::NoticeSubscription;
use crate::commands::framework::table::ArgKind;
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use capstan_node_resp::{Error, Resp};
use filter::{Filter, Purpose};
use std::sync::Arc;

const COMMON: Flags = Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE);
const ADMIN: Flags = COMMON.union(Flags::ADMIN);
const ON_OFF: &[Arg] = &[Arg::one_of("enabled", &[Arg::word("on", "ON"), Arg::word("off", "OFF")])];

/// Defaults for the CLIENT rows.
pub(super) const BASE: Spec = Spec {
    container: "client",
    arity: 2,
    flags: COMMON,
    group: Group::Connection,
    since: "2.4.0",
    ..Spec::DEFAULT
};

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "client",
    container: "",
    arity: -2,
    flags: Flags::empty(),
    complexity: "That of the subcommand",
    summary: "Inspects, configures and closes client connections",
    subcommands: SUBCOMMANDS,
    ..BASE
}];

static SUBCOMMANDS: &[Spec] = &[
    tracking::CACHING,
    Spec {
        name: "capa",
        arity: -3,
        flags: COMMON.union(Flags::ALLOW_BUSY),
        since: "8.0.0",
        summary: "Records the capabilities that a client announces",
        args: &[Arg::string("capability").multiple()],
        run: Handler::Node(capa),
        ..BASE
    },
    Spec {
        name: "getname",
        since: "2.6.9",
        summary: "Returns the connection name set by CLIENT SETNAME",
        run: Handler::Node(getname),
        ..BASE
    },
    tracking::GETREDIR,
    Spec {
        name: "help",
        flags: Flags::LOADING.union(Flags::STALE),
        since: "5.0.0",
        summary: "Lists these subcommands",
        run: Handler::Data(help::show),
        ..BASE
    },
    Spec {
        name: "id",
        since: "5.0.0",
        summary: "Returns the id of this connection",
        run: Handler::Node(id),
        ..BASE
    },
    Spec {
        name: "import-source",
        arity: 3,
        since: "8.1.0",
        summary: "Accepts only OFF: there is no import mode",
        args: ON_OFF,
        run: Handler::Node(import_source),
        ..BASE
    },
    Spec {
        name: "info",
        since: "6.2.0",
        summary: "Shows this connection as a line of CLIENT LIST",
        tips: &["nondeterministic_output"],
        run: Handler::Node(info),
        ..BASE
    },
    filter_rows::KILL,
    filter_rows::LIST,
    Spec {
        name: "maint_notifications",
        arity: -3,
        since: "8.0.0",
        summary: "Notifies this connection of slot migrations and of failovers of its shard",
        args: &[
            Arg::one_of("enabled", &[Arg::word("on", "ON"), Arg::word("off", "OFF")]),
            Arg::string("type").with_token("MOVING-ENDPOINT-TYPE").optional(),
        ],
        run: Handler::Node(maint_notifications),
        ..BASE
    },
    Spec {
        name: "no-evict",
        arity: 3,
        flags: ADMIN,
        since: "7.0.0",
        summary: "Exempts this connection from eviction at the client memory limit",
        args: ON_OFF,
        run: Handler::Node(no_evict),
        ..BASE
    },
    Spec {
        name: "no-touch",
        arity: 3,
        since: "7.2.0",
        summary: "Stops this connection's commands from updating the LRU and LFU data of keys",
        args: ON_OFF,
        run: Handler::Node(no_touch),
        ..BASE
    },
    Spec {
        name: "pause",
        arity: -3,
        flags: ADMIN,
        since: "2.9.50",
        summary: "Suspends all commands, or only writes, for a given number of milliseconds",
        args: &[
            Arg::integer("timeout"),
            Arg::one_of("mode", &[Arg::word("write", "WRITE"), Arg::word("all", "ALL")])
                .since("6.2.0")
                .optional(),
        ],
        history: &[("6.2.0", "WRITE and ALL")],
        run: Handler::Node(pause::pause),
        ..BASE
    },
    Spec {
        name: "reply",
        arity: 3,
        // Inside a transaction, it would suppress elements that the reply to EXEC has announced.
        flags: COMMON.union(Flags::NO_MULTI),
        since: "3.2.0",
        summary: "Turns replies on or off, or skips the next reply",
        args: &[Arg::one_of(
            "action",
            &[Arg::word("on", "ON"), Arg::word("off", "OFF"), Arg::word("skip", "SKIP")],
        )],
        run: Handler::Node(reply),
        ..BASE
    },
    Spec {
        name: "setinfo",
        arity: 4,
        since: "7.2.0",
        summary: "Sets the client library name or version shown by CLIENT LIST",
        args: &[Arg::one_of(
            "attr",
            &[
                Arg::new("libname", ArgKind::String).with_token("LIB-NAME"),
                Arg::new("libver", ArgKind::String).with_token("LIB-VER"),
            ],
        )],
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        run: Handler::Node(setinfo),
        ..BASE
    },
    Spec {
        name: "setname",
        arity: 3,
        since: "2.6.9",
        summary: "Sets the connection name shown by CLIENT LIST",
        args: &[Arg::string("connection-name")],
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        run: Handler::Node(setname),
        ..BASE
    },
    tracking::TRACKING,
    tracking::TRACKINGINFO,
    Spec {
        name: "unblock",
        arity: -3,
        flags: ADMIN,
        since: "5.0.0",
        summary: "Unblocks another connection that is waiting in a blocking command",
        args: &[
            Arg::integer("client-id"),
            Arg::one_of("unblock-type", &[Arg::word("timeout", "TIMEOUT"), Arg::word("error", "ERROR")])
                .optional(),
        ],
        run: Handler::Node(unblock),
        ..BASE
    },
    Spec {
        name: "unpause",
        flags: ADMIN,
        since: "6.2.0",
        complexity: "O(n), n = paused connections",
        summary: "Ends a pause started by CLIENT PAUSE",
        run: Handler::Node(pause::unpause),
        ..BASE
    },
];

/// Returns the `Client` record of the calling connection. Fails for a session that has no connection, as in
/// tests.
pub(super) fn own_client(ctx: &Ctx<'_>) -> Result<Arc<Client>, Error> {
    ctx.session.client.clone().ok_or_else(|| Error::err("this session has no connection"))
}

fn client_line(ctx: &Ctx<'_>, client: &Client) -> String {
    let name = |id: usize| ctx.table.all().get(id).map(|command| command.spec.full_name());
    line::of(client, ctx.core.now(), name)
}

/// `CLIENT CAPA`. Unknown capabilities are ignored, as in Valkey. `redirect` asks for what a cluster node does
/// anyway, so it is recorded only for the filter CAPA.
fn capa(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if let Some(client) = &ctx.session.client
        && (2..args.len()).any(|at| args.is(at, "redirect"))
    {
        client.note_follows_redirects();
    }
    ctx.out.ok();
    Ok(())
}

/// `CLIENT IMPORT-SOURCE ON|OFF`. In Valkey, ON lets a client see the expired keys that `import-mode` retains.
fn import_source(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if on_or_off(args)? {
        return Err(Error::err(
            "Server is not in import mode: Capstan has no mode that shows expired keys. Copy data with `capstan import`",
        ));
    }
    ctx.out.ok();
    Ok(())
}

fn id(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let client = own_client(ctx)?;
    ctx.out.int(client.id as i64);
    Ok(())
}

fn getname(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    match own_client(ctx)?.names().name {
        name if name.is_empty() => ctx.out.null(),
        name => ctx.out.bulk(name.as_bytes()),
    }
    Ok(())
}

fn info(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let client = own_client(ctx)?;
    refresh_own_client(ctx, &client, args);
    let text = client_line(ctx, &client) + "\n";
    ctx.out.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

/// Updates the caller's `Client` record. It is normally updated only after a pipeline has run, but CLIENT
/// INFO, LIST and KILL must see the caller's current state.
fn refresh_own_client(ctx: &Ctx<'_>, client: &Client, args: Args<'_>) {
    let header = |count: usize| "*\r\n".len() + count.to_string().len();
    let bulks = args.from(0).map(|arg| header(arg.len()) + arg.len() + "\r\n".len());
    client.note_request(header(args.len()) + bulks.sum::<usize>());
    let name = ctx.table.command(b"client");
    let command = name.and_then(|container| ctx.table.subcommand(container, args.at(1)));
    client.note_session(
        ctx.session.db,
        ctx.session.resp,
        ctx.session.readonly,
        ctx.core.now(),
        command.map(|command| command.id),
    );
}

fn read_filter<'a>(ctx: &Ctx<'_>, args: Args<'a>, purpose: Purpose) -> Result<Filter<'a>, Error> {
    Filter::read(args, purpose, &ctx.core.acl.table(), ctx.core.engine.config.databases())
}

/// Returns the clients that match `filter`, ordered by id.
fn matching_clients(ctx: &Ctx<'_>, args: Args<'_>, filter: &Filter<'_>) -> Vec<Arc<Client>> {
    if let Some(client) = &ctx.session.client {
        refresh_own_client(ctx, client, args);
    }
    let me = ctx.session.client.as_ref().map(|client| client.id);
    let (mut clients, now) = (ctx.core.clients.list(), ctx.core.now());
    // Skip clients that were just killed, even if their connections are still closing.
    clients.retain(|client| !client.is_killed() && filter.matches(client, me, now));
    clients.retain(|client| client.kind != ClientKind::Link || ctx.session.kind == ClientKind::Direct);
    clients
}

fn list(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let filter = read_filter(ctx, args, Purpose::List)?;
    let mut text = String::new();
    for client in matching_clients(ctx, args, &filter) {
        text.push_str(&client_line(ctx, &client));
        text.push('\n');
    }
    ctx.out.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

fn kill(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let me = ctx.session.client.as_ref().map(|client| client.id);
    let old_form = args.len() == 3;
    let filter =
        if old_form { Filter::from_address(args.at(2)) } else { read_filter(ctx, args, Purpose::Kill)? };
    let mut killed = 0;
    for client in matching_clients(ctx, args, &filter) {
        if Some(client.id) == me {
            // Close the caller's own connection only after the reply has been sent.
            ctx.session.closing = true;
        } else {
            client.kill();
        }
        tracing::info!(client = client.id, from = %client.from, by = me, "client killed");
        killed += 1;
    }
    match (old_form, killed) {
        (true, 0) => return Err(Error::err("No such client")),
        (true, _) => ctx.out.ok(),
        (false, _) => ctx.out.int(killed),
    }
    Ok(())
}

fn unblock(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let how = match args.len() {
        3 => Unblock::Timeout,
        4 if args.is(3, "TIMEOUT") => Unblock::Timeout,
        4 if args.is(3, "ERROR") => Unblock::Error,
        4 => return Err(Error::err("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => return Err(Error::Syntax),
    };
    let id = args.int(2)?;
    let waited = u64::try_from(id).is_ok_and(|id| ctx.core.blocking.unblock(id, how));
    ctx.out.int(i64::from(waited));
    Ok(())
}

fn setname(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if !line::is_valid_name(args.at(2)) {
        return Err(Error::err("Client names cannot contain spaces, newlines or special characters."));
    }
    let name = String::from_utf8_lossy(args.at(2)).into_owned();
    own_client(ctx)?.rename(|names| names.name = name);
    ctx.out.ok();
    Ok(())
}

fn setinfo(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let value = String::from_utf8_lossy(args.at(3)).into_owned();
    let (version, attribute) = match (args.is(2, "lib-name"), args.is(2, "lib-ver")) {
        (true, _) => (false, "lib-name"),
        (_, true) => (true, "lib-ver"),
        (false, false) => {
            let option = String::from_utf8_lossy(args.at(2));
            return Err(Error::err(format!("Unrecognized option '{option}'")));
        }
    };
    if !line::is_valid_name(args.at(3)) {
        return Err(Error::err(format!(
            "{attribute} cannot contain spaces, newlines or special characters."
        )));
    }
    if let Some(listening) = ctx.session.notices.as_mut().filter(|_| !version) {
        listening.set_library(&value);
    }
    own_client(ctx)?
        .rename(|names| if version { names.library_version = value } else { names.library = value });
    ctx.out.ok();
    Ok(())
}

fn on_or_off(args: Args<'_>) -> Result<bool, Error> {
    match (args.is(2, "on"), args.is(2, "off")) {
        (true, _) => Ok(true),
        (_, true) => Ok(false),
        (false, false) => Err(Error::Syntax),
    }
}

/// `CLIENT MAINT_NOTIFICATIONS`. The endpoint type is validated and ignored, because it applies to the MOVING
/// notification, which nodes never send. Notifications give addresses in the same form as MOVED.
fn maint_notifications(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    const ENDPOINTS: [&str; 5] = ["internal-ip", "internal-fqdn", "external-ip", "external-fqdn", "none"];
    let names_type = args.len() == 5
        && args.is(3, "moving-endpoint-type")
        && ENDPOINTS.iter().any(|word| args.is(4, word));
    if args.len() > 3 && !names_type {
        return Err(Error::Syntax);
    }
    if !on_or_off(args)? {
        ctx.session.notices = None;
    } else if ctx.session.resp == Resp::Two {
        return Err(Error::err("maintenance notifications are pushes of RESP3: say HELLO 3 first"));
    } else {
        let library = own_client(ctx)?.names().library;
        let is_tls = ctx.session.client.as_ref().is_some_and(|client| client.is_tls());
        ctx.session
            .notices
            .get_or_insert_with(|| Box::new(NoticeSubscription::new(ctx.core, is_tls)))
            .set_library(&library);
    }
    ctx.out.ok();
    Ok(())
}

fn no_evict(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let on = on_or_off(args)?;
    own_client(ctx)?.set_no_evict(on);
    ctx.out.ok();
    Ok(())
}

fn no_touch(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let on = on_or_off(args)?;
    own_client(ctx)?.set_no_touch(on);
    ctx.session.no_touch = on;
    ctx.out.ok();
    Ok(())
}

fn reply(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if args.is(2, "on") {
        ctx.session.reply = ReplyMode::On;
        ctx.out.ok();
    } else if args.is(2, "off") {
        ctx.session.reply = ReplyMode::Off;
    } else if args.is(2, "skip") {
        // SKIP has no effect while replies are off.
        if ctx.session.reply != ReplyMode::Off {
            ctx.session.reply = ReplyMode::SkipNext;
        }
    } else {
        return Err(Error::Syntax);
    }
    Ok(())
}
