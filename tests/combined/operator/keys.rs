//! The application: it writes, overwrites and deletes keys, and keeps the model of what was acknowledged.

use super::client::Client;
use super::cluster::Shard;
use crate::model::{BUCKET_MS, Entry, Key, Model, command};
use capstan_tests::talk::key_in;
use capstan_tests::wire::Value;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use std::collections::BTreeSet;

/// The number of keys that are spread over all slots.
const SPREAD_KEYS: usize = 300;
/// The number of keys that [`Keys::crowd`] gives a slot.
const CROWD_KEYS: usize = 30;
/// The homes of these databases begin in different shards.
pub(super) const PINNED_DATABASES: [u8; 2] = [1, 2];
/// The number of keys in each of them. Database 0 has keys of the same names.
const PINNED_KEYS: usize = 20;
/// The number of compaction rules that are spread over all slots.
const SPREAD_RULES: usize = 12;

pub(super) struct Keys {
    pub(super) model: Model,
    /// Every key that was ever written. Those that the model lacks must not exist.
    known: BTreeSet<Key>,
    /// The source and the destination of each compaction rule. A write to either adds a sample to the source.
    rules: Vec<[Key; 2]>,
    pub(super) client: Client,
    random: SmallRng,
}

impl Keys {
    pub(super) fn filled(client: Client, random: SmallRng) -> Self {
        let mut keys =
            Self { model: Model::new(), known: BTreeSet::new(), rules: Vec::new(), client, random };
        (0..SPREAD_KEYS).for_each(|number| keys.write(&key(format!("key:{number}"))));
        for database in PINNED_DATABASES {
            (0..PINNED_KEYS).for_each(|number| keys.write(&Key { database, name: format!("key:{number}") }));
        }
        for number in 0..SPREAD_RULES {
            // Only a sharded cluster needs the two keys in one slot, and a pinned database has a single slot.
            let database = PINNED_DATABASES.get(number).copied().unwrap_or(0);
            let tag = if keys.client.is_plain || database != 0 {
                number.to_string()
            } else {
                format!("{{{number}}}")
            };
            let rule = ["raw", "sum"].map(|name| Key { database, name: format!("{tag}{name}") });
            keys.add_rule(rule.clone());
            keys.write(&rule[0]);
        }
        keys
    }

    fn add_rule(&mut self, rule: [Key; 2]) {
        self.known.extend(rule.clone());
        self.rules.push(rule);
    }

    /// Adds the next sample to the source of `rule`, which it creates if the model lacks it.
    fn add_sample(&mut self, rule: [Key; 2]) {
        let [source, sums] = [&rule[0].name, &rule[1].name];
        let count = self.model.get(&rule[0]).and_then(Entry::rule_samples).unwrap_or(0);
        let mut lines = Vec::new();
        if count == 0 {
            for name in [source, sums] {
                lines.extend([format!("DEL {name}"), format!("TS.CREATE {name} LABELS kind rule")]);
            }
            lines.push(format!("TS.CREATERULE {source} {sums} AGGREGATION sum {BUCKET_MS}"));
        }
        lines.push(format!("TS.ADD {source} {count} {count} ON_DUPLICATE LAST"));
        let commands = Vec::from_iter(lines.iter().map(|line| command(&Vec::from_iter(line.split(' ')))));
        let error = self.client.call(rule[0].database, &commands).iter().find_map(Value::error);
        assert_eq!(error, None, "a write of {source} (slot {}) fails", rule[0].slot());
        self.model.extend(rule.into_iter().zip(Entry::rule_pair(count + 1)));
    }

    fn rule_of(&self, key: &Key) -> Option<[Key; 2]> {
        self.rules.iter().find(|rule| rule.contains(key)).cloned()
    }

    /// Prepares a slot for MIGRATE by writing many keys into it. Returns all keys of the slot.
    pub(super) fn crowd(&mut self, slot: u16) -> Vec<Key> {
        let tag = key_in(slot);
        self.known.extend((0..CROWD_KEYS).map(|number| key(format!("{tag}{number}"))));
        // MIGRATE takes keys in the order of their names, so it often names only one key of the first rule.
        for names in [["raw-a", "2-sum-a"], ["raw-b", "sum-b"]] {
            self.add_rule(names.map(|name| key(format!("{tag}{name}"))));
        }
        let keys = Vec::from_iter(self.known.iter().filter(|key| key.slot() == slot).cloned());
        keys.iter().for_each(|key| self.write(key));
        keys
    }

    /// Gives a key a new value of any type.
    fn write(&mut self, key: &Key) {
        if let Some(rule) = self.rule_of(key) {
            return self.add_sample(rule);
        }
        let entry = Entry::small_or_newer(&mut self.random);
        self.store(key, entry);
        self.known.insert(key.clone());
    }

    /// Writes a value from `draw` into `slot`. No step changes it.
    pub(super) fn add_ballast(&mut self, slot: u16, draw: fn(&mut SmallRng) -> Entry) {
        let entry = draw(&mut self.random);
        self.store(&key(format!("{}ballast{}", key_in(slot), self.model.len())), entry);
    }

    fn store(&mut self, key: &Key, entry: Entry) {
        let mut commands = entry.writes(&key.name);
        // In an open slot, a key that is deleted first goes to the target. A plain SET keeps it at the source.
        if commands[1][0] == "SET" {
            commands.remove(0);
        }
        let subcommand = if entry.is_protected { "SET" } else { "CLEAR" };
        commands.push(command(&["BLESS", subcommand, &key.name, "NO-EVICT"]));
        let error = self.client.call(key.database, &commands).iter().find_map(Value::error);
        assert_eq!(error, None, "a write of {} (slot {}) fails", key.name, key.slot());
        self.model.insert(key.clone(), entry);
    }

    /// Deletes a key, unless it belongs to a rule.
    pub(super) fn delete(&mut self, key: &Key) {
        if self.rule_of(key).is_some() {
            return self.write(key);
        }
        let reply = self.client.call(key.database, &[command(&["DEL", &key.name])]);
        assert!(reply[0].integer().is_some(), "DEL {}: {reply:?}", key.name);
        self.model.remove(key);
    }

    /// Overwrites, deletes or keeps each of `keys`. It reads them first, so that no write hides a wrong value.
    pub(super) fn change(&mut self, keys: &[Key]) {
        for key in keys {
            self.assert_served(std::slice::from_ref(key), "before a write");
            match self.random.random_range(0..5) {
                0 | 1 => self.write(key),
                2 => self.delete(key),
                _ => {}
            }
        }
    }

    /// Calls [`Self::change`] for `count` random keys.
    pub(super) fn churn(&mut self, count: usize) {
        let keys = self.known.iter().cloned().sample(&mut self.random, count);
        self.change(&keys);
    }

    /// Records that `shard` has lost all writes since the model was `earlier`.
    pub(super) fn roll_back(&mut self, shard: &Shard, earlier: Model) {
        self.model.retain(|key, _| !shard.slots.contains(&key.slot()));
        self.model.extend(earlier.into_iter().filter(|(key, _)| shard.slots.contains(&key.slot())));
    }

    /// Asserts that a client reads the model's value of every key, and finds no deleted key.
    pub(super) fn assert_all_served(&mut self, when: &str) {
        self.assert_served(&Vec::from_iter(self.known.iter().cloned()), when);
        for database in [0, PINNED_DATABASES[0]] {
            let reply = self.client.call(database, &[command(&["TS.QUERYINDEX", "kind=rule"])]).remove(0);
            let found = reply.items().map(|names| Vec::from_iter(names.iter().filter_map(Value::text)));
            let series =
                self.model.iter().filter(|(key, it)| key.database == database && it.rule_samples().is_some());
            assert_eq!(found, Some(series.map(|(key, _)| key.name.clone()).collect()), "{when}: {reply:?}");
        }
    }

    /// Asserts that all keys match the model, or else that all match `other`, which then becomes the model.
    pub(super) fn assert_all_served_or(&mut self, other: &Model, when: &str) {
        if self.known.clone().iter().any(|key| self.difference(key).is_some()) {
            self.model = other.clone();
            self.assert_all_served(when);
        }
    }

    pub(super) fn assert_served(&mut self, keys: &[Key], when: &str) {
        let wrong = Vec::from_iter(keys.iter().filter_map(|key| self.difference(key)));
        assert!(
            wrong.is_empty(),
            "{when}, {} keys are wrong: {:#?}",
            wrong.len(),
            &wrong[..wrong.len().min(8)]
        );
    }

    /// Reads a key, and describes how it differs from the model.
    fn difference(&mut self, key: &Key) -> Option<String> {
        let name = format!("{} (database {}, slot {})", key.name, key.database, key.slot());
        let Some(entry) = self.model.get(key) else {
            let exists = self.client.call(key.database, &[command(&["EXISTS", &key.name])]);
            return (exists[0].integer() != Some(0)).then(|| format!("{name} was deleted, but exists"));
        };
        let reads = [&entry.reads(&key.name)[..], &[command(&["BLESS", "GET", &key.name])]].concat();
        let replies = self.client.call(key.database, &reads);
        if replies[2].items().is_some_and(|flags| flags.is_empty() == entry.is_protected) {
            return Some(format!("{name} has the flags {:?}, and is not {entry:?}", replies[2]));
        }
        (!entry.matches(&replies[0], &replies[1])).then(|| match replies[1].integer() {
            Some(-2) => format!("{name} is missing"),
            _ => format!(
                "{name} is {:.40}, expires at {:?}, and is not {entry:?}",
                format!("{:?}", replies[0]),
                replies[1]
            ),
        })
    }
}

fn key(name: String) -> Key {
    Key { database: 0, name }
}
