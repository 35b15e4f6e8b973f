//! The commands that act on the connection itself: AUTH, ECHO, HELLO, PING, QUIT, RESET and SELECT.

use crate::clients::{ClientKind, line};
use crate::commands::framework::login;
use crate::commands::framework::session::ReplyMode;
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use capstan_node_engine::config::Key;
use capstan_node_engine::view::role::Role;
use capstan_node_resp::{Error, Resp};

const ANYTIME: Flags = Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::FAST);

/// Defaults for the rows below.
const BASE: Spec = Spec { group: Group::Connection, ..Spec::DEFAULT };

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "auth",
        arity: -2,
        flags: ANYTIME.union(Flags::NO_AUTH).union(Flags::ALLOW_BUSY),
        summary: "Logs the connection in with a password and an optional user name",
        args: &[Arg::string("username").since("6.0.0").optional(), Arg::string("password")],
        history: &[("6.0.0", "user names")],
        run: Handler::Node(authenticate),
        ..BASE
    },
    Spec {
        name: "echo",
        arity: 2,
        flags: Flags::LOADING.union(Flags::STALE).union(Flags::FAST),
        summary: "Returns the message passed to it",
        args: &[Arg::string("message")],
        run: Handler::Node(echo),
        ..BASE
    },
    Spec {
        name: "hello",
        arity: -1,
        flags: ANYTIME.union(Flags::NO_AUTH).union(Flags::ALLOW_BUSY),
        since: "6.0.0",
        summary: "Chooses the protocol version, and can log in and name the connection",
        args: &[Arg::block(
            "arguments",
            &[
                Arg::integer("protover"),
                Arg::block("auth", &[Arg::string("username"), Arg::string("password")])
                    .with_token("AUTH")
                    .optional(),
                Arg::string("clientname").with_token("SETNAME").optional(),
            ],
        )
        .optional()],
        history: &[("6.2.0", "no version: tell about the connection only")],
        run: Handler::Node(hello),
        ..BASE
    },
    Spec {
        name: "ping",
        arity: -1,
        flags: Flags::FAST,
        summary: "Returns PONG, or the given message, to test the connection",
        args: &[Arg::string("message").optional()],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        run: Handler::Node(ping),
        ..BASE
    },
    Spec {
        name: "quit",
        deprecated: Some(("7.2.0", "closing the connection")),
        arity: -1,
        flags: ANYTIME.union(Flags::NO_AUTH).union(Flags::ALLOW_BUSY).union(Flags::UNQUEUED),
        summary: "Closes the connection after sending all pending replies",
        run: Handler::Node(quit),
        ..BASE
    },
    Spec {
        name: "reset",
        arity: 1,
        flags: ANYTIME.union(Flags::NO_AUTH).union(Flags::ALLOW_BUSY).union(Flags::UNQUEUED),
        since: "6.2.0",
        summary: "Restores the connection to its initial state",
        run: Handler::Node(reset),
        ..BASE
    },
    Spec {
        name: "select",
        arity: 2,
        flags: Flags::LOADING.union(Flags::STALE).union(Flags::FAST),
        summary: "Switches the connection to another database by number",
        args: &[Arg::integer("index")],
        run: Handler::Node(select),
        ..BASE
    },
];

fn ping(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    match args.len() {
        1 | 2 if ctx.session.is_in_subscriber_mode() => super::pubsub::pong(ctx, args),
        1 => ctx.out.simple("PONG"),
        2 => ctx.out.bulk(args.at(1)),
        _ => return Err(Error::WrongArity("ping".into())),
    }
    Ok(())
}

fn echo(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    ctx.out.bulk(args.at(1));
    Ok(())
}

fn quit(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.session.closing = true;
    ctx.out.ok();
    Ok(())
}

fn select(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let index = args.int_between(1, i32::MIN.into(), i32::MAX.into())?;
    let databases = match ctx.session.kind {
        ClientKind::Direct if ctx.core.engine.is_sharded && index != 0 => {
            return Err(Error::err("SELECT is not allowed in cluster mode"));
        }
        ClientKind::Link if ctx.core.engine.is_sharded && index != i64::from(ctx.session.db) => {
            return Err(Error::err(
                "SELECT is not allowed in a script of a sharded cluster: send it before the script",
            ));
        }
        ClientKind::Direct => ctx.core.config().databases(),
        ClientKind::Gateway | ClientKind::Link => ctx.core.lanes().databases() as u64,
    };
    let known = u64::try_from(index).is_ok_and(|index| index < databases);
    ctx.session.db = u8::try_from(index).ok().filter(|_| known).ok_or(Error::DbIndexOutOfRange)?;
    ctx.out.ok();
    Ok(())
}

fn reset(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.session.multi = None;
    ctx.data.unwatch(&mut ctx.session.watched);
    super::pubsub::reset(ctx);
    ctx.session.monitoring = None;
    ctx.session.tracking = None;
    ctx.session.fieldsets.discard_all();
    ctx.session.db = 0;
    ctx.session.readonly = false;
    ctx.session.asking = false;
    ctx.session.no_touch = false;
    ctx.session.reply = ReplyMode::On;
    login::reset_to_default_user(ctx.core, ctx.session);
    ctx.set_resp(Resp::Two);
    if let Some(client) = &ctx.session.client {
        client.set_no_evict(false);
        client.set_no_touch(false);
        client.rename(|names| names.name.clear());
    }
    ctx.out.simple("RESET");
    Ok(())
}

fn authenticate(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let (user, password) = match args.len() {
        2 if ctx.core.acl.table().default.is_nopass() => {
            return Err(Error::err(
                "AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
            ));
        }
        2 => (b"default".as_slice(), args.at(1)),
        3 => (args.at(1), args.at(2)),
        _ => return Err(Error::Syntax),
    };
    if login::log_in(ctx, args, user, password)? {
        ctx.out.ok();
    }
    Ok(())
}

/// The parsed arguments of HELLO.
#[derive(Debug, Default)]
struct Hello<'a> {
    resp: Option<Resp>,
    login: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a [u8]>,
}

impl<'a> Hello<'a> {
    fn read(args: Args<'a>) -> Result<Self, Error> {
        let mut hello = Self::default();
        if args.len() == 1 {
            return Ok(hello);
        }
        let version =
            args.int(1).map_err(|_| Error::err("Protocol version is not an integer or out of range"))?;
        hello.resp = Some(match version {
            2 => Resp::Two,
            3 => Resp::Three,
            _ => return Err(Error::NoProto),
        });
        let mut at = 2;
        while at < args.len() {
            let left = args.len() - at - 1;
            if args.is(at, "auth") && left >= 2 {
                hello.login = Some((args.at(at + 1), args.at(at + 2)));
                at += 3;
            } else if args.is(at, "setname") && left >= 1 {
                hello.name = Some(args.at(at + 1));
                at += 2;
            } else {
                let option = String::from_utf8_lossy(args.at(at));
                return Err(Error::err(format!("Syntax error in HELLO option '{option}'")));
            }
        }
        if hello.name.is_some_and(|name| !line::is_valid_name(name)) {
            return Err(Error::err("Client names cannot contain spaces, newlines or special characters."));
        }
        Ok(hello)
    }
}

fn hello(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let hello = Hello::read(args)?;
    if let Some((user, password)) = hello.login
        && !login::log_in(ctx, args, user, password)?
    {
        return Ok(());
    }
    if login::needs_login_on_this_port(ctx.core, ctx.session) {
        return Err(Error::Custom(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time".into(),
        ));
    }
    let client = ctx.session.client.clone();
    if let (Some(name), Some(client)) = (hello.name, &client) {
        client.rename(|names| names.name = String::from_utf8_lossy(name).into());
    }
    if let Some(resp) = hello.resp {
        ctx.set_resp(resp);
    }
    let version = if ctx.session.resp == Resp::Three { 3 } else { 2 };
    let announced = ctx.core.config().shown(Key::AnnouncedRedisVersion);
    let zone = ctx.core.config().shown(Key::Zone);
    ctx.out.map(7 + usize::from(!zone.is_empty()));
    let mut text = |name: &str, value: &str| {
        ctx.out.bulk(name.as_bytes());
        ctx.out.bulk(value.as_bytes());
    };
    text("server", "redis");
    text("version", &announced);
    ctx.out.bulk(b"proto");
    ctx.out.int(version);
    ctx.out.bulk(b"id");
    ctx.out.int(client.map_or(0, |client| client.id as i64));
    ctx.out.bulk(b"mode");
    ctx.out.bulk(
        match (ctx.session.is_sentinel, ctx.core.config().is_plain() || ctx.session.is_behind_gateway()) {
            (true, _) => b"sentinel",
            (false, true) => b"standalone",
            (false, false) => b"cluster",
        },
    );
    ctx.out.bulk(b"role");
    let role = if ctx.session.is_behind_gateway() { Role::Primary } else { ctx.core.engine.reported_role() };
    ctx.out.bulk(role.text().as_bytes());
    ctx.out.bulk(b"modules");
    if ctx.session.is_sentinel {
        ctx.out.array(0);
    } else {
        super::module::write_list(ctx.out);
    }
    if !zone.is_empty() {
        ctx.out.bulk(b"availability_zone");
        ctx.out.bulk(zone.as_bytes());
    }
    Ok(())
}
