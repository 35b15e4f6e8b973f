//! Random commands on lists across slots and databases, and a model of what they leave.

use capstan_tests::talk::Talk;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

const DATABASES: [u8; 4] = [0, 1, 7, 15];
const KEY_COUNT: u32 = 24;

/// The lists of all databases, by database and key.
pub(super) type Lists = BTreeMap<(u8, String), Vec<String>>;

pub(super) struct Model {
    pub(super) lists: Lists,
    random: SmallRng,
    /// The number of commands so far. Each element is the number of the command that pushed it.
    count: u64,
}

impl Model {
    /// Creates an empty model. `CAPSTAN_SEED` repeats a run.
    pub(super) fn new() -> Self {
        let seed = std::env::var("CAPSTAN_SEED").ok().and_then(|seed| seed.parse().ok());
        let seed = seed.unwrap_or_else(|| std::process::id().into());
        println!("CAPSTAN_SEED={seed}");
        Self { lists: Lists::new(), random: SmallRng::seed_from_u64(seed), count: 0 }
    }

    fn place(&mut self) -> (u8, String) {
        let db = DATABASES[self.random.random_range(0..DATABASES.len())];
        (db, format!("list-{}", self.random.random_range(0..KEY_COUNT)))
    }

    /// Runs `count` random commands on `primary` and on the model.
    pub(super) fn write(&mut self, primary: &mut Talk, count: usize) {
        for _ in 0..count {
            let (source, other) = (self.place(), self.place());
            assert_eq!(primary.ask(&format!("SELECT {}", source.0)), "+OK");
            let command = self.apply(source, other);
            let reply = primary.ask(&command);
            assert!(!reply.starts_with('-'), "{command}: {reply}");
        }
    }

    /// Applies a random command to the model, and returns it. It runs in the database of `source`.
    fn apply(&mut self, source: (u8, String), (other_db, other_key): (u8, String)) -> String {
        self.count += 1;
        let (db, key) = source.clone();
        let exists = self.lists.contains_key(&source);
        match self.random.random_range(0..100) {
            0 => {
                self.lists.retain(|place, _| place.0 != db);
                "FLUSHDB".to_owned()
            }
            1..4 => {
                let swapped = |old: u8| {
                    if old == db {
                        other_db
                    } else if old == other_db {
                        db
                    } else {
                        old
                    }
                };
                let lists = std::mem::take(&mut self.lists).into_iter();
                self.lists = lists.map(|((old, key), list)| ((swapped(old), key), list)).collect();
                format!("SWAPDB {db} {other_db}")
            }
            4..20 if exists && db != other_db => {
                if !self.lists.contains_key(&(other_db, key.clone())) {
                    self.rename(&source, (other_db, key.clone()));
                }
                format!("MOVE {key} {other_db}")
            }
            20..28 if exists => {
                self.rename(&source, (db, other_key.clone()));
                format!("RENAME {key} {other_key}")
            }
            28..50 if exists => {
                let element = self.lists.get_mut(&source).expect("it exists").remove(0);
                self.lists.entry((db, other_key.clone())).or_default().push(element);
                self.lists.retain(|_, list| !list.is_empty());
                format!("LMOVE {key} {other_key} LEFT RIGHT")
            }
            _ => {
                self.lists.entry(source).or_default().push(self.count.to_string());
                format!("RPUSH {key} {}", self.count)
            }
        }
    }

    fn rename(&mut self, from: &(u8, String), to: (u8, String)) {
        let list = self.lists.remove(from).expect("it exists");
        self.lists.insert(to, list);
    }
}

/// Reads all lists from the node on `port`, and checks them against its key counts.
pub(super) fn read_lists(port: u16) -> Lists {
    let (mut node, mut lists) = (Talk::to(port), Lists::new());
    let elements = |reply: String| Vec::from_iter(reply.split(' ').skip(1).map(str::to_owned));
    for db in 0..16 {
        assert_eq!(node.ask(&format!("SELECT {db}")), "+OK");
        let keys = elements(node.ask("KEYS *"));
        assert_eq!(node.ask("DBSIZE"), format!(":{}", keys.len()), "database {db}");
        for key in keys {
            let list = elements(node.ask(&format!("LRANGE {key} 0 -1")));
            lists.insert((db, key), list);
        }
    }
    lists
}
