//! Whether memory comes back: under `maxmemory` while values grow, and after most keys are deleted.

use super::{Plan, RESIDENT, in_mib};
use crate::commands::{Commands, Keys};
use crate::engine::{Engine, pause};
use crate::launch::say;
use crate::page;
use crate::proc::peak_resident_bytes;
use crate::report::Row;
use crate::scenarios::send;
use crate::servers::{self, Server};
use capstan_testkit::wire::info_field;
use std::io;
use std::time::Duration;

/// The length of the values in each phase. The space of evicted values never fits the next phase's values.
const PHASE_VALUE_BYTES: [usize; 5] = [50, 200, 800, 3200, 12_800];
/// Each phase writes this multiple of `maxmemory`.
const PHASE_TURNOVER: u64 = 2;
/// About the bytes that a key takes beside its value.
const KEY_OVERHEAD_BYTES: u64 = 50;
/// How many times in a row a full server may refuse every write, and the pause after each time.
const REFUSED_ATTEMPTS_MAX: u32 = 500;
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The length of the values that are deleted.
const DELETED_VALUE_BYTES: usize = 200;
/// One in this many neighbouring keys is not deleted.
const GROUP_KEYS: u64 = 10;

/// Measures the peak and the final resident memory of a cache whose values grow in phases.
pub(super) fn growing_values(plan: &Plan<'_>) -> io::Result<Vec<Row>> {
    let limit = format!("{}mb", plan.options.maxmemory_mib);
    let settings = [("maxmemory", limit.as_str()), ("maxmemory-policy", "allkeys-lru")];
    let measure = |servers: &[&Server]| {
        for (phase, value_bytes) in PHASE_VALUE_BYTES.into_iter().enumerate() {
            let phase_bytes = PHASE_TURNOVER * (u64::from(plan.options.maxmemory_mib) << 20);
            let keys = phase_bytes / (value_bytes as u64 + KEY_OVERHEAD_BYTES);
            let pattern = format!("SET {phase}<key> <value>");
            for server in servers {
                write_evicting(server, Commands::like(&pattern, Keys::Sequence(0), value_bytes), keys)?;
            }
        }
        servers.iter().try_for_each(|server| has_evicted(server))?;
        let last = after_idling(plan, servers)?;
        let peak = servers.iter().map(|server| peak_resident_bytes(server.pid));
        Ok([in_mib(&peak.collect::<io::Result<Vec<_>>>()?), last])
    };
    let names = ["peak", "final"].map(|when| format!("maxmemory {limit}, growing values: {when}"));
    plan.rows(
        names.map(|name| (name.clone(), name)),
        RESIDENT,
        "resident MiB",
        Some(1.0),
        || servers::start_standalone(plan.kinds, &settings),
        measure,
    )
}

/// Sends `commands` until the server has accepted `count` of them. Redis 8.8 refuses writes with OOM while
/// its eviction is behind, at times most of them.
fn write_evicting(server: &Server, mut commands: Commands, count: u64) -> io::Result<()> {
    let (mut engine, mut accepted, mut refused) = (Engine::connect(server.address, 4)?, 0, 0);
    let mut refused_attempts = 0;
    while accepted < count {
        let tally = engine.closed(&mut commands, 16, count - accepted)?.tally;
        (accepted, refused) = (accepted + tally.statuses, refused + tally.errors);
        let is_full = tally.first_error.as_ref().is_some_and(|error| error.starts_with("-OOM"));
        refused_attempts = if tally.statuses == 0 { refused_attempts + 1 } else { 0 };
        if accepted < count && (!is_full || refused_attempts > REFUSED_ATTEMPTS_MAX) {
            return Err(io::Error::other(format!("{} answered {count} writes with {tally:?}", server.name)));
        }
        if refused_attempts > 0 {
            pause(RETRY_PAUSE);
        }
    }
    if refused > 0 {
        say(format!("{} refused {refused} writes with OOM, and accepted {count}", server.name));
    }
    Ok(())
}

fn has_evicted(server: &Server) -> io::Result<()> {
    match info_field(&server.admin()?.text(&["INFO", "stats"])?, "evicted_keys") {
        None | Some("0") => Err(io::Error::other(format!("{} has evicted nothing", server.name))),
        Some(_) => Ok(()),
    }
}

/// Measures resident memory before and after nine in ten keys are deleted. The remaining keys are spread
/// evenly, so hardly a page becomes free by itself.
pub(super) fn deletions(plan: &Plan<'_>) -> io::Result<Vec<Row>> {
    let groups = plan.options.elements.div_ceil(GROUP_KEYS);
    let keys: Vec<String> = (0..GROUP_KEYS).map(|index| format!("<key>{index}")).collect();
    let (writing, deleting) =
        (format!("MSET {} <value>", keys.join(" <value> ")), format!("DEL {}", keys[1..].join(" ")));
    let measure = |servers: &[&Server]| {
        let send_to = |server, pattern| send(server, pattern, Keys::Sequence(0), DELETED_VALUE_BYTES, groups);
        servers.iter().try_for_each(|server| send_to(server, &writing))?;
        let full = in_mib(&plan.at_rest(servers)?);
        for server in servers {
            send_to(server, &deleting)?;
            let left = server.admin()?.keys()?;
            if left != groups {
                return Err(io::Error::other(format!("{} has {left} keys left, not {groups}", server.name)));
            }
        }
        Ok([full, after_idling(plan, servers)?])
    };
    let total = groups * GROUP_KEYS;
    let names = ["before", "after"].map(|when| {
        (
            format!("90% of {total} keys deleted: {when}"),
            format!("90% of {} keys deleted: {when}", page::count(total)),
        )
    });
    plan.rows(names, RESIDENT, "resident MiB", None, || plan.standalone(), measure)
}

/// Returns each server's resident MiB, after it had time to return memory.
fn after_idling(plan: &Plan<'_>, servers: &[&Server]) -> io::Result<Vec<f64>> {
    pause(Duration::from_secs(plan.options.idle_seconds));
    Ok(in_mib(&plan.at_rest(servers)?))
}
