//! Shows the cluster-wide settings with their defaults, or changes one through the meta group.

use crate::admin::change::{self, Change};
use crate::admin::client::{Client, connect};
use crate::admin::view::View;
use crate::admin::{names, stale};
use crate::args::maintenance::SettingsConfirmOptions;
use crate::args::options::AdminOptions;
use crate::output::{self, Ended};
use capstan_node::config::units::with_unit;
use capstan_proto::ids::RequestId;
use capstan_proto::in_sync::WriteSafety;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::settings::{CLUSTER_SETTINGS, ClusterSetting, WRITE_SAFETY, is_mark, suggestion};
use serde::Serialize;

#[derive(Serialize)]
struct SettingEntry {
    name: String,
    value: String,
    default: String,
    /// `ms`, `s`, `bytes`, or empty.
    unit: &'static str,
    /// Whether the setting has been changed from its default.
    set: bool,
    about: String,
}

pub(super) async fn list(options: &AdminOptions) -> Result<Ended, Ended> {
    let view = stale::view(&mut stale::connect(options)?).await?;
    if options.json {
        stale::json_rows(rows(&view), view.stale);
    } else {
        output::table(&["SETTING", "VALUE", "DEFAULT", "DESCRIPTION"], rows(&view).into_iter().map(cells));
        output::legend("`capstan settings nodes` shows the settings that each node has, such as maxmemory.");
    }
    Ok(Ended::Success)
}

pub(super) async fn get(options: &AdminOptions, name: &str, shard: Option<&str>) -> Result<Ended, Ended> {
    let view = stale::view(&mut stale::connect(options)?).await?;
    let row = row(&view, name, shard).map_err(Ended::refused)?;
    if options.json {
        stale::json(&row, view.stale);
    } else if output::on_a_terminal() {
        output::line(with_unit(&row.name, &row.value));
    } else {
        // No unit, so that scripts can compute with the value.
        output::line(&row.value);
    }
    Ok(Ended::Success)
}

pub(super) async fn set(
    options: &AdminOptions,
    confirm: SettingsConfirmOptions,
    name: &str,
    value: &str,
    shard: Option<&str>,
    request_id: Option<RequestId>,
) -> Result<Ended, Ended> {
    let (mut client, json) = (connect(options)?, options.json);
    let (setting, said) = if let Some(shard) = shard {
        shard_setting(&View::fetch(&mut client).await?, shard, name, value.to_owned())
            .map_err(Ended::refused)?
    } else if confirm.dry_run || is_mark(name) {
        let level = level_for(&mut client, name).await?;
        let (name, value, note) = validate(name, value, level).map_err(Ended::refused)?;
        let note = note.map(|note| format!("; {note}")).unwrap_or_default();
        let value = if json { value } else { with_unit(name, &value) };
        return Ok(change::print_dry_run(&format!("{name} = {value}{note}"), json));
    } else {
        let plain = without_unit(name, value).map_err(Ended::refused)?;
        // The meta group raises a value that is below the minimum, and refuses an invalid one.
        let level = level_for(&mut client, name).await?;
        let stored = validate(name, value, level).map_or_else(|_| plain.clone(), |(_, stored, _)| stored);
        let value = if json { plain.clone() } else { with_unit(name, &stored) };
        let note = no_effect(name).map(|note| format!("; {note}")).unwrap_or_default();
        (v1::Setting { name: name.to_owned(), value: plain }, format!("{name} = {value}{note}"))
    };
    if confirm.dry_run {
        return Ok(change::print_dry_run(&said, json));
    }
    let verb = v1::verb::Verb::SetSetting(setting);
    change::propose(&mut client, Change { verb, request_id, description: said, json }).await
}

/// Returns the feature level by which to judge a value of the setting `name`. The meta group is asked only if
/// the level matters.
async fn level_for(client: &mut Client, name: &str) -> Result<Level, Ended> {
    if ClusterSetting::find(name).is_none_or(|row| row.at_level(Level::FIRST) == *row) {
        return Ok(Level::NEWEST);
    }
    let view = View::fetch(client).await?;
    // A new cluster reaches the newest level before it applies the setting.
    Ok(if view.levels.is_upgrading(view.topology.level) { view.topology.level } else { Level::NEWEST })
}

/// Returns the setting `name`, with the override of `shard` applied if it has one.
fn row(view: &View, name: &str, shard: Option<&str>) -> Result<SettingEntry, String> {
    let found = rows(view).into_iter().find(|row| row.name == name);
    let row = found.ok_or_else(|| format!("the cluster has no setting '{name}'{}", suggestion(name)))?;
    let shard = shard.map(|shard| names::shard(view, shard)).transpose()?;
    let own = shard.and_then(|id| view.topology.shards.get(&id)?.safety.own).filter(|_| name == WRITE_SAFETY);
    Ok(match own {
        Some(own) => SettingEntry { value: own.name().to_owned(), set: true, ..row },
        None => row,
    })
}

/// Returns the request that sets `write-safety` for one shard, and a description of it.
fn shard_setting(
    view: &View,
    shard: &str,
    name: &str,
    value: String,
) -> Result<(v1::Setting, String), String> {
    let (name, kept, _) = validate(name, &value, view.topology.level)?;
    if name != WRITE_SAFETY {
        return Err(format!("{name} is cluster-wide, so it cannot be set for one shard: leave out --shard"));
    }
    let shown = if value.trim().is_empty() { "the cluster's value" } else { &kept };
    let said = format!("{name} of shard {shard} = {shown}");
    Ok((v1::Setting { name: WriteSafety::setting_of(names::shard(view, shard)?), value }, said))
}

/// Validates a setting. Returns its name and value as the meta group would store them at feature level
/// `level`, and a note if the value is clamped or has no effect.
pub(crate) fn validate(
    name: &str,
    value: &str,
    level: Level,
) -> Result<(&'static str, String, Option<String>), String> {
    let unknown =
        || format!("the cluster has no setting '{name}'{}: `capstan settings` shows them", suggestion(name));
    let row = ClusterSetting::find(name).filter(|_| !is_mark(name)).ok_or_else(unknown)?.at_level(level);
    let kept = row
        .check(&without_unit(name, value)?)
        .map_err(|want| format!("{name} cannot be '{value}': {want}"))?;
    let is_bare = value.trim().bytes().all(|byte| byte.is_ascii_digit()) && row.unit == "ms";
    let hint = if is_bare {
        format!(". A number without a unit counts milliseconds: did you mean \"{value}s\"?")
    } else {
        String::new()
    };
    let note = kept
        .clamped
        .then(|| format!("{value} is below the minimum of {name}: it is raised to {}{hint}", kept.value));
    Ok((row.name, kept.value, note.or_else(|| no_effect(name))))
}

/// Converts a value with a unit to the plain number, which meta servers of every release accept.
fn without_unit(name: &str, value: &str) -> Result<String, String> {
    let Some(row) = capstan_node::config::rows::find(name) else { return Ok(value.to_owned()) };
    row.without_unit(value.trim()).map_err(|error| format!("{name} cannot be '{value}': it {error}"))
}

fn no_effect(name: &str) -> Option<String> {
    let row = ClusterSetting::find(name).filter(|row| row.has_no_effect())?;
    Some(format!("{} has no effect in this version", row.name))
}

/// Returns all cluster settings. Settings known only to a later release come last, with their raw stored
/// values.
fn rows(view: &View) -> Vec<SettingEntry> {
    let stored = &view.topology.settings;
    let mut all: Vec<SettingEntry> = CLUSTER_SETTINGS
        .iter()
        .map(|row| row.at_level(view.topology.level))
        .map(|row| SettingEntry {
            name: row.name.to_owned(),
            value: stored.get(row.name).cloned().unwrap_or_else(|| row.default.to_owned()),
            default: row.default.to_owned(),
            unit: row.unit,
            set: stored.get(row.name).is_some_and(|value| value != row.default),
            about: row.about.to_owned(),
        })
        .collect();
    for (name, value) in view.topology.changed_settings() {
        if !all.iter().any(|row| row.name == *name) {
            let (name, value) = (name.clone(), value.clone());
            all.push(SettingEntry {
                name,
                value,
                default: String::new(),
                unit: "",
                set: true,
                about: String::new(),
            });
        }
    }
    all
}

fn cells(row: SettingEntry) -> Vec<String> {
    let (value, default) = (with_unit(&row.name, &row.value), with_unit(&row.name, &row.default));
    vec![row.name, value, default, row.about]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{SHARD, well, witnessed};
    use capstan_proto::settings::NODE_TIMEOUT;
    use capstan_proto::timing::LEASE_TTL_DEFAULT_MS;

    #[test]
    fn default_and_floor_of_the_lease_follow_the_feature_level() {
        let shown = |view: &View| row(view, NODE_TIMEOUT, None).map(|row| (row.value, row.default));
        assert_eq!(shown(&well()), Ok(("5000".to_owned(), "5000".to_owned())));
        assert_eq!(
            shown(&witnessed()),
            Ok((LEASE_TTL_DEFAULT_MS.to_string(), LEASE_TTL_DEFAULT_MS.to_string()))
        );
        let stored = |level| validate(NODE_TIMEOUT, "2000", level).expect("it is valid").1;
        assert_eq!([Level::SIXTH, Level::SEVENTH].map(stored), ["3000", "2000"]);
    }

    #[test]
    fn shard_shows_its_write_safety_override_or_the_cluster_value() {
        let mut view = well();
        let value = |view: &View, name, shard| row(view, name, shard).map(|row| row.value);
        assert_eq!(value(&view, WRITE_SAFETY, Some("1")).as_deref(), Ok("async"));
        view.topology.shards.get_mut(&SHARD).expect("there").safety.own = Some(WriteSafety::Strict);
        assert_eq!(value(&view, WRITE_SAFETY, Some("1")).as_deref(), Ok("strict"));
        assert_eq!(value(&view, WRITE_SAFETY, None).as_deref(), Ok("async"));
        assert_eq!(value(&view, "min-in-sync", Some("1")).as_deref(), Ok("1"));
        assert!(value(&view, WRITE_SAFETY, Some("9")).is_err());
    }
}
