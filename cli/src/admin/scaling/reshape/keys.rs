//! What only data nodes can do for a change of the layout: measure the contents of slots, and move keys with
//! MIGRATE.

use super::expansion::Memory;
use super::plan::Loads;
use super::step::Duplicates;
use crate::admin::client_port::{
    LoginWords, MIGRATE_TIMEOUT_MS, NodeConnection, NodeCredentials, NodeError, number,
};
use crate::admin::view::View;
use crate::args::scaling::Measure;
use capstan_proto::env::{BootInstant, Clock, RealClock};
use capstan_proto::ids::{NodeId, ShardId, Version};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::slot::Slot;
use capstan_proto::topology::ShardRow;
use capstan_proto::users::TICKET_LIFETIME;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of keys in one MIGRATE, and of pipelined requests.
const BATCH: usize = 100;
/// The delay before querying a primary again that has not seen the latest slot move. `SLOT_STATS_TRIES_MAX`
/// tries take ten seconds.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const SLOT_STATS_TRIES_MAX: u32 = 100;
/// How often a move of keys gets new tickets, so that each MIGRATE has its whole timeout.
const LOGIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(20);
const _: () =
    assert!(LOGIN_RENEWAL_INTERVAL.as_secs() + MIGRATE_TIMEOUT_MS / 1000 < TICKET_LIFETIME.as_secs());

/// Whether the keys that a node gets may evict its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Eviction {
    Allowed,
    Forbidden,
}

/// The logins for sending keys from one node to another.
struct Route {
    source: NodeConnection,
    target_login: LoginWords,
    /// A connection to the target, if its room must be checked before each batch.
    target: Option<NodeConnection>,
    opened_at: BootInstant,
}

impl NodeCredentials {
    /// Queries the size of each slot from its owner. A measured load comes from [`super::load`] instead.
    pub(super) async fn loads(&self, view: &View, by: Measure) -> Result<Loads, NodeError> {
        let mut loads = Loads { by, ..Loads::default() };
        let metric: &[u8] = match by {
            Measure::Slots | Measure::Load => return Ok(loads),
            Measure::Keys => b"key-count",
            Measure::Bytes => b"memory-bytes",
        };
        for shard in view.shards() {
            if let Some(sizes) = self.ask_for_sizes(view, shard, by).await {
                loads.reported.extend(sizes);
                continue;
            }
            let mut connection = self.dial(view, shard.primary).await?;
            loads.reported.extend(connection.loads(view, shard.id, metric).await?);
        }
        Ok(loads)
    }

    /// Asks through the meta group, which every role may do. Returns `None` if the primary does not answer there, or
    /// has not seen the cluster state of `view`.
    async fn ask_for_sizes(&self, view: &View, shard: &ShardRow, by: Measure) -> Option<BTreeMap<Slot, u64>> {
        let question = v1::SlotLoadQuestion { duration_ms: 0, lists_foreign_slots: false };
        for _ in 0..SLOT_STATS_TRIES_MAX {
            let answer = self.inspector.as_ref()?.ask(shard.primary, question).await.ok()?;
            if Version::try_from(answer.version?).ok()? >= view.topology.version {
                let size =
                    |slot: &v1::SlotLoad| if by == Measure::Keys { slot.keys } else { slot.memory_bytes };
                let sizes = answer
                    .slots
                    .iter()
                    .filter_map(|it| Some((Slot::new(it.slot.try_into().ok()?)?, size(it))));
                return Some(sizes.collect());
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        None
    }

    /// Returns those of `slots` in which `node` has keys of a pinned database.
    pub(super) async fn occupied_homes(
        &self,
        view: &View,
        node: NodeId,
        slots: &[Slot],
    ) -> Result<Vec<Slot>, NodeError> {
        if !may_have_pinned_keys(view, slots) {
            return Ok(Vec::new());
        }
        Ok(self.dial(view, node).await?.pinned_keys(view, slots).await?.into_keys().collect())
    }

    /// Returns the number of keys that `node` has in each of `slots`, in all databases, whether or not it owns them.
    pub(super) async fn count(
        &self,
        view: &View,
        node: NodeId,
        slots: &[Slot],
    ) -> Result<Vec<u64>, NodeError> {
        let (mut connection, mut counts) = (self.dial(view, node).await?, Vec::<u64>::new());
        for some in slots.chunks(BATCH) {
            some.iter().for_each(|slot| {
                connection.enqueue(&[b"CLUSTER", b"COUNTKEYSINSLOT", slot.to_string().as_bytes()])
            });
            for _ in some {
                let words = connection.read_reply().await?.map_err(|why| connection.failed(why))?;
                counts.push(
                    number(&words.concat()).ok_or_else(|| connection.failed("its reply is not a number"))?,
                );
            }
        }
        let pinned = connection.pinned_keys(view, slots).await?;
        Ok(counts.iter().zip(slots).map(|(keys, slot)| keys + pinned.get(slot).unwrap_or(&0)).collect())
    }

    /// Returns whether `node`, which serves or imports the slot of `key`, has that key.
    async fn has_key(&self, view: &View, node: NodeId, key: &[u8]) -> Result<bool, NodeError> {
        let mut connection = self.dial(view, node).await?;
        connection.call(&[b"ASKING"]).await?;
        connection.enqueue(&[b"EXISTS", key]);
        match connection.read_reply().await? {
            Ok(words) => Ok(words.concat() == b"1"),
            Err(why) if why.starts_with("ASK ") => Ok(false),
            Err(why) => Err(connection.failed(why)),
        }
    }

    async fn open_route(
        &self,
        view: &View,
        [from, to]: [NodeId; 2],
        eviction: Eviction,
    ) -> Result<Route, NodeError> {
        let (opened_at, mut source) = (RealClock.boot(), self.dial(view, from).await?);
        let may_expand =
            eviction == Eviction::Forbidden && Memory::of(&mut source).await?.has_compressed_values();
        let target = if may_expand { Some(self.dial(view, to).await?) } else { None };
        Ok(Route { source, target_login: self.login(to).await, target, opened_at })
    }

    /// Migrates all keys of an open slot from node `from` to node `to`. Fails if pinned keys stay behind.
    pub(super) async fn send(
        &self,
        view: &View,
        slot: Slot,
        [from, to]: [NodeId; 2],
        duplicates: Duplicates,
        eviction: Eviction,
    ) -> Result<(), NodeError> {
        let mut route = self.open_route(view, [from, to], eviction).await?;
        let to = view.topology.nodes.get(&to).ok_or_else(|| route.source.failed("the other node is gone"))?;
        let is_tls = view.topology.nodes.get(&from).is_some_and(|from| from.addresses.tls_port != 0);
        let (port, limit) = (to.addresses.port_for(is_tls).to_string(), MIGRATE_TIMEOUT_MS.to_string());
        let mut migrate = vec!["MIGRATE", to.machine(), &port, "", "0", &limit];
        migrate.extend((duplicates == Duplicates::Replace).then_some("REPLACE"));
        let home = slot;
        let (slot, mut batch) = (slot.to_string(), BATCH);
        loop {
            if RealClock.boot().since(route.opened_at) > LOGIN_RENEWAL_INTERVAL {
                // A refused login would end the repair. But the first one has worked, so the step is worth repeating.
                let renewed = self.open_route(view, [from, to.id], eviction).await;
                route = renewed
                    .map_err(|why| route.source.failed(format!("the login cannot be renewed: {why}")))?;
            }
            let Route { source: connection, target_login: login, target, .. } = &mut route;
            let room = match target {
                Some(target) => Memory::of(target).await?.room_in_values(),
                None => usize::MAX,
            };
            let most = room.clamp(1, batch).to_string();
            let keys =
                connection.call(&[b"CLUSTER", b"GETKEYSINSLOT", slot.as_bytes(), most.as_bytes()]).await?;
            let Some(first) = keys.first() else { return connection.check_no_pinned_keys(view, home).await };
            if room == 0 {
                return Err(NodeError::Full { at: view.address(to.id) });
            }
            let auth = [None, Some("AUTH"), Some("AUTH2")].get(login.len()).copied().flatten();
            let words =
                migrate.iter().copied().chain(auth).chain(login.iter().map(String::as_str)).chain(["KEYS"]);
            let words = words.map(str::as_bytes).chain(keys.iter().map(Vec::as_slice));
            connection.enqueue(&words.collect::<Vec<_>>());
            match connection.read_reply().await? {
                Ok(_) => {}
                Err(why) if !why.contains("BUSYKEY") => return Err(connection.failed(why)),
                // BUSYKEY does not name the key, so continue one key at a time.
                Err(_) if keys.len() > 1 => batch = 1,
                // MIGRATE also sends the other keys of a compaction rule, and the duplicate may be one of those.
                Err(_) if !self.has_key(view, to.id, first).await? => {
                    let key = first.escape_ascii();
                    return Err(connection.failed(format!(
                        "the other node already has a key of the compaction rules of '{key}': delete one of its two copies"
                    )));
                }
                Err(_) if duplicates == Duplicates::DropSource => {
                    connection.call(&[b"ASKING"]).await?;
                    connection.call(&[b"UNLINK", first]).await?;
                }
                Err(_) => {
                    return Err(NodeError::Duplicates {
                        at: connection.at.clone(),
                        key: first.escape_ascii().to_string(),
                    });
                }
            }
        }
    }
}

fn may_have_pinned_keys(view: &View, slots: &[Slot]) -> bool {
    view.topology.level >= Level::PINNED_DATABASES
        && !view.topology.is_plain()
        && slots.iter().any(|slot| slot.pinned_database().is_some())
}

/// Parses the reply to `INFO keyspace`, and returns the number of keys of each pinned database by its home.
fn pinned_keys_in(keyspace: &str) -> BTreeMap<Slot, u64> {
    let parse = |line: &str| {
        let (db, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((Slot::home_of(db.parse().ok()?)?, rest.split(',').next()?.parse().ok()?))
    };
    keyspace.lines().filter_map(parse).collect()
}

impl NodeConnection {
    /// Returns the number of pinned keys in each of `slots` that has any. COUNTKEYSINSLOT leaves them out.
    async fn pinned_keys(&mut self, view: &View, slots: &[Slot]) -> Result<BTreeMap<Slot, u64>, NodeError> {
        if !may_have_pinned_keys(view, slots) {
            return Ok(BTreeMap::new());
        }
        let keyspace = self.call(&[b"INFO", b"keyspace"]).await?.concat();
        let mut keys = pinned_keys_in(&String::from_utf8_lossy(&keyspace));
        keys.retain(|home, _| slots.contains(home));
        Ok(keys)
    }

    async fn check_no_pinned_keys(&mut self, view: &View, home: Slot) -> Result<(), NodeError> {
        let is_occupied = !self.pinned_keys(view, &[home]).await?.is_empty();
        match home.pinned_database().filter(|_| is_occupied) {
            Some(db) => Err(NodeError::PinnedKeys { at: self.at.clone(), db, home }),
            None => Ok(()),
        }
    }

    /// Queries the load of each slot of `shard`, retrying until the node's slots agree with `view`.
    async fn loads(
        &mut self,
        view: &View,
        shard: ShardId,
        metric: &[u8],
    ) -> Result<BTreeMap<Slot, u64>, NodeError> {
        for _ in 0..SLOT_STATS_TRIES_MAX {
            let words = self.call(&[b"CLUSTER", b"SLOT-STATS", b"SLOTSRANGE", b"0", b"16383"]).await?;
            // The reply has a slot number, then pairs of metric name and value, for each slot.
            let (mut words, mut slot, mut loads) = (words.iter(), None, BTreeMap::new());
            while let Some(word) = words.next() {
                if let Some(number) = number(word) {
                    slot = Slot::new(number);
                } else if let Some(load) = words.next().filter(|_| word == metric) {
                    loads.extend(slot.zip(number::<u64>(load)));
                }
            }
            if agrees(view, shard, &loads) {
                return Ok(loads);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Err(self.failed("it lags behind the meta group, or slots have moved meanwhile; try again"))
    }
}

/// Returns whether `reported` has exactly the slots that `view` assigns to `shard`. Migrating slots may be on
/// either side.
pub(super) fn agrees(view: &View, shard: ShardId, reported: &BTreeMap<Slot, u64>) -> bool {
    let topology = &view.topology;
    Slot::all().all(|slot| {
        reported.contains_key(&slot) == (topology.owner(slot) == Some(shard))
            || topology.migration_of(slot).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyspace_lines_give_the_key_counts_of_homes() {
        let keyspace = "# Keyspace\r\ndb0:keys=9,expires=0,avg_ttl=0\r\ndb2:keys=4,expires=1,avg_ttl=5\r\n";
        assert_eq!(pinned_keys_in(keyspace), BTreeMap::from([(Slot::home_of(2).unwrap(), 4)]));
    }
}
