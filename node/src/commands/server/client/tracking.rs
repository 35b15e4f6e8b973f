//! Client-side caching: CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO.

use super::{BASE, own_client};
use crate::clients::tracking::{Mode, Options};
use crate::clients::{Client, ClientKind};
use crate::commands::{Arg, Args, Ctx, Handler, Outcome, Spec};
use crate::core::NodeCore;
use capstan_node_resp::Error;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

/// Maximum prefixes per client. Each prefix is compared with the client's other prefixes, and with every
/// changed key.
const PREFIXES_MAX: usize = 1024;

pub(super) const CACHING: Spec = Spec {
    name: "caching",
    arity: 3,
    since: "6.0.0",
    summary: "Sets whether the keys of the next command are tracked",
    args: &[Arg::one_of("mode", &[Arg::word("yes", "YES"), Arg::word("no", "NO")])],
    run: Handler::Node(caching),
    ..BASE
};

pub(super) const GETREDIR: Spec = Spec {
    name: "getredir",
    since: "6.0.0",
    summary: "Returns the id of the connection that gets this one's invalidations",
    run: Handler::Node(getredir),
    ..BASE
};

pub(super) const TRACKING: Spec = Spec {
    name: "tracking",
    arity: -3,
    since: "6.0.0",
    summary: "Turns invalidation messages for a client-side cache on or off",
    args: &[
        Arg::one_of("status", &[Arg::word("on", "ON"), Arg::word("off", "OFF")]),
        Arg::integer("client-id").with_token("REDIRECT").optional(),
        Arg::string("prefix").with_token("PREFIX").optional().multiple_with_token(),
        Arg::word("bcast", "BCAST").optional(),
        Arg::word("optin", "OPTIN").optional(),
        Arg::word("optout", "OPTOUT").optional(),
        Arg::word("noloop", "NOLOOP").optional(),
    ],
    run: Handler::Node(tracking),
    ..BASE
};

pub(super) const TRACKINGINFO: Spec = Spec {
    name: "trackinginfo",
    since: "6.2.0",
    summary: "Returns this connection's tracking options",
    run: Handler::Node(trackinginfo),
    ..BASE
};

/// `CLIENT TRACKING ON | OFF [REDIRECT client-id] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]`
fn tracking(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let words = TrackingArgs::read(ctx.core, args)?;
    if args.is(2, "OFF") {
        ctx.session.tracking = None;
    } else if args.is(2, "ON") {
        let options = words.options(ctx.session.tracking.as_ref().map(|tracking| tracking.options()))?;
        let client = own_client(ctx)?;
        ctx.session.receives_pushes = true;
        let is_of_gateway = client.kind == ClientKind::Gateway;
        let trackers = if is_of_gateway { &ctx.core.gateway.trackers } else { &ctx.core.trackers };
        match &mut ctx.session.tracking {
            Some(tracking) => tracking.change(client, options),
            none @ None => *none = Some(Box::new(trackers.begin(&ctx.core.engine, client, options))),
        }
        if is_of_gateway {
            ctx.core.pubsub.relayed.announce_change();
            ctx.session.has_subscribed = true;
        }
    } else {
        return Err(Error::Syntax);
    }
    ctx.out.ok();
    Ok(())
}

/// The parsed options of CLIENT TRACKING, which follow ON or OFF.
#[derive(Default)]
struct TrackingArgs<'a> {
    redirect: Option<(u64, Weak<Client>)>,
    prefixes: Vec<&'a [u8]>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
}

impl<'a> TrackingArgs<'a> {
    fn read(core: &NodeCore, args: Args<'a>) -> Result<Self, Error> {
        let (mut words, mut at) = (Self::default(), 3);
        while at < args.len() {
            let has_more = at + 1 < args.len();
            if args.is(at, "REDIRECT") && has_more {
                at += 1;
                if words.redirect.is_some() {
                    return Err(Error::err("A client can only redirect to a single other client"));
                }
                let target = u64::try_from(args.int(at)?).ok().and_then(|id| core.clients.get(id));
                let Some(target) = target.filter(|target| !target.is_killed()) else {
                    return Err(Error::err("The client ID you want redirect to does not exist"));
                };
                words.redirect = Some((target.id, Arc::downgrade(&target)));
            } else if args.is(at, "PREFIX") && has_more {
                at += 1;
                words.prefixes.push(args.at(at));
            } else if args.is(at, "BCAST") {
                words.broadcast = true;
            } else if args.is(at, "OPTIN") {
                words.opt_in = true;
            } else if args.is(at, "OPTOUT") {
                words.opt_out = true;
            } else if args.is(at, "NOLOOP") {
                words.no_loop = true;
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }
        Ok(words)
    }

    /// Validates these arguments against the client's `old` options, and returns its new options.
    fn options(self, old: Option<&Options>) -> Result<Options, Error> {
        let switch = |what: &str| {
            Error::err(format!(
                "You can't switch {what} before disabling tracking for this client, and then re-enabling it with a \
                 different mode."
            ))
        };
        if !self.broadcast && !self.prefixes.is_empty() {
            return Err(Error::err("PREFIX option requires BCAST mode to be enabled"));
        }
        if old.is_some_and(|old| (old.mode == Mode::Broadcast) != self.broadcast) {
            return Err(switch("BCAST mode on/off"));
        }
        let mode = match (self.broadcast, self.opt_in, self.opt_out) {
            (true, false, false) => Mode::Broadcast,
            (true, _, _) => return Err(Error::err("OPTIN and OPTOUT are not compatible with BCAST")),
            (false, true, true) => {
                return Err(Error::err("You can't specify both OPTIN mode and OPTOUT mode"));
            }
            (false, true, false) => Mode::OptIn,
            (false, false, true) => Mode::OptOut,
            (false, false, false) => Mode::Reads,
        };
        if matches!(
            (old.map(|old| old.mode), mode),
            (Some(Mode::OptIn), Mode::OptOut) | (Some(Mode::OptOut), Mode::OptIn)
        ) {
            return Err(switch("OPTIN/OPTOUT mode"));
        }
        let mut prefixes = old.map(|old| old.prefixes.clone()).unwrap_or_default();
        check_prefixes(&prefixes, &self.prefixes)?;
        prefixes.extend(self.prefixes.iter().map(|prefix| Box::from(*prefix)));
        if self.broadcast && self.prefixes.is_empty() {
            prefixes.insert(Box::default());
        }
        Ok(Options { mode, no_loop: self.no_loop, redirect: self.redirect, prefixes })
    }
}

fn check_prefixes(old: &BTreeSet<Box<[u8]>>, new: &[&[u8]]) -> Outcome {
    if old.len() + new.len() > PREFIXES_MAX {
        return Err(Error::err(format!(
            "A client can track at most {PREFIXES_MAX} prefixes. Use shorter ones."
        )));
    }
    for (at, prefix) in new.iter().enumerate() {
        let existing = old.iter().map(|other| ("an existing", &**other));
        let provided = new[at + 1..].iter().map(|other| ("another provided", *other));
        let overlaps = |(_, other): &(_, &[u8])| other.starts_with(prefix) || prefix.starts_with(other);
        if let Some((which, other)) = existing.chain(provided).find(overlaps) {
            let (prefix, other) = (String::from_utf8_lossy(prefix), String::from_utf8_lossy(other));
            return Err(Error::err(format!(
                "Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not overlap."
            )));
        }
    }
    Ok(())
}

/// `CLIENT CACHING YES | NO`
fn caching(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let Some(tracking) = &mut ctx.session.tracking else {
        return Err(Error::err(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    };
    let (mode, refusal) = if args.is(2, "YES") {
        (Mode::OptIn, "CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
    } else if args.is(2, "NO") {
        (Mode::OptOut, "CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
    } else {
        return Err(Error::Syntax);
    };
    if tracking.options().mode != mode {
        return Err(Error::err(refusal));
    }
    tracking.caching = true;
    ctx.out.ok();
    Ok(())
}

/// `CLIENT GETREDIR`
fn getredir(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let client = own_client(ctx)?;
    ctx.out.int(client.tracking.redirect());
    Ok(())
}

/// `CLIENT TRACKINGINFO`
fn trackinginfo(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let (client, tracking) = (own_client(ctx)?, ctx.session.tracking.as_deref());
    let (options, caching) = (tracking.map(|it| it.options()), tracking.is_some_and(|it| it.caching));
    let is = |mode| options.is_some_and(|options| options.mode == mode);
    let flags = [
        (true, if tracking.is_some() { "on" } else { "off" }),
        (is(Mode::Broadcast), "bcast"),
        (is(Mode::OptIn), "optin"),
        (is(Mode::OptIn) && caching, "caching-yes"),
        (is(Mode::OptOut), "optout"),
        (is(Mode::OptOut) && caching, "caching-no"),
        (options.is_some_and(|options| options.no_loop), "noloop"),
        (client.tracking.is_broken(), "broken_redirect"),
    ];
    let flags = flags.iter().filter(|(is_set, _)| *is_set);
    ctx.out.map(3);
    ctx.out.bulk(b"flags");
    ctx.out.set(flags.clone().count());
    flags.for_each(|(_, flag)| ctx.out.bulk(flag.as_bytes()));
    ctx.out.bulk(b"redirect");
    ctx.out.int(client.tracking.redirect());
    ctx.out.bulk(b"prefixes");
    ctx.out.array(options.map_or(0, |options| options.prefixes.len()));
    options.iter().flat_map(|options| &options.prefixes).for_each(|prefix| ctx.out.bulk(prefix));
    Ok(())
}

/// The tracking fields of INFO.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TrackingFacts {
    pub(crate) clients: u64,
    pub(crate) keys: u64,
    pub(crate) items: u64,
    pub(crate) prefixes: u64,
}

impl TrackingFacts {
    pub(crate) fn collect(core: &NodeCore) -> Self {
        let ((clients, prefixes), observers) = (core.trackers.counts(), core.lanes().observers());
        Self { clients, keys: observers.tracked_keys(), items: observers.tracked_items(), prefixes }
    }
}
