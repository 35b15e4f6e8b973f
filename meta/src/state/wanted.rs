//! Validates changes of the wanted settings of the data nodes.

use super::State;
use super::change::{Change, EventText, check_length};
use super::outcome::Done;
use super::rejection::Rejection;
use capstan_proto::event::{Facts, Kind, Subject};
use capstan_proto::rpc::v1;
use capstan_proto::settings::ClusterSetting;
use capstan_proto::topology::{Row, Topology};
use capstan_proto::wanted::{NAME_BYTES_MAX, TOTAL_BYTES_MAX, VALUE_BYTES_MAX, WantedRow};

/// The number of changed values that an event names.
const DESCRIBED_MAX: usize = 8;

pub(super) fn judge(state: &State, rows: &[WantedRow]) -> Result<Change, Rejection> {
    let (topology, mut changed) = (&state.topology, Vec::new());
    let mut after = topology.wanted.as_ref().clone();
    for row in rows {
        validate(state, row)?;
        if after.change(row.clone()) {
            changed.push(row);
        }
    }
    if after.bytes() > TOTAL_BYTES_MAX {
        let text = format!(
            "the wanted settings would take more than {TOTAL_BYTES_MAX} bytes: remove some with `capstan settings unset`"
        );
        return Err(Rejection::InWords { code: "FULL".to_owned(), text, redis: None });
    }
    let Some(first) = changed.first() else { return Ok(Change::nothing(Done::Updated)) };
    let mut parts = Vec::from_iter(changed.iter().take(DESCRIBED_MAX).map(|row| describe(topology, row)));
    if changed.len() > DESCRIBED_MAX {
        parts.push(format!("changed {} more values", changed.len() - DESCRIBED_MAX));
    }
    let setting = v1::SettingChange {
        name: first.name.clone(),
        value: first.value.clone().unwrap_or_default(),
        previous: topology.wanted.get(first.shard, &first.name).cloned().unwrap_or_default(),
    };
    let only_shard = first.shard.filter(|_| changed.iter().all(|row| row.shard == first.shard));
    let subject = only_shard.map_or_else(Subject::default, |shard| Subject::shard(shard, &[]));
    let event = EventText {
        facts: Facts { setting: Some(setting), ..Kind::NodeSettingChanged.into() },
        ..EventText::plain(Kind::NodeSettingChanged, parts.join(", "), subject)
    };
    let rows = changed.into_iter().cloned().map(Row::Wanted).collect();
    Ok(Change::with_event(Done::Updated, rows, event))
}

fn validate(state: &State, WantedRow { shard, name, value }: &WantedRow) -> Result<(), Rejection> {
    let value = value.as_deref().unwrap_or_default();
    check_length("the name of a setting", name, NAME_BYTES_MAX)?;
    check_length("the value of a setting", value, VALUE_BYTES_MAX)?;
    shard.map(|shard| state.shard(shard)).transpose()?;
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
    let want = if name.is_empty() || !name.bytes().all(is_allowed) {
        "a name of lowercase letters, digits, - and _"
    } else if ClusterSetting::find(name).is_some_and(|row| row.since() <= state.topology.level) {
        "a setting of which each data node has its own copy"
    } else if value.chars().any(char::is_control) {
        "a value without control characters"
    } else {
        return Ok(());
    };
    let [name, value] = [name, value].map(|text| text.escape_debug().to_string());
    Err(Rejection::BadSetting { name, value, want: want.to_owned() })
}

fn describe(before: &Topology, WantedRow { shard, name, value }: &WantedRow) -> String {
    let nodes = match shard.and_then(|id| before.shards.get(&id)) {
        Some(shard) => format!("the nodes of shard {}", shard.number),
        None => "all data nodes".to_owned(),
    };
    let earlier = before.wanted.get(*shard, name).map(|old| format!(" (it was '{old}')")).unwrap_or_default();
    match value {
        Some(value) => format!("wanted {name} '{value}' for {nodes}{earlier}"),
        None => format!("removed the wanted {name} for {nodes}{earlier}"),
    }
}
