//! Compares each replica with its primary while the two run different releases.
//!
//! A node of an earlier release cannot say what a restart would change, and no node knows how much memory another release
//! needs. But replicas restart first, so a rolling restart that stops here has evicted no keys.

use super::order;
use crate::admin::client::{Inspector, NoAnswer};
use crate::admin::view::View;
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::topology::{NodeRow, ShardRow};
use std::time::Duration;

const WAL_ON: (&str, &str) = ("appendonly", "yes");
const NO_EVICTION: (&str, &str) = ("maxmemory-policy", "noeviction");
const SAVE_ADVICE: &str =
    "with CONFIG SET, and save it with CONFIG REWRITE or in the flag or variable that gives it";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Passed,
    /// It must be repeated.
    Unanswered,
}

/// A running replica whose primary runs another release.
struct MixedPair<'v> {
    shard: &'v ShardRow,
    replica: &'v NodeRow,
}

impl<'v> MixedPair<'v> {
    fn all(view: &'v View) -> impl Iterator<Item = Self> {
        view.topology.nodes.values().filter_map(|replica| {
            let shard = view.topology.shards.get(&replica.shard?)?;
            let primary = view.topology.nodes.get(&shard.primary)?;
            let has_reported = |row: &NodeRow| {
                !row.dead
                    && view.reports.get(&row.id).is_some_and(|it| it.incarnation == Some(row.incarnation))
            };
            (primary.software != replica.software && has_reported(primary) && has_reported(replica))
                .then_some(Self { shard, replica })
        })
    }

    fn refusal(&self, view: &View, difference: &str) -> String {
        let (replica, primary) = (view.address(self.replica.id), view.address(self.shard.primary));
        format!("the replica {replica} runs another release than its primary {primary}, and {difference}")
    }

    fn check_password(&self, view: &View) -> Result<(), String> {
        let tag = |node: NodeId| view.reports.get(&node)?.health.password_tag;
        let difference = match tag(self.shard.primary).zip(tag(self.replica.id)) {
            Some((1.., 0)) => "has no password, so it lets anyone in",
            Some((primary @ 1.., replica)) if primary != replica => "has another password",
            Some(_) | None => return Ok(()),
        };
        let advice = format!("Give all data nodes the same requirepass {SAVE_ADVICE}");
        Err(self.refusal(view, &format!("{difference}. {advice}")))
    }
}

/// Fails if a replica has lost its primary's password in this rolling restart, which began `elapsed` ago.
pub(super) fn check_passwords(view: &View, elapsed: Duration) -> Result<(), String> {
    MixedPair::all(view)
        .filter(|pair| !order::needs_restart(view, pair.replica, elapsed))
        .try_for_each(|pair| pair.check_password(view))
}

/// Fails if a failover of `shard` could promote a replica into which its keys do not fit. The meta leader may run an
/// earlier release, which would allow that.
pub(super) fn check_room(view: &View, shard: &ShardRow) -> Result<(), String> {
    let mut pairs = MixedPair::all(view).filter(|pair| pair.shard.id == shard.id);
    pairs.find(|pair| view.would_evict(shard, pair.replica.id)).map_or(Ok(()), |pair| {
        Err(pair.refusal(view, &format!("the keys exceed its maxmemory. Raise that setting {SAVE_ADVICE}")))
    })
}

/// Fails if a replica of `shard` has lost a setting that keeps its primary's data. Below the level at which all nodes report
/// their settings, a node that cannot be asked passes.
pub(super) async fn check_settings(
    inspector: &Inspector,
    view: &View,
    shard: &ShardRow,
) -> Result<Comparison, String> {
    let settings_of = |node| inspector.ask(node, v1::SettingsQuestion::default());
    for pair in MixedPair::all(view).filter(|pair| pair.shard.id == shard.id) {
        match tokio::join!(settings_of(shard.primary), settings_of(pair.replica.id)) {
            (Ok(primary), Ok(replica)) if let Some((name, value)) = lost_safeguard(&primary, &replica) => {
                let difference = format!(
                    "lacks the primary's setting `{name} {value}`. Give both the same value {SAVE_ADVICE}"
                );
                return Err(pair.refusal(view, &difference));
            }
            (Ok(_), Ok(_)) | (Err(NoAnswer::Denied(_)), _) => {}
            (Err(NoAnswer::Lost(_)), _) | (_, Err(NoAnswer::Lost(_))) => return Ok(Comparison::Unanswered),
            _ if view.topology.level >= Level::SETTINGS_REPORTS => return Ok(Comparison::Unanswered),
            _ => {}
        }
    }
    Ok(Comparison::Passed)
}

fn lost_safeguard(
    primary: &v1::SettingsAnswer,
    replica: &v1::SettingsAnswer,
) -> Option<(&'static str, &'static str)> {
    let has = |answer: &v1::SettingsAnswer, (name, value): (&str, &str)| {
        answer.settings.iter().any(|it| it.name == name && it.value == value)
    };
    let mut safeguards = [WAL_ON].into_iter().chain((replica.memory_max_bytes > 0).then_some(NO_EVICTION));
    safeguards.find(|setting| has(primary, *setting) && !has(replica, *setting))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, SHARD, node, well};

    fn with_health(replica_software: &str, change: impl Fn(&mut v1::Health, &mut v1::Health)) -> View {
        let (mut view, mut health) = (well(), [v1::Health::default(), v1::Health::default()]);
        let [primary, replica] = &mut health;
        change(primary, replica);
        for ((id, software), health) in
            [(PRIMARY, "0.6.0"), (REPLICA, replica_software)].into_iter().zip(health)
        {
            node(&mut view, id).software = software.to_owned();
            let incarnation = Some(node(&mut view, id).incarnation);
            let report = view.reports.entry(id).or_default();
            (report.incarnation, report.health) = (incarnation, health);
        }
        view
    }

    #[test]
    fn upgraded_replica_must_keep_its_primarys_password() {
        let check = |software, tags: (u32, u32)| {
            let view = with_health(software, |primary, replica| {
                (primary.password_tag, replica.password_tag) = (Some(tags.0), Some(tags.1));
                replica.lives_ms = 1;
            });
            check_passwords(&view, Duration::from_secs(60))
        };
        assert!(check("0.7.0", (5, 0)).is_err_and(|why| why.contains("lets anyone in")));
        assert!(check("0.7.0", (5, 6)).is_err_and(|why| why.contains("another password")));
        assert_eq!(
            [check("0.7.0", (5, 5)), check("0.7.0", (0, 5)), check("0.6.0", (5, 0))],
            [Ok(()), Ok(()), Ok(())]
        );
    }

    #[test]
    fn replica_must_keep_the_wal_and_with_a_limit_also_noeviction() {
        let answer = |settings: &[(&str, &str)], memory_max_bytes| {
            let value = |(name, value): &(&str, &str)| v1::NodeSettingValue {
                name: (*name).into(),
                value: (*value).into(),
            };
            v1::SettingsAnswer {
                settings: settings.iter().map(value).collect(),
                memory_max_bytes,
                ..Default::default()
            }
        };
        let primary = answer(&[WAL_ON, NO_EVICTION], 9);
        let replicas =
            [primary.clone(), answer(&[NO_EVICTION], 9), answer(&[WAL_ON], 9), answer(&[WAL_ON], 0)];
        assert_eq!(
            replicas.map(|replica| lost_safeguard(&primary, &replica)),
            [None, Some(WAL_ON), Some(NO_EVICTION), None]
        );
    }

    #[test]
    fn replica_of_another_release_must_have_room_for_the_keys() {
        for (replica_bytes, has_room) in [(990, true), (1100, false)] {
            let view = with_health("0.7.0", |primary, replica| {
                for (health, bytes) in [(primary, 850), (replica, replica_bytes)] {
                    (health.memory_bytes, health.capacity_bytes, health.has_maxmemory) =
                        (bytes, Some(1000), true);
                }
            });
            assert_eq!(check_room(&view, &view.topology.shards[&SHARD]).is_ok(), has_room);
        }
    }
}
