//! Changes to cluster-wide settings, validated against their definitions in `capstan_proto::settings`. When
//! the lease duration is lowered, the old one stays in force for a while (rule `delay-shorter-lease`).

use super::change::{Change, EventText, LoweredTtl, check_length};
use super::outcome::Done;
use super::rejection::Rejection;
use super::{State, backups, in_sync};
use capstan_proto::env::UnixMs;
use capstan_proto::event::{Facts, Kind, Subject};
use capstan_proto::ids::NodeId;
use capstan_proto::in_sync::WriteSafety;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::rules::Rules;
use capstan_proto::settings::{
    AUTOPILOT_EXCHANGE, CLUSTER_SETTINGS, ClusterSetting, Form, HISTORY_LENGTH, MIGRATION_BARRIER,
    NODE_TIMEOUT, REPLICA_MIGRATION, RESTART_WAIT, VALIDITY_FACTOR, VALUE_MAX, WRITE_SAFETY, is_mark,
};
use capstan_proto::timing::{counted_by_leader, failure_timeout_ms};
use capstan_proto::topology::Row;
use std::time::Duration;

const NAME_MAX: usize = 64;
/// The settings that only the meta group acts on. They are in force once they are committed.
const META_ONLY: [&str; 6] =
    [AUTOPILOT_EXCHANGE, HISTORY_LENGTH, MIGRATION_BARRIER, REPLICA_MIGRATION, RESTART_WAIT, VALIDITY_FACTOR];

/// Returns whether data nodes act on the cluster-wide setting `name`.
pub(crate) fn is_applied_by_nodes(name: &str) -> bool {
    ClusterSetting::find(name)
        .is_some_and(|row| !is_mark(row.name) && !row.has_no_effect() && !META_ONLY.contains(&row.name))
}

/// Validates a change of a setting. `now` is the latest timestamp of any command so far, including this one.
pub(super) fn set_setting(
    state: &State,
    name: &str,
    value: &str,
    now: UnixMs,
    rules: Rules,
) -> Result<Change, Rejection> {
    check_length("the name of a setting", name, NAME_MAX)?;
    check_length("the value of a setting", value, VALUE_MAX)?;
    // While an older release may still apply the log, validate exactly as that release does (I1).
    let has_strict_mode = state.topology.level >= Level::STRICT_MODE;
    if let Some(shard) = WriteSafety::shard_of(name).filter(|_| has_strict_mode) {
        return in_sync::set_own(state, shard, value, rules);
    }
    let setting = ClusterSetting::find(name)
        .filter(|setting| setting.since() <= state.topology.level)
        .ok_or_else(|| Rejection::UnknownSetting { name: name.escape_debug().to_string() })?;
    let setting = match setting.name {
        WRITE_SAFETY if !has_strict_mode => &ClusterSetting { form: Form::Word(&["async"]), ..*setting },
        _ => &setting.at_level(state.topology.level),
    };
    let accepted = setting.check(value).map_err(|want| Rejection::BadSetting {
        name: setting.name.to_owned(),
        value: value.escape_debug().to_string(),
        want,
    })?;
    if let Some(change) =
        accepted.value.parse().ok().and_then(|ms| backups::record(state, setting.name, ms, now))
    {
        return Ok(change);
    }
    let before = state.topology.setting(setting.name).unwrap_or(setting.default);
    let clamped_from = accepted.clamped.then(|| value.trim().to_owned());
    let why = match &clamped_from {
        Some(asked) => format!("{asked} is below the minimum"),
        None if setting.has_no_effect() => "the setting has no effect in this version".to_owned(),
        None => String::new(),
    };
    let change = v1::SettingChange {
        name: setting.name.to_owned(),
        value: accepted.value.clone(),
        previous: before.to_owned(),
    };
    let told = EventText {
        facts: Facts { setting: Some(change), ..Kind::SettingChanged.into() },
        what: format!("set {} to {} (it was {before})", setting.name, accepted.value),
        why,
        evidence: String::new(),
        subject: Subject::default(),
    };
    // A setting at its default is normally stored as an empty value, which removes its row. From feature
    // level 6 on, a reset keeps the row: without one the setting would count as never set, and a node's
    // configuration could override the reset.
    let keeps_default = state.topology.level >= Level::INITIAL_SETTINGS && !is_mark(setting.name);
    let is_kept = accepted.value != setting.default || keeps_default;
    let kept = if is_kept { accepted.value.clone() } else { String::new() };
    let mut rows = vec![Row::Setting { name: setting.name.to_owned(), value: kept }];
    if setting.name == WRITE_SAFETY {
        rows.extend(in_sync::follow_cluster(&state.topology, &accepted.value, rules));
    }
    let lowered = match setting.name {
        NODE_TIMEOUT => {
            accepted.value.parse().ok().and_then(|new_ttl_ms| lowered_ttl(state, new_ttl_ms, now))
        }
        _ => None,
    };
    let done = Done::SettingStored { value: accepted.value, clamped_from };
    Ok(Change { lowered, ..Change::with_event(done, rows, told) })
}

/// Applies a value from a node's configuration, but only if the setting has never been set: the first value
/// wins.
pub(super) fn init_setting(
    state: &State,
    node: NodeId,
    name: &str,
    value: &str,
    now: UnixMs,
    rules: Rules,
) -> Result<Change, Rejection> {
    if ClusterSetting::find(name).is_some_and(|row| state.topology.settings.contains_key(row.name)) {
        return Ok(Change::nothing(Done::Updated));
    }
    let mut change = set_setting(state, name, value, now, rules)?;
    if let Some(told) = &mut change.event {
        told.why = match value.is_empty() {
            true => format!("an earlier reset overrides the configuration of node {node}"),
            false => format!("node {node} has it in its configuration, and it had not been set"),
        };
        told.subject = Subject::node(node);
    }
    Ok(change)
}

/// Returns a row for each setting that has none although the history shows that it was set. Below feature
/// level 6, a value equal to the default was not stored, so a later level's default would replace it.
pub(super) fn rows_for_explicit_defaults(state: &State) -> Vec<Row> {
    let topology = &state.topology;
    let changes = Vec::from_iter(state.history.setting_changes());
    let unstored = CLUSTER_SETTINGS.iter().filter(|row| !topology.settings.contains_key(row.name));
    unstored
        .map(|row| row.at_level(topology.level))
        .filter(|row| changes.iter().any(|change| change.name == row.name && change.value == row.default))
        .map(|row| Row::Setting { name: row.name.to_owned(), value: row.default.to_owned() })
        .collect()
}

/// Returns the old lease duration and how long it stays in force, or `None` if `new_ttl_ms` is not lower
/// (rule `delay-shorter-lease`). Nodes trust their ACL users for the failure timeout, which can fall when the
/// lease duration rises. The old failure timeout then takes the place of the old duration.
///
/// If the duration was lowered before and that older duration is still in force, the result has the longer
/// duration and the later end of the two.
pub(super) fn lowered_ttl(state: &State, new_ttl_ms: u64, now: UnixMs) -> Option<LoweredTtl> {
    let (old_ttl_ms, old_timeout_ms) = (state.topology.lease_ttl_ms(), state.topology.failure_timeout_ms());
    let ttl_ms = if failure_timeout_ms(new_ttl_ms) < old_timeout_ms {
        old_timeout_ms
    } else if new_ttl_ms < old_ttl_ms {
        old_ttl_ms
    } else {
        return None;
    };
    // Older releases add 1% for clock rates, and every server must compute the same state.
    let counted = match state.topology.level >= Level::LEASE_MARGIN {
        true => counted_by_leader(Duration::from_millis(ttl_ms)).as_millis(),
        false => u128::from(ttl_ms) * 101 / 100,
    };
    let until = UnixMs(now.0.saturating_add(u64::try_from(counted).unwrap_or(u64::MAX)));
    Some(match state.lowered {
        Some(earlier) if now < earlier.until => {
            LoweredTtl { ttl_ms: earlier.ttl_ms.max(ttl_ms), until: earlier.until.max(until) }
        }
        Some(_) | None => LoweredTtl { ttl_ms, until },
    })
}
