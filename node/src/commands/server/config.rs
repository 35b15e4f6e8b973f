//! CONFIG: reads and changes settings.
//!
//! A change to a cluster-wide setting is proposed to the meta group. The reply is deferred until the commit,
//! and no lane is locked in the meantime. On a standalone node such settings are local. REWRITE may block on
//! disk I/O, so it runs outside the worker threads.

use super::gateway_config::{self, Action};
use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::framework::help;
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use crate::control::admin::MetaRequest;
use crate::core::NodeCore;
use capstan_node_engine::config::{Change, Key, Mode, Row, Scope, SetError, Value};
use capstan_node_resp::Error;
use std::path::Path;

const FLAGS: Flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE);

/// Defaults for the CONFIG rows.
const BASE: Spec = Spec {
    container: "config",
    arity: 2,
    flags: FLAGS,
    group: Group::Server,
    since: "2.0.0",
    ..Spec::DEFAULT
};

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "config",
    container: "",
    arity: -2,
    flags: Flags::empty(),
    complexity: "That of the subcommand",
    summary: "Reads and changes the settings",
    subcommands: SUBCOMMANDS,
    ..BASE
}];

static SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "get",
        arity: -3,
        complexity: "O(n), n = patterns",
        summary: "Returns the settings whose names match a pattern",
        args: &[Arg::block("patterns", &[Arg::string("pattern")]).multiple()],
        history: &[("7.0.0", "several patterns")],
        run: Handler::Node(get),
        ..BASE
    },
    Spec {
        name: "help",
        flags: Flags::LOADING.union(Flags::STALE),
        since: "5.0.0",
        summary: "Lists these subcommands",
        run: Handler::Data(help::show),
        ..BASE
    },
    Spec {
        name: "resetstat",
        flags: FLAGS.union(Flags::WHOLE_NODE),
        summary: "Resets the counters that INFO reports",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        run: Handler::Node(resetstat),
        ..BASE
    },
    Spec {
        name: "rewrite",
        flags: FLAGS.union(Flags::LONG),
        since: "2.8.0",
        summary: "Writes this node's settings into its configuration file",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        run: Handler::Node(rewrite),
        ..BASE
    },
    Spec {
        name: "set",
        arity: -4,
        complexity: "O(n), n = settings given",
        summary: "Changes one or more settings atomically at runtime",
        args: &[Arg::block("data", &[Arg::string("parameter"), Arg::string("value")]).multiple()],
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        history: &[("7.0.0", "several settings")],
        run: Handler::Node(set),
        work: Some(crate::commands::framework::work::all),
        ..BASE
    },
];

fn get(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let patterns: Vec<&[u8]> = args.from(2).collect();
    let mut found = ctx.core.config().matching(patterns.into_iter());
    if ctx.core.acl.table().cluster.password().is_some() {
        // The cluster's password has replaced this node's, and only its hash is known.
        let retired = found.iter_mut().filter(|(name, _)| *name == Key::Requirepass.row().name);
        retired.for_each(|(_, value)| value.clear());
    }
    if ctx.session.is_behind_gateway() {
        gateway_config::pose_as_standalone(ctx.core.config(), &mut found);
    }
    ctx.out.map(found.len());
    for (name, value) in found {
        ctx.out.bulk(name.as_bytes());
        ctx.out.bulk(value.as_bytes());
    }
    Ok(())
}

fn set(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if !args.len().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    let pairs: Vec<(&[u8], &[u8])> =
        (2..args.len()).step_by(2).map(|at| (args.at(at), args.at(at + 1))).collect();
    set_all(ctx, &pairs)
}

/// Changes the settings in `pairs` of a name and a value, and replies with OK.
pub(crate) fn set_all(ctx: &mut Ctx<'_>, pairs: &[(&[u8], &[u8])]) -> Outcome {
    let refused = |error: SetError| Error::Custom(error.to_string().into());
    let changes = plan_for_client(ctx.core, pairs).map_err(refused)?;
    match changes.as_slice() {
        _ if ctx.session.is_behind_gateway() => {
            let topology = ctx.core.engine.topology_snapshot();
            match gateway_config::decide(ctx.core.config(), &topology, changes).map_err(refused)? {
                Action::Keep => ctx.out.ok(),
                Action::Propose(change) => propose(ctx, &change)?,
                Action::WantEvents(value) => gateway_config::want_events(ctx, value)?,
            }
        }
        [one] if ctx.core.engine.mode == Mode::Cluster && one.key.row().scope == Scope::Cluster => {
            propose(ctx, one)?
        }
        _ => {
            apply(ctx.core, changes).map_err(refused)?;
            ctx.out.ok();
        }
    }
    ctx.core.config().note_ignored(pairs);
    Ok(())
}

/// Validates `pairs` of a name and a value for CONFIG SET, which must not replace a WAL that the node has not read.
fn plan_for_client(core: &NodeCore, pairs: &[(&[u8], &[u8])]) -> Result<Vec<Change>, SetError> {
    let changes = plan(core, pairs)?;
    if begins_a_log(&changes) && core.disk.would_replace_unread() {
        Err(SetError::UnreadData)
    } else {
        Ok(changes)
    }
}

fn begins_a_log(changes: &[Change]) -> bool {
    changes.iter().any(|it| it.key == Key::Appendonly && it.value == Value::Number(1))
}

/// Validates `pairs` of a name and a value against the node's current state.
pub(crate) fn plan(core: &NodeCore, pairs: &[(&[u8], &[u8])]) -> Result<Vec<Change>, SetError> {
    if pairs.iter().any(|(_, value)| value.ends_with(b"%")) {
        // The container may just have been resized, and a percentage of its old limit could evict keys.
        crate::metrics::cgroup::refresh_available_memory(core.config());
    }
    let changes = core.config().plan(pairs)?;
    if changes.iter().any(|it| it.key == Key::Requirepass) && core.acl.table().cluster.password().is_some() {
        let why = "the cluster has one password for all nodes: change it with `capstan access set-password`";
        return Err(SetError::Refused { name: Key::Requirepass.row().name.to_owned(), why: why.to_owned() });
    }
    check_fits_uncompressed(core, &changes)?;
    Ok(changes)
}

/// Fails if `changes` turn compression off, or lower `maxmemory` while values are still being expanded, and the expanded
/// data would exceed the limit. A restart would then evict keys.
fn check_fits_uncompressed(core: &NodeCore, changes: &[Change]) -> Result<(), SetError> {
    let (config, change_of) = (core.config(), |key| changes.iter().find(|change| change.key == key));
    let was_on = core.lanes().compression().is_on();
    let is_on = change_of(Key::ValueCompression).map_or(was_on, |it| it.value != Value::Number(0));
    let old_limit = config.size(Key::Maxmemory);
    let limit = change_of(Key::Maxmemory).map_or(old_limit, |it| config.maxmemory_bytes(&it.value));
    let lowers_limit = old_limit == 0 || limit < old_limit;
    if is_on || limit == 0 || !(was_on || lowers_limit) {
        return Ok(());
    }
    let Some(needed) = core.engine.memory.limit_without_compression().filter(|needed| *needed as u64 > limit)
    else {
        return Ok(());
    };
    let (key, remedy) = match was_on {
        true => {
            (Key::ValueCompression, format!("maxmemory is {limit}: raise maxmemory or remove keys first"))
        }
        false => (
            Key::Maxmemory,
            "some are still compressed: turn value-compression on again, or remove keys first".to_owned(),
        ),
    };
    Err(SetError::Refused {
        name: key.row().name.to_owned(),
        why: format!("without compression the keys need about {needed} bytes, and {remedy}"),
    })
}

/// Applies `changes` on this node, and passes them on to the log, notifications, eviction and persistence. On
/// failure nothing is changed. Blocking if it turns the WAL on in place of one that the node has not read.
pub(crate) fn apply(core: &NodeCore, changes: Vec<Change>) -> Result<(), SetError> {
    if begins_a_log(&changes) {
        capstan_node_engine::persistence::put_unread_wal_away(&core.disk).map_err(|error| {
            SetError::Refused {
                name: Key::Appendonly.row().name.to_owned(),
                why: format!("the outdated WAL in data/ cannot be renamed: {error}"),
            }
        })?;
    }
    store(core, changes)?;
    core.engine.log.follow_required(core.config());
    crate::notifications::follow_settings(&core.engine);
    crate::eviction::follow_settings(&core.engine);
    core.eviction.wake.notify_one();
    capstan_node_engine::persistence::apply_settings(&core.disk);
    Ok(())
}

/// Stores the new values. If any is a TLS setting, reloads the certificates first, even if no value differs.
fn store(core: &NodeCore, changes: Vec<Change>) -> Result<(), SetError> {
    let name = changes.iter().map(|change| change.key.row().name).find(|name| name.starts_with("tls-"));
    // Allow one TLS change at a time. Two concurrent changes would each load the certificates without the
    // other's settings, and the TLS configuration in use would then disagree with CONFIG GET.
    let _alone = name.map(|_| core.changing_tls.lock());
    if let (Some(name), Some(tls)) = (name, core.engine.env.net.tls())
        && let Some(settings) = core.config().tls_settings(&changes)
    {
        tls.replace(settings).map_err(|why| SetError::Refused {
            name: name.into(),
            why: format!("Unable to update TLS configuration: {why}"),
        })?;
    }
    core.config().apply(changes);
    Ok(())
}

/// Proposes a change of a cluster-wide setting to the meta group. This node's copy is updated when it
/// receives the new cluster state.
fn propose(ctx: &mut Ctx<'_>, change: &Change) -> Outcome {
    let row = change.key.row();
    let refused = |why: &dyn std::fmt::Display| {
        Error::err(format!("CONFIG SET failed (possibly related to argument '{}') - {why}", row.name))
    };
    if !ctx.within.may_wait() {
        return Err(refused(&"a cluster-wide setting cannot be changed inside a transaction"));
    }
    let admin = ctx.core.control.admin.get().cloned();
    let admin = admin.ok_or_else(|| refused(&"the node has not joined its cluster yet"))?;
    if let Some(asked) = &change.raised_from {
        tracing::warn!(setting = row.name, asked, "the value is below the minimum: using the minimum");
    }
    let value = row.kind.show(&change.value);
    ctx.core.config().warn_if_unused(row, &value);
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, async move {
        let answered = admin.change(MetaRequest::SetSetting { name: row.name, value }).await;
        Answer::without_data(answered.map(|_| Some(b"+OK\r\n".to_vec())).map_err(|error| refused(&error)))
    }));
    Ok(())
}

fn rewrite(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    super::acl::before_rewrite(ctx.core);
    let config = ctx.core.config();
    let unsaved = Vec::from_iter(config.unsaved().into_iter().map(|(row, _)| row));
    let Some(path) = config.file() else {
        // The meta group stores the cluster-wide settings, so no file is needed if no local setting is
        // unsaved.
        if ctx.core.engine.mode == Mode::Cluster && unsaved.is_empty() {
            ctx.out.ok();
            return Ok(());
        }
        return Err(Error::err("The server is running without a config file"));
    };
    save(ctx.core, &path, &unsaved).map_err(|why| Error::err(format!("Rewriting config file: {why}")))?;
    ctx.out.ok();
    Ok(())
}

/// Writes the current values of `rows` into the configuration file at `path`. Blocking.
pub(crate) fn save(core: &NodeCore, path: &Path, rows: &[&'static Row]) -> Result<(), String> {
    let failed = |error: &dyn std::fmt::Display| {
        tracing::warn!(file = %path.display(), %error, "CONFIG REWRITE failed");
        error.to_string()
    };
    let (config, disk) = (core.config(), &core.engine.env.disk);
    let _alone = config.rewriting.lock();
    // Read the values under the lock, so that the last of two concurrent saves writes the newest value.
    let settings = Vec::from_iter(rows.iter().map(|row| (*row, config.shown(row.key))));
    let edit = |old: &[u8]| config.rewritten(old, &settings).map_err(std::io::Error::other);
    disk.edit(path, &edit).map_err(|error| failed(&error))?;
    for (row, value) in &settings {
        let by_cluster = [
            (config.wanted_value(row.key), "the wanted value in the cluster state"),
            (
                config.accepted_values().remove(row.name),
                "the value that the node kept when it refused a change",
            ),
        ];
        let by_cluster =
            by_cluster.into_iter().find(|(other, _)| other.as_ref().is_some_and(|other| other != value));
        let by_cluster = by_cluster.map(|(_, place)| place.to_owned());
        if let Some(place) = config.overriding_place(row.key, value).or(by_cluster) {
            tracing::warn!(setting = row.name, "{place} overrides the saved value at the next start");
        }
    }
    config.mark_saved(&settings);
    tracing::info!(file = %path.display(), settings = settings.len(), "settings written");
    Ok(())
}

fn resetstat(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.core.engine.scripts.reset_stats();
    capstan_node_engine::persistence::saving::reset_stats(&ctx.core.disk);
    ctx.core.gauges.reset(ctx.core.lanes().memory() as u64);
    ctx.core.lanes().reset_stats();
    ctx.core.eviction.reset_stats();
    ctx.core.latencies.reset();
    ctx.core.slot_loads.reset(|_| true);
    ctx.out.ok();
    Ok(())
}
