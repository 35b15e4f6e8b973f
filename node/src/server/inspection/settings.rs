//! Reports this node's settings to administrators, and changes one for `capstan settings set`.
//!
//! A change runs the code of CONFIG SET. Unless the cluster state holds the change, it is also saved as by CONFIG
//! REWRITE, but without other unsaved changes, which may be experiments. Only the admin role is checked: ACL users do
//! not apply, and renaming CONFIG does not prevent a change. A node on which `rename-command` has removed CONFIG refuses
//! every change.

use crate::commands::server::config;
use crate::control::wanted::MemoryRisk;
use crate::core::NodeCore;
use capstan_node_engine::config::{Change, Key, ROWS, Row, Scope, SetError, rows};
use capstan_node_engine::engine::offload::Offload;
use capstan_node_engine::persistence;
use capstan_proto::env::RealNet;
use capstan_proto::ids::Version;
use capstan_proto::inspection::ANSWER_TIMEOUT;
use capstan_proto::rpc::v1;
use capstan_proto::wanted::VALUE_BYTES_MAX;
use std::sync::Arc;
use std::time::Duration;

/// How long a change waits for the cluster state that holds it.
const WANTED_TIMEOUT: Duration = Duration::from_secs(2);
const WANTED_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long the answer waits for the configuration file, so that a stalled disk does not hide the change.
const SAVE_TIMEOUT: Duration = Duration::from_secs(3);
const _: () = assert!(SAVE_TIMEOUT.as_secs() < ANSWER_TIMEOUT.as_secs());
/// A node counts as full if less than its limit divided by this number is free. One that evicts stays just
/// below its limit.
const FULL_DIVISOR: u64 = 32;

const NO_FILE: &str = "the node has no configuration file";

pub(super) fn report(core: &NodeCore, asked: &v1::SettingsQuestion) -> v1::SettingsAnswer {
    let config = core.config();
    let is_asked_for = |row: &&Row| {
        row.scope == Scope::Node
            && (asked.names.is_empty() || asked.names.iter().any(|name| name == row.name))
    };
    let value = |row: &Row| v1::NodeSettingValue {
        name: row.name.to_owned(),
        value: config.shown_to_admins(row.key),
    };
    let settings = ROWS.iter().filter(is_asked_for).map(value).collect();
    let memory = &core.engine.memory;
    v1::SettingsAnswer {
        settings,
        memory_max_bytes: config.size(Key::Maxmemory),
        evicted_keys: core.lanes().stats().evicted,
        is_evicting: memory.needs_background_eviction() && config.shown(Key::MaxmemoryPolicy) != "noeviction",
        wal_percent: wal_percent(core),
    }
}

/// Returns the progress of the checkpoint that the WAL needs before it has the data, or `None` if it needs none.
fn wal_percent(core: &NodeCore) -> Option<u32> {
    // A node that is still loading has its data on disk.
    if core.engine.log.wal().durable().is_some() || core.disk.is_loading() {
        return None;
    }
    let fields = persistence::info_fields(&core.disk);
    let number = |name: &str| fields.iter().find(|(field, _)| *field == name)?.1.parse::<f64>().ok();
    let is_on = number("aof_enabled").is_some_and(|flag| flag > 0.0);
    is_on.then(|| number("capstan_checkpoint_perc").unwrap_or_default() as u32)
}

pub(super) async fn change(
    core: &Arc<NodeCore>,
    asked: &v1::SettingChangeQuestion,
    author: &str,
) -> Result<v1::SettingChangeAnswer, String> {
    let row = rows::find(&asked.name).ok_or("its release has no such setting")?;
    row.check_changeable_on_all_nodes()?;
    require_config_command(core)?;
    if asked.value.len() > VALUE_BYTES_MAX {
        return Err(format!("the value is longer than {VALUE_BYTES_MAX} bytes"));
    }
    if let Some(version) = asked.committed_at.and_then(|version| Version::try_from(version).ok()) {
        await_wanted_value(core, row, asked, version).await?;
    }
    // A change may read the files of the cgroup, or certificates.
    let offload = Offload::of(&core.engine.env);
    let changing = {
        let (core, asked, author) = (Arc::clone(core), asked.clone(), author.to_owned());
        offload.run(move || change_in_memory(&core, row, &asked, &author))
    };
    let mut answer = changing.await.ok_or("it is shutting down")??;
    if asked.committed_at.is_some() {
        // The change may have confirmed a value that the node had refused. Before the first state, nothing is refused.
        if core.control.wanted.applied_version().is_some() {
            core.control.wanted.save(core.config()).await;
        }
        return Ok(answer);
    }
    answer.wanted = core.config().wanted_value(row.key).filter(|wanted| *wanted != answer.after);
    if answer.wanted.is_some() && answer.overridden_by.is_empty() && !asked.understands_wanted_values {
        answer.overridden_by = format!("{} in the cluster state (use capstan 0.7.0 or later)", row.name);
    }
    let Some(path) = core.config().file() else {
        return Ok(v1::SettingChangeAnswer { unsaved_why: NO_FILE.to_owned(), ..answer });
    };
    if asked.apply {
        let core = Arc::clone(core);
        let saving = offload.run(move || config::save(&core, &path, &[row]));
        answer.unsaved_why = match tokio::time::timeout(SAVE_TIMEOUT, saving).await {
            Ok(Some(Ok(()))) => String::new(),
            Ok(Some(Err(why))) => format!("the node's configuration file cannot be written: {why}"),
            Ok(None) | Err(_) => "the write of the node's configuration file has not finished".to_owned(),
        };
    }
    Ok(answer)
}

/// Waits until the node has applied and saved the wanted values of `version`. Fails if they, or later ones, do not have
/// the value of `asked`. A node that is still loading, or whose watch lags, takes that value on trust.
async fn await_wanted_value(
    core: &NodeCore,
    row: &Row,
    asked: &v1::SettingChangeQuestion,
    version: Version,
) -> Result<(), String> {
    let applying = async {
        while core.control.wanted.applied_version()? < version {
            tokio::time::sleep(WANTED_POLL_INTERVAL).await;
        }
        Some(core.config().wanted_value(row.key))
    };
    match tokio::time::timeout(WANTED_TIMEOUT, applying).await {
        Ok(Some(wanted)) if wanted.as_ref() != (!asked.to_own_value).then_some(&asked.value) => {
            Err("a later change has replaced this one: see `capstan settings wanted`".to_owned())
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Gives `row` a value from the cluster state. Blocking.
pub(in crate::server) fn set(
    core: &NodeCore,
    row: &Row,
    value: &str,
    risk: MemoryRisk,
) -> Result<(), String> {
    require_config_command(core)?;
    let changes = config::plan(core, &[(row.name.as_bytes(), value.as_bytes())]).map_err(reason)?;
    if risk == MemoryRisk::Forbidden
        && let Some(change) = changes.first()
        && let Some(warning) = memory_warning_of(core, change, &row.kind.show(&change.value))
        && core.engine.has_keys()
    {
        return Err(format!("nobody has confirmed the value for its keys: {warning}"));
    }
    config::apply(core, changes).map_err(reason)
}

fn require_config_command(core: &NodeCore) -> Result<(), String> {
    let refusal = "rename-command has removed CONFIG, so only its own configuration changes its settings";
    core.renames.is_available("config").then_some(()).ok_or_else(|| refusal.to_owned())
}

/// Validates the change, and applies it if `asked` says so. Blocking.
fn change_in_memory(
    core: &NodeCore,
    row: &'static Row,
    asked: &v1::SettingChangeQuestion,
    author: &str,
) -> Result<v1::SettingChangeAnswer, String> {
    let value = if asked.to_own_value { core.config().own_value(row.key) } else { asked.value.clone() };
    let changes = config::plan(core, &[(row.name.as_bytes(), value.as_bytes())]).map_err(reason)?;
    let change = changes.first().ok_or("its release has no such setting")?;
    let (before, after) = (core.config().shown(row.key), row.kind.show(&change.value));
    let is_taken = !asked.is_planned || core.config().overriding_place(row.key, &after).is_none();
    let limit_bytes = (row.key == Key::Maxmemory).then(|| match is_taken {
        true => core.config().maxmemory_bytes(&change.value),
        false => core.config().size(Key::Maxmemory),
    });
    let warning = match (limit_bytes, &asked.planned_policy) {
        (Some(bytes), Some(policy)) => {
            memory_warning_under(core, MemoryLimit { bytes, policy: &planned_policy(core, policy)? })
        }
        _ if before == after || !is_taken => None,
        _ => warning_of(core, change, &after),
    };
    if asked.apply {
        if let Some(warning) = warning.as_ref().filter(|_| !asked.accept_warning) {
            return Err(format!("the change now needs confirmation, because {warning}"));
        }
        if before != after {
            config::apply(core, changes).map_err(reason)?;
            tracing::info!(setting = row.name, before, after, author, "an administrator changed a setting");
        }
        if asked.committed_at.is_some() {
            core.config().leave_to_cluster(row.key);
        }
    }
    Ok(v1::SettingChangeAnswer {
        overridden_by: core.config().overriding_place(row.key, &after).unwrap_or_default(),
        warning: warning.unwrap_or_default(),
        capacity_bytes: limit_bytes.map(|bytes| match bytes {
            0 => u64::MAX,
            _ => bytes.saturating_sub(core.engine.memory.startup_bytes() as u64),
        }),
        own_value_lost_why: match asked.to_own_value && !asked.is_planned {
            true => why_own_value_is_lost(core, row, &after).unwrap_or_default(),
            false => String::new(),
        },
        before,
        after,
        ..Default::default()
    })
}

/// Returns the policy that the node has once `wanted` is its wanted policy. An empty text stands for its own.
fn planned_policy(core: &NodeCore, wanted: &str) -> Result<String, String> {
    let (config, key) = (core.config(), Key::MaxmemoryPolicy);
    let policy =
        if wanted.is_empty() { config.own_value(key) } else { config.try_canonical(key.row(), wanted)? };
    Ok(if config.overriding_place(key, &policy).is_some() { config.shown(key) } else { policy })
}

/// Returns why the next start would not give `row` the value `own`, which the node read when it started. Blocking.
fn why_own_value_is_lost(core: &NodeCore, row: &Row, own: &str) -> Option<String> {
    let Ok(next) = core.config().load_again()?.map(|next| next.config) else {
        return Some("its configuration has become invalid".to_owned());
    };
    // A start lowers `maxclients` to fit the limit of open files, so the configured value may differ anyway.
    let is_comparable = row.key != Key::Maxclients
        || core.config().changes_at_start(&next, RealNet::descriptors()).iter().any(|it| it.name == row.name);
    let value = next.shown(row.key);
    (is_comparable && value != own)
        .then(|| format!("its configuration has changed since it started, and now gives '{value}'"))
}

fn reason(error: SetError) -> String {
    match error {
        SetError::Refused { why, .. } => why,
        SetError::Unknown(_) | SetError::UnreadData => error.to_string(),
    }
}

/// Returns how `change`, which gives a setting the new value `after`, puts data or writes at risk.
fn warning_of(core: &NodeCore, change: &Change, after: &str) -> Option<String> {
    if change.key == Key::Appendonly && after == "no" {
        return Some("the WAL would stop, so a restart would lose the node's copy of the data".to_owned());
    }
    if change.key == Key::Appendonly && core.disk.would_replace_unread() {
        return Some(
            "data/ has a WAL that the node has not read. It would be renamed to data.unread-N, and only the keys in memory \
             would go into the new WAL"
                .to_owned(),
        );
    }
    memory_warning_of(core, change, after)
}

/// Like [`warning_of`], but only for the memory limit and its policy.
fn memory_warning_of(core: &NodeCore, change: &Change, after: &str) -> Option<String> {
    let config = core.config();
    let policy = config.shown(Key::MaxmemoryPolicy);
    let old = MemoryLimit { bytes: config.size(Key::Maxmemory), policy: &policy };
    let new = match change.key {
        Key::Maxmemory => MemoryLimit { bytes: config.maxmemory_bytes(&change.value), ..old },
        Key::MaxmemoryPolicy => MemoryLimit { policy: after, ..old },
        _ => return None,
    };
    memory_warning_under(core, new)
}

/// Returns how a change from the present limit and policy to `new` puts data or writes at risk.
fn memory_warning_under(core: &NodeCore, new: MemoryLimit<'_>) -> Option<String> {
    let (config, memory) = (core.config(), &core.engine.memory);
    let policy = config.shown(Key::MaxmemoryPolicy);
    let old = MemoryLimit { bytes: config.size(Key::Maxmemory), policy: &policy };
    let is_loaded = core.disk.is_open() && !core.disk.is_loading();
    // The keys of a node that has no role yet do not count against the limit now, but will once the node has its slots.
    let has_role =
        core.control.wanted.applied_version().is_some() && core.engine.view_now().shard().is_some();
    let key_bytes = memory.counted() + if has_role { 0 } else { memory.transient() };
    memory_warning(old, new, is_loaded.then(|| (key_bytes + memory.startup_bytes()) as u64))
}

/// The values of `maxmemory` and `maxmemory-policy`.
#[derive(Debug, Clone, Copy)]
struct MemoryLimit<'a> {
    bytes: u64,
    policy: &'a str,
}

impl MemoryLimit<'_> {
    /// Returns what a primary does when it is full.
    fn effect(self) -> &'static str {
        match self.policy.split('-').next() {
            Some("allkeys") => "evict keys",
            Some("volatile") => "evict keys that have a TTL, and then refuse writes",
            _ => "refuse writes",
        }
    }
}

/// Returns a warning if a node that uses `used_bytes` begins to evict keys or refuse writes under `new`. A
/// node that is still loading passes `None`, because its data may turn out to have any size.
fn memory_warning(old: MemoryLimit<'_>, new: MemoryLimit<'_>, used_bytes: Option<u64>) -> Option<String> {
    let exceeds = |bytes: u64| used_bytes.is_none_or(|used| used > bytes);
    let is_cut = (old.bytes == 0 || new.bytes < old.bytes) && exceeds(new.bytes);
    let is_switched = old.effect() != new.effect() && exceeds(new.bytes - new.bytes / FULL_DIVISOR);
    (new.bytes != 0 && (is_cut || is_switched)).then(|| {
        let (limit, effect) = (rounded_size(new.bytes), new.effect());
        match used_bytes.map(rounded_size) {
            Some(used) => {
                format!("{used} is in use with a limit of {limit}, so a primary would start to {effect}")
            }
            None => format!(
                "the data is still loading, and if it exceeds {limit}, a primary would start to {effect}"
            ),
        }
    })
}

/// Formats a size to a tenth, with the units that `capstan settings` shows.
fn rounded_size(bytes: u64) -> String {
    let units = [("GiB", 1u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let (unit, scale) = units.into_iter().find(|(_, scale)| bytes >= *scale).unwrap_or(("B", 1));
    format!("{}{unit}", (10.0 * bytes as f64 / scale as f64).round() / 10.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_only_if_the_change_starts_evictions_or_refusals() {
        for (old, new, expected) in [
            ((0, "allkeys-lru"), (500, "allkeys-lru"), Some("evict keys")),
            ((2000, "noeviction"), (500, "noeviction"), Some("refuse writes")),
            ((500, "noeviction"), (500, "allkeys-lru"), Some("evict keys")),
            ((500, "volatile-lru"), (500, "allkeys-lru"), Some("evict keys")),
            ((1001, "allkeys-lru"), (1001, "noeviction"), Some("refuse writes")),
            ((500, "allkeys-lru"), (500, "allkeys-lfu"), None),
            ((500, "allkeys-lru"), (600, "allkeys-lru"), None),
            ((500, "allkeys-lru"), (0, "allkeys-lru"), None),
            ((0, "allkeys-lru"), (2000, "allkeys-lru"), None),
            ((2000, "noeviction"), (2000, "allkeys-lru"), None),
            ((0, "noeviction"), (0, "allkeys-lru"), None),
        ] {
            let [old, new] = [old, new].map(|(bytes, policy)| MemoryLimit { bytes, policy });
            let warning = memory_warning(old, new, Some(1000));
            let effect = warning.as_deref().and_then(|text| text.split(" start to ").nth(1));
            assert_eq!(effect, expected, "{old:?} to {new:?}");
        }
    }

    #[test]
    fn loading_node_warns_of_any_lower_limit_or_other_effect() {
        let limit = |mib: u64, policy| MemoryLimit { bytes: mib << 20, policy };
        let warning = |new, used| memory_warning(limit(200, "noeviction"), new, used);
        assert_eq!(
            warning(limit(100, "noeviction"), None).as_deref(),
            Some(
                "the data is still loading, and if it exceeds 100MiB, a primary would start to refuse writes"
            )
        );
        assert!(warning(limit(200, "allkeys-lru"), None).is_some());
        assert_eq!(warning(limit(300, "noeviction"), None), None);
        assert_eq!(warning(limit(0, "allkeys-lru"), None), None);
        assert_eq!(
            warning(limit(1, "allkeys-lru"), Some(1_680_000)).as_deref(),
            Some("1.6MiB is in use with a limit of 1MiB, so a primary would start to evict keys")
        );
    }
}
