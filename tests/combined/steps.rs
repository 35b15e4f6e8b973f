//! The steps of a run. Each one changes the servers and the model in the same way.

use crate::documents::Format;
use crate::model::{Command, Entry, Key, Model, command};
use crate::searches::{self, index_figure};
use crate::site::{MAXMEMORY_BYTES, Site, info, send};
use capstan_tests::admin;
use capstan_tests::ports::local;
use capstan_tests::process::{capstan, redis_server};
use capstan_tests::wait::until;
use capstan_tests::wire::Wire;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

/// Writes keep each shard at this size, by the model's estimate.
const FILL_BYTES: usize = MAXMEMORY_BYTES / 100 * 82;
/// No step takes a shard beyond this size.
const FITS_BYTES: usize = MAXMEMORY_BYTES / 100 * 94;
/// Hash tags of a slot in each half of the slots. Each slot holds more than its node has free, and never
/// migrates.
const HOT_TAGS: [&str; 2] = ["{b}", "{a}"];
const HOT_SLOT_BYTES: usize = MAXMEMORY_BYTES / 100 * 45;
const STANDALONE_DATABASES: u8 = 4;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
    /// Deletes, overwrites and adds keys, and writes some that expire at once.
    Write,
    /// Restores a backup over other data. The restore may be refused for lack of memory, and must then change
    /// nothing.
    RestoreOverData,
    /// Restores a backup into the flushed cluster, which must accept it.
    RestoreAfterFlush,
    /// Imports short, similar keys from Redis, alongside those that earlier steps wrote to other databases.
    Import,
    /// Makes a replica copy its shard while it still has its old data, and promotes it.
    FullSyncAndFailover,
    MigrateSlots,
    RollingRestart,
    Restart,
    SwapDatabases,
}

/// Stops the clients of a step, also when the step panics.
pub(crate) struct StopOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub(crate) struct Run {
    site: Site,
    model: Model,
    random: SmallRng,
    redis: PathBuf,
    /// Counts the backups and imports, to give each its own directory.
    directories: u32,
}

impl Run {
    /// Fills the nodes, and asserts that they are nearly full.
    pub(crate) fn filled(site: Site, random: SmallRng, redis: PathBuf) -> Self {
        let mut run = Self { site, model: Model::new(), random, redis, directories: 0 };
        send(run.site.primary(0), 0, &Format::ALL.map(Format::create_index));
        let mut hot = Model::new();
        for tag in &HOT_TAGS[..run.site.shards.len()] {
            let mut bytes = 0;
            while bytes < HOT_SLOT_BYTES {
                let entry = Entry::small(&mut run.random);
                bytes += entry.memory_bytes();
                hot.insert(Key { database: 0, name: format!("{tag}{}", hot.len()) }, entry);
            }
        }
        run.write(hot);
        run.fill();
        for shard in 0..run.site.shards.len() {
            let used = info(run.site.primary(shard), "used_memory");
            assert!(used > MAXMEMORY_BYTES / 3 * 2, "shard {shard} uses only {used} bytes");
        }
        let index_bytes = run.sum_over_indexes("total_index_memory_sz_mb") * f64::from(1 << 20);
        let share = index_bytes / (MAXMEMORY_BYTES * run.site.shards.len()) as f64;
        assert!(share > 0.07, "the indexes take only {index_bytes} bytes");
        run
    }

    pub(crate) fn take(&mut self, step: Step) {
        match step {
            Step::Write => self.churn(),
            Step::RestoreOverData | Step::RestoreAfterFlush => self.restore(step),
            Step::Import => self.import(),
            Step::FullSyncAndFailover => self.full_sync_and_failover(),
            Step::MigrateSlots => self.migrate_slots(),
            Step::RollingRestart => {
                self.under_searches(|| self.site.run("rolling-restart --yes"));
                self.assert_indexes_are_built();
            }
            Step::Restart => {
                self.site.stop_node(self.site.primary(0));
                self.site.start_node(self.site.primary(0));
            }
            Step::SwapDatabases => self.swap_databases(),
        }
        self.site.await_health();
    }

    /// Asserts that the primaries have the model's keys and no others, that searches find them, and that no node
    /// has evicted a key.
    pub(crate) fn assert_equals_model(&self) {
        let places = self.by_place(self.model.clone());
        for ((port, database), entries) in &places {
            let reads: Vec<Command> =
                entries.iter().flat_map(|(key, entry)| entry.reads(&key.name)).collect();
            let replies = send(*port, *database, &reads);
            let pairs = entries.iter().zip(replies.chunks(2));
            let wrong: Vec<_> = pairs.filter(|((_, entry), it)| !entry.matches(&it[0], &it[1])).collect();
            let first = wrong.first().map(|(expected, _)| expected);
            assert!(
                wrong.is_empty(),
                "{} of {} keys differ at {port}, first {first:?}",
                wrong.len(),
                entries.len()
            );
        }
        for port in self.site.shards.iter().map(|nodes| nodes[0]) {
            for database in 0..self.databases() {
                let expected = places.get(&(port, database)).map_or(0, Model::len) as i64;
                until(&format!("database {database} at {port} has {expected} keys"), || {
                    send(port, database, &[command(&["DBSIZE"])])[0].integer() == Some(expected)
                });
            }
        }
        searches::assert_results(self.site.primary(0), &searches::of_model(&self.model));
        self.site.assert_no_evictions();
    }

    fn sum_over_indexes(&self, field: &str) -> f64 {
        Format::ALL.iter().map(|format| index_figure(self.site.primary(0), format.index(), field)).sum()
    }

    /// Asserts that no primary is building an index. With so little data, a build would only delay searches.
    fn assert_indexes_are_built(&self) {
        assert!(self.sum_over_indexes("indexing") < 1.0, "a node was promoted before it had its indexes");
    }

    fn databases(&self) -> u8 {
        if self.site.is_cluster() { 1 } else { STANDALONE_DATABASES }
    }

    fn shard_of(&self, key: &Key) -> usize {
        self.site.owners[usize::from(key.slot())]
    }

    /// Groups keys by the port of their primary and their database.
    fn by_place(&self, entries: Model) -> BTreeMap<(u16, u8), Model> {
        let mut places = BTreeMap::<_, Model>::new();
        for (key, entry) in entries {
            places
                .entry((self.site.primary(self.shard_of(&key)), key.database))
                .or_default()
                .insert(key, entry);
        }
        places
    }

    /// Returns the estimated size of each shard, in bytes.
    fn shard_bytes(&self) -> Vec<usize> {
        let mut bytes = vec![0; self.site.shards.len()];
        self.model.iter().for_each(|(key, entry)| bytes[self.shard_of(key)] += entry.memory_bytes());
        bytes
    }

    fn write(&mut self, entries: Model) {
        self.model.extend(entries.clone());
        for ((port, database), entries) in self.by_place(entries) {
            let writes: Vec<Command> =
                entries.iter().flat_map(|(key, entry)| entry.writes(&key.name)).collect();
            send(port, database, &writes);
        }
    }

    fn delete(&mut self, entries: Model) {
        self.model.retain(|key, _| !entries.contains_key(key));
        for ((port, database), entries) in self.by_place(entries) {
            send(port, database, &Vec::from_iter(entries.keys().map(|key| command(&["UNLINK", &key.name]))));
        }
    }

    /// Adds keys until every shard is at `FILL_BYTES`. Half of the names on a standalone node resemble those
    /// of an import.
    fn fill(&mut self) {
        let (mut bytes, mut added) = (self.shard_bytes(), Model::new());
        while bytes.iter().any(|it| it + 2000 < FILL_BYTES) {
            let database = self.random.random_range(0..self.databases());
            let name = match self.site.is_cluster() || self.random.random_bool(0.5) {
                true => format!("key:{}", self.random.random::<u32>()),
                false => self.random.random_range(100..1000).to_string(),
            };
            let key = Key { database, name };
            let draw = if self.random.random_bool(0.001) { Entry::large } else { Entry::small };
            let (entry, shard) = (draw(&mut self.random), self.shard_of(&key));
            let is_new = !self.model.contains_key(&key) && !added.contains_key(&key);
            if is_new && bytes[shard] + entry.memory_bytes() <= FILL_BYTES {
                bytes[shard] += entry.memory_bytes();
                added.insert(key, entry);
            }
        }
        self.write(added);
    }

    /// Returns a random `share` of the keys outside the hot slots.
    fn sample(&mut self, share: f64) -> Model {
        let cold = self.model.iter().filter(|(key, _)| !key.name.starts_with('{'));
        cold.filter(|_| self.random.random_bool(share)).map(|(key, entry)| (key.clone(), *entry)).collect()
    }

    fn churn(&mut self) {
        let deleted = self.sample(0.3);
        self.delete(deleted);
        let keys: Vec<Key> = self.model.keys().cloned().sample(&mut self.random, 300);
        let replaced = keys.into_iter().map(|key| (key, Entry::small(&mut self.random))).collect();
        self.write(replaced);
        for (shard, tag) in HOT_TAGS.iter().enumerate().take(self.site.shards.len()) {
            let brief =
                (0..200).map(|number| command(&["SET", &format!("{tag}brief{number}"), "x", "PX", "5"]));
            send(self.site.primary(shard), 0, &Vec::from_iter(brief));
        }
        self.fill();
    }

    fn new_directory(&mut self) -> String {
        self.directories += 1;
        self.site.path(&format!("directory-{}", self.directories))
    }

    /// Runs `step` while a client of each primary overwrites one short-lived key, because eviction runs on
    /// behalf of writers.
    fn under_writes<T>(&self, step: impl FnOnce() -> T) -> T {
        let stop = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            for (nodes, tag) in self.site.shards.iter().zip(HOT_TAGS) {
                let mut wire = Wire::connect(local(nodes[0])).expect("the node listens");
                let set = command(&["SET", &format!("{tag}writer"), "x", "PX", "5"]);
                scope.spawn(move || while !stop.load(Ordering::Relaxed) && wire.ask(&set).is_ok() {});
            }
            let _stop = StopOnDrop(stop);
            step()
        })
    }

    /// Runs a planned `operation` under writes, and under searches of which none may fail.
    fn under_searches<T>(&self, operation: impl FnOnce() -> T) -> T {
        let (ports, expected) = (self.site.shards.concat(), searches::of_model(&self.model));
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| searches::repeat(&ports, &expected, &stop));
            let _stop = StopOnDrop(&stop);
            self.under_writes(operation)
        })
    }

    fn restore(&mut self, step: Step) {
        let (backup, backed_up) = (self.new_directory(), self.model.clone());
        self.under_writes(|| self.site.run(&format!("backup create {backup}")));
        self.churn();
        let is_flushed = matches!(step, Step::RestoreAfterFlush);
        if is_flushed {
            for nodes in &self.site.shards {
                send(nodes[0], 0, &[command(&["FLUSHALL"])]);
            }
        }
        let (code, out, err) =
            self.under_writes(|| self.site.try_run(&format!("backup restore {backup} --replace --yes")));
        if code == 0 {
            self.model = backed_up;
        } else {
            assert!(!is_flushed && err.contains("memory"), "the restore exits with {code}: {out}{err}");
        }
    }

    fn import(&mut self) {
        let freed = self.sample(0.35);
        self.delete(freed);
        let source = redis_server(&self.redis, &["--repl-diskless-sync-delay", "0"]).expect("Redis starts");
        let database = self.random.random_range(0..self.databases());
        let (mut bytes, mut imported) = (self.shard_bytes(), Model::new());
        for number in 100..1000 {
            let (key, entry) =
                (Key { database, name: number.to_string() }, Entry::built_in(&mut self.random));
            let shard = self.shard_of(&key);
            if !self.model.contains_key(&key) && bytes[shard] + entry.memory_bytes() <= FITS_BYTES {
                bytes[shard] += entry.memory_bytes();
                imported.insert(key, entry);
            }
        }
        let writes: Vec<Command> = imported.iter().flat_map(|(key, entry)| entry.writes(&key.name)).collect();
        send(source.address().port(), database, &writes);
        let (from, to) = (source.address().to_string(), local(self.site.primary(0)).to_string());
        let method = if self.random.random_bool(0.5) { "scan" } else { "psync" };
        let state = self.new_directory();
        let mut import = capstan(&["import", &from, &to, "--once", "--method", method, "--state", &state]);
        let (code, out, err) = admin::run(&mut import);
        assert_eq!(code, 0, "import by {method}: {out}{err}");
        self.model.extend(imported);
    }

    fn full_sync_and_failover(&mut self) {
        let shard = self.random.random_range(0..self.site.shards.len());
        let (primary, replica) = (self.site.primary(shard), self.site.shards[shard][1]);
        let resize_backlog =
            |size| send(primary, 0, &[command(&["CONFIG", "SET", "repl-backlog-size", size])]);
        let full_syncs = info(primary, "sync_full");
        self.site.stop_node(replica);
        send(primary, 0, &[command(&["CONFIG", "SET", "repl-wal-size", "0"])]);
        resize_backlog("16kb");
        self.churn();
        self.churn();
        resize_backlog("64mb");
        self.site.start_node(replica);
        self.under_writes(|| {
            until("the replica has begun a full sync", || info(primary, "sync_full") > full_syncs)
        });
        let failover = format!("failover {}", shard + 1);
        self.under_searches(|| until("the failover is accepted", || self.site.try_run(&failover).0 == 0));
        self.assert_indexes_are_built();
        self.site.await_health();
        assert_eq!(self.site.primary(shard), replica);
    }

    /// Moves as many slots as the other shard has room for.
    fn migrate_slots(&mut self) {
        let from = self.random.random_range(0..2);
        let mut slot_bytes = BTreeMap::<u16, usize>::new();
        for (key, entry) in self.model.iter().filter(|(key, _)| self.shard_of(key) == from) {
            *slot_bytes.entry(key.slot()).or_default() += entry.memory_bytes();
        }
        let mut room = FITS_BYTES - self.shard_bytes()[1 - from];
        let start = self.random.random_range(0..slot_bytes.len() / 2);
        let fitting = slot_bytes.into_iter().skip(start).filter(|(_, bytes)| *bytes < HOT_SLOT_BYTES / 2);
        let slots: Vec<String> = fitting
            .filter_map(|(slot, bytes)| {
                room = room.checked_sub(bytes)?;
                Some(slot.to_string())
            })
            .collect();
        self.under_searches(|| {
            self.site.run(&format!("move-slots {} {} {}", from + 1, 2 - from, slots.join(",")))
        });
    }

    fn swap_databases(&mut self) {
        let other = self.random.random_range(1..self.databases());
        send(self.site.primary(0), 0, &[command(&["SWAPDB", "0", &other.to_string()])]);
        let swap = |database| {
            if database == 0 {
                other
            } else if database == other {
                0
            } else {
                database
            }
        };
        let entries = std::mem::take(&mut self.model).into_iter();
        self.model =
            entries.map(|(key, entry)| (Key { database: swap(key.database), ..key }, entry)).collect();
    }
}
